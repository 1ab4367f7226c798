import { Args, Flags } from '@oclif/core'
import { confirmFlags, ShoalCommand } from '../../cli/base-command.ts'
import { abbreviate } from '../../cli/format/snapshots.ts'
import { atFlag, parseAt } from '../../cli/parse/snapshot-flags.ts'
import { parseSnapshotName } from '../../common/names.ts'

const volumeOf = (snapshot: string): string => parseSnapshotName(snapshot).volume

function describeLoss(count: number): string {
  return count === 1
    ? 'another volume was captured at the same instant, and cannot be rolled back because its snapshot is gone'
    : `${count} other volumes were captured at the same instant, and cannot be rolled back because their snapshots are gone`
}

export default class SnapshotRollback extends ShoalCommand {
  static override summary = 'Return volumes to the content of their snapshots'
  static override description =
    'The volumes must be detached, and are rolled back all or none. Their present content is kept ' +
    'for 7 days as the snapshot before-rollback-TIME, to which you can return. All snapshots stay, ' +
    'including the later ones, and each volume keeps its size.\n\n' +
    'Volumes that were captured together, such as a database and its log, are consistent only if ' +
    'they are also rolled back together. The option --group does that, and refuses a group that ' +
    'has lost a member.'
  static override examples = [
    '<%= config.bin %> snapshot rollback db0@before-upgrade --confirm db0',
    '<%= config.bin %> snapshot rollback data@nightly --group',
    '<%= config.bin %> snapshot rollback db0 --at 6h',
  ]
  static override strict = false
  static override args = {
    snapshot: Args.string({
      required: true,
      description: 'VOLUME@NAME, or with --at a volume; may be repeated',
    }),
  }
  static override flags = {
    ...confirmFlags,
    at: atFlag,
    group: Flags.boolean({
      description: 'also roll back the other volumes that were captured at the same instant',
    }),
    'no-undo': Flags.boolean({
      description: 'keep no snapshot, and so lose the data that no other snapshot holds',
      default: false,
    }),
  }

  async run(): Promise<void> {
    const { argv, flags } = await this.parse(SnapshotRollback)
    const api = this.client(flags)
    const roll = (snapshots: string[], dry_run: boolean, at_ms?: number) =>
      api.call('snapshot.rollback_group', {
        body: { snapshots, at_ms, whole_groups: flags.group, undo: !flags['no-undo'], dry_run },
      })
    let plan = await roll(argv as string[], true, parseAt(flags.at))
    if (flags.group) plan = await roll([...plan.snapshots, ...plan.others], true)
    const { snapshots, others } = plan
    const volumes = snapshots.map(volumeOf)
    const noun = volumes.length === 1 ? 'volume' : 'volumes'
    const action = `replace the current data of ${noun} ${abbreviate(volumes, 10)} with that of ${abbreviate(snapshots, 10)}`
    const mixture = `${abbreviate(others.map(volumeOf), 10)}, captured at the same instant, would not be rolled back`
    const caveats = [
      ...(others.length > 0 ? [`while ${mixture} (--group avoids that)`] : []),
      ...(plan.lost_members > 0 ? [`although ${describeLoss(plan.lost_members)}`] : []),
    ]
    const question = [action, ...caveats].join(', ')
    await this.confirmDestructive(question, volumes[0]!, flags, snapshots)
    const result = await roll(snapshots, false)
    const { undo_snapshots } = result
    const first = { volume: volumes[0], snapshot: snapshots[0] }
    const lines = snapshots.map((name, index) => {
      const undo = undo_snapshots[index] ? `; its earlier content is ${undo_snapshots[index]}` : ''
      return `rolled ${volumes[index]} back to ${name}${undo}`
    })
    const undo_snapshot = undo_snapshots[0] ?? null
    this.print(flags.json, { ...first, undo_snapshot, ...result }, () => lines.join('\n'))
    if (result.lost_members > 0) this.note(`warning: ${describeLoss(result.lost_members)}`)
    if (result.others.length === 0) return
    this.note(
      `warning: other volumes were captured at the same instant, and were not rolled back by this command; to do that: shoal snapshot rollback ${result.others.join(' ')}`,
    )
  }
}
