import { Args, Flags } from '@oclif/core'
import type { ApiClient } from '../../api/client.ts'
import { confirmFlags, ShoalCommand } from '../../cli/base-command.ts'
import { abbreviate } from '../../cli/format/snapshots.ts'
import { ifExistsFlag, unlessAbsent } from '../../cli/repeatable.ts'
import { parseSnapshotHandle } from '../../common/names.ts'
import { formatSize } from '../../common/units.ts'

export default class SnapshotDelete extends ShoalCommand {
  static override summary = 'Delete snapshots'
  static override description =
    'The snapshots are deleted at once, all or none, and a background task frees their space. ' +
    'The command is refused if one of them is locked, attached or exported. Clones are not ' +
    'affected: the data that they need stays until they are flattened or deleted.\n\n' +
    'To confirm, give the name of the first snapshot, with or without its volume.'
  static override examples = [
    '<%= config.bin %> snapshot delete db0@monday db0@tuesday --dry-run',
    '<%= config.bin %> snapshot delete db0@monday --confirm db0@monday',
    '<%= config.bin %> snapshot delete data@nightly wal@nightly --confirm nightly',
  ]
  static override strict = false
  static override args = {
    snapshot: Args.string({ required: true, description: 'VOLUME@NAME; may be repeated' }),
  }
  static override flags = {
    ...ifExistsFlag,
    ...confirmFlags,
    'dry-run': Flags.boolean({ char: 'n', description: 'show the space that it would free' }),
    force: Flags.boolean({
      description:
        'end attachments on peers that are down, and delete the base of a scheduled backup too',
      default: false,
    }),
  }

  async run(): Promise<void> {
    const { args, argv, flags } = await this.parse(SnapshotDelete)
    const api = this.client(flags)
    const snapshots = flags['if-exists']
      ? await existing(api, argv as string[])
      : (argv as string[])
    const remove = (dry_run: boolean) =>
      api.call('snapshot.delete', { body: { snapshots, force: flags.force, dry_run } })
    await remove(true)
    if (flags['dry-run']) {
      const space = await api.call('snapshot.space', { body: { snapshots } })
      const size = space.frees === null ? 'an unknown amount' : formatSize(space.frees)
      const text = `deleting ${abbreviate(snapshots)} would free ${space.is_estimate ? 'about ' : ''}${size}`
      this.print(flags.json, { snapshots, ...space }, () => text)
      return this.note('dry run: nothing was changed')
    }
    const short = parseSnapshotHandle(args.snapshot).snapshot
    const noun = snapshots.length === 1 ? 'snapshot' : 'snapshots'
    const answer = flags.confirm === short ? short : args.snapshot
    await this.confirmDestructive(`destroy ${noun} ${abbreviate(snapshots)}`, answer, flags)
    for (const { name, clones } of (await remove(false)).filter(one => one.clones.length > 0))
      this.note(`the data of ${name} stays until its clones are flattened: ${abbreviate(clones)}`)
    this.print(flags.json, { deleted: snapshots, changed: true }, () =>
      snapshots.map(name => `deleted ${name}`).join('\n'),
    )
  }
}

/** Returns those of the named snapshots that exist. If none exists, it returns all names. */
async function existing(api: ApiClient, names: string[]): Promise<string[]> {
  const query = { usage: false, current: true }
  const found = await Promise.all(
    names.map(name => unlessAbsent(api.call('snapshot.show', { params: { name }, query }))),
  )
  const present = names.filter((_, index) => found[index] && !found[index].deleted)
  return present.length > 0 ? present : names
}
