import { Flags } from '@oclif/core'
import { ShoalCommand } from '../../cli/base-command.ts'
import { renderFields } from '../../cli/format/output.ts'
import { formatDuration, parseDuration } from '../../common/duration.ts'
import { ShoalError } from '../../common/errors.ts'

export default class ClusterSet extends ShoalCommand {
  static override summary = 'Change cluster-wide settings'
  static override description =
    'The timeouts do not apply to a peer in maintenance (shoal peer maintenance).'
  static override examples = ['<%= config.bin %> cluster set --rebuild-after 30m']
  static override flags = {
    'rebuild-after': Flags.string({
      description:
        'rebuild the data of a peer or disk that has been down this long (initially 10m)',
      helpValue: 'DURATION',
    }),
    'replace-voter-after': Flags.string({
      description: 'replace a voter that has been down this long (initially 2m)',
      helpValue: 'DURATION',
    }),
    'volume-retention': Flags.string({
      description:
        'keep volumes that are deleted from now on in the recycle bin this long; 0s makes deletion final (initially 1d)',
      helpValue: 'DURATION',
    }),
    'longest-lock': Flags.string({
      description: 'refuse longer locks on new snapshots; 0s forbids them (initially 365d)',
      helpValue: 'DURATION',
    }),
  }

  async run(): Promise<void> {
    const { flags } = await this.parse(ClusterSet)
    const settings = {
      rebuild_after_ms: parseOptionalDuration(flags['rebuild-after']),
      replace_voter_after_ms: parseOptionalDuration(flags['replace-voter-after']),
      volume_retention_ms: parseOptionalDuration(flags['volume-retention']),
      longest_lock_ms: parseOptionalDuration(flags['longest-lock']),
    }
    if (Object.values(settings).every(value => value === null))
      throw new ShoalError('usage', 'nothing to set', { next: 'shoal cluster set --help' })
    await this.observe(async () => {
      const { leader, voters, voters_down, may_fail, map_epoch, safety, ...settings } =
        await this.client(flags).call('cluster.show')
      return settings
    })
    const set = await this.client(flags).call('cluster.set', { body: settings })
    this.print(flags.json, set, () =>
      renderFields([
        ['rebuild after', formatDuration(set.rebuild_after_ms)],
        ['replace voter after', formatDuration(set.replace_voter_after_ms)],
        ['volume retention', formatDuration(set.volume_retention_ms)],
        ['longest lock', formatDuration(set.longest_lock_ms)],
      ]),
    )
  }
}

function parseOptionalDuration(text: string | undefined): number | null {
  return text === undefined ? null : parseDuration(text)
}
