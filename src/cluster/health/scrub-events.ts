// Reads scrub requests and results from the cluster's event log (docs/internals/formats/control.md,
// "Scrubs"). A scrub's ID is the ID of the event that requested it. The scrub views and the
// lost-block report use this module.
import { type ClusterState, type EventRecord, pgsOf, type VolumeRecord } from '../../data/state.ts'

/** The result of one scrub on one disk. All fields except `metadata` count blocks. */
export interface ScrubResult {
  blocks: number
  bad: number
  repaired: number
  lost: number
  /** Corrupt blocks that could not be repaired yet. The next scrub retries them. */
  postponed: number
  /** Corrupt metadata locations, which were rewritten. */
  metadata: number
}

/** Returns the results of scrub `id`, keyed by disk ID. */
export function resultsOf(state: ClusterState, id: number): Map<number, ScrubResult> {
  const found = new Map<number, ScrubResult>()
  for (const event of state.events) {
    if (event.code !== 'scrub_done') continue
    const fields = fieldsOf(event.subject)
    if (fields.get('scrub') === id) found.set(fields.get('disk') ?? 0, resultOf(fields))
  }
  return found
}

/** Returns whether every disk with an in-sync replica of `volume` has reported on scrub `id`. */
export function isComplete(state: ClusterState, volume: VolumeRecord, id: number): boolean {
  const results = resultsOf(state, id)
  return pgsOf(state, volume.policy).every(pg => pg.in_sync.every(disk => results.has(disk)))
}

/** Returns whether `event` requested a scrub of `volume`. */
export function isScrubRequestFor(event: EventRecord, volume: VolumeRecord): boolean {
  return event.code === 'scrub_asked' && event.subject === `volume:${volume.id}`
}

/** Parses space-separated `key:number` pairs. */
function fieldsOf(subject: string): Map<string, number> {
  const pairs = subject.split(' ').map(pair => pair.split(':'))
  return new Map(pairs.map(([key, value]) => [key ?? '', Number(value)] as const))
}

function resultOf(fields: ReadonlyMap<string, number>): ScrubResult {
  const number = (key: string) => fields.get(key) ?? 0
  return {
    blocks: number('blocks'),
    bad: number('bad'),
    repaired: number('repaired'),
    lost: number('lost'),
    postponed: number('postponed'),
    metadata: number('metadata'),
  }
}
