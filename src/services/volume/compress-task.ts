// The task of `shoal volume compress`. The stores do the work, and its step asks them how far they are.

import { sleep } from '../../common/clock.ts'
import { untilCompressed } from '../../common/compression-wait.ts'
import { ShoalError } from '../../common/errors.ts'
import { isActive } from '../../data/state.ts'
import { volumeWithId } from '../../state/lookups.ts'
import { CancelledElsewhere, defineTask, type RunningTask } from '../tasks/task-kind.ts'

/** A compression can take hours, and each query reaches all disks of the volume. */
const pendingPollMs = 400

/** The data of the task's record: the ID of the volume, and in the end what its disks have reported. */
interface Compress {
  volume: number
  result?: { used: number | null; logical: number | null; silent_disks: number[] }
}

/** The kind of task. */
export const compressTask = defineTask<Compress>({
  name: 'compress',
  steps: [{ title: 'waiting for the disks', run: awaitDisks }],
  result: ({ result }) => ({ ...result }),
  cancellation: () => 'only the task ends, and the stores still compress the volume',
})

async function awaitDisks({ data, services, signal, complete }: RunningTask<Compress>) {
  const { cluster, compression } = services
  const query = async () => {
    signal.throwIfAborted()
    const record = volumeWithId(await cluster.state(), data.volume)
    if (!record || !isActive(record)) throw new CancelledElsewhere()
    const view = await compression.show(record.name)
    if (view.pending_disks.length > 0) await sleep(pendingPollMs, signal)
    return view
  }
  const last = await untilCompressed(await query(), query)
  const { volume, used, logical, silent_disks } = last
  if (!last.compressed) {
    throw new ShoalError('conflict', `compression of ${volume} was switched off meanwhile`, {
      next: `switch it on again: shoal volume set ${volume} --compress`,
    })
  }
  await cluster.change(state => complete(state, { result: { used, logical, silent_disks } }))
}
