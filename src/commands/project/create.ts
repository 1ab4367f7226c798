import { Args, Flags } from '@oclif/core'
import type { Body } from '../../api/contract.ts'
import { ShoalCommand } from '../../cli/base-command.ts'
import { formatProject } from '../../cli/format/projects.ts'
import { parseProjectFlags, projectFlags } from '../../cli/parse/project-flags.ts'
import { createOnce, ifAbsentFlag, named } from '../../cli/repeatable.ts'
import { notKept } from '../../common/if-absent.ts'

export default class ProjectCreate extends ShoalCommand {
  static override summary = 'Create a project, which limits the volumes with one prefix'
  static override description =
    'All volumes whose names begin with the prefix belong to the project, including existing ' +
    'ones and those in the recycle bin. The limits bind every caller.\n\n' +
    'No write fails because of a limit. A project that uses more space than --used-max gets no ' +
    'new volumes, clones or snapshots, and its volumes cannot grow. A thick volume counts with ' +
    'its whole size. A volume in the recycle bin counts only towards --used-max, unless the ' +
    'project has --keep-deleted.'
  static override examples = [
    '<%= config.bin %> project create k8s --size-max 20TiB --used-max 8TiB --lock-max 7d',
    '<%= config.bin %> project create lab --prefix vm- --volumes-max 50 --policy cheap',
  ]
  static override args = { name: Args.string({ required: true, description: 'project name' }) }
  static override flags = {
    ...ifAbsentFlag,
    prefix: Flags.string({
      description: 'text with which the names of its volumes begin (default: NAME-)',
      helpValue: 'TEXT',
    }),
    adopt: Flags.boolean({
      description:
        'take over the volumes, hosts and sign-in groups that a deleted project has left',
    }),
    ...projectFlags,
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(ProjectCreate)
    const { name } = args
    const body: Body<'project.create'> = {
      name,
      adopt: flags.adopt,
      prefix: flags.prefix ?? `${name}-`,
      ...parseProjectFlags(flags),
    }
    const api = this.client(flags)
    const project = await createOnce(flags, {
      what: `project ${name}`,
      find: () => named(api.call('project.list'), name),
      request: body,
      rules: () => ({ adopt: notKept, former_targets: notKept }),
      create: () => api.call('project.create', { body }),
    })
    this.print(flags.json, project, () => formatProject(project))
    if (flags.json || !project.changed) return
    this.note(`next: shoal token create NAME --role operator --project ${name}`)
  }
}
