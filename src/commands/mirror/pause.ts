import { ShoalCommand } from '../../cli/base-command.ts'
import { mirrorArgs } from '../../cli/parse/site-flags.ts'

export default class MirrorPause extends ShoalCommand {
  /** `shoal mirror set --pause` has replaced it. It stays for existing scripts. */
  static override hidden = true
  static override summary = 'Stop sending or receiving'
  static override description =
    'A transfer that is running is interrupted, and resumes later. Either side can pause a ' +
    'mirror. A paused mirror becomes late.'
  static override examples = ['<%= config.bin %> mirror pause shop']
  static override args = mirrorArgs

  async run(): Promise<void> {
    const { args, flags } = await this.parse(MirrorPause)
    const mirror = await this.client(flags).call('mirror.pause', { params: args })
    this.print(flags.json, mirror, () => `paused mirror ${args.name}`)
  }
}
