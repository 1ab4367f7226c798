// Produces the configuration that the upkeep of a backup target saves. Like `shoal cluster dump`, it is a client
// of the peer's own API.
import { ApiClient } from '../api/client.ts'

/** Returns the configuration of the cluster as a document for `shoal apply`. */
export async function dumpCluster(apiSocket: string): Promise<object> {
  // A cluster without backups never loads these modules.
  const { readInventory } = await import('../clients/apply/plan.ts')
  const { toDocument } = await import('../clients/apply/file.ts')
  return toDocument(await readInventory(new ApiClient(apiSocket)))
}
