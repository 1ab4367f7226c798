import { ShoalCommand } from '../../cli/base-command.ts'
import { ifExistsFlag } from '../../cli/repeatable.ts'

export default class CacheRemove extends ShoalCommand {
  static override summary = 'Stop using the read cache of this peer'
  static override description =
    'The volumes continue without it, and no data is lost. What remains on the device cannot be ' +
    'decrypted. A file is not deleted.'
  static override examples = ['<%= config.bin %> cache remove']
  static override flags = { ...ifExistsFlag }

  async run(): Promise<void> {
    const { flags } = await this.parse(CacheRemove)
    const cache = await this.client(flags).call('cache.remove')
    this.print(flags.json, { ...cache, changed: true }, () => `removed the cache ${cache.path}`)
  }
}
