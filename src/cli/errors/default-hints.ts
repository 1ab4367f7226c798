// Fallback hints by error code. report.ts uses them for errors from lower layers that carry no
// hint, so that every error has a `next:` line.
import type { ErrorCode } from '../../common/errors.ts'

const usage = 'add --help for usage'
const checkStatus = 'check the cluster health: shoal status'

/** The `next:` line for each error code. */
export const defaultHints: Record<ErrorCode, string> = {
  usage,
  bad_request: usage,
  confirmation_required: usage,
  config_invalid: 'see shoal.toml(5) for all settings',
  not_found: 'check the name or path; list commands such as shoal volume list show what exists',
  denied: 'run the command as root, or as a member of the group set by api.group in shoal.toml',
  refused: checkStatus,
  exists: 'choose another name',
  conflict: checkStatus,
  busy: 'wait until it is no longer in use, then retry',
  no_cluster: 'create a cluster (shoal cluster init) or join one (shoal cluster join)',
  would_lose_data: checkStatus,
  unreachable: 'check that the daemon is running: shoal doctor',
  unavailable: 'check which peers are down (shoal status), then retry',
  not_leader: 'check which peers are down (shoal status), then retry',
  timeout: 'check the progress: shoal status, shoal task list',
  no_space: 'add disks or delete volumes: shoal disk add, shoal volume delete',
  unsupported: 'check what this machine lacks: shoal doctor',
  io: 'run shoal doctor and check the daemon log',
  internal: 'check the daemon log and report the bug',
}
