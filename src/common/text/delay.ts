// Describes what the requests of a volume wait for, for the command line and the console.
import { formatLatency } from './figures.ts'

/** The breakdown of a volume's mean latency as the API reports it, in microseconds. */
interface Delay {
  cause: 'limit' | 'queue' | 'disk' | 'disks'
  limit_us: number
  queue_us: number
  disks_us: number
  disk: { id: number; peer: string } | null
}

/** Names the largest contributor to a volume's latency in a few words, as in `disk 3 on p2`. */
export function formatDelayCause({ cause, disk }: Delay): string {
  return cause === 'disk' ? `disk ${disk?.id} on ${disk?.peer}` : cause
}

/** Formats the mean latency and its parts. */
export function formatDelay({ limit_us, queue_us, disks_us }: Delay): string {
  const parts = [
    ...(limit_us > 0 ? [`${formatLatency(limit_us)} at the limit`] : []),
    `${formatLatency(queue_us)} queued`,
    `${formatLatency(disks_us)} for disks and network`,
  ]
  return `${formatLatency(limit_us + queue_us + disks_us)} on average: ${parts.join(', ')}`
}

/**
 * Explains the largest contributor to a volume's latency. `diskWriteUs` is the latency that the
 * awaited disk measures itself.
 */
export function explainDelay(delay: Delay, diskWriteUs: number | null): string {
  if (delay.cause === 'limit') return 'the I/O limit of the volume'
  if (delay.cause === 'queue') return 'overlapping writes, a change of replicas, or free space'
  if (delay.cause === 'disks') return 'the disks, and none more than the others'
  if (diskWriteUs === null) return `${formatDelayCause(delay)}, or the network path to it`
  const own = `the disk itself takes ${formatLatency(diskWriteUs)} for a small write`
  const isElsewhere = delay.disks_us > 10 * diskWriteUs
  const rest = isElsewhere ? ', so the rest is in the network, its queue or large requests' : ''
  return `${formatDelayCause(delay)}; ${own}${rest}`
}

/** A thread without reserve, with the shares of the time in which it has run and has waited for a core. */
interface BusyThread {
  thread: string
  running: number
  waiting: number
}

/** A thread that waits for a core for this share of the time competes with other work. */
const starvedShare = 0.3

/** Returns whether a thread without reserve lacks a core, and how the operator can relieve it. */
export function threadAdvice({ thread, waiting }: BusyThread): {
  isStarved: boolean
  next: string
} {
  if (waiting >= starvedShare)
    return { isStarved: true, next: 'stop the programs that compete for its cores, or add cores' }
  const next = /^(store|link)-d/.test(thread)
    ? 'add disks, or divide that drive with shoal disk add --stores'
    : 'spread the load over more volumes'
  return { isStarved: false, next }
}

/** Describes the thread that limits a volume, with the operator's next step. */
export function explainThread(busy: BusyThread & { peer: string }): string {
  const { isStarved, next } = threadAdvice(busy)
  const percent = (share: number) => `${Math.round(100 * share)} %`
  const waits = isStarved ? ` and waits for a core ${percent(busy.waiting)}` : ''
  return `${busy.thread} on ${busy.peer}, which runs ${percent(busy.running)}${waits} of the time; ${next}`
}
