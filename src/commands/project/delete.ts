import { Args, Flags } from '@oclif/core'
import { confirmFlags, ShoalCommand } from '../../cli/base-command.ts'
import { mayPrompt } from '../../cli/confirm.ts'
import { followTask } from '../../cli/follow-task.ts'
import { ifExistsFlag } from '../../cli/repeatable.ts'

export default class ProjectDelete extends ShoalCommand {
  static override summary = 'Delete a project, and optionally everything in it'
  static override description =
    'By default its volumes stay, and the command is refused while the project has a valid token.\n\n' +
    'With --with-volumes, a background task also destroys its volumes and snapshots, without the ' +
    'recycle bin, and ends its exports, tokens, grants, schedules and hosts. Nothing is deleted while ' +
    'a volume is attached, mirrored, protected or locked, or belongs to a service.'
  static override examples = [
    '<%= config.bin %> project delete lab',
    '<%= config.bin %> project delete lab --with-volumes --with-backups --dry-run',
  ]
  static override args = { name: Args.string({ required: true, description: 'project name' }) }
  static override flags = {
    ...ifExistsFlag,
    ...confirmFlags,
    'with-volumes': Flags.boolean({ description: 'remove everything that belongs to it' }),
    'with-backups': Flags.boolean({
      description: 'also delete its backups',
      dependsOn: ['with-volumes'],
    }),
    'dry-run': Flags.boolean({
      char: 'n',
      description: 'only show what would be removed',
      dependsOn: ['with-volumes'],
    }),
    wait: Flags.boolean({
      char: 'w',
      description: 'wait until the project is gone',
      dependsOn: ['with-volumes'],
    }),
  }

  async run(): Promise<void> {
    const { args: params, flags } = await this.parse(ProjectDelete)
    const api = this.client(flags)
    const { name } = params
    const deleted = { deleted: name, changed: true }
    if (!flags['with-volumes']) {
      await api.call('project.delete', { params })
      return this.print(flags.json, deleted, () => `deleted project ${name}`)
    }
    const with_backups = flags['with-backups'] === true
    const plan = await api.call('project.remove', { params, body: { with_backups, dry_run: true } })
    if (flags['dry-run']) {
      this.print(flags.json, { effects: plan.effects }, () =>
        ['this would:', ...plan.effects].join('\n  '),
      )
      return this.note('dry run: nothing was changed')
    }
    await this.confirmDestructive(plan.effects.join('; '), name, flags)
    const accept = mayPrompt(flags) ? plan.plan : undefined
    const started = await api.call('project.remove', {
      params,
      body: { with_backups, confirm: name, accept },
    })
    if (!flags.wait)
      return this.print(
        flags.json,
        started,
        () => `removing project ${name}: shoal task show ${started.task}`,
      )
    const { result } = await followTask(
      api,
      started.task!,
      flags.json ? null : text => this.note(text),
    )
    this.print(flags.json, { ...deleted, ...result }, () => `deleted project ${name}`)
    if (result?.kept_backups)
      this.note(
        `warning: ${result.kept_backups} of its backups stay, because they are locked or pinned, or others build on them`,
      )
  }
}
