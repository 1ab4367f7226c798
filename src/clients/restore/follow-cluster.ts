// Starts the job that rebuilds a cluster, and waits for it. Ending the command does not affect that job.
import type { ApiClient } from '../../api/client.ts'
import type { Contract, Reply } from '../../api/contract.ts'
import { attemptError, follow } from '../../common/follow.ts'
import { nameOf } from '../apply/file.ts'
import { readInventory } from '../apply/plan.ts'
import { ClusterRestore, type RebuildReport } from './cluster.ts'
import { catchUp } from './volumes.ts'

type Job = Reply<'cluster_restore.show'>

/** The job that rebuilds a cluster, as a command sees it. */
export class ClusterRestoreJob {
  readonly #api: ApiClient

  constructor(api: ApiClient) {
    this.#api = api
  }

  /**
   * Starts the job, and returns the result once it has ended, or all of its remaining restores are failing.
   * A null `label` hides the progress.
   * @throws ShoalError with the job's error, when an attempt has failed; `not_found` if it was cancelled.
   */
  async run(
    body: Contract['cluster_restore.start']['body'],
    label: string | null,
  ): Promise<RebuildReport> {
    const api = this.#api
    const before = [...(await readInventory(api))].flatMap(([kind, entries]) =>
      entries.map(entry => `${kind.section} ${nameOf(kind, entry)}`),
    )
    await api.call('cluster_restore.start', { body })
    const job = await this.#follow(label)
    await catchUp(api)
    const { target, cluster, policy, encrypt, skip_damaged, take_over } = body
    const restore = await ClusterRestore.open(api, target, cluster)
    return resultOf(
      await restore.plan({ policy, encrypt, skip_damaged, take_over }),
      job,
      new Set(before),
    )
  }

  #follow(label: string | null): Promise<Job> {
    const describe = ({ state, done, total, error }: Job) => {
      if (error) throw attemptError(error, 'rebuild')
      return state === 'running' ? { label, progress: { done, total, unit: 'items' } } : null
    }
    return follow(() => this.#api.call('cluster_restore.show'), describe)
  }
}

/**
 * Returns the final report of a rebuild. `left` is a new dry run after the job, and so lists what
 * the job has failed to do. `before` names the objects that existed before the job.
 */
function resultOf(left: RebuildReport, { problems }: Job, before: Set<string>): RebuildReport {
  const whyOf = (kind: string, name: string) =>
    problems.find(one => one.kind === kind && one.name === name)?.why
  const unknown = 'repeat the command once the others are corrected'
  return {
    ...left,
    volumes: left.volumes.map(row =>
      row.state === 'planned'
        ? { ...row, state: 'failed', error: whyOf('volume', row.volume) ?? unknown }
        : row,
    ),
    objects: left.objects.map(row => {
      const why = whyOf(row.kind, row.name) ?? row.why
      if (row.state !== 'exists') return { ...row, state: 'skipped', why: why ?? unknown }
      return { ...row, state: before.has(`${row.kind} ${row.name}`) ? 'exists' : 'created', why }
    }),
  }
}
