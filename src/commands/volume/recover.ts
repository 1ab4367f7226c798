import { Args, Flags } from '@oclif/core'
import type { Reply } from '../../api/contract.ts'
import { confirmFlags, ShoalCommand } from '../../cli/base-command.ts'
import { formatSizeCell } from '../../cli/format/output.ts'
import { restoredFlag } from '../../cli/restored-flag.ts'
import { ShoalError } from '../../common/errors.ts'

type Plan = Reply<'volume.recover'>

const rangesShown = 20

export default class VolumeRecover extends ShoalCommand {
  static override summary =
    'Recover a volume from stale replicas or too few shards, accepting data loss'
  static override description =
    'Use this command when every in-sync replica of a placement group is on an offline disk ' +
    'or has lost its latest writes, or, with --restored, when the only one left is an old ' +
    'image. The newest remaining replica, or what is left of the ' +
    'last in-sync one, becomes authoritative. Writes that only the lost replicas held are ' +
    'discarded, even if those replicas return later, so first bring back every disk that you ' +
    'can. Without --allow-data-loss, the command only lists the ranges that may be stale.\n\n' +
    'With the erasure code K+M, use it when a placement group has fewer than K current shards ' +
    'left. The missing ones are given up and replaced. The blocks on the remaining shards stay ' +
    'readable. The others fail with EIO until they are overwritten. So may blocks that were never ' +
    'written, until you run "shoal volume clear-lost".'
  static override examples = [
    '<%= config.bin %> volume recover db0',
    '<%= config.bin %> volume recover db0 --allow-data-loss --confirm db0',
  ]
  static override args = { name: Args.string({ required: true, description: 'volume name' }) }
  static override flags = {
    ...confirmFlags,
    ...restoredFlag,
    'allow-data-loss': Flags.boolean({
      description: 'perform the recovery; writes may be lost',
      default: false,
    }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(VolumeRecover)
    const api = this.client(flags)
    const params = { name: args.name }
    const restored = flags.restored ? { restored: true } : {}
    const plan = await api.call('volume.recover', { params, body: { accept: null, ...restored } })
    const ranges = plan.ranges.slice(0, rangesShown).map(one => `  ${one.offset} +${one.length}`)
    const more = plan.ranges.length > ranges.length ? ['  ...'] : []
    const { harm, source, holdings } = wordsFor(plan)
    const stale = `${formatSizeCell(plan.old_bytes, false)} of ${args.name} may be ${harm}`
    const others =
      plan.others.length > 0 ? [`parts of ${plan.others.join(', ')} may also be ${harm}`] : []
    const newer = plan.newer.length > 0 ? [describeNewerDisks(plan.newer, holdings)] : []
    const report = [stale, ...ranges, ...more, ...others, ...newer].join('\n')
    if (plan.groups === 0)
      return this.print(flags.json, plan, () => explainNoRecovery(args.name, plan))
    if (!flags['allow-data-loss']) return this.print(flags.json, plan, () => report)
    this.note(report)
    await this.confirmDestructive(`recover ${args.name} from ${source}`, args.name, flags)
    const done = await api.call('volume.recover', {
      params,
      body: { accept: plan.plan, ...restored },
    })
    if (done.refused > 0)
      throw new ShoalError('conflict', `${done.refused} placement groups changed during recovery`, {
        next: `shoal volume recover ${args.name}${flags.restored ? ' --restored' : ''}`,
      })
    this.print(flags.json, done, () => `recovered ${args.name} from ${source}`)
    if (done.coded > 0)
      this.note(
        `next, after the rebuild, restore the listed ranges from a backup; to find the unreadable blocks: shoal volume scrub ${args.name} --wait`,
      )
  }
}

function wordsFor({ coded, stale }: Plan) {
  if (coded === 0) return { harm: 'stale', source: 'stale replicas', holdings: 'replicas' }
  if (stale === 0) return { harm: 'unreadable', source: 'too few shards', holdings: 'shards' }
  return { harm: 'stale or unreadable', source: 'what is left', holdings: 'replicas or shards' }
}

function describeNewerDisks(disks: readonly number[], holdings: string): string {
  const [which, have] =
    disks.length === 1 ? [`disk ${disks[0]}`, 'has'] : [`disks ${disks.join(', ')}`, 'have']
  return (
    `${which} ${have} newer ${holdings}, which will be discarded: first bring back every disk ` +
    'that you can (shoal disk list)'
  )
}

function explainNoRecovery(name: string, { hopeless, rebuilding }: Plan): string {
  if (hopeless > 0)
    return `${hopeless} placement groups of ${name} have no replica to recover from; to give them up: shoal policy recover POLICY`
  if (rebuilding > 0)
    return `${rebuilding} placement groups of ${name} were recovered and are being rebuilt: shoal status`
  return `all data of ${name} is in sync on available disks: nothing to recover`
}
