import type { Reply } from '../../api/contract.ts'
import { ShoalCommand } from '../../cli/base-command.ts'
import { renderFields } from '../../cli/format/output.ts'
import { formatSize } from '../../common/units.ts'

export default class CacheShow extends ShoalCommand {
  static override summary = 'Show the read cache of this peer, and how many reads it serves'
  static override examples = ['<%= config.bin %> cache show']

  async run(): Promise<void> {
    const { flags } = await this.parse(CacheShow)
    const cache = await this.client(flags).call('cache.show')
    this.print(flags.json, cache, () => formatCache(cache))
  }
}

function formatCache(cache: Reply<'cache.show'>): string {
  const { path, state, reason, hits, misses } = cache
  const identity: [string, string][] = [
    ['path', path],
    ['state', reason === null ? state : `${state}: ${reason}`],
  ]
  if (state !== 'active') return renderFields(identity)
  const share = hits + misses === 0 ? '' : ` (${Math.floor((100 * hits) / (hits + misses))} %)`
  return renderFields([
    ...identity,
    ['size', formatSize(cache.size)],
    ['used', `${formatSize(cache.used)} of ${formatSize(cache.capacity)}`],
    ['hits', `${hits} of ${hits + misses} lookups${share}`],
    ['written', formatSize(cache.written)],
  ])
}
