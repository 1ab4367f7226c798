import { ShoalCommand } from '../../cli/base-command.ts'
import { formatMirror } from '../../cli/format/sites.ts'
import { mirrorArgs } from '../../cli/parse/site-flags.ts'

export default class MirrorShow extends ShoalCommand {
  /** `shoal mirror list NAME` has replaced it. It stays for existing scripts. */
  static override hidden = true
  static override summary = 'Show a mirror, with its lag, its progress and its last error'
  static override examples = ['<%= config.bin %> mirror show shop']
  static override args = mirrorArgs

  async run(): Promise<void> {
    const { args, flags } = await this.parse(MirrorShow)
    const mirror = await this.client(flags).call('mirror.show', { params: args })
    this.print(flags.json, mirror, () => formatMirror(mirror))
  }
}
