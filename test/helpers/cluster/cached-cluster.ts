// A demo cluster whose peers can have read caches, for the tests of those.
import { join } from 'node:path'
import * as assert from 'uvu/assert'
import { poll } from '../../../src/common/clock.ts'
import { qemuIo } from '../clients/qemu-io.ts'
import { hangGuardMs } from '../hang-guard.ts'
import { apiOf, createPolicy, exportAt, retry, waitUntilServed } from './api.ts'
import { DemoCluster } from './demo-cluster.ts'

/** Three peers, and the policy "small" whose volumes are cached. */
export class CachedCluster extends DemoCluster {
  async start(): Promise<void> {
    await this.up('--no-volume', '--disk-size', '256MiB')
    await this.waitForCluster('three voters', 'p1', cluster => cluster.may_fail === 1)
    await createPolicy(this.api('p1'), 'small', { pg_count: 4 })
    await this.json('p1', 'policy', 'set', 'small', '--cache')
  }

  api(peer: string) {
    return apiOf(this.peer(peer).server)
  }

  /** Returns the cache file's path. It is outside the peer directory, so only the broker can open it. */
  cachePath(peer: string): string {
    return join(this.dir, `cache-of-${peer}`)
  }

  cache(peer: string) {
    return retry(hangGuardMs, () => this.api(peer).call('cache.show'))
  }

  /** Exports a volume, and waits until it is served. */
  async serve(peer: string, volume: string, takeover = false) {
    const exported = await exportAt(this.api(peer), volume, { takeover, limitMs: hangGuardMs })
    await waitUntilServed(this.api(peer), volume, hangGuardMs)
    return exported
  }

  /** Repeats the qemu-io `reads`, which verify their data, until the peer's cache has served all of them. */
  async readUntilCached(peer: string, uri: string, ...reads: string[]): Promise<void> {
    // Unlike `until`, this ends at the first read of wrong data.
    const isCached = await poll(hangGuardMs, 50, async () => {
      const before = await this.cache(peer)
      await qemuIo(uri, ...reads)
      const { state, reason, hits, misses } = await this.cache(peer)
      assert.is.not(state, 'failed', `${reason}`)
      return (hits > before.hits && misses === before.misses) || undefined
    })
    assert.ok(isCached, `the cache of ${peer} does not serve ${reads}`)
  }
}
