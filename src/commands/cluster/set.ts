import { Flags } from '@oclif/core'
import { ShoalCommand } from '../../cli/base-command.ts'
import { networkFields } from '../../cli/format/networks.ts'
import { renderFields } from '../../cli/format/output.ts'
import { scrubSettingFields } from '../../cli/format/scrub.ts'
import { formatDuration, parseDuration } from '../../common/duration.ts'
import { ShoalError } from '../../common/errors.ts'

export default class ClusterSet extends ShoalCommand {
  static override summary = 'Change cluster-wide settings'
  static override description =
    'The timeouts do not apply to a peer in maintenance (shoal peer maintenance).'
  static override examples = [
    '<%= config.bin %> cluster set --rebuild-after 30m',
    '<%= config.bin %> cluster set --networks 10.0.1.0/24,10.0.2.0/24 --fallback-networks 192.168.0.0/24',
    '<%= config.bin %> cluster set --scrub-interval 14d --scrub-window "22:00-06:00 Europe/Berlin"',
  ]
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
    networks: Flags.string({
      description: 'the subnets for the traffic between peers, separated by commas (initially all)',
      helpValue: 'SUBNETS|all',
    }),
    'fallback-networks': Flags.string({
      description: 'the subnets that peers use only while no other one works (initially none)',
      helpValue: 'SUBNETS|none',
    }),
    'preferred-zone': Flags.string({
      description:
        'the zone that continues when the link between two zones fails (initially none: the one with more attached volumes)',
      helpValue: 'ZONE|none',
    }),
    'scrub-interval': Flags.string({
      description:
        'scrub each disk this long after its last scrub (initially auto: 7d, or 28d if it rotates)',
      helpValue: 'DURATION|auto',
    }),
    'scrub-window': Flags.string({
      description: 'run background scrubs only in these hours, in UTC unless a time zone follows',
      helpValue: 'HH:MM-HH:MM|none',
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
    const { 'scrub-interval': interval, 'scrub-window': window, 'preferred-zone': zone } = flags
    const optional = {
      ...(zone !== undefined && { preferred_zone: zone === 'none' ? null : zone }),
      ...(interval !== undefined && {
        scrub_interval_ms: interval === 'auto' ? null : parseDuration(interval),
      }),
      ...(window !== undefined && { scrub_window: window === 'none' ? null : window }),
    }
    const wanted = {
      replication: parseSubnets(flags.networks, 'all'),
      fallback: parseSubnets(flags['fallback-networks'], 'none'),
    }
    const isGiven = (values: object) => Object.values(values).some(value => value !== null)
    if (!isGiven(settings) && !isGiven(wanted) && Object.keys(optional).length === 0)
      throw new ShoalError('usage', 'nothing to set', { next: 'shoal cluster set --help' })
    this.reportChange()
    const api = this.client(flags)
    const networks = isGiven(wanted) ? wanted : undefined
    const set = await api.call('cluster.set', { body: { ...settings, ...optional, networks } })
    this.print(flags.json, set, () =>
      renderFields([
        ['rebuild after', formatDuration(set.rebuild_after_ms)],
        ['replace voter after', formatDuration(set.replace_voter_after_ms)],
        ['volume retention', formatDuration(set.volume_retention_ms)],
        ['longest lock', formatDuration(set.longest_lock_ms)],
        ...(networks ? networkFields(set.networks) : []),
        ['preferred zone', set.preferred_zone ?? 'none'],
        ...scrubSettingFields(set),
      ]),
    )
  }
}

function parseOptionalDuration(text: string | undefined): number | null {
  return text === undefined ? null : parseDuration(text)
}

/** Parses a list of subnets that are separated by commas. The word `empty` stands for an empty list. */
function parseSubnets(text: string | undefined, empty: string): string[] | null {
  if (text === undefined) return null
  return text === empty ? [] : text.split(',').map(subnet => subnet.trim())
}
