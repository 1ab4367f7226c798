// Measures the processor time of single threads of the data processes. With a core for each thread,
// the busiest one limits a volume, which a small machine cannot show as throughput.
import { readdirSync, readFileSync } from 'node:fs'
import type { PeerInfo } from '../../helpers/cluster/demo-cluster.ts'

/** The name of each thread and its processor time in µs, by thread ID. */
export type Threads = Map<string, { name: string; us: number }>

/**
 * Starts a measurement on the peer that runs the head, which is the first, and on the others.
 * The returned function ends it, and divides by the number of requests.
 */
export function watchThreads(peers: readonly PeerInfo[]) {
  const before = peers.map(peer => readThreads(peer.data_pid!))
  return (requests: number) => {
    const after = peers.map(peer => readThreads(peer.data_pid!))
    const busiest = (peer: number, prefix: string) => {
      const named = [...after[peer]!].filter(([, { name }]) => name.startsWith(prefix))
      const used = named.map(([id, { us }]) => us - (before[peer]!.get(id)?.us ?? 0))
      return Math.max(0, ...used) / requests
    }
    const stores = peers.slice(1).map((_, index) => busiest(index + 1, 'store-'))
    const io_us = busiest(0, 'io-')
    return {
      io_us,
      // Without link threads, the I/O thread does their work.
      link_us: busiest(0, 'link-') || io_us,
      local_store_us: busiest(0, 'store-'),
      store_us: stores.reduce((sum, us) => sum + us) / stores.length,
    }
  }
}

/** Returns the processor time in µs of the running threads of these processes whose names match. */
export function threadsUs(pids: readonly number[], names = /./): number {
  const threads = pids.flatMap(pid => [...readThreads(pid).values()])
  return threads.reduce((sum, { name, us }) => sum + (names.test(name) ? us : 0), 0)
}

/** Returns the threads of a process. */
export function readThreads(pid: number): Threads {
  const threads: Threads = new Map()
  for (const id of readdirSync(`/proc/${pid}/task`)) {
    const read = (file: string) => readFileSync(`/proc/${pid}/task/${id}/${file}`, 'utf8')
    try {
      threads.set(id, { name: read('comm'), us: Number.parseInt(read('schedstat'), 10) / 1000 })
    } catch (thrown) {
      // The thread has ended.
      if (!['ENOENT', 'ESRCH'].includes((thrown as NodeJS.ErrnoException).code!)) throw thrown
    }
  }
  return threads
}
