// Starts this version on the peer directories and disks that each release has frozen
// (test/golden/record-cluster.ts), and verifies all data.
import { closeSync, existsSync, openSync, readFileSync, readSync, writeSync } from 'node:fs'
import { basename, join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { Reply } from '../../../src/api/contract.ts'
import { readDemo } from '../../../src/clients/demo/demo-file.ts'
import { startPeer, stopPeer } from '../../../src/clients/demo/peer-process.ts'
import { peerPaths } from '../../../src/common/paths.ts'
import { before } from '../../helpers/before.ts'
import { blockBytes, NbdSocket } from '../../helpers/clients/nbd-socket.ts'
import { apiOf, exportAt, retry } from '../../helpers/cluster/api.ts'
import { DemoCluster } from '../../helpers/cluster/demo-cluster.ts'
import {
  type FrozenContents,
  frozenClusters,
  readLun,
  sha256,
  unpackCluster,
} from '../../helpers/cluster/frozen-cluster.ts'
import { readRecords, withoutNewFields } from '../../helpers/cluster/frozen-records.ts'
import { crc32c } from '../../helpers/crc32c.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { runShoal } from '../../helpers/run-shoal.ts'
import { until } from '../../helpers/until.ts'

const volumeBytes = 8 * 2 ** 20
/** The events that mean that redundancy has covered for an unreadable store. */
const repairs = /^(store_|replica_rolled_back|index_page_lost|blocks_repaired)/

/** A frozen cluster in a temporary directory. */
class ThawedCluster {
  readonly demo = new DemoCluster()
  readonly contents: FrozenContents

  constructor(name: string) {
    this.contents = unpackCluster(name, this.demo.dir)
  }

  api(peer = 'p1') {
    return apiOf(peerPaths(join(this.demo.dir, peer)).apiSocket)
  }

  async start(): Promise<void> {
    await Promise.all(readDemo(this.demo.dir)!.peers.map(peer => startPeer(peer, hangGuardMs)))
  }

  /** Returns the SHA-256 of a volume or a snapshot, as read over NBD. */
  async hashOf(name: string, peer = 'p1'): Promise<string> {
    await exportAt(this.api(peer), name, { limitMs: hangGuardMs })
    const uri = `nbd+unix:///${name}?socket=${peerPaths(join(this.demo.dir, peer)).nbdSocket}`
    let socket: NbdSocket | null = null
    await until(`the export of ${name}`, async () => {
      socket = await NbdSocket.open(uri)
      return socket !== null
    })
    const read = await socket!.read(0, volumeBytes).finally(() => socket!.close())
    assert.ok(read !== 'gone' && read.data, `${name} cannot be read`)
    return sha256((read as { data: Buffer }).data)
  }

  /** Starts the restricted client, and returns the SHA-256 of its volume as it reads it. */
  async hashAtClient(): Promise<string> {
    const { peer, volume } = this.contents.client!
    const folder = basename(peer.dir)
    const client = { ...peer, dir: join(this.demo.dir, folder) }
    await startPeer(client, hangGuardMs)
    return this.hashOf(volume, folder).finally(() => stopPeer(client))
  }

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

/** Sets an incompatible feature that no version has yet, in the first superblock. */
function addUnknownFeature(path: string): void {
  const [file, superblock] = [openSync(path, 'r+'), Buffer.alloc(blockBytes)]
  readSync(file, superblock)
  superblock[23]! |= 0x40
  superblock.writeUInt32LE(crc32c(superblock.fill(0, 8, 12)), 8)
  writeSync(file, superblock, 0, blockBytes, 0)
  closeSync(file)
}

for (const name of frozenClusters()) {
  const test = suite(`the frozen cluster ${name}`)
  let cluster: ThawedCluster
  const pathOf = (file: string) => join(cluster.demo.dir, file)
  before(test, () => {
    cluster = new ThawedCluster(name)
  })
  test.after(() => cluster.demo.down())

  test('the encrypted disk alone yields its volume', async () => {
    const disk = pathOf('p2/disks/encrypted')
    const files = ['--to', pathOf('rescued.img'), '--recovery-file', pathOf('recovery.key')]
    const { stdout, stderr } = await runShoal([
      'rescue',
      'extract',
      disk,
      '--volume',
      'plain',
      ...files,
    ])
    assert.ok(existsSync(pathOf('rescued.img')), stdout + stderr)
    assert.is(sha256(readFileSync(pathOf('rescued.img'))), cluster.contents.images.plain)
  })

  test('every volume and snapshot has its data and its settings', async () => {
    await cluster.start()
    const { level, images, shown, iscsi, client } = cluster.contents
    const restore = { params: { name: 'deleted' }, body: { name: null } }
    await retry(hangGuardMs, () => cluster.api().call('volume.restore', restore))
    const read = (id: string) => {
      if (id === client?.volume) return cluster.hashAtClient()
      if (id !== iscsi.volume) return cluster.hashOf(id)
      return readLun(cluster.api(), iscsi, pathOf('lun.img')).then(sha256)
    }
    const found = await Promise.all(Object.keys(images).map(async id => [id, await read(id)]))
    assert.equal(Object.fromEntries(found), images)
    for (const [volume, values] of Object.entries(shown)) {
      const view = await cluster.api().call('volume.show', { params: { name: volume } })
      assert.equal({ ...view, ...values }, view)
    }
    assert.is((await cluster.api().call('cluster.show')).level, level)
  })

  test('the schedules, mirrors, shares and other records have their settings', async () => {
    const { level, records } = cluster.contents
    const found = await readRecords(cluster.api(), pathOf('p1'), level)
    assert.equal(withoutNewFields(found, records), records)
  })

  test('the backup is restored', async () => {
    const { backup, images } = cluster.contents
    const { target, directory, volume, snapshot } = backup
    const server = peerPaths(pathOf('p1')).apiSocket
    const shoal = async (line: string) => {
      const { code, stderr } = await runShoal([...line.split(' '), '--server', server])
      assert.is(code, 0, stderr)
    }
    await shoal(`backup target add ${target} file://${pathOf(directory)} --replace`)
    await shoal(`backup restore ${target}/${volume}@${snapshot} restored --policy three --wait`)
    assert.is(await cluster.hashOf('restored'), images[volume])
    const stored = await cluster.api().call('backup.list', { params: { name: target } })
    const pinned = stored.filter(one => one.pinned).map(one => one.volume)
    assert.equal(pinned.sort(), cluster.contents.level >= 2 ? ['packed', 'shrunk'] : [])
  })

  test('every disk is intact, and none was rebuilt', async () => {
    const disks = await cluster.api().call('disk.list')
    for (const { blocks, bad, metadata } of await Promise.all(
      disks.map(disk => cluster.check(disk)),
    ))
      assert.equal({ hasData: blocks > 0, bad, metadata }, { hasData: true, bad: 0, metadata: 0 })
    const codes = (await cluster.api().call('event.list')).map(event => event.code)
    assert.equal(
      codes.filter(code => repairs.test(code)),
      [],
    )
  })

  test('a disk of a newer version is refused with what it needs, and is not modified', async () => {
    const path = pathOf('p3/disks/disk1')
    await cluster.demo.act('kill', 'p3')
    addUnknownFeature(path)
    const hash = sha256(readFileSync(path))
    await cluster.start()
    const needs = 'newer version of Shoal (format 1, features 0x4000000000000000)'
    await until('the refusal', async () =>
      (await cluster.api('p3').call('disk.list')).some(disk => disk.reason?.includes(needs)),
    )
    await cluster.demo.act('kill', 'p3')
    assert.is(sha256(readFileSync(path)), hash)
  })

  test.run()
}
