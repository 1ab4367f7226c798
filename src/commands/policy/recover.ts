import { Args, Flags } from '@oclif/core'
import type { Reply } from '../../api/contract.ts'
import { confirmFlags, ShoalCommand } from '../../cli/base-command.ts'
import { restoredFlag } from '../../cli/restored-flag.ts'
import { ShoalError } from '../../common/errors.ts'
import { formatSize } from '../../common/units.ts'

export default class PolicyRecover extends ShoalCommand {
  static override summary = 'Bring all offline placement groups back, giving up what is lost'
  static override description =
    'Use this command when the disks that hold the last replicas of some placement groups will ' +
    'never return. A group continues from a stale replica or its remaining shards if it has ' +
    'any, as with shoal volume recover. Otherwise it restarts empty on a live disk. Its blocks ' +
    'then fail with EIO at once, until they are overwritten, so the rest of each volume can be ' +
    'copied out. shoal volume show --damage lists them.\n\n' +
    'The data on the absent disks is discarded even if they return. Afterwards they can be ' +
    'removed. Without --allow-data-loss, the command only shows what would be lost.'
  static override examples = [
    '<%= config.bin %> policy recover default',
    '<%= config.bin %> policy recover default --allow-data-loss --confirm default',
  ]
  static override args = { name: Args.string({ required: true, description: 'policy name' }) }
  static override flags = {
    ...confirmFlags,
    ...restoredFlag,
    'allow-data-loss': Flags.boolean({
      description: 'perform the recovery; data is lost',
      default: false,
    }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(PolicyRecover)
    const [api, { name }] = [this.client(flags), args]
    const restored = flags.restored ? { restored: true } : {}
    const plan = await api.call('policy.recover', {
      params: { name },
      body: { accept: null, ...restored },
    })
    if (plan.resumed + plan.abandoned === 0)
      return this.print(flags.json, plan, () => `no placement group of ${name} needs a recovery`)
    const command = `shoal policy recover ${name}${flags.restored ? ' --restored' : ''}`
    if (!flags['allow-data-loss']) {
      this.print(flags.json, plan, () => formatPlan(plan))
      return this.note(`next, to accept this: ${command} --allow-data-loss`)
    }
    this.note(formatPlan(plan))
    await this.confirmDestructive(`give up the lost data of policy ${name}`, name, flags)
    const done = await api.call('policy.recover', {
      params: { name },
      body: { accept: plan.plan, ...restored },
    })
    if (done.refused > 0)
      throw new ShoalError('conflict', `${done.refused} placement groups changed during recovery`, {
        next: command,
      })
    this.print(flags.json, done, () => `recovered the placement groups of ${name}`)
    this.note('next, remove the lost disks and peers: shoal status')
  }
}

function formatPlan({ resumed, abandoned, volumes, discarded }: Reply<'policy.recover'>): string {
  const when = (count: number, text: string) => (count > 0 ? [text] : [])
  return [
    ...when(abandoned, `${abandoned} placement groups have no replica left, and restart empty`),
    ...when(resumed, `${resumed} placement groups continue from stale replicas or too few shards`),
    ...volumes.map(({ name, lost_bytes, stale_bytes }) => {
      const lost = when(lost_bytes, `${formatSize(lost_bytes)} lost`)
      const stale = when(stale_bytes, `${formatSize(stale_bytes)} possibly stale or unreadable`)
      return `  ${name}: ${[...lost, ...stale].join(', ')}`
    }),
    ...when(
      discarded.length,
      `first bring back any of these disks that you can: ${discarded.join(', ')}`,
    ),
  ].join('\n')
}
