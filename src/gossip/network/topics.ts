// The names of the gossipsub topics of a cluster (docs/internals/formats/gossip.md, section 3).

/**
 * The topics. `digest` and `event` carry records of their kind, and `log` deltas of the committed log.
 * A `heartbeat` is only for the neighbours of its sender.
 */
export const topics = ['digest', 'event', 'log', 'heartbeat'] as const

/** The short name of a topic. */
export type Topic = (typeof topics)[number]

/** Returns the full name of one topic. */
export function topicOf(clusterId: string, topic: Topic): string {
  return `shoal/1/${clusterId}/${topic}`
}

/** Returns the full names of all topics of a cluster. */
export function topicsOf(clusterId: string): string[] {
  return topics.map(topic => topicOf(clusterId, topic))
}
