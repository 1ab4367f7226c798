import { Args, Flags } from '@oclif/core'
import type { Body } from '../../api/contract.ts'
import { ChangeCommand, dryRunFlags } from '../../cli/change-command.ts'
import { formatPolicy } from '../../cli/format/resources.ts'
import { domains, parseDomainLimits } from '../../cli/parse/domain-limits.ts'
import { diskLabelFlag, parseNames } from '../../cli/parse/lists.ts'
import { settingFlags } from '../../cli/parse/setting-flags.ts'
import { createOnce, ifAbsentFlag, named } from '../../cli/repeatable.ts'
import { defaults } from '../../common/defaults.ts'
import { widthMax } from '../../common/erasure-code.ts'
import { isSame, notKept } from '../../common/if-absent.ts'
import { copiesOfRule, parseClassRule } from '../../common/media.ts'
import { policySettings } from '../../common/settings/policy.ts'
import { mapSettings, parseSettings } from '../../common/settings/table.ts'

export default class PolicyCreate extends ChangeCommand {
  static override summary = 'Create a redundancy and placement policy'
  static override description =
    'A policy stores each block either as several replicas or, with --ec, under an erasure code.' +
    '\n\n' +
    'The code K+M adds M parity shards to every K data shards. It survives the loss of any M ' +
    'failure domains, takes (K+M)/K times the size of the data, and needs K+M failure domains. ' +
    'Small writes are slower than with replicas. The code of a policy cannot be changed, but ' +
    'shoal volume set moves a volume to another policy.'
  static override examples = [
    '<%= config.bin %> policy create default --replicas 3',
    '<%= config.bin %> policy create ec --ec 4+2',
    '<%= config.bin %> policy create default --stretch east,west',
    '<%= config.bin %> policy create fast --replicas 2 --class nvme --domain rack',
    '<%= config.bin %> policy create hybrid --class flash:1,hdd:2',
    '<%= config.bin %> policy create wide --replicas 3 --max-per rack=2 --label new --localize zone:west',
  ]
  static override args = { name: Args.string({ required: true, description: 'policy name' }) }
  static override flags = {
    ...ifAbsentFlag,
    replicas: Flags.integer({
      description: `number of replicas of each block (default: ${defaults.copies})`,
      exclusive: ['ec'],
      min: 1,
      max: 7,
    }),
    ec: Flags.string({
      description: 'erasure code with 2 to 12 data shards and 1 to 4 parity shards, such as 4+2',
      helpValue: 'K+M',
    }),
    stretch: Flags.string({
      description: `keep half of the replicas in each of two zones (default: ${defaults.stretchCopies} replicas)`,
      exclusive: ['ec'],
      helpValue: 'ZONE,ZONE',
    }),
    'min-in-sync': Flags.integer({
      description:
        'minimum in-sync replicas or shards for writes to proceed (default: replicas - 1, at ' +
        'least 1; fewer, but at least 2, if a domain of --max-per or --stretch can then fail; with --ec K+1, or K if M is 1)',
      min: 1,
      max: widthMax,
    }),
    domain: Flags.string({
      description: 'failure domain; each one holds at most one replica or shard of a block',
      options: [...domains],
      default: defaults.failureDomain,
    }),
    class: Flags.string({
      description:
        'use only disks of class nvme, ssd, flash (either) or hdd; or replicas per class, such as flash:1,hdd:2',
      helpValue: 'CLASS',
    }),
    'max-per': Flags.string({
      description: 'additional replica limits per domain, such as rack=2,zone=2',
      helpValue: 'LIMITS',
    }),
    label: diskLabelFlag('use only disks that have all of these labels'),
    localize: Flags.string({
      description: 'keep one replica in peer:NAME or zone:NAME',
      helpValue: 'DOMAIN',
    }),
    groups: Flags.integer({
      description:
        'fixed number of placement groups, a power of two (default: scales with the disks)',
    }),
    ...settingFlags(policySettings),
    'allow-short': Flags.boolean({
      description: 'allow fewer failure domains than replicas; domains added later are filled',
      default: false,
    }),
    ...dryRunFlags,
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(PolicyCreate)
    const api = this.client(flags)
    const settings = parseSettings(policySettings, flags)
    const definition = {
      name: args.name,
      copies: flags.replicas ?? null,
      ec: flags.ec ?? null,
      min_in_sync: flags['min-in-sync'] ?? null,
      failure_domain: flags.domain as 'disk' | 'peer' | 'rack' | 'zone',
      class: parseClassRule(flags.class ?? 'any'),
      pg_count: flags.groups ?? null,
      max_per: parseDomainLimits(flags['max-per'] ?? 'none'),
      ...(flags.stretch !== undefined && { stretch: parseNames(flags.stretch) }),
      labels: parseNames(flags.label?.join() ?? ''),
      localize: flags.localize ?? null,
    }
    const options = { allow_short: flags['allow-short'], dry_run: flags['dry-run'] }
    const body: Body<'policy.create'> = { ...settings, ...definition, ...options }
    if (flags['dry-run']) {
      const planned = await api.call('policy.create', { body })
      const shown = { result: planned, text: formatPolicy(planned) }
      return this.previewAfter(shown, { type: 'policy_create', definition }, flags)
    }
    const { ec, stretch } = body
    const copies =
      body.copies ??
      copiesOfRule(body.class) ??
      (stretch ? defaults.stretchCopies : defaults.copies)
    const max_per = { ...body.max_per, ...(stretch && { zone: copies / 2 }) }
    const policy = await createOnce(flags, {
      what: `policy ${args.name}`,
      find: () => named(api.call('policy.list'), args.name),
      request: body,
      rules: own => ({
        ...mapSettings(policySettings, (_, key) =>
          [undefined, own.settings[key]].includes(settings[key]),
        ),
        copies: own.copies === (ec === null ? copies : null),
        min_in_sync: (body.min_in_sync ?? own.min_in_sync) === own.min_in_sync,
        pg_count: body.pg_count === null || (body.pg_count === own.pg_count && !own.follows_disks),
        max_per: isSame(max_per, own.max_per),
        // The zones are only checked. The policy keeps them as its limit per zone.
        stretch: notKept,
        allow_short: notKept,
        dry_run: notKept,
      }),
      create: () => api.call('policy.create', { body }),
    })
    this.print(flags.json, policy, () => formatPolicy(policy))
    if (policy.state === 'empty')
      this.note(`next: add disks on at least ${policy.width} peers (shoal disk add DEV)`)
  }
}
