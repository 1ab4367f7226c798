// Starts the rollback of several volumes to their backups of one instant, all or none
// (docs/internals/backups.md). Their restores begin in one batch, and end in another. In between, each
// volume has either the content of its backup or no clients.

import { systemRandom } from '../../../common/random.ts'
import type { CommandOf } from '../../../data/command.ts'
import { startTask } from '../../../state/documents/tasks.ts'
import type { SiteContext } from '../jobs/job.ts'
import type { Entry } from './format/catalog.ts'
import { idOf } from './format/layout.ts'
import { Owners } from './history/owners.ts'
import { select } from './history/selection.ts'
import type { RestoreView } from './job-views.ts'
import type { Restores } from './restores.ts'
import { presentNames } from './restoring/group-members.ts'
import { planInPlace } from './restoring/in-place.ts'
import { restoreStep } from './restoring/restore-steps.ts'
import { linkRestore, newRestoreTask, servesClients } from './restoring/restore-task.ts'
import { untilSaved } from './restoring/serving.ts'
import type { Targets } from './targets/targets.ts'

/** Each member names the `volume` of a backup, and the volume `name` that gets it. */
export interface NewGroupRollback {
  target: string
  snapshot: string
  members: { volume: string; name: string }[]
  encrypt?: boolean | undefined
  skip_damaged: boolean
  /** As for `BackupSelector`. */
  prefix?: string | null
}

/** The service for the rollbacks of groups. */
export class GroupRollbacks {
  readonly #context: SiteContext
  readonly #targets: Targets
  readonly #restores: Restores

  constructor(context: SiteContext, targets: Targets, restores: Restores) {
    this.#context = context
    this.#targets = targets
    this.#restores = restores
  }

  /**
   * Returns the request with the present names of its members; see `presentNames`. A request that names
   * other volumes than those of the backups is returned unchanged.
   * @throws ShoalError `not_found`; the errors of `presentNames`.
   */
  async resolve(
    wanted: NewGroupRollback,
    checkName: (name: string) => void,
  ): Promise<NewGroupRollback> {
    const { target, snapshot, members } = wanted
    if (members.some(one => one.name !== one.volume)) return wanted
    const archive = await this.#targets.open(target)
    const backups: Entry[] = []
    for (const { volume } of members)
      backups.push(select({ target, volume, snapshot }, await archive.catalog(volume)))
    const names = presentNames(await this.#context.cluster.state(), target, backups, checkName)
    return { ...wanted, members: members.map(({ volume }, at) => ({ volume, name: names[at]! })) }
  }

  /**
   * Starts to roll all volumes of a group back to one backup.
   * @throws ShoalError as `Restores.start` does.
   */
  async start({ members, ...common }: NewGroupRollback): Promise<RestoreView[]> {
    const { cluster } = this.#context
    const { target, skip_damaged: skips_damage } = common
    const archive = await this.#targets.open(target)
    const now = { nowMs: await cluster.nowMs(), random: systemRandom }
    const views: RestoreView[] = []
    const commands: CommandOf<'start_restore_in_place'>[] = []
    let savedName: string | undefined
    for (const member of members) {
      const wanted = { ...common, ...member, rollback: true, policy: null }
      const checked = await this.#restores.start({ ...wanted, dry_run: true })
      const id = select(
        wanted,
        new Owners(await cluster.state()).readableWith(
          wanted.prefix ?? null,
          await archive.catalog(member.volume),
        ),
      )
      const { volume, in_place } = planInPlace(await cluster.state(), member.name, fitting, now)
      // The members recognize each other by the name of the snapshot that saves their content.
      savedName ??= in_place.saved.name
      commands.push({
        type: 'start_restore_in_place',
        volume: volume.id,
        source: { target, ...idOf(id), skips_damage },
        in_place: { saved: { ...in_place.saved, name: savedName }, result: null },
      })
      views.push({ ...checked, snapshot: `${volume.name}@${savedName}` })
    }
    const volumes = commands.map(one => one.volume)
    const pairs = members.map(({ volume, name }): [string, string] => [volume, name])
    const task = newRestoreTask(pairs, {
      peer: this.#context.selfId()!,
      prefix: common.prefix,
      destinations: [],
    })
    await cluster.change(state => {
      const links = commands.map(({ volume }, member) =>
        linkRestore(state, volume, { task: task.id, member }),
      )
      const serve = { step: 'serve', is_on_demand: false, skips_damage } as const
      const serving = servesClients(state, task.id) ? volumes.map(id => restoreStep(id, serve)) : []
      return [...commands, ...serving, startTask(state, task), ...links]
    })
    await untilSaved(cluster, volumes)
    return views.map(one => ({ ...one, task: task.id }))
  }
}

/**
 * Placeholder properties of a backup, which always pass the size, block size and encryption checks
 * of `planInPlace`. The preceding dry run has already checked the real backup.
 */
const fitting = { size: 0, block_size: undefined, needsKey: false }
