import { Args, Flags } from '@oclif/core'
import type { ClientValues } from '../../cli/base-command.ts'
import {
  type Change,
  ChangeCommand,
  changeFlags,
  describeRisks,
  type PolicyChange,
  tryForecast,
} from '../../cli/change-command.ts'
import type { ConfirmValues } from '../../cli/confirm.ts'
import { renderFields } from '../../cli/format/output.ts'
import { domains, parseDomainLimits } from '../../cli/parse/domain-limits.ts'
import { orEmpty } from '../../cli/parse/empty-values.ts'
import { diskLabelFlag, parseNames } from '../../cli/parse/lists.ts'
import { settingFlags } from '../../cli/parse/setting-flags.ts'
import { widthMax } from '../../common/erasure-code.ts'
import { ShoalError } from '../../common/errors.ts'
import { type PolicySettings, policySettings } from '../../common/settings/policy.ts'
import { flagName, givenSettings, parseSettings } from '../../common/settings/table.ts'

export default class PolicySet extends ChangeCommand {
  static override summary = 'Change the replication or placement rules of a policy'
  static override description =
    'Data moves as the new rules require. Fewer replicas, and any other change that worsens existing volumes, require ' +
    'confirmation. A change of --reads applies to each volume from its next attachment; all ' +
    'other changes apply immediately.\n\n' +
    'Increasing --replicas also raises --min-in-sync to one less than the new number. The cluster ' +
    'raises it once so many replicas are in sync that writes would survive one ' +
    'failure. Decreasing --replicas lowers a default --min-in-sync likewise.\n\n' +
    'The erasure code of a policy cannot be changed, and neither can a policy change between ' +
    'replicas and an erasure code. Use shoal volume set to move its volumes to another policy.\n\n' +
    'Increasing --groups splits each placement group on its disks, while all volumes stay ' +
    'online. Only the parts that even out the disks move afterwards. Groups cannot be merged. ' +
    'An explicit count stays fixed. With auto, the ' +
    'count doubles whenever there are enough disks for twice as many.'
  static override examples = [
    '<%= config.bin %> policy set default --domain rack --dry-run',
    '<%= config.bin %> policy set default --replicas 3 --max-per rack=2',
    '<%= config.bin %> policy set fast --class nvme --label new',
    '<%= config.bin %> policy set default --class flash:1,hdd:2',
    '<%= config.bin %> policy set default --groups 256',
    '<%= config.bin %> policy set default --groups auto',
    '<%= config.bin %> policy set bulk --iops-max 2000',
    '<%= config.bin %> policy set default --snapshot-space-max 100% --overcommit-max 3',
    '<%= config.bin %> policy set default --replicas 2 --confirm default',
  ]
  static override args = { name: Args.string({ required: true, description: 'policy name' }) }
  static override flags = {
    ...changeFlags,
    ...settingFlags(policySettings),
    rename: Flags.string({ description: 'new name of the policy', helpValue: 'NAME' }),
    replicas: Flags.integer({
      description: 'number of replicas of each block',
      min: 1,
      max: 7,
    }),
    // Accepted only so that the error can explain the alternative.
    ec: Flags.string({ hidden: true, exclusive: ['replicas'] }),
    'min-in-sync': Flags.integer({
      description: 'minimum in-sync replicas or shards for writes to proceed',
      min: 1,
      max: widthMax,
    }),
    domain: Flags.string({
      description: 'failure domain; each one holds at most one replica or shard of a block',
      options: [...domains],
    }),
    class: Flags.string({
      description:
        'use only disks of class nvme, ssd, flash (either) or hdd, or any; or replicas per class, such as flash:1,hdd:2',
      helpValue: 'CLASS',
    }),
    reads: Flags.string({
      description: 'how stale reads after a takeover are prevented',
      options: ['lease', 'confirmed'],
    }),
    'max-per': Flags.string({
      description: 'replica limits per domain, such as peer=1,rack=2; none clears them',
      helpValue: 'LIMITS',
    }),
    label: orEmpty(diskLabelFlag('use only disks that have all of these labels; empty allows any')),
    localize: Flags.string({
      description: 'keep one replica in peer:NAME or zone:NAME; none clears it',
      helpValue: 'DOMAIN',
    }),
    'allow-short': Flags.boolean({
      description: 'allow fewer failure domains than replicas; domains added later are filled',
      default: false,
    }),
    groups: Flags.string({
      description: 'number of placement groups, a power of two that can only grow; auto scales it',
      helpValue: 'COUNT|auto',
    }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(PolicySet)
    this.reportChange()
    const change: PolicyChange = {
      name: flags.rename ?? null,
      copies: flags.replicas ?? null,
      ec: flags.ec ?? null,
      min_in_sync: flags['min-in-sync'] ?? null,
      failure_domain: (flags.domain ?? null) as PolicyChange['failure_domain'],
      class: flags.class ?? null,
      reads: (flags.reads ?? null) as PolicyChange['reads'],
      max_per: flags['max-per'] === undefined ? null : parseDomainLimits(flags['max-per']),
      labels: flags.label === undefined ? null : parseNames(flags.label.join()),
      localize: flags.localize ?? null,
      ...parsePgCount(flags.groups),
    }
    const isUnchanged = Object.values(change).every(value => value === null)
    const settings = parseSettings(policySettings, flags)
    const [first] = Object.keys(settings)
    if (first && (!isUnchanged || flags['dry-run'])) {
      const message = `--${flagName(first)} cannot be combined with a change of placement, or a dry run`
      throw new ShoalError('usage', message, { next: 'set it in a command of its own' })
    }
    if (first) return this.#setSettings(args.name, settings, flags)
    if (isUnchanged)
      throw new ShoalError('usage', 'nothing to set', { next: 'add --help to list the settings' })
    const policySet = { type: 'policy_set' as const, policy: args.name, change }
    const isConfirmed = !flags['dry-run'] && (await this.#confirmFewerReplicas(policySet, flags))
    if (isConfirmed) flags.confirm = args.name
    const name = flags.rename ?? args.name
    await this.change(policySet, flags, `updated policy ${name}`)
    if (!flags['dry-run'] && change.copies !== null && change.min_in_sync === null)
      await this.#reportMinInSync(name, flags)
  }

  async #setSettings(
    name: string,
    body: Partial<PolicySettings>,
    flags: ClientValues & { json: boolean },
  ): Promise<void> {
    const policy = await this.client(flags).call('policy.set', { params: { name }, body })
    const { settings, compresses, caches } = policy
    this.print(flags.json, { ...settings, compresses, caches }, () =>
      renderFields(
        givenSettings(policySettings, settings).map(({ key, row, value }) => [
          flagName(key),
          String(row.type.format(value)),
        ]),
      ),
    )
  }

  async #reportMinInSync(name: string, flags: ClientValues): Promise<void> {
    const policy = await this.client(flags).call('policy.show', { params: { name } })
    this.note(`writes need ${policy.min_in_sync} of ${policy.copies} replicas in sync`)
    const deferred = policy.deferred_min_in_sync
    if (deferred !== null) this.note(`this rises to ${deferred} once enough replicas are in sync`)
  }

  /**
   * Asks the operator to confirm a change that lowers the number of replicas, with all its risks.
   * Returns whether it has asked.
   */
  async #confirmFewerReplicas(
    change: Change & { policy: string },
    flags: ConfirmValues & ClientValues & { replicas?: number | undefined; 'allow-short': boolean },
  ): Promise<boolean> {
    if (flags.replicas === undefined) return false
    const [api, name] = [this.client(flags), change.policy]
    const policy = await api.call('policy.show', { params: { name } })
    if (policy.copies === null || flags.replicas >= policy.copies) return false
    const action =
      `reduce the ${policy.volumes} volumes of policy ${name} ` +
      `from ${policy.copies} to ${flags.replicas} replicas`
    const risks = describeRisks(await tryForecast(api, change, flags['allow-short']))
    await this.confirmDestructive([action, ...risks].join('; '), name, flags)
    return true
  }
}

const pgCountMax = 262_144

/** Parses --groups. An explicit count turns automatic growth off. */
function parsePgCount(text: string | undefined): Pick<PolicyChange, 'pg_count' | 'follows_disks'> {
  if (text === undefined) return { pg_count: null, follows_disks: null }
  if (text === 'auto') return { pg_count: null, follows_disks: true }
  const count = Number(text)
  if (/^\d+$/.test(text) && count >= 1 && count <= pgCountMax)
    return { pg_count: count, follows_disks: false }
  throw new ShoalError('usage', `invalid placement group count ${text}`, {
    next: `use a power of two up to ${pgCountMax}, or auto`,
  })
}
