// Names the subjects of events. The state machine records peers and volumes by ID, whereas the
// operator knows them by name.
import type { ClusterState, EventRecord } from '../../data/state.ts'

/** Returns `events` with subjects such as `volume db0`. One that no longer exists keeps its ID. */
export function withNamedSubjects(state: ClusterState, events: EventRecord[]): EventRecord[] {
  return events.map(event => {
    const [, kind, id] = /^(peer|volume) (\d+)$/.exec(event.subject) ?? []
    if (!kind) return event
    const all: { id: number; name: string }[] = kind === 'peer' ? state.peers : state.volumes
    const found = all.find(one => one.id === Number(id))
    return found ? { ...event, subject: `${kind} ${found.name}` } : event
  })
}
