// Constructs the service that records the I/O and the capacity, from the services that it reads.

import { endpoint, fillPath } from '../../api/endpoints.ts'
import type { Services } from '../../api/services.ts'
import { Trends } from '../../services/monitoring/trends/trends.ts'
import type { ServicesInit } from './services.ts'
import { daemon } from './task-services.ts'

/** The time in which another recorder must reply. */
const askMsMax = 10_000

/** Creates the service. It performs no I/O, and calls `services` only later. */
export function trendService(
  { cluster, clock, paths, peer }: ServicesInit,
  services: () => Services,
): Trends {
  return new Trends({
    cluster,
    clock,
    files: { path: paths.trendsFile, oldPath: paths.oldTrendsFile },
    selfId: () => peer.peerId,
    survey: (state, windowMs) => services().stats.survey(state, windowMs),
    capacity: () => services().capacity.ofPolicies(),
    tasks: async () => (await services().tasks()).filter(one => one.state === 'running'),
    requestedTasks: async (prefix, fromMs, toMs) => {
      const all = await services().recordedTasks.history(prefix)
      return all
        .filter(one => Date.parse(one.started_at!) < toMs)
        .filter(one => one.ended_at === undefined || Date.parse(one.ended_at) >= fromMs)
        .map(({ id, kind }) => ({ id, kind, message: null }))
    },
    askRecorder: (name, query) => {
      const url = fillPath(endpoint('trend.periods').path, { query: { ...query } })
      const signal = AbortSignal.timeout(askMsMax)
      return services().forwarder.get(name, { url, caller: daemon, signal })
    },
  })
}
