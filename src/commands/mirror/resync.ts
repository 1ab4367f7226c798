import { confirmFlags, ShoalCommand } from '../../cli/base-command.ts'
import { mirrorArgs } from '../../cli/parse/site-flags.ts'
import { yieldMirror } from '../../cli/yield-mirror.ts'

export default class MirrorResync extends ShoalCommand {
  /** `shoal mirror demote --force` has replaced it. It stays for existing scripts. */
  static override hidden = true
  static override summary = 'Let this side yield to the other primary'
  static override description =
    'Use it after a forced promotion, on the side whose changes are to be set aside. The ' +
    'volumes must be detached. What was written here since the last common point is kept in ' +
    'snapshots named diverged-TIME, which never expire. This side then becomes the secondary, ' +
    'and receives only the differences.'
  static override examples = ['<%= config.bin %> mirror resync shop --confirm shop']
  static override args = mirrorArgs
  static override flags = confirmFlags

  async run(): Promise<void> {
    const { args, flags } = await this.parse(MirrorResync)
    const { mirror, note } = await yieldMirror(this.client(flags), args.name, flags)
    this.print(flags.json, mirror, () => `mirror ${args.name} is now ${mirror.role}`)
    if (!flags.json) this.note(note)
  }
}
