import { Args } from '@oclif/core'
import { ShoalCommand } from '../../cli/base-command.ts'
import { formatRanges } from '../../cli/format/sites.ts'
import { parseBackupName } from '../../cli/parse/site-flags.ts'
import { ShoalError } from '../../common/errors.ts'
import { formatSize } from '../../common/units.ts'

export default class BackupVerify extends ShoalCommand {
  static override summary = 'Read and check backups'
  static override description =
    'The command downloads every object that a restore would need, and checks its ' +
    'authentication and its checksums. It fails if one is missing or damaged. The next backup ' +
    'then starts a new chain.'
  static override examples = ['<%= config.bin %> backup verify offsite/db0']
  static override args = {
    backup: Args.string({
      required: true,
      description: 'TARGET/VOLUME for all of its backups, or TARGET/VOLUME@SNAPSHOT',
    }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(BackupVerify)
    const api = this.client(flags)
    const { target, volume, snapshot } = parseBackupName(args.backup)
    const all = await api.call('backup.list', { params: { name: target }, query: { volume } })
    const end = all.find(one => one.snapshot === snapshot)
    const wanted = all.filter(
      one => snapshot === null || (one.chain === end?.chain && one.sequence <= end.sequence),
    )
    if (wanted.length === 0)
      throw new ShoalError('not_found', `there is no backup ${args.backup}`, {
        next: `list the backups: shoal backup list ${target}`,
      })
    const results = []
    const broken = new Set<string>()
    for (const backup of wanted) {
      const found = await api.call('backup.verify', {
        body: { target, volume, snapshot: backup.snapshot },
      })
      if (!found.ok || !found.base_listed) broken.add(backup.chain)
      const restorable = !broken.has(backup.chain)
      results.push({ ...found, restorable })
      const fault = found.ok
        ? 'builds on a damaged backup'
        : `damaged: ${formatRanges(found.damaged) || 'its manifest'}`
      if (!flags.json)
        this.print(
          false,
          null,
          () => `${found.name}  ${restorable ? `ok, ${formatSize(found.bytes)}` : fault}`,
        )
    }
    if (flags.json) this.print(true, results, () => '')
    if (broken.size === 0) return
    throw new ShoalError(
      'would_lose_data',
      `${results.filter(one => !one.restorable).length} of ${results.length} backups cannot be restored completely`,
      { next: `take a new one: shoal backup create ${volume} --to ${target} --full` },
    )
  }
}
