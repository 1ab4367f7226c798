// The task of `shoal backup verify --restore`. `Restorer` restores the backup into a scratch volume, and
// notes its verdict in the target, from where the last step reads it.

import { ShoalError } from '../../../../common/errors.ts'
import type { ClusterState } from '../../../../data/state.ts'
import { volumeNamed } from '../../../../data/state-delta.ts'
import { jobsWait } from '../../../tasks/job-status.ts'
import { defineTask, type RunningTask } from '../../../tasks/task-kind.ts'

/** The data of the task's record. `backup` is a full name, and `scratch` that of the new volume. */
interface TestRestore {
  target: string
  volume: string
  backup: string
  scratch: string
  /** The cluster time at which the restore began. */
  since_ms: number
}

/** The kind of task. */
export const testRestoreTask = defineTask<TestRestore>({
  name: 'test_restore',
  listedAs: (_, { scratch }) => [`restore-${scratch}`],
  steps: [
    {
      title: 'restoring',
      waitsFor: (state, data) => jobsWait('restoring', restoresOf(state, data)),
      undo: ({ data, services }) =>
        services.cluster.change(state =>
          restoresOf(state, data).map(
            ({ volume }) =>
              ({ type: 'change_restore', volume, change: { step: 'cancel' } }) as const,
          ),
        ),
    },
    { title: 'reading the result', run: requirePassed },
  ],
  result: ({ backup }) => ({ backup }),
  cancellation: () => 'the scratch volume is deleted',
})

function restoresOf(state: ClusterState, { scratch }: TestRestore) {
  const id = volumeNamed(state, scratch)?.id
  return state.sites.restores.filter(one => one.volume === id && one.source.digest)
}

async function requirePassed({ data, services }: RunningTask<TestRestore>): Promise<void> {
  const { target, volume, backup: name, since_ms } = data
  const backup = (await services.sites.stored.list(target, volume)).find(one => one.name === name)
  if (backup?.state === 'damaged') {
    throw new ShoalError('would_lose_data', `backup ${name} is damaged`, {
      next: `take a new one: shoal backup create ${volume} --to ${target} --full`,
    })
  }
  // A note states its time in whole seconds.
  if (Date.parse(backup?.tested_at ?? '') + 1_000 > since_ms) return
  throw new ShoalError('conflict', `the test restore of ${name} did not finish`, {
    next: 'it was cancelled, or an event has the reason: shoal event list',
  })
}
