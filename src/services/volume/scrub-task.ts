// The tasks of `shoal volume scrub` and `shoal disk scrub`. The data processes do the work, and
// `shoal task list` shows it for each disk. A scrub that leaves blocks corrupt has failed.

import { sleep } from '../../common/clock.ts'
import { ShoalError } from '../../common/errors.ts'
import type { Command } from '../../data/command.ts'
import type { ClusterState, ScrubResult } from '../../data/state.ts'
import { type Ending, taskName, toTaskError } from '../../state/documents/tasks.ts'
import { volumeWithId } from '../../state/lookups.ts'
import { CancelledElsewhere, defineTask, type RunningTask, type Wait } from '../tasks/task-kind.ts'
import { scrubOf } from './scrub-view.ts'

const checkPollMs = 500
const cancellation = () => 'the scrub ends without a result'

/** The data of a volume's scrub: the IDs of the volume, and of its scrub before this one or else 0. */
interface VolumeScrub {
  volume: number
  after: number
}

/** The data of a disk's check: the IDs of the disk, of its peer and of the check, and the result. */
interface DiskCheck {
  disk: number
  peer: number
  scrub: number
  result?: ScrubResult
}

/** The kind of task that verifies all replicas of a volume. */
export const volumeScrubTask = defineTask<VolumeScrub>({
  name: 'scrub_volume',
  listedAs: (_, __, id) => [taskName(id)],
  steps: [
    {
      title: 'scrubbing',
      waitsFor,
      // The command ends the scrub of a volume on all disks, whichever of them it names.
      undo: ({ data, services }) =>
        services.cluster.change(state =>
          cancel(state, state.disks[0]?.id, viewOf(state, data)?.id),
        ),
    },
  ],
  ending: (state, data) => {
    const disks = viewOf(state, data)?.disks
    return disks ? endingOf(disks.flatMap(one => one.result ?? [])) : { state: 'cancelled' }
  },
  cancellation,
})

/** The kind of task that verifies a whole disk. Only that disk's peer knows whether its check still runs. */
export const diskCheckTask = defineTask<DiskCheck>({
  name: 'check_disk',
  listedAs: (_, { disk }) => [`scrub-disk-${disk}`],
  steps: [
    {
      title: 'scrubbing',
      peer: ({ peer }) => peer,
      run: awaitCheck,
      undo: ({ data, services }) =>
        services.cluster.change(state => cancel(state, data.disk, data.scrub)),
    },
  ],
  ending: (_, { result }) => endingOf([result!]),
  cancellation,
})

function viewOf(state: ClusterState, data: VolumeScrub) {
  const volume = volumeWithId(state, data.volume)
  const own = state.scrubs.find(one => one.volume === data.volume && one.id > data.after)
  return volume && own ? scrubOf(state, volume, { id: own.id, running: [] }) : null
}

function waitsFor(state: ClusterState, data: VolumeScrub): Wait | undefined {
  const view = viewOf(state, data)
  if (!view || view.is_done) return undefined
  const left = view.disks.filter(one => one.result === null)
  const total = view.disks.length
  const amounts = { done: total - left.length, total, unit: 'items' } as const
  const away = left.find(one => one.is_away)
  if (!away) return { ...amounts, message: 'scrubbing' }
  return { ...amounts, state: 'blocked', message: `waiting for disk ${away.disk} on ${away.peer}` }
}

async function awaitCheck({ data, services, signal, report, complete }: RunningTask<DiskCheck>) {
  const { cluster, scrubs } = services
  const explain = async (thrown: unknown) => {
    const controls = (await cluster.state()).tasks.scrubs
    const isCancelled = controls.some(
      one => one.disk === data.disk && one.cancelled_scrub === data.scrub,
    )
    throw isCancelled ? new CancelledElsewhere() : thrown
  }
  for (; ; await sleep(checkPollMs, signal)) {
    signal.throwIfAborted()
    const { running, result } = await scrubs.checked(data.disk, data.scrub).catch(explain)
    if (result) return cluster.change(state => complete(state, { result }))
    const { done = 0, total = 0 } = running ?? {}
    report({ message: 'scrubbing', done, total, unit: 'bytes' })
  }
}

function cancel(
  state: ClusterState,
  disk: number | undefined,
  scrub: number | undefined,
): Command[] {
  const found = state.disks.find(one => one.id === disk)
  return found && scrub !== undefined
    ? [{ type: 'cancel_task', task: { kind: 'scrub', disk: found.id, scrub } }]
    : []
}

function endingOf(results: readonly ScrubResult[]): Ending {
  const sum = (count: keyof ScrubResult) => results.reduce((all, one) => all + one[count], 0)
  const counts = ['blocks', 'bad', 'repaired', 'lost', 'postponed', 'metadata'] as const
  const result = Object.fromEntries(counts.map(count => [count, sum(count)]))
  const left = sum('lost') + sum('postponed')
  if (left === 0) return { state: 'done', result }
  const error = new ShoalError('io', `${left} corrupt blocks could not be repaired`, {
    next: 'see what to do about them: shoal status',
  })
  return { state: 'failed', error: toTaskError(error), result }
}
