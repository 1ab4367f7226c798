// Keeps the clones of a template from sharing a key. The first start of the daemon creates the peer's key,
// and a package starts the daemon long before anyone joins the machine to a cluster. So each data process
// gets a new key, until the key is presented to a cluster. The file `identity.unused` shows that it has not been.
import { open, rm, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { exists } from '../../common/os/exists.ts'
import type { PeerPaths } from '../../common/paths.ts'

/**
 * Deletes a key that no cluster knows, so that the next data process creates another. Call it only while
 * no data process runs. A key without the mark, such as that of an earlier release, is never deleted.
 */
export async function discardUnusedKey(paths: PeerPaths): Promise<void> {
  if (await exists(join(paths.dir, 'cluster.json'))) return
  if (!(await exists(paths.identity))) await writeFile(paths.unusedKeyMark, '', { mode: 0o600 })
  else if (await exists(paths.unusedKeyMark)) await rm(paths.identity)
}

/** Makes the key permanent, durably. A peer that crashes while it joins must still have it afterwards. */
export async function keepKey(paths: PeerPaths): Promise<void> {
  await rm(paths.unusedKeyMark, { force: true })
  const dir = await open(paths.dir)
  await dir.sync().finally(() => dir.close())
}
