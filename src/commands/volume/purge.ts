import { Args, Flags } from '@oclif/core'
import { confirmFlags, ShoalCommand } from '../../cli/base-command.ts'
import { abbreviate } from '../../cli/format/snapshots.ts'
import { ifExistsFlag } from '../../cli/repeatable.ts'
import { ShoalError } from '../../common/errors.ts'

export default class VolumePurge extends ShoalCommand {
  static override summary = 'Permanently delete volumes in the recycle bin'
  static override description =
    'This frees their space, and cannot be undone. With --all, confirm with the word "all". ' +
    'Volumes that are deleted after the command has started are not affected.'
  static override examples = [
    '<%= config.bin %> volume purge db0 --confirm db0',
    '<%= config.bin %> volume purge --all --dry-run',
  ]
  static override args = { name: Args.string({ description: 'former volume name, or NAME~ID' }) }
  static override flags = {
    ...ifExistsFlag,
    ...confirmFlags,
    all: Flags.boolean({ description: 'empty the recycle bin' }),
    'dry-run': Flags.boolean({ char: 'n', description: 'only show what would be purged' }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(VolumePurge)
    const { name } = args
    if ((name !== undefined) === (flags.all === true)) {
      throw new ShoalError('usage', 'give either the name of a deleted volume or --all', {
        next: 'list the deleted volumes: shoal volume list --deleted',
      })
    }
    const api = this.client(flags)
    const volumes =
      name === undefined
        ? await api.call('volume.list_deleted')
        : [await api.call('volume.show_deleted', { params: { name } })]
    const names = volumes.map(one => one.name)
    if (names.length === 0)
      return this.print(
        flags.json,
        { purged: names, changed: false },
        () => 'the recycle bin is empty',
      )
    if (flags['dry-run']) {
      const lines = names.map(one => `would purge volume ${one}`)
      this.print(flags.json, { would_purge: names }, () => lines.join('\n'))
      return this.note('dry run: nothing was changed')
    }
    const action = `permanently destroy ${abbreviate(names, 10)} with all data and snapshots`
    await this.confirmDestructive(action, name ?? 'all', flags)
    const purged: string[] = []
    for (const one of names) {
      try {
        await api.call('volume.purge', { params: { name: one } })
      } catch (thrown) {
        // The volume has expired or was restored in the meantime.
        if (flags.all && thrown instanceof ShoalError && thrown.code === 'not_found') continue
        throw thrown
      }
      purged.push(one)
      if (!flags.json) this.print(false, null, () => `purged volume ${one}`)
    }
    this.print(flags.json, { purged, changed: purged.length > 0 }, () => '')
  }
}
