// Produces the configuration that the upkeep of a backup target saves. Like `shoal cluster dump`, it is a client
// of the peer's own API.
import { ApiClient } from '../api/client.ts'
import type { Excerpt } from '../common/excerpt.ts'

/** Returns the configuration of the cluster, or an excerpt of it, as a document for `shoal apply`. */
export async function dumpCluster(apiSocket: string, excerpt?: Excerpt): Promise<object> {
  // A cluster without backups never loads these modules.
  const { readInventory } = await import('../clients/apply/plan.ts')
  const { toDocument } = await import('../clients/apply/file.ts')
  const { excerptOf } = await import('../clients/apply/excerpt.ts')
  const inventory = await readInventory(new ApiClient(apiSocket))
  return toDocument(excerpt ? excerptOf(inventory, excerpt) : inventory)
}
