// Applies commands with the real state machine in the addon, which takes and returns the state as JSON.
// That form lacks the counters of the IDs, so this module keeps them: a real cluster never reuses an ID.

import { deepStrictEqual } from 'node:assert'
import type { Command, Outcome } from '../../../src/data/command.ts'
import type { DryRunResult } from '../../../src/data/protocol.ts'
import type { ClusterState, VolumeRecord } from '../../../src/data/state.ts'
import { native } from '../../../src/native.ts'
import { changesAfterGuard } from '../../helpers/fixtures/apply-command.ts'
import { makeVolume } from '../../helpers/fixtures/cluster-fixture.ts'
import { excerptFor } from './excerpt.ts'

type Counters = Record<'volume' | 'lineage' | 'layer' | 'snapshot' | 'export', number>

const counters = ['volume', 'lineage', 'layer', 'snapshot', 'export'] as const
/** The counters that the frequent commands use. Any other command gets all, which takes longer. */
const countersUsedBy: Partial<Record<Command['type'], readonly (keyof Counters)[]>> = {
  attach: [],
  begin_snapshots: ['layer', 'snapshot'],
  change_backup: [],
  change_verification: [],
  confirm_fences: [],
  confirm_time: [],
  detach: [],
  mark_backup: [],
  purge_done: [],
  rename_volume: [],
  suspend_expiry: [],
  update_peer: [],
  update_service: [],
  open_snapshot: ['volume', 'lineage'],
  change_mirror: ['layer', 'snapshot', 'export'],
  create_export: ['export'],
  delete_export: [],
  delete_snapshots: [],
  record_event: [],
  report_layers: [],
  report_service: [],
  write_documents: [],
}
/** A sample of the commands, and each rejection but a stale one, is compared with the whole state. */
const comparedOneIn = 53
/** No real volume has this ID. */
const spareId = 0

/** Owns the highest IDs that one cluster has used. */
export class StateMachine {
  readonly #used: Counters = { volume: 0, lineage: 0, layer: 0, snapshot: 0, export: 0 }
  /** What the commands have changed, for the guards of transactions. */
  readonly #changes: DryRunResult['changes'] = []

  /** Returns the state after `command` at the cluster time `nowMs`. It leaves `state` unchanged. */
  apply(state: ClusterState, command: Command, nowMs: number): [ClusterState, Outcome] {
    const [used, present] = [this.#used, countersOf(state)]
    for (const key of counters) used[key] = Math.max(used[key], present[key])
    // The first command fills in the fields that the fixture omits.
    const excerpt = state.authority && excerptFor(state, command)
    if (!excerpt) return this.#run(state, command, nowMs)
    const [part, outcome] = this.#run(excerpt.part, command, nowMs)
    const result: [ClusterState, Outcome] = [excerpt.merge(part), outcome]
    const mayLackRecord = 'rejected' in outcome && outcome.rejected.code !== 'stale'
    if (mayLackRecord || nowMs % comparedOneIn === 0)
      deepStrictEqual(result, this.#run(state, command, nowMs))
    return result
  }

  #run(state: ClusterState, command: Command, nowMs: number): [ClusterState, Outcome] {
    const [used, present] = [this.#used, countersOf(state)]
    const lost = countersFor(command).filter(key => used[key] > present[key])
    // The state machine reads only the ID of the last event, and its time grows with its input.
    const events = state.events.slice(-1).map(one => ({ ...one, message: '', subject: '' }))
    const input = { ...state, time_ms: Math.max(state.time_ms, nowMs), events }
    const carrier = this.#addCarriers(input, lost)
    // A recovery returns to an earlier index, and a comparison runs the command twice.
    while ((this.#changes.at(-1)?.[0] ?? 0) > state.index) this.#changes.pop()
    const result: DryRunResult = JSON.parse(
      native().dryRun!(
        JSON.stringify({
          state: input,
          command,
          earlier: changesAfterGuard(this.#changes, command),
        }),
      ),
    )
    this.#changes.push(...result.changes)
    const { preferred_zone: _, ...required } = state
    const next = {
      ...required,
      ...result.state,
      volumes: result.state.volumes.filter(one => one.id !== carrier),
      exports: result.state.exports.filter(one => one.volume !== spareId),
      events: [...state.events, ...result.state.events.slice(events.length)].slice(-1_000),
    }
    // No control loop waits for the purge of a layer, so `layer_purged` is not worth its time.
    for (const { tree } of next.volumes) tree.dropped = []
    const after = countersOf(next)
    const reused = counters.find(key => after[key] > present[key] && after[key] <= used[key])
    if (reused) throw new Error(`${command.type} takes a ${reused} ID; add that to countersUsedBy`)
    return [next, result.outcome]
  }

  /** Adds records that have the highest IDs which were used. Returns the ID of the volume among them. */
  #addCarriers(input: ClusterState, lost: (keyof Counters)[]): number | null {
    const used = this.#used
    if (lost.includes('export')) {
      const ends = {
        endpoint: { type: 'nbd_unix', path: '' },
        owner: { type: 'operator' },
      } as const
      input.exports = [...input.exports, { id: used.export, volume: spareId, peer: 0, ...ends }]
    }
    const [first, ...others] = input.volumes
    if (first && lost.every(key => key === 'export' || key === 'layer')) {
      const dropped = lost.includes('layer') ? [{ id: used.layer, purge: [1] }] : []
      input.volumes = [{ ...first, tree: { ...first.tree, dropped } }, ...others]
      return null
    }
    if (lost.length === 0) return null
    const id = lost.includes('volume') ? used.volume : spareId
    const volume: VolumeRecord = {
      ...makeVolume(id, `~${id}`),
      state: { deleting: { purge: [1] } },
    }
    volume.lineage = used.lineage
    volume.tree = { ...volume.tree, layers: [{ id: used.layer, base: null }], top: used.layer }
    if (lost.includes('snapshot')) {
      const times = { created_ms: 0, expires_ms: null, locked_until_ms: null, schedule_ms: null }
      const names = { identity: '0'.repeat(32), name: '', labels: {} }
      const place = { id: used.snapshot, group: 0, layer: used.layer, size_bytes: 0 }
      volume.tree.snapshots = [{ ...place, ...names, ...times, state: 'deleted' }]
    }
    input.volumes = [...input.volumes, volume]
    return id
  }
}

function countersFor(command: Command): readonly (keyof Counters)[] {
  if (command.type === 'batch') return command.commands.flatMap(countersFor)
  return countersUsedBy[command.type] ?? counters
}

function countersOf({ volumes, readers, exports, services, iscsi }: ClusterState): Counters {
  const highest = (all: { id: number }[]) => all.reduce((max, one) => Math.max(max, one.id), 0)
  return {
    volume: highest([...volumes, ...readers]),
    lineage: Math.max(0, ...volumes.map(one => one.lineage)),
    layer: highest(volumes.flatMap(one => one.tree.layers)),
    snapshot: highest(volumes.flatMap(one => one.tree.snapshots)),
    export: highest([...exports, ...services, ...iscsi.targets]),
  }
}
