// Implements the `shoal cache` operations on the read cache of this peer. A new cache passes the checks of
// a new disk. The API routes call this service, and the data process owns the device.
import { rm } from 'node:fs/promises'
import { ShoalError, toShoalError } from '../common/errors.ts'
import { shellQuote } from '../common/text/shell-quote.ts'
import type { ClusterPort } from '../data/cluster-port.ts'
import type { AddCacheParams, DiskProbe, LocalCache } from '../data/protocol.ts'
import type { Disks } from './disks.ts'
import { withGrants } from './grants.ts'

/** The service that adds, shows and removes the read cache of this peer. */
export class ReadCache {
  readonly #cluster: ClusterPort
  readonly #disks: Disks
  readonly #grantDir: string

  constructor(cluster: ClusterPort, disks: Disks, grantDir: string) {
    this.#cluster = cluster
    this.#disks = disks
    this.#grantDir = grantDir
  }

  /**
   * Returns the read cache of this peer.
   * @throws ShoalError `not_found` if this peer has no cache.
   */
  async show(): Promise<LocalCache> {
    const cache = await this.#cluster.data.request('cache.get', {})
    if (cache) return cache
    throw new ShoalError('not_found', 'this peer has no cache', {
      next: 'add an SSD as one: shoal cache add DEV',
    })
  }

  /**
   * Makes a block device or file the cache of this peer, in place of one that has failed.
   * @throws ShoalError `exists` if this peer has a working cache, and otherwise as `Disks.add` does.
   */
  async add(wanted: AddCacheParams): Promise<LocalCache> {
    const { data } = this.#cluster
    const current = await data.request('cache.get', {})
    if (current && current.state !== 'failed') {
      throw new ShoalError('exists', `this peer already has the cache ${current.path}`, {
        next: 'to replace it, first run: shoal cache remove',
      })
    }
    const probe = await this.#disks.checks.checkUnneeded(wanted.path, wanted.size, wanted.wipe)
    if (probe) refuseContents(wanted, probe)
    const send = () => data.request('cache.add', wanted)
    if (probe?.kind === 'raw') return send()
    return withGrants(this.#grantDir, [wanted.path], send).catch(async thrown => {
      // After other errors, the new file may be that of another request.
      const isOwnFile = !probe && ['io', 'no_space'].includes(toShoalError(thrown).code)
      if (isOwnFile) await rm(wanted.path, { force: true }).catch(() => undefined)
      throw thrown
    })
  }

  /**
   * Stops using the cache, and returns its last state.
   * @throws ShoalError `not_found` if this peer has none.
   */
  async remove(): Promise<LocalCache> {
    const cache = await this.show()
    const remove = () => this.#cluster.data.request('cache.remove', {})
    await this.#disks.checks.released.release(cache.path, remove)
    return cache
  }
}

function refuseContents({ path, size, wipe }: AddCacheParams, { found, refusal }: DiskProbe): void {
  if (refusal === null || wipe || found?.is_cache) return
  const quoted = shellQuote(path)
  const flags = size === null ? '' : ` --size ${size}`
  throw new ShoalError('refused', `${path} was not added`, {
    why: refusal,
    next: `to destroy its contents: shoal cache add ${quoted}${flags} --wipe --confirm ${quoted}`,
    data: { found },
  })
}
