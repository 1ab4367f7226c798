// Accounts for every command of the cluster state that the short seeds of this simulator do not get accepted.
// A test fails for a command that is missing here.
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { packageRoot } from '../../src/common/version.ts'

const words = (text: string) => text.trim().split(/\s+/)

/** Only longer runs of this simulator are certain to propose these. `--commands` checks that. */
export const rare = words(`
  abort_snapshots change_verification expire_volume mark_backup rename_volume set_labels
  start_restore_in_place create_service update_service assign_service report_service delete_service
  reset_clones set_clone_expiry rename_snapshot set_snapshot_expiry lock_snapshot`)

/** The data plane's simulator proposes these, itself or through the crates `local` and `meta`. */
export const ofDataSimulator = words(`
  add_peer remove_peer leave_peer return_peer never_vote restore_vote set_cut_off set_exclusions
  set_longest_lease
  add_disk set_disk remove_disk adopt_disk return_disk give_up_disks take_back_disks
  announce_store mark_store_unfit report_replicas close_inventory confirm_time
  create_policy grow_policy set_pg_table set_settings set_preferred_zone
  pg_remove pg_join pg_in_sync pg_cancel_join pg_promote pg_abandon pg_restart
  take_head release_head set_shared set_forwarder fence_attachment confirm_fences commit_unit
  resize_volume delete_volume recycle_volume restore_volume purge_volume purge_done layer_purged
  clone_snapshot flatten_volume convert_volume pause_task cancel_task
  set_volume_limits set_volume_weight set_thick plan_reservation
  set_cluster_key hold_cluster_key rewrap_keys rekey_volume
  set_tie_breaker concede_tie_break begin_branch
  create_token use_token change_grants announce_authority hold_next_authority switch_authority`)

/** The commands that neither simulator proposes, by the reason. */
export const unsimulated: Record<string, string[]> = {
  'Both start at their final level, with one version.': words('set_cluster_level set_schedules'),
  'The only join token is used at once.': words('revoke_token'),
  'There is no TLS.': words('set_api_endpoint set_api_ca set_api_certificate'),
  'The only rotation of the authority ends with the switch.': words('withdraw_authority'),
  'Only the crate `runtime` proposes them, which does real I/O.': words(`
    request_scrub record_scrub_result record_lost_blocks clear_lost_blocks mark_disputed
    record_failed_join`),
  'They need an iSCSI gateway, or the clients of an export.': words(`
    set_portal report_portal add_host_secrets create_target update_target delete_target attach_gateway
    hold_name reuse_name`),
  'They follow the SMART data, the fill level and the number of real disks.': words(
    'set_drive mark_disk_failing set_fill_factors set_automatic_policy',
  ),
  'Every simulated disk is an SSD.': words('set_disk_class'),
  'They need the allocation map of a store.': words('pack_volume shrink_volume'),
  'No policy gets more replicas while it has volumes.': words('defer_min_in_sync'),
  'Delivering an alert is real I/O.': words('record_alerts record_alert_delivery'),
  'The JSON form of the state lacks the history.': words('record_requests'),
  'It follows a panic, which fails the seed.': words('record_failed_command'),
  'The checkers follow one remote until the end.': words('remove_remote'),
}

/** Returns the Rust name of each command, by its type. */
export function allCommands(): Map<string, string> {
  const table = readFileSync(join(packageRoot, 'native/crates/state/src/command.rs'), 'utf8')
  const names = table.match(/(?<=^ {4}\d+ (since \d+ )?=> )\w+/gm)!
  return new Map(names.map(name => [name.replace(/\B[A-Z]/g, '_$&').toLowerCase(), name]))
}

/** Returns the commands that this simulator should propose, and that are not among `accepted`. */
export function missingCommands(accepted: Iterable<string>): string[] {
  const known = new Set([...accepted, ...ofDataSimulator, ...Object.values(unsimulated).flat()])
  return [...allCommands().keys()].filter(type => !known.has(type))
}
