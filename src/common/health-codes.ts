// Checks the codes under which `shoal status` reports problems, and says how they affect its summary.
// health-catalog.ts lists the codes.
import { ShoalError } from './errors.ts'
import { healthCatalog } from './health-catalog.ts'
import { nearest } from './text/nearest.ts'

/** All health codes, in alphabetical order. */
export const healthCodes: readonly string[] = Object.keys(healthCatalog).sort()

/**
 * The effect of a finding on the summary line of `shoal status`, beyond what the state of the
 * replicas says.
 */
export type Impact = 'stops_clients' | 'risks_data' | 'lost_data' | 'no_view'

/**
 * The health codes that change the summary line of `shoal status`, each with its effect.
 * `stops_clients` counts only if the finding is an error.
 */
export const impacts: Readonly<Record<string, Impact>> = {
  addresses_changed: 'no_view',
  blocks_lost: 'lost_data',
  connections_refused: 'stops_clients',
  continued_twice: 'risks_data',
  device_stuck: 'stops_clients',
  disk_backing_full: 'stops_clients',
  disk_full: 'stops_clients',
  disk_missing: 'stops_clients',
  file_system_stopped: 'stops_clients',
  iscsi_secret_missing: 'stops_clients',
  key_missing: 'stops_clients',
  last_copy_lost_writes: 'lost_data',
  leader_unreachable: 'no_view',
  listen_failed: 'stops_clients',
  mirror_diverged: 'risks_data',
  mount_missing: 'stops_clients',
  network_down: 'stops_clients',
  not_a_member: 'no_view',
  peer_cloned: 'no_view',
  ranges_lost: 'lost_data',
  recovered_twice: 'risks_data',
  replica_unverified: 'stops_clients',
  replicas_differ: 'lost_data',
  restricted_client: 'no_view',
  service_down: 'stops_clients',
  tie_break_lost: 'no_view',
  tie_break_unconfirmed: 'no_view',
  volume_frozen: 'stops_clients',
  volume_key_lost: 'lost_data',
  voters_rolled_back: 'no_view',
  write_cache_unflushed: 'risks_data',
  writes_waiting: 'stops_clients',
}

/**
 * Checks a health code that the operator has entered.
 * @throws ShoalError `usage`, with the most similar code, unless `code` is a health code.
 */
export function checkHealthCode(code: string): void {
  if (healthCodes.includes(code)) return
  const similar = nearest(code, healthCodes)
  throw new ShoalError('usage', `"${code}" is not a health code`, {
    next: similar ? `did you mean ${similar}?` : 'list the current codes: shoal status --json',
    data: { invalid_field: 'code' },
  })
}

/** Returns the first of the findings that reports a disk on which writes fail for lack of space. */
export function findFullDisk<T extends { code: string }>(findings: readonly T[]): T | undefined {
  return findings.find(one => one.code === 'disk_full')
}
