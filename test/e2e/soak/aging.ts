// Fills a cluster's history of requests before the soak test begins. The chores would take four hours to
// do that, and until then its growth could not be told from a leak.
import type { NetPeer } from '../../helpers/cluster/net-cluster.ts'
import type { Run } from './run.ts'

const concurrency = 64

/** Repeats the creation of an existing volume until the history has dropped its oldest entry. */
export async function fillHistory(run: Run, { api, name: peer }: NetPeer, name: string) {
  const { size, policy } = await api.call('volume.show', { params: { name } })
  const body = { name, size, policy, block_size: 4096, if_absent: true } as const
  const request = () => run.until('a request', () => api.call('volume.create', { body }))
  const early = async () => (await api.call('history.list', { query: { before: 10 } })).length
  for (const count = await early(); (await early()) === count;) {
    await Promise.all(Array.from({ length: concurrency }, request))
    run.count(`requests that filled the history on ${peer}`, concurrency)
  }
}
