import { ShoalCommand } from '../../cli/base-command.ts'
import { mirrorArgs } from '../../cli/parse/site-flags.ts'

export default class MirrorResume extends ShoalCommand {
  /** `shoal mirror set --no-pause` has replaced it. It stays for existing scripts. */
  static override hidden = true
  static override summary = 'Resume a paused mirror'
  static override examples = ['<%= config.bin %> mirror resume shop']
  static override args = mirrorArgs

  async run(): Promise<void> {
    const { args, flags } = await this.parse(MirrorResume)
    const mirror = await this.client(flags).call('mirror.resume', { params: args })
    this.print(flags.json, mirror, () => `resumed mirror ${args.name}`)
  }
}
