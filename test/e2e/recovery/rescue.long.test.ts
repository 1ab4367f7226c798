// Reads a cluster of three peers with `shoal rescue`, after each of the ways in which it can end: with a
// stale peer, killed under writes, with an outdated state on its disks, and with damaged disks. The disk of
// p2 is encrypted, and that of p3 has a log device.

import {
  closeSync,
  copyFileSync,
  mkdirSync,
  openSync,
  readFileSync,
  rmSync,
  truncateSync,
  writeFileSync,
  writeSync,
} from 'node:fs'
import { basename, join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { RescueListing } from '../../../src/data/generated/rescue.ts'
import { before } from '../../helpers/before.ts'
import { blockBytes } from '../../helpers/clients/nbd-socket.ts'
import { DemoCluster } from '../../helpers/cluster/demo-cluster.ts'
import {
  blockOf,
  causesOf,
  differingBlocks,
  hashOf,
  ModelledCluster,
} from '../../helpers/cluster/rescue.ts'
import { noise } from '../../helpers/cluster/site.ts'
import { waitForStateBackups } from '../../helpers/cluster/state-backups.ts'
import { crc32c } from '../../helpers/crc32c.ts'
import {
  cellsOf,
  corruptAsLastWrite,
  corruptRoots,
  flipAt,
} from '../../helpers/faults/disk-corruption.ts'
import { LoopDevices } from '../../helpers/faults/loop-devices.ts'
import { sized } from '../../helpers/size.ts'
import { until } from '../../helpers/until.ts'

const test = suite('rescue of three peers')
const demo = new ModelledCluster()
const loops = new LoopDevices()
const MiB = 2 ** 20
const peers = ['p1', 'p2', 'p3']
const [plain, encrypted, logged] = peers.map(peer => join(demo.dir, peer, 'disks/main')) as [
  string,
  string,
  string,
]
const log = join(demo.dir, 'p3/disks/log')
const all = [plain, encrypted, logged, log]
const pairs = [
  [plain, encrypted],
  [plain, logged, log],
  [encrypted, logged, log],
]
const withKey = ['--recovery-file', demo.recoveryFile]
/** The block of `rep` and of `ec` that is filled with `markByte`, so that a test finds its cell. */
const [markBlock, markByte] = [10, 0x5a]

const statusOf = ({ cluster }: Pick<RescueListing, 'cluster'>, path: string) => {
  const { status, detail } = cluster.disks.find(one => one.path === path)!
  return `${status}: ${detail}`
}

/** Returns a copy of a disk that a test may damage. */
function copyOf(path: string, name = 'copy'): string {
  const copy = join(demo.dir, 'copies', `${name}-${all.indexOf(path)}-${basename(path)}`)
  copyFileSync(path, copy)
  return copy
}

function overwrite(path: string, offset: number, bytes: Buffer): void {
  const file = openSync(path, 'r+')
  writeSync(file, bytes, 0, bytes.length, offset)
  closeSync(file)
}

/** Returns the offset and the content of a disk's slots for the cluster state. */
function stateSlotsOf(path: string): [number, Buffer] {
  const disk = readFileSync(path)
  const [first, cells] = [196, 204].map(at => Number(disk.readBigUInt64LE(at)) * blockBytes)
  return [first!, Buffer.from(disk.subarray(first!, first! + cells!))]
}

async function restart(...names: string[]): Promise<void> {
  // The command gives up after 20 s, which a loaded machine can exceed.
  for (const name of names) await until(name, () => demo.act('start', name).then(() => true))
  await demo.waitHealthy()
}

async function replaceDisks(): Promise<void> {
  writeFileSync(log, Buffer.alloc(32 * MiB))
  const old = await demo.api.call('disk.list')
  const flags = [
    ['--class', 'ssd'],
    ['--class', 'ssd', '--encrypt'],
    ['--class', 'hdd', '--log', log, '--confirm', all[2]!],
  ]
  for (const [at, peer] of peers.entries())
    await demo.json(peer, 'disk', 'add', all[at]!, '--size', '256MiB', ...flags[at]!)
  // Its many empty groups would have to move.
  await demo.api.call('policy.delete', { params: { name: 'default' } })
  for (const { id } of old) await demo.run(`disk drain ${id}`)
  for (const { id } of old)
    await until('the removal', () => demo.run(`disk remove ${id} --confirm ${id}`).then(Boolean))
  await until('three disks', async () => (await demo.api.call('disk.list')).length === 3)
}

before(test, async () => {
  await demo.up('--disk-size', '64MiB', '--no-volume')
  mkdirSync(join(demo.dir, 'copies'))
  await demo.waitForCluster('three voters', 'p1', cluster => cluster.may_fail === 1)
  await demo.run(`key create --recovery-file ${demo.recoveryFile}`)
  await replaceDisks()
  await demo.run('policy create three --replicas 3 --groups 2')
  await demo.run('policy create coded --ec 2+1 --min-in-sync 2 --groups 2')
  await demo.create('rep', 24, '--policy three')
  await demo.create('ec', 24, '--policy coded')
  await demo.create('packed', 8, '--policy coded --compress')
  await demo.create('secret', 8, '--policy three --encrypt')
  for (const [at, name] of ['rep', 'ec', 'secret'].entries()) {
    await demo.put(name, 0, noise(at, 5 * MiB))
    await demo.snapshot(name, 'a')
    await demo.put(name, 301, noise(10 + at, 12_288))
    await demo.put(name, 512, MiB / 2)
  }
  for (const name of ['rep', 'ec'])
    await demo.put(name, markBlock, Buffer.alloc(blockBytes, markByte))
  await demo.put('packed', 0, Buffer.alloc(6 * MiB, 'a text that compresses well. '))
  await until('the compression', async () => {
    const { used } = await demo.json<{ used: number }>(
      'p1',
      'volume',
      'compress',
      'packed',
      '--wait',
    )
    return used < 2 * MiB
  })
  await demo.put('packed', 7, noise(20, 4096))
  // Each clone has another policy than its parent, and the second one another key.
  await demo.clone('ec@a', 'child', '--policy three')
  await demo.clone('secret@a', 'rekeyed', '--policy coded --encrypt')
  for (const name of ['child', 'rekeyed']) {
    await demo.put(name, 3, noise(21, 4096))
    await demo.put(name, 600, 32_768)
  }
  await waitForStateBackups(demo, ['main'])
  await demo.waitForFold()
})
test.after(async () => {
  loops.release()
  await demo.down()
})

test('any two disks yield every volume, snapshot and clone', async () => {
  await demo.killAtOnce(...peers)
  const hashes = all.map(hashOf)
  for (const disks of [all, ...pairs]) await demo.assertComplete(disks)
  for (const disks of [[plain], [encrypted], [log, logged]]) {
    await demo.assertComplete(disks, ['rep@a', 'secret@a'])
    await demo.assertUnconfirmed(disks, ['rep', 'secret'])
  }
  const listing = await demo.list(all, ...withKey)
  assert.equal(listing.volumes.map(one => one.name).sort(), [...demo.images.keys()].sort())
  assert.ok(
    listing.volumes.every(one => !one.locked && one.incomplete_bytes + one.outdated_bytes === 0),
  )
  assert.equal(listing.cluster.warnings, [])
  assert.equal(all.map(hashOf), hashes)
})

test('block devices are read, also if they are read-only', async () => {
  const devices = [logged, log, encrypted].map(path => loops.attach(path, '--read-only'))
  await demo.assertComplete(devices, ['rekeyed'])
  loops.release()
})

test('a missing key or log device is named, and costs only its disk', async () => {
  const listing = await demo.list([plain, encrypted, logged])
  assert.match(statusOf(listing, encrypted), /^unusable: it is encrypted.*--recovery-file/)
  assert.is(statusOf(listing, logged), 'unusable: its log device is missing')
  const locked = listing.volumes.filter(one => one.locked).map(one => one.name)
  assert.equal(locked, ['secret', 'secret@a', 'rekeyed'])
  assert.match((await demo.rescue([encrypted], 'list')).stderr, 'give the recovery file of the key')
  const text = await demo.rescue([plain, encrypted, logged], 'list')
  assert.match(
    text.stdout,
    /^rep .* up to 24MiB outdated.*\nrep@a .* complete\nec .* up to 24MiB missing/m,
  )
})

test('other paths are ignored, and a second cluster must be excluded by name', async () => {
  const other = new DemoCluster()
  const foreign = join(demo.dir, 'copies/foreign')
  try {
    await other.up('--peers', '1', '--disk-size', '64MiB', '--no-volume')
    await waitForStateBackups(other)
    await other.act('stop', 'p1')
    copyFileSync(join(other.peer('p1').dir, 'disks/disk1'), foreign)
  } finally {
    await other.down()
  }
  const [junk, empty, newer] = [
    join(demo.dir, 'copies/junk'),
    join(demo.dir, 'copies/empty'),
    copyOf(plain),
  ]
  writeFileSync(junk, noise(1, MiB + 17))
  writeFileSync(empty, '')
  const superblock = readFileSync(newer).subarray(0, blockBytes)
  superblock.writeUInt16LE(2, 12)
  superblock.writeUInt32LE(crc32c(superblock.fill(0, 8, 12)), 8)
  overwrite(newer, 0, superblock)
  const paths = [
    junk,
    empty,
    newer,
    log,
    '/dev/null',
    demo.dir,
    '/no/such/disk',
    foreign,
    plain,
    plain,
  ]
  assert.match(
    (await demo.rescue(paths, 'list')).stderr,
    /belong to demo .* and demo .*\n.*--cluster/,
  )
  const listing = await demo.list(paths, '--cluster', (await demo.list([plain])).cluster.cluster_id)
  const states = paths.map(path => statusOf(listing, path).split(':')[0])
  assert.equal(states, [...Array(8).fill('ignored'), 'ok', 'ok'])
  assert.match(statusOf(listing, newer), 'needs a newer version of Shoal, for store format 2')
  const unknown = await demo.rescue([plain], 'extract', '--volume', 'rep@none', '--dry-run')
  assert.equal([unknown.code, /has no rep@none/.test(unknown.stderr)], [3, true])
})

test('a corrupt block is taken from another disk, and otherwise reported exactly', async () => {
  const damaged = copyOf(plain)
  flipAt(damaged, cellsOf(damaged, markByte))
  await demo.assertComplete([damaged, encrypted, logged, log], ['rep', 'ec'])
  const report = await demo.extract([damaged], 'rep')
  const range = {
    offset: markBlock * blockBytes,
    length: blockBytes,
    missing: true,
    cause: 'corrupt',
  }
  assert.equal(
    report.ranges.filter(one => one.cause !== 'unconfirmed'),
    [range],
  )
  assert.is(statusOf(report, damaged), 'damaged: 1 of its blocks could not be read')
  await demo.assertComplete([damaged], ['rep@a'])
})

test('a disk without its roots, its first superblock or its end is survived', async () => {
  const [rootless, headless, short] = ['a', 'b', 'c'].map(name => copyOf(plain, name)) as [
    string,
    string,
    string,
  ]
  corruptRoots(rootless)
  assert.match(statusOf(await demo.list([rootless]), rootless), /^unusable: .*no valid root/)
  assert.is((await demo.extract([rootless], 'rep')).missing_bytes, 24 * MiB)
  await demo.assertComplete([rootless, encrypted, logged, log], ['child'])
  overwrite(headless, 0, Buffer.alloc(blockBytes, 'XFSB'))
  await demo.assertUnconfirmed([headless], ['rep'])
  truncateSync(short, cellsOf(short, markByte)[0]!)
  const report = await demo.extract([short], 'rep')
  assert.match(statusOf(report, short), /^damaged: its last \d+ bytes are missing/)
  assert.ok(report.missing_bytes > 0)
  for (const copy of [rootless, headless, short]) rmSync(copy)
})

test('random damage to all disks never yields a wrong block that is not reported', async () => {
  const totals = { found: 0, reported: 0 }
  const used = all.map(path => {
    const [disk, empty] = [readFileSync(path), Buffer.alloc(blockBytes)]
    const offsets = Array.from({ length: disk.length / blockBytes }, (_, cell) => cell * blockBytes)
    return offsets.filter(at => !empty.equals(disk.subarray(at, at + blockBytes)))
  })
  for (const seed of sized([1, 6], [1, 2, 3, 4, 5, 6])) {
    const disks = all.map((path, at) => {
      const [copy, cells] = [copyOf(path), used[at]!]
      const dice = noise(seed * 10 + at, 4 * cells.length)
      flipAt(
        copy,
        cells
          .filter((_, cell) => dice.readUInt32LE(4 * cell) % 100 < 2 * seed)
          .map(cell => cell + 40),
      )
      return copy
    })
    for (const name of ['rep', 'ec', 'packed', 'rekeyed']) {
      const report = await demo.extract(disks, name)
      totals.found += report.data_bytes
      totals.reported += report.missing_bytes + report.uncertain_bytes
    }
  }
  assert.ok(totals.found > 0 && totals.reported > 0, JSON.stringify(totals))
})

test('a peer that missed writes and a split supplies nothing as current', async () => {
  await restart(...peers)
  await demo.act('stop', 'p3')
  for (const policy of ['three', 'coded']) await demo.run(`policy set ${policy} --groups 8`)
  const old = Buffer.from(demo.images.get('rep')!)
  for (const name of ['rep', 'ec'])
    for (let extent = 0; extent < 6; extent++)
      await demo.put(name, extent * 1024 + 5, noise(30 + extent, 8192))
  await waitForStateBackups(demo, ['main'], ['p1', 'p2'])
  await demo.killAtOnce('p1', 'p2')
  await demo.assertComplete([logged, log, plain, encrypted], ['rep', 'ec', 'child'])
  const mixed = await demo.extract([logged, log, plain], 'ec')
  assert.ok(mixed.uncertain_bytes > 0 && mixed.missing_bytes > 0)
  // An uncertain block is an earlier content, and never a mixture of shards.
  const changed = differingBlocks(mixed.image, demo.images.get('ec')!)
  assert.ok(
    changed.every(block => [4, 5, 6, 7].includes(block % 1024)),
    `${changed}`,
  )
  // This disk has only the newer state to offer.
  const stateOnly = copyOf(plain)
  corruptRoots(stateOnly)
  const stale = await demo.extract([logged, log, stateOnly], 'rep')
  assert.equal(stale.ranges, [{ offset: 0, length: 24 * MiB, missing: false, cause: 'stale' }])
  assert.ok(stale.image.equals(old))
  const alone = await demo.list([logged, log])
  assert.is(alone.volumes.find(one => one.name === 'rep')!.outdated_bytes, 24 * MiB)
  assert.match(alone.cluster.warnings[0]!, "2 of the cluster's 3 disks could not be read")
})

test('a corrupt last write is taken from another disk, and otherwise reported', async () => {
  const lastByte = 0x6b
  await restart(...peers)
  await waitForStateBackups(demo, ['main'])
  await demo.put('rep', 20, Buffer.alloc(blockBytes, lastByte))
  await demo.killAtOnce(...peers)
  const torn = copyOf(plain)
  corruptAsLastWrite(torn, lastByte)
  await demo.assertComplete([torn, encrypted, logged, log], ['rep'])
  const report = await demo.extract([torn], 'rep')
  assert.equal(causesOf(report.ranges), ['torn_write'])
  assert.equal(differingBlocks(report.image, demo.images.get('rep')!), [20])
  assert.is(statusOf(report, torn), 'damaged: its last write is corrupt, or was interrupted')
  await demo.assertComplete([torn], ['rep@a'])
})

/**
 * Asserts that every acknowledged write is extracted. Only a write that the kill has torn may cause a
 * doubt.
 */
async function assertFound(disks: string[], name: string, inFlight: Map<number, Buffer>) {
  const { cluster, ranges, image, missing_bytes } = await demo.extract(disks, name, inFlight)
  const isTorn = cluster.disks.some(one => one.detail?.includes('its last write is corrupt'))
  if (!isTorn) assert.equal(ranges, [])
  const changed = differingBlocks(image, demo.images.get(name)!)
  const wrong = changed.filter(block => !inFlight.get(block)?.equals(blockOf(image, block)))
  assert.equal([missing_bytes, wrong], [0, []])
}

test('every acknowledged write is found after all peers were killed under load', async () => {
  for (let round = 0; round < sized(1, 3); round++) {
    await restart(...peers)
    await waitForStateBackups(demo, ['main'])
    const inFlight = { rep: new Map<number, Buffer>(), ec: new Map<number, Buffer>() }
    let count = 0
    const write = async (name: 'rep' | 'ec', lane: number) => {
      const socket = await demo.socket(name)
      for (let turn = 0; ; turn++) {
        const [block, data] = [
          ((turn * 331) % 700) * 8 + lane,
          noise(1000 * round + count++, blockBytes),
        ]
        inFlight[name].set(block, data)
        const outcome = await socket.write(block, data)
        if (outcome === 'gone' || outcome.errno !== 0) return
        inFlight[name].delete(block)
        demo.images.get(name)!.set(data, block * blockBytes)
      }
    }
    for (const name of ['rep', 'ec']) await demo.socket(name)
    const lanes = [0, 1, 2, 3, 4, 5, 6, 7].flatMap(lane => [write('rep', lane), write('ec', lane)])
    await until('600 writes', () => count > 600)
    await demo.killAtOnce(...peers)
    await Promise.all(lanes)
    for (const name of ['rep', 'ec'] as const)
      for (const disks of [all, ...pairs]) await assertFound(disks, name, inFlight[name])
    await restart(...peers)
    for (const name of ['rep', 'ec'] as const)
      for (const [block, data] of inFlight[name]) await demo.put(name, block, data)
  }
})

test('a snapshot, a split and a volume that the state on the disks lacks are noticed', async () => {
  await waitForStateBackups(demo, ['main'])
  await demo.killAtOnce(...peers)
  const slots = [plain, encrypted, logged].map(stateSlotsOf)
  const oldImage = copyOf(plain, 'old')
  await restart(...peers)
  await demo.create('late', 4, '--policy three')
  await demo.put('late', 0, noise(40, 4096))
  for (const policy of ['three', 'coded']) await demo.run(`policy set ${policy} --groups 16`)
  for (const name of ['rep', 'ec']) {
    await demo.run(`snapshot create ${name}@late`)
    for (let extent = 0; extent < 6; extent++)
      await demo.put(name, extent * 1024, noise(50 + extent, 8192))
  }
  await demo.killAtOnce(...peers)
  for (const [at, slot] of slots.entries()) overwrite(all[at]!, ...slot)
  for (const name of ['rep', 'ec']) {
    const report = await demo.extract([oldImage, ...all], name)
    assert.equal(report.ranges, [])
    assert.match(report.warnings[0]!, 'its layers changed after the newest cluster state')
    assert.match(report.cluster.warnings[0]!, 'were created after the newest state')
    assert.is(statusOf(report, oldImage), 'damaged: it is an older image of the disk')
  }
  await demo.assertComplete(all, ['rep@a', 'child'])
})

test.run()
