import { isDeepStrictEqual } from 'node:util'
import { Args } from '@oclif/core'
import { ShoalCommand } from '../../cli/base-command.ts'
import { formatProject } from '../../cli/format/projects.ts'
import { parseProjectFlags, projectFlags } from '../../cli/parse/project-flags.ts'
import { named } from '../../cli/repeatable.ts'
import { ShoalError } from '../../common/errors.ts'

export default class ProjectSet extends ShoalCommand {
  static override summary = 'Change the limits of a project'
  static override description =
    'A limit below the current use deletes nothing, and only prevents further growth. --policy, ' +
    '--target and --image each replace the whole list.'
  static override examples = [
    '<%= config.bin %> project set k8s --used-max 12TiB',
    '<%= config.bin %> project set lab --volumes-max none --policy any',
  ]
  static override args = { name: Args.string({ required: true, description: 'project name' }) }
  static override flags = projectFlags

  async run(): Promise<void> {
    const { args, flags } = await this.parse(ProjectSet)
    const body = parseProjectFlags(flags)
    const fields = Object.keys(body) as (keyof typeof body)[]
    if (fields.length === 0)
      throw new ShoalError('usage', 'nothing to change', { next: 'shoal project set --help' })
    const api = this.client(flags)
    const before = await named(api.call('project.list'), args.name)
    const project = await api.call('project.set', { params: args, body })
    const changed = fields.some(field => !isDeepStrictEqual(before?.[field], project[field]))
    this.print(flags.json, { ...project, changed }, () => formatProject(project))
  }
}
