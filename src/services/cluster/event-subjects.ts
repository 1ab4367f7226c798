// Names the subjects of events. The state machine records peers and volumes by ID, whereas the
// operator knows them by name. It also selects the events that a tenant may read.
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

/** Returns the events about the volumes whose names begin with `prefix`. */
export function eventsWithin(
  prefix: string,
  state: ClusterState,
  events: readonly EventRecord[] = state.events,
): EventRecord[] {
  const volumes = state.volumes.filter(one => one.name.startsWith(prefix))
  const subjects = new Set(volumes.map(one => `volume ${one.id}`))
  // A message without the prefix is from the time before its volume was renamed into the project.
  return events.filter(one => subjects.has(one.subject) && one.message.includes(prefix))
}
