// Reads how long each thread of a process has run, and has waited for a core. The files are in memory, and
// a pass through the thread pool would cost ten times as much as reading them.
import { readdirSync, readFileSync } from 'node:fs'

/** A thread that runs or is ready to run for this share of the time has no reserve. */
const busyShare = 0.85

/** The times of one thread since its start, in microseconds. */
export interface ThreadTimes {
  id: number
  name: string
  run_us: number
  wait_us: number
}

/** The shares of an interval in which a thread has run, and in which it has waited for a core. */
export interface ThreadLoad {
  thread: string
  running: number
  waiting: number
}

/** Reads the times of each thread (Documentation/scheduler/sched-stats.rst). */
export async function readThreads(pid: number | null): Promise<ThreadTimes[]> {
  return threadsOf(pid).map(id => {
    const [runNs = 0, waitNs = 0] = readOf(pid, id, 'schedstat').split(' ').map(Number)
    const name = readOf(pid, id, 'comm').trim()
    return { id: Number(id), name, run_us: runNs / 1000, wait_us: waitNs / 1000 }
  })
}

/** How often the threads of a process have waited for a core, and for how many microseconds in all. */
export interface RunQueueTimes {
  waits: number
  waitUs: number
}

/** Sums the waits of the threads that a process has now. Without a process, both figures are 0. */
export async function readRunQueueTimes(pid: number | null): Promise<RunQueueTimes> {
  const total = { waits: 0, waitUs: 0 }
  for (const id of threadsOf(pid)) {
    const [, waitNs = 0, waits = 0] = readOf(pid, id, 'schedstat').split(' ').map(Number)
    total.waits += waits
    total.waitUs += waitNs / 1000
  }
  return total
}

function threadsOf(pid: number | null): string[] {
  try {
    return pid === null ? [] : readdirSync(`/proc/${pid}/task`)
  } catch {
    return []
  }
}

function readOf(pid: number | null, thread: string, name: string): string {
  try {
    return readFileSync(`/proc/${pid}/task/${thread}/${name}`, 'utf8')
  } catch {
    // The thread has ended.
    return ''
  }
}

/** Returns the load of each thread that is in both readings, which span at least `elapsedUs`. */
export function loadsBetween(
  before: readonly ThreadTimes[],
  after: readonly ThreadTimes[],
  elapsedUs: number,
): ThreadLoad[] {
  return after.flatMap(({ id, name, run_us, wait_us }) => {
    const earlier = before.find(one => one.id === id)
    if (!earlier) return []
    const running = run_us - earlier.run_us
    const waiting = wait_us - earlier.wait_us
    const span = Math.max(elapsedUs, running + waiting)
    return [{ thread: name, running: running / span, waiting: waiting / span }]
  })
}

/** Returns whether a thread has no reserve. */
export function isSaturated({ running, waiting }: ThreadLoad): boolean {
  return running + waiting >= busyShare
}
