import { Args, Flags } from '@oclif/core'
import type { ApiClient } from '../../api/client.ts'
import { listFlags, ShoalCommand } from '../../cli/base-command.ts'
import { renderList } from '../../cli/format/output.ts'
import { backupColumns } from '../../cli/format/sites.ts'

export default class BackupList extends ShoalCommand {
  static override summary = 'List the backups in a target'
  static override description =
    'The list comes from the target, and includes the backups of other clusters. It reads ' +
    'only the manifests; "shoal backup verify" reads the data.'
  static override examples = [
    '<%= config.bin %> backup list',
    '<%= config.bin %> backup list offsite/db0',
  ]
  static override args = {
    where: Args.string({ description: 'TARGET or TARGET/VOLUME (default: all targets)' }),
  }
  static override flags = {
    ...listFlags,
    all: Flags.boolean({
      description: 'include expired backups that are still locked, or that later ones build on',
    }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(BackupList)
    const api = this.client(flags)
    const [target, volume] = args.where?.split('/') ?? []
    const names = target ? [target] : await targetsOf(api)
    const query = volume ? { volume } : {}
    const replies = await Promise.allSettled(
      names.map(name => api.call('backup.list', { params: { name }, query })),
    )
    const stored = replies.flatMap(one => (one.status === 'fulfilled' ? one.value : []))
    const all = stored.filter(one => flags.all || !one.expired)
    const failure = replies.find(one => one.status === 'rejected')
    // One target that fails must not hide the backups in the others.
    if (failure && (all.length === 0 || flags.json)) throw failure.reason
    const options = this.listOptions(flags)
    this.print(false, all, () =>
      renderList(all, backupColumns(options.isExact), one => one.name, options),
    )
    if (all.length < stored.length && options.hasHeader && !flags.json)
      this.note(`${stored.length - all.length} expired backups are still stored; --all lists them`)
    if (failure) throw failure.reason
  }
}

/** Returns the names of the targets that the caller may use. A project's token may use only its own. */
async function targetsOf(api: ApiClient): Promise<string[]> {
  const { prefix } = await api.call('token.whoami')
  if (prefix === undefined) return (await api.call('backup_target.list')).map(one => one.name)
  const projects = await api.call('project.list')
  return projects.find(one => prefix.startsWith(one.prefix))?.targets ?? []
}
