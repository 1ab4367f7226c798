// Runs this version on the peer directories and disks that each release has frozen
// (test/golden/record-cluster.ts). It verifies all data of a supported cluster level. An older one must be
// refused unchanged, but `shoal rescue` still reads its disks, and its backups are still restored.
import { closeSync, existsSync, openSync, readFileSync, readSync, writeSync } from 'node:fs'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { peerPaths } from '../../../src/common/paths.ts'
import { lowestWorkingLevel } from '../../../src/data/level.ts'
import { before } from '../../helpers/before.ts'
import { blockBytes } from '../../helpers/clients/nbd-socket.ts'
import { frozenClusters, sha256 } from '../../helpers/cluster/frozen-cluster.ts'
import { readRecords, withoutNewFields } from '../../helpers/cluster/frozen-records.ts'
import { ThawedCluster, wayUp } from '../../helpers/cluster/thawed-cluster.ts'
import { crc32c } from '../../helpers/crc32c.ts'
import { runShoal } from '../../helpers/run-shoal.ts'
import { until } from '../../helpers/until.ts'

const tooOld = ['level-1', 'level-2']
/** The events that mean that redundancy has covered for an unreadable store. */
const repairs = /^(store_|replica_rolled_back|index_page_lost|blocks_repaired)/

/** Sets an incompatible feature that no version has yet, in the first superblock. */
function addUnknownFeature(path: string): void {
  const [file, superblock] = [openSync(path, 'r+'), Buffer.alloc(blockBytes)]
  readSync(file, superblock)
  superblock[23]! |= 0x40
  superblock.writeUInt32LE(crc32c(superblock.fill(0, 8, 12)), 8)
  writeSync(file, superblock, 0, blockBytes, 0)
  closeSync(file)
}

/** Extracts a volume from the encrypted disk alone. */
async function expectRescue(cluster: ThawedCluster): Promise<void> {
  const [disk, image] = [cluster.pathOf('p2/disks/encrypted'), cluster.pathOf('rescued.img')]
  const files = ['--to', image, '--recovery-file', cluster.pathOf('recovery.key')]
  const { stdout, stderr } = await runShoal([
    'rescue',
    'extract',
    disk,
    '--volume',
    'plain',
    ...files,
  ])
  assert.ok(existsSync(image), stdout + stderr)
  assert.is(sha256(readFileSync(image)), cluster.contents.images.plain)
}

/** Restores the backup of `source` in the running `cluster`, through a target with the name `target`. */
async function expectRestore(
  cluster: ThawedCluster,
  source: ThawedCluster,
  target: string,
): Promise<void> {
  const { backup, cloneBackup, images, level } = source.contents
  const { directory, volume, snapshot } = backup
  const restored = `restored-${level}`
  await cluster.run(
    `backup target add ${target} file://${source.pathOf(directory)} --replace --no-encrypt`,
  )
  await cluster.run(
    `backup restore ${target}/${volume}@${snapshot} ${restored} --policy three --wait`,
  )
  assert.is(await cluster.hashOf(restored), images[volume])
  if (cloneBackup) {
    const name = `${target}/${cloneBackup.volume}@${cloneBackup.snapshot}`
    await cluster.run(`backup restore ${name} ${restored}-clone --policy three --wait`)
    assert.is(await cluster.hashOf(`${restored}-clone`), images[cloneBackup.volume])
  }
  const stored = await cluster.api().call('backup.list', { params: { name: target } })
  const pinned = stored.filter(one => one.pinned).map(one => one.volume)
  assert.equal(pinned.sort(), level >= 2 ? ['packed', 'shrunk'] : [])
}

for (const name of tooOld) {
  const test = suite(`the frozen cluster ${name}, which is too old`)
  let cluster: ThawedCluster
  before(test, () => {
    cluster = new ThawedCluster(name)
  })
  test.after(() => cluster.demo.down())

  test('the encrypted disk alone yields its volume', () => expectRescue(cluster))

  test('the daemon refuses a peer with the way up, and changes none of its files', async () => {
    const { level, client } = cluster.contents
    for (const peer of client ? ['p1', 'p4'] : ['p1']) await cluster.expectRefusedStart(peer, level)
  })

  test('a package refuses to be installed on a peer', async () => {
    const { code, stderr } = await cluster.checkForPackage('p1')
    assert.is(code, 1)
    assert.match(stderr, `at cluster level ${cluster.contents.level}`)
    assert.match(stderr, wayUp)
  })

  test('no cluster is recovered from a disk, which is not modified', async () => {
    const disk = cluster.pathOf('p1/disks/disk1')
    const hash = sha256(readFileSync(disk))
    const { dir } = await cluster.demo.startNonMember('new')
    const env = { SHOAL_SERVER: `unix:${peerPaths(dir).apiSocket}` }
    const recover = ['cluster', 'recover', '--from-disks', disk, '--yes', '--confirm', 'demo']
    const { stderr } = await runShoal(recover, { env })
    assert.match(stderr, `at cluster level ${cluster.contents.level}`)
    assert.match(stderr, wayUp)
    assert.is(sha256(readFileSync(disk)), hash)
  })

  test.run()
}

for (const name of frozenClusters().filter(one => !tooOld.includes(one))) {
  const test = suite(`the frozen cluster ${name}`)
  let cluster: ThawedCluster
  before(test, () => {
    cluster = new ThawedCluster(name)
  })
  test.after(() => cluster.demo.down())

  test('the encrypted disk alone yields its volume', () => expectRescue(cluster))

  test('a package can be installed on a peer, and on a machine without one', async () => {
    for (const peer of ['p1', 'none']) assert.is((await cluster.checkForPackage(peer)).code, 0)
  })

  test('every volume and snapshot has its data and its settings', async () => {
    const { level } = cluster.contents
    await cluster.start()
    assert.is((await cluster.api().call('cluster.show')).level, level)
    if (level < lowestWorkingLevel) {
      assert.match(
        await cluster.api().call('share.list').then(String, String),
        'needs cluster level',
      )
      await cluster.raiseLevel()
    }
    await cluster.verifyVolumes()
  })

  test('the schedules, mirrors, shares and other records have their settings', async () => {
    const { records } = cluster.contents
    const found = await readRecords(cluster.api(), cluster.pathOf('p1'))
    assert.equal(withoutNewFields(found, records), records)
  })

  test('its backup is restored, and so are those of the releases that are too old', async () => {
    await expectRestore(cluster, cluster, cluster.contents.backup.target)
    for (const old of tooOld) {
      const source = new ThawedCluster(old)
      await expectRestore(cluster, source, old).finally(() => source.demo.down())
    }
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
    const path = cluster.pathOf('p3/disks/disk1')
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
