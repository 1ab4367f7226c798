// The names of the gossipsub topics. Each cluster has one topic per record kind
// (docs/internals/formats/gossip.md, section 3).
import type { Kind } from '../records/types.ts'

/** All record kinds. */
export const kinds: readonly Kind[] = ['map', 'digest', 'event']

/** Returns the topic of one record kind. */
export function topicOf(clusterId: string, kind: Kind): string {
  return `shoal/1/${clusterId}/${kind}`
}

/** Returns all topics of a cluster. */
export function topicsOf(clusterId: string): string[] {
  return kinds.map(kind => topicOf(clusterId, kind))
}
