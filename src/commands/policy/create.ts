import { Args, Flags } from '@oclif/core'
import { ShoalCommand } from '../../cli/base-command.ts'
import { formatPolicy } from '../../cli/format/resources.ts'
import { domains, parseDomainLimits } from '../../cli/parse/domain-limits.ts'
import { parseNames } from '../../cli/parse/lists.ts'
import { defaults } from '../../common/defaults.ts'
import { ShoalError } from '../../common/errors.ts'

export default class PolicyCreate extends ShoalCommand {
  static override summary = 'Create a replication and placement policy'
  static override examples = [
    '<%= config.bin %> policy create default --copies 3',
    '<%= config.bin %> policy create fast --copies 2 --class nvme --domain rack',
    '<%= config.bin %> policy create wide --copies 3 --max-per rack=2 --labels new --localize zone:west',
  ]
  static override args = { name: Args.string({ required: true, description: 'policy name' }) }
  static override flags = {
    copies: Flags.integer({
      description: 'number of replicas of each block',
      default: defaults.copies,
      min: 1,
      max: 7,
    }),
    'min-in-sync': Flags.integer({
      description:
        'minimum in-sync replicas for writes to proceed (default: copies - 1, at least 1)',
      min: 1,
      max: 7,
    }),
    domain: Flags.string({
      description: 'failure domain; each one holds at most one replica of a block',
      options: [...domains],
      default: defaults.failureDomain,
    }),
    class: Flags.string({
      description: 'use only disks of this class',
      options: ['nvme', 'ssd', 'hdd'],
    }),
    'max-per': Flags.string({
      description: 'additional replica limits per domain, such as rack=2,zone=2',
      helpValue: 'LIMITS',
    }),
    labels: Flags.string({
      description: 'use only disks that have all of these labels',
      helpValue: 'LABELS',
    }),
    localize: Flags.string({
      description: 'keep one replica in peer:NAME or zone:NAME',
      helpValue: 'DOMAIN',
    }),
    groups: Flags.integer({
      description:
        'fixed number of placement groups, a power of two (default: scales with the disks)',
    }),
    ec: Flags.string({
      description: 'erasure code, such as 4+2; supported only by shoal placement plan so far',
      helpValue: 'K+M',
    }),
    'allow-short': Flags.boolean({
      description: 'allow fewer failure domains than replicas; domains added later are filled',
      default: false,
    }),
    'dry-run': Flags.boolean({
      char: 'n',
      description: 'show the policy without creating it',
      default: false,
    }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(PolicyCreate)
    if (flags.ec !== undefined) throw erasureCodeUnsupported(flags.ec)
    const policy = await this.client(flags).call('policy.create', {
      body: {
        name: args.name,
        copies: flags.copies,
        min_in_sync: flags['min-in-sync'] ?? null,
        failure_domain: flags.domain as 'disk' | 'peer' | 'rack' | 'zone',
        class: (flags.class ?? null) as 'nvme' | 'ssd' | 'hdd' | null,
        pg_count: flags.groups ?? null,
        max_per: parseDomainLimits(flags['max-per'] ?? 'none'),
        labels: parseNames(flags.labels ?? ''),
        localize: flags.localize ?? null,
        allow_short: flags['allow-short'],
        dry_run: flags['dry-run'],
      },
    })
    this.print(flags.json, policy, () => formatPolicy(policy))
    if (flags['dry-run']) this.note('dry run: nothing was changed')
    else if (policy.state === 'empty')
      this.note(`next: add disks on at least ${policy.copies} peers (shoal disk add DEV)`)
  }
}

function erasureCodeUnsupported(ec: string): ShoalError {
  return new ShoalError('unsupported', `erasure code ${ec} is not supported yet`, {
    why: 'this version can plan erasure-coded placement but stores only full replicas',
    next: `use --copies, or plan offline with "ec": "${ec}" in the file for shoal placement plan`,
  })
}
