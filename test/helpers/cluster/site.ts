// One of two demo clusters that copy volumes to each other or to a backup target.
import { createCipheriv } from 'node:crypto'
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import * as assert from 'uvu/assert'
import type { ApiClient } from '../../../src/api/client.ts'
import type { Reply } from '../../../src/api/contract.ts'
import { systemRandom } from '../../../src/common/random.ts'
import type { ClusterState } from '../../../src/data/state.ts'
import {
  type BackupRequest,
  newBackupName,
  newBackups,
} from '../../../src/services/protection/backups/writing/queue.ts'
import { newIdentity } from '../../../src/services/volume/snapshots/cut.ts'
import { qemuIo } from '../clients/qemu-io.ts'
import { CuttingProxy } from '../faults/cutting-proxy.ts'
import { hangGuardMs } from '../hang-guard.ts'
import { until } from '../until.ts'
import { apiOf, exportAt, retry } from './api.ts'
import { askData, propose } from './data-socket.ts'
import { DemoCluster, tool } from './demo-cluster.ts'

/** Returns bytes that depend only on `seed`, and cannot be compressed. */
export function noise(seed: number, bytes: number): Buffer {
  return createCipheriv('aes-128-ctr', Buffer.alloc(16, seed), Buffer.alloc(16)).update(
    Buffer.alloc(bytes),
  )
}

/** A demo cluster, with the operations that the tests of mirrors and backups share. */
export class Site extends DemoCluster {
  /** The peer through which the test uses the cluster. */
  entry = 'p1'
  /** The proxies in front of the remote cluster's peers. */
  links: CuttingProxy[] = []

  get api(): ApiClient {
    return apiOf(this.peer(this.entry).server)
  }

  /** The bytes that have passed the links to the remote. */
  get sentBytes(): number {
    return this.links.reduce((sum, link) => sum + link.bytes, 0)
  }

  /** Runs a command, expects its exit code, and returns its output. */
  async run(line: string, code = 0): Promise<string> {
    const result = await this.shoal(this.entry, ...line.split(' '))
    assert.is(result.code, code, `${line}: exit ${result.code}\n${result.stdout}${result.stderr}`)
    return result.stdout + result.stderr
  }

  /** Adds `other` as the remote `far`, through one proxy for each of its peers. Returns its new token. */
  async addRemote(other: Site, tokenName = 'far'): Promise<string> {
    for (const { server } of other.peers)
      await until(
        'the remote API',
        async () => (await apiOf(server).call('remote.show')).urls.length > 0,
      )
    const { token } = await other.api.call('token.create', {
      body: { name: tokenName, role: 'mirror', ttl_ms: 365 * 86_400_000 },
    })
    this.links = await Promise.all(
      other.peers.map(peer => CuttingProxy.start(Number(new URL(peer.url).port))),
    )
    const urls = this.links.map(link => `https://${link.address}`)
    const { ca } = await other.api.call('remote.show')
    const body = { name: 'far', urls, token, ca, replace: false }
    await retry(hangGuardMs, () => this.api.call('remote.add', { body }))
    return token
  }

  setLinkDown(isDown: boolean): void {
    for (const link of this.links) link.setDown(isDown)
  }

  /** Waits until a mirror satisfies `isTrue`, and returns it. */
  async untilMirror(
    name: string,
    what: string,
    isTrue: (mirror: Reply<'mirror.show'>) => unknown,
  ): Promise<Reply<'mirror.show'>> {
    let last: Reply<'mirror.show'> | undefined
    await until(what, async () => {
      last = await this.api.call('mirror.show', { params: { name } })
      if (isTrue(last)) return true
      throw new Error(JSON.stringify(last))
    })
    return last!
  }

  /** Sends a point, and returns the name of its snapshots. */
  async sync(name: string): Promise<string> {
    await this.api.call('mirror.sync', { params: { name } })
    return (await this.untilMirror(name, 'a point', one => !one.sync_pending)).last_point!.snapshot!
  }

  /** Runs `work` with the NBD URI of a volume or a snapshot. */
  async withExport<T>(name: string, work: (uri: string) => Promise<T>): Promise<T> {
    const { id, uri } = await exportAt(this.api, name, { limitMs: hangGuardMs })
    try {
      return await work(uri)
    } finally {
      await this.api.call('export.delete', { params: { id }, query: { force: true } })
    }
  }

  /** Writes `data` to a volume at the byte `offset`, and to `image`, which models its content. */
  async write(volume: string, image: Buffer, offset: number, data: Buffer): Promise<void> {
    const file = join(this.dir, 'written')
    writeFileSync(file, data)
    await this.withExport(volume, uri => qemuIo(uri, `write -s ${file} ${offset} ${data.length}`))
    data.copy(image, offset)
  }

  /** Reads all bytes of a volume or a snapshot with nbdcopy. */
  async read(name: string): Promise<Buffer> {
    const file = join(this.dir, 'read')
    await this.withExport(name, uri => tool('nbdcopy', uri, file))
    return readFileSync(file)
  }

  async assertContent(name: string, image: Buffer): Promise<void> {
    assert.ok((await this.read(name)).equals(image), `the content of ${name} differs`)
  }

  async snapshotsOf(name: string): Promise<string[]> {
    return (await this.api.call('volume.show', { params: { name } })).snapshots
  }

  /** Takes a backup, and returns the name of its snapshot. */
  async backUp(volume: string, target: string): Promise<string> {
    await this.api.call('backup.create', { body: { volume, target, full: false, limit: null } })
    return this.#finishedBackup(volume, target)
  }

  /** Takes a backup that can expire, and returns the name of its snapshots. */
  async backUpAsScheduled(volumes: string[], target: string, is_full = false): Promise<string> {
    const name = await this.queueAsScheduled(volumes, { target, is_full, limit: null })
    for (const volume of volumes) await this.#finishedBackup(volume, target)
    return name
  }

  /** Starts such a backup, by queueing its snapshots as a schedule does. */
  async queueAsScheduled(
    volumes: string[],
    request: Pick<BackupRequest, 'target' | 'is_full' | 'limit'>,
  ): Promise<string> {
    const name = newBackupName(Date.now())
    const { dir } = this.peer(this.entry)
    const found = (await this.api.call('volume.list')).filter(one => volumes.includes(one.name))
    const snapshots = found.map(({ id }) => ({
      volume: id,
      name,
      labels: {},
      identity: newIdentity(systemRandom),
    }))
    const times = { keep_ms: null, lock_ms: null, schedule_ms: null }
    assert.is(await propose(dir, { type: 'begin_snapshots', snapshots, ...times }), 'applied')
    const state = await askData<ClusterState>(dir, 'state.get')
    const starter = { peer: state.voters[0]!, is_automatic: true } as const
    const writes = newBackups(found, name, { ...request, ...starter }).writes(state, snapshots)
    assert.is(await propose(dir, { type: 'write_documents', writes }), 'applied')
    for (const volume of volumes)
      await until('the snapshot', async () => (await this.snapshotsOf(volume)).includes(name))
    return name
  }

  async #finishedBackup(volume: string, target: string): Promise<string> {
    let last: Reply<'backup.status'>['backups'][number] | undefined
    await until('the backup', async () => {
      last = (await this.api.call('backup.status')).backups.find(
        one => one.volume === volume && one.target === target,
      )
      if (last?.state === 'idle') return true
      throw new Error(JSON.stringify(last))
    })
    return last!.last!.snapshot
  }

  /** Restores a backup, and waits through any failed attempts. */
  async restore(target: string, volume: string, snapshot: string, name: string): Promise<void> {
    const body = { target, volume, snapshot, name, policy: null, skip_damaged: false }
    await retry(hangGuardMs, () => this.api.call('backup.restore', { body }))
    await until('the restore', async () => {
      const { restores } = await this.api.call('backup.status')
      if (restores.every(one => one.volume !== name)) return true
      throw new Error(JSON.stringify(restores))
    })
  }
}
