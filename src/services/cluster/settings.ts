// Implements `shoal cluster set`. The settings of the cluster lie in several records, which one request
// changes together or not at all.
import { formatDailyWindow, parseDailyWindow } from '../../common/daily-window.ts'
import type { ClusterPort } from '../../data/cluster-port.ts'
import type { Command, DocumentWrite } from '../../data/command.ts'
import type { ClusterState, SettingsRecord } from '../../data/state.ts'
import { scrubSettings } from '../../state/documents/scrub-records.ts'
import { checkZone } from './membership/zones.ts'
import { type NetworkChanges, networksWrite } from './network/networks.ts'

/**
 * A change of the cluster-wide settings. An absent field stays as it is, and so does a duration of
 * `SettingsRecord` that is null.
 */
export type ClusterChanges = { [K in keyof SettingsRecord]?: number | null } & {
  /**
   * The time between two scrubs of a disk. Null restores the default, as it does for the next two
   * fields.
   */
  scrub_interval_ms?: number | null
  scrub_window?: string | null
  preferred_zone?: string | null
  networks?: NetworkChanges
}

/**
 * Changes the settings, and returns the state that has them.
 * @throws ShoalError `usage` for an invalid window; `not_found` if no peer is in the zone; the errors of
 *   `networksWrite`.
 */
export async function setClusterSettings(
  cluster: ClusterPort,
  wanted: ClusterChanges,
): Promise<ClusterState> {
  const nowMs = await cluster.nowMs()
  return cluster.change(state => ({
    writes: [
      ...(wanted.networks ? [networksWrite(state, wanted.networks)] : []),
      ...scrubWrites(state, wanted, nowMs),
      ...zoneCommands(state, wanted.preferred_zone),
      ...durationCommands(state.settings, wanted),
    ],
    reply: after => after.state,
  }))
}

function scrubWrites(state: ClusterState, wanted: ClusterChanges, nowMs: number): DocumentWrite[] {
  const { scrub_interval_ms: interval, scrub_window: text } = wanted
  if (interval === undefined && text === undefined) return []
  const window = typeof text === 'string' ? formatDailyWindow(parseDailyWindow(text)) : text
  const old = scrubSettings.get(state, 'cluster')
  const isNewInterval = interval !== undefined && interval !== (old?.interval_ms ?? null)
  const all = {
    ...old,
    ...(isNewInterval && { interval_ms: interval, changed_ms: nowMs }),
    ...(window !== undefined && { window }),
  }
  const next = Object.fromEntries(Object.entries(all).filter(([, value]) => value !== null))
  return [scrubSettings.write(state, 'cluster', next)]
}

function zoneCommands(state: ClusterState, zone: string | null | undefined): Command[] {
  if (zone === undefined || zone === (state.preferred_zone ?? null)) return []
  return [{ type: 'set_preferred_zone', zone: zone === null ? null : checkZone(state, zone) }]
}

function durationCommands(old: SettingsRecord, wanted: ClusterChanges): Command[] {
  const keys = Object.keys(old) as (keyof SettingsRecord)[]
  const given = keys.flatMap(key => (typeof wanted[key] === 'number' ? [[key, wanted[key]]] : []))
  if (given.length === 0) return []
  return [{ type: 'set_settings', settings: { ...old, ...Object.fromEntries(given) } }]
}
