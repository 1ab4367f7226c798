// Runs a cluster of test/golden/clusters, and compares it with what was recorded.
import { readdirSync, readFileSync } from 'node:fs'
import { basename, dirname, join, relative } from 'node:path'
import * as assert from 'uvu/assert'
import type { Reply } from '../../../src/api/contract.ts'
import { readDemo } from '../../../src/clients/demo/demo-file.ts'
import { startPeer, stopPeer } from '../../../src/clients/demo/peer-process.ts'
import { peerPaths } from '../../../src/common/paths.ts'
import { packageRoot } from '../../../src/common/version.ts'
import { NbdSocket } from '../clients/nbd-socket.ts'
import { hangGuardMs } from '../hang-guard.ts'
import { runShoal, shoalPath } from '../run-shoal.ts'
import { until } from '../until.ts'
import { apiOf, exportAt, retry } from './api.ts'
import { DemoCluster } from './demo-cluster.ts'
import { type FrozenContents, readLun, sha256, unpackCluster } from './frozen-cluster.ts'

const volumeBytes = 8 * 2 ** 20

/** The advice that every refusal of an old cluster level gives. */
export const wayUp = /next: .*Shoal 1\.2 \(commit 4446dfd7\).*'shoal cluster upgrade' there/

/** A frozen cluster in a temporary directory. */
export class ThawedCluster {
  readonly demo = new DemoCluster()
  readonly contents: FrozenContents

  constructor(name: string) {
    this.contents = unpackCluster(name, this.demo.dir)
  }

  /** Returns the absolute path of a file of the cluster. */
  pathOf(file: string): string {
    return join(this.demo.dir, file)
  }

  /** Returns the SHA-256 of each file of a peer, with its disks but without its logs and sockets. */
  hashesOf(peer: string): string[] {
    const entries = readdirSync(this.pathOf(peer), { recursive: true, withFileTypes: true })
    const paths = entries.filter(one => one.isFile()).map(one => join(one.parentPath, one.name))
    const isKept = (path: string) => !/^(run|log)\//.test(relative(this.pathOf(peer), path))
    return paths
      .filter(isKept)
      .sort()
      .map(path => `${path} ${sha256(readFileSync(path))}`)
  }

  /** Runs a command of this version, or else of `program`, on p1, and asserts that it succeeds. */
  async run(line: string, program?: string): Promise<void> {
    const server = peerPaths(this.pathOf('p1')).apiSocket
    const { code, stderr } = await runShoal([...line.split(' '), '--server', server], { program })
    assert.is(code, 0, stderr)
  }

  /** Asserts that the daemon of this version exits at once with the way up, and changes no file of a peer. */
  async expectRefusedStart(peer: string, level: number): Promise<void> {
    const hashes = this.hashesOf(peer)
    const { code, stderr } = await runShoal(['daemon', 'run', '--dir', this.pathOf(peer)])
    assert.is(code, 1, stderr)
    assert.match(stderr, `at cluster level ${level}`)
    assert.match(stderr, wayUp)
    assert.equal(this.hashesOf(peer), hashes)
  }

  /** Runs the check that precedes the installation of a package. It finds `program` as the installed CLI. */
  checkForPackage(peer: string, program = shoalPath) {
    const env = { SHOAL_DIR: this.pathOf(peer), PATH: `${dirname(program)}:${process.env.PATH}` }
    const script = join(packageRoot, 'packaging/check-level.sh')
    return runShoal(['-e', script], { program: 'sh', env })
  }

  api(peer = 'p1') {
    return apiOf(peerPaths(join(this.demo.dir, peer)).apiSocket)
  }

  async start(): Promise<void> {
    await Promise.all(readDemo(this.demo.dir)!.peers.map(peer => startPeer(peer, hangGuardMs)))
  }

  /** Returns the SHA-256 of a volume or a snapshot, as read over NBD. */
  async hashOf(name: string, peer = 'p1'): Promise<string> {
    const { uri } = await exportAt(this.api(peer), name, { limitMs: hangGuardMs })
    let socket: NbdSocket | null = null
    await until(`the export of ${name}`, async () => {
      socket = await NbdSocket.open(uri)
      return socket !== null
    })
    const read = await socket!.read(0, volumeBytes).finally(() => socket!.close())
    assert.ok(read !== 'gone' && read.data, `${name} cannot be read`)
    return sha256((read as { data: Buffer }).data)
  }

  /** Starts the restricted client, if there is one, and runs `use` meanwhile. */
  async #withClient<T>(use: () => Promise<T>): Promise<T> {
    if (!this.contents.client) return use()
    const { peer } = this.contents.client
    const client = { ...peer, dir: join(this.demo.dir, basename(peer.dir)) }
    await startPeer(client, hangGuardMs)
    return use().finally(() => stopPeer(client))
  }

  /** Returns the SHA-256 of the restricted client's volume as the client reads it. */
  hashAtClient(): Promise<string> {
    const { peer, volume } = this.contents.client!
    return this.#withClient(() => this.hashOf(volume, basename(peer.dir)))
  }

  /** Raises the level to the newest one of the running peers, which needs the restricted client too. */
  async raiseLevel(): Promise<void> {
    await this.#withClient(() => retry(hangGuardMs, () => this.api().call('cluster.upgrade')))
  }

  /** Restores the deleted volume, and checks the data and the settings of every volume and snapshot. */
  async verifyVolumes(): Promise<void> {
    const { images, shown, iscsi, client } = this.contents
    const restore = { params: { name: 'deleted' }, body: { name: null } }
    await retry(hangGuardMs, () => this.api().call('volume.restore', restore))
    const read = (id: string) => {
      if (id === client?.volume) return this.hashAtClient()
      if (id !== iscsi.volume) return this.hashOf(id)
      return readLun(this.api(), iscsi, this.pathOf('lun.img')).then(sha256)
    }
    const found = await Promise.all(Object.keys(images).map(async id => [id, await read(id)]))
    assert.equal(Object.fromEntries(found), images)
    for (const [volume, values] of Object.entries(shown)) {
      const view = await this.api().call('volume.show', { params: { name: volume } })
      assert.equal({ ...view, ...values }, view)
    }
  }

  /** Removes the restricted client from the cluster. Its volume is then read like any other. */
  async removeClient(program: string): Promise<void> {
    const { name } = this.contents.client!.peer
    await this.run(`peer remove ${name} --force --confirm ${name}`, program)
    delete this.contents.client
  }

  /** Checks a whole disk, and returns the result. */
  async check({ id, peer }: { id: number; peer: string }) {
    const [api, params] = [this.api(peer), { id }]
    let check: Reply<'disk.check'> = await retry(hangGuardMs, () =>
      api.call('disk.check', { params }),
    )
    const query = { id: check.id! }
    await until(`the check of disk ${id}`, async () => {
      check = await api.call('disk.checked', { params, query })
      return check.result !== null
    })
    return check.result!
  }
}
