// What the events of the cluster say of scrubs (docs/internals/formats/control.md, "Scrubs").
import { type ClusterState, type EventRecord, pgsOf, type VolumeRecord } from '../../data/state.ts'

export interface ScrubResult {
  blocks: number
  bad: number
  repaired: number
  lost: number
  /** Bad, and could not be repaired at that moment; the next scrub tries again. */
  postponed: number
  /** Bad places of metadata; written anew. */
  metadata: number
}

/** Answers to one scrub, by disk. */
export function resultsOf(state: ClusterState, id: number): Map<number, ScrubResult> {
  const found = new Map<number, ScrubResult>()
  for (const event of state.events) {
    if (event.code !== 'scrub_done') continue
    const fields = fieldsOf(event.subject)
    if (fields.get('scrub') === id) found.set(fields.get('disk') ?? 0, resultOf(fields))
  }
  return found
}

/** Every disk that has a copy in sync has answered. */
export function isComplete(state: ClusterState, volume: VolumeRecord, id: number): boolean {
  const results = resultsOf(state, id)
  return pgsOf(state, volume.policy).every(pg => pg.in_sync.every(disk => results.has(disk)))
}

export function isScrubRequestFor(event: EventRecord, volume: VolumeRecord): boolean {
  return event.code === 'scrub_asked' && event.subject === `volume:${volume.id}`
}

/** `key:number` pairs. */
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
