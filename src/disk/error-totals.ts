// Adds up the read errors and corrupt blocks of this peer's disks, and drains a disk that has had too many.
// A store counts only since it was opened, and a failing drive gets its store reopened often.
import type { Loops } from '../common/loop.ts'
import type { ClusterPort } from '../data/cluster-port.ts'
import { type Command, setDisk } from '../data/command.ts'
import { Collection, writeCommands } from '../data/documents.ts'
import type { LocalDisk } from '../data/protocol.ts'
import type { ClusterState } from '../data/state.ts'

const checkMs = 10_000
/** `READ_ERRORS_MAX` and `BAD_BLOCKS_MAX` of the data process, which applies them to one opening. */
const countsMax: Counts = { read_errors: 200, bad_blocks: 20_000 }
const none: Counts = { read_errors: 0, bad_blocks: 0 }

interface Counts {
  read_errors: number
  bad_blocks: number
}

/** The errors of one disk. Only a disk that has had one has such a record. */
interface ErrorTotals {
  /** The UUID of its store, which changes with the drive. */
  store: string
  /** The store's counters when they were last read. */
  last: Counts
  /** The errors since the disk was added, or since they last caused a drain. */
  total: Counts
}

/** The totals by the ID of their disk. */
const errorTotals = new Collection<ErrorTotals>('disk-errors')

/** Starts the loop that records the errors. */
export function watchDiskErrors(loops: Loops, cluster: ClusterPort): void {
  const pass = async (state: ClusterState) => {
    const local = await cluster.data.request('disk.list', {})
    if (state.reachable && planErrorTotals(state, local).length > 0)
      await cluster.change(now => planErrorTotals(now, local))
  }
  const task = 'count the errors of the disks'
  loops.poll(cluster, { task, on: 'member', everyMs: checkMs, pass })
}

/** Returns the commands that add the new errors of the `local` disks, and drain those with too many. */
export function planErrorTotals(state: ClusterState, local: readonly LocalDisk[]): Command[] {
  const known = new Set(state.disks.map(one => `${one.id}`))
  const removed = state.is_leader
    ? [...errorTotals.all(state).keys()].filter(id => !known.has(id))
    : []
  return [
    ...writeCommands(removed.map(id => errorTotals.write(state, id, undefined))),
    ...local.flatMap(disk => planDisk(state, disk)),
  ]
}

function planDisk(state: ClusterState, { disk_id: id, stats }: LocalDisk): Command[] {
  const disk = state.disks.find(one => one.id === id)
  const { read_errors, bad_blocks } = stats
  if (!disk || read_errors === undefined || bad_blocks === undefined) return []
  const recorded = errorTotals.get(state, `${id}`)
  const { last, total: old } =
    recorded?.store === disk.store ? recorded : { last: none, total: none }
  if (read_errors === last.read_errors && bad_blocks === last.bad_blocks) return []
  const base = read_errors < last.read_errors || bad_blocks < last.bad_blocks ? none : last
  const total = {
    read_errors: old.read_errors + read_errors - base.read_errors,
    bad_blocks: old.bad_blocks + bad_blocks - base.bad_blocks,
  }
  const isFailing =
    total.read_errors > countsMax.read_errors || total.bad_blocks > countsMax.bad_blocks
  // The count starts again, so that `disk undrain` stays in effect.
  const next = {
    store: disk.store,
    last: { read_errors, bad_blocks },
    total: isFailing ? none : total,
  }
  const write = writeCommands([errorTotals.write(state, `${id}`, next)])
  if (!isFailing || !['in', 'down'].includes(disk.state)) return write
  const message = `disk ${id} has too many errors (${total.read_errors} read errors, ${total.bad_blocks} corrupt blocks) and is being drained: replace it`
  return [
    ...write,
    setDisk(id, { state: 'draining' }),
    {
      type: 'record_event',
      severity: 'error',
      code: 'disk_failing',
      message,
      subject: `disk ${id}`,
    },
  ]
}
