// The drives of one peer fail, hang, vanish and lose their contents. Each must return without a restart,
// and none may stop the others. A symbolic link to a loop device stands for a name in /dev/disk.
import {
  readdirSync,
  readFileSync,
  rmSync,
  symlinkSync,
  truncateSync,
  writeFileSync,
} from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { Load, untilStopped } from '../../helpers/clients/fio-load.ts'
import { qemuIo } from '../../helpers/clients/qemu-io.ts'
import { apiOf, createPolicy, createVolume, exportAt } from '../../helpers/cluster/api.ts'
import { DemoCluster, tool } from '../../helpers/cluster/demo-cluster.ts'
import { FaultyDisk } from '../../helpers/faults/faulty-disk.ts'
import { LoopDevices } from '../../helpers/faults/loop-devices.ts'
import { pause, resume } from '../../helpers/faults/pause.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { requireRoot } from '../../helpers/require-root.ts'
import { until } from '../../helpers/until.ts'

requireRoot('loop devices')
const mib = 2 ** 20
const test = suite('returning disk')
const demo = new DemoCluster()
const loops = new LoopDevices()
const api = () => apiOf(demo.peer('p1').server)
const drives: { id: number; path: string; file: string }[] = []
const fuses: FaultyDisk[] = []
let uri = ''

function newFile(name: string): string {
  const file = join(demo.dir, name)
  writeFileSync(file, '')
  truncateSync(file, 128 * mib)
  return file
}

/** Makes `path` lead to a new loop device over `file`. */
function connect(path: string, file: string): void {
  rmSync(path, { force: true })
  symlinkSync(loops.attach(file), path)
}

async function add(path: string, diskClass: 'hdd' | 'ssd' | null, existing = false) {
  const body = { path, size: null, class: diskClass, wipe: false, existing }
  return (await api().call('disk.add', { body })).id
}

const show = (id: number) => api().call('disk.show', { params: { id } })

async function waitForReason(id: number, reason: RegExp): Promise<void> {
  await until(`disk ${id} is out as ${reason}`, async () =>
    reason.test(`${(await show(id)).reason}`),
  )
}

async function waitForFinding(code: string, id: number): Promise<void> {
  await demo.waitFor(`${code} for disk ${id}`, ({ reasons }) =>
    reasons.some(one => one.code === code && one.message.includes(`disk ${id} `)),
  )
}

async function waitUntilHealed(): Promise<void> {
  await until('all disks are in', async () =>
    (await api().call('disk.list')).every(disk => disk.state === 'in'),
  )
  await demo.waitHealthy()
}

async function countEvents(code: string): Promise<number> {
  return (await api().call('event.list')).filter(event => event.code === code).length
}

/** Runs `fault` under a verified load on the first MiB. The load must then continue. */
async function underLoad(fault: () => Promise<void>): Promise<void> {
  const load = Load.verified(uri, untilStopped, ['--bs=4k', '--size=1M', '--rate_iops=150'])
  try {
    await fault()
    await load.waitForProgress(api(), 'v')
  } finally {
    await load.stop()
  }
}

/** Checks the data that the volume has had from the start, and that every replica has it. */
async function assertIntact(): Promise<void> {
  await qemuIo(uri, 'read -P 7 8M 24M')
  const { id } = await api().call('volume.scrub', { params: { name: 'v' } })
  const read = () => api().call('volume.scrubbed', { params: { name: 'v' }, query: { id } })
  await until('the scrub', async () => (await read())!.is_done)
  const results = (await read())!.disks.filter(one => drives.some(({ id }) => id === one.disk))
  const found = results.map(({ result }) => [result!.bad, result!.blocks >= (24 * mib) / 4096])
  assert.equal(found, Array(3).fill([0, true]))
}

/** The peer is paused meanwhile, so that it sees the whole change at once. */
async function overwrite(path: string, source: string): Promise<void> {
  const pids = [demo.peer('p1').data_pid!]
  await pause(pids)
  const args = [`if=${source}`, `of=${path}`, 'bs=1M', 'count=128', 'oflag=direct']
  await tool('dd', ...args).finally(() => resume(pids))
}

before(test, async () => {
  await demo.up('--peers', '1', '--disk-size', '64MiB', '--no-volume')
  // Its single replicas would keep a damaged disk from being rebuilt.
  await api().call('policy.delete', { params: { name: 'default' } })
  for (const name of ['a', 'b', 'c']) {
    const [path, file] = [join(demo.dir, `drive-${name}`), newFile(name)]
    connect(path, file)
    drives.push({ id: await add(path, 'hdd'), path, file })
  }
  const settings = { copies: 3, class: 'hdd', failure_domain: 'disk', pg_count: 4 } as const
  await createPolicy(api(), 'drives', settings)
  await createVolume(api(), 'v', 32 * mib, 'drives')
  uri = (await exportAt(api(), 'v', { limitMs: hangGuardMs })).uri
  await qemuIo(uri, 'write -P 7 8M 24M')
  // A resync repeats the writes above the disk's watermark (protocol.md, rule 21). An idle head sends
  // that only after a delay, but the next write to each extent carries it.
  await qemuIo(uri, ...[8, 12, 16, 20, 24, 28].map(at => `write -P 7 ${at}M 4k`))
  await waitUntilHealed()
})
test.after(async () => {
  for (const fuse of fuses) fuse.resume()
  await demo.down()
  loops.release()
  for (const fuse of fuses) await fuse.end()
})

test('a disk whose writes fail stays out with the errno, and then gets only the changes', async () => {
  const { id, path } = drives[0]!
  await underLoad(async () => {
    await tool('blockdev', '--setro', path)
    await waitForReason(id, /^a write to its drive failed: .*os error \d+.*does not reopen/)
  })
  const refused = await add(path, null, true).catch(thrown => thrown)
  assert.match(`${refused.message}: ${refused.why}`, /does not open on this peer: .*os error/)
  await tool('blockdev', '--setrw', path)
  await waitUntilHealed()
  const { stats } = await demo.measuredDisk('p1', id)
  const written = stats.committed_bytes! + stats.direct_bytes!
  assert.ok(written > 0 && written < 12 * mib, `the resync has written ${written} bytes`)
  assert.equal([await countEvents('store_fenced'), await countEvents('store_rebuilt')], [1, 0])
  await demo.waitForEvent('store_reopened')
  await assertIntact()
})

test('all disks fail at once, and the client only waits', async () => {
  await underLoad(async () => {
    for (const { path } of drives) await tool('blockdev', '--setro', path)
    await demo.waitFor('blocked writes', ({ health }) => health === 'error')
    for (const { path } of drives) await tool('blockdev', '--setrw', path)
  })
  await waitUntilHealed()
  assert.is(await countEvents('store_rebuilt'), 0)
  await assertIntact()
})

test('an idle disk that is erased is rebuilt', async () => {
  await overwrite(drives[1]!.path, '/dev/zero')
  await demo.waitForEvent('store_rebuilt')
  await waitUntilHealed()
  await assertIntact()
})

test('a disk that is set back to an older image is rebuilt', async () => {
  const [{ path }, image] = [drives[2]!, join(demo.dir, 'image')]
  await demo.waitForFold()
  await tool('dd', `if=${path}`, `of=${image}`, 'bs=1M', 'iflag=direct')
  await qemuIo(uri, ...[0, 1, 2, 3].map(block => `write -P 9 ${block * 4}k 4k`))
  // A later fold would write these blocks again.
  await demo.waitForFold()
  await overwrite(path, image)
  await until('a second rebuild', async () => (await countEvents('store_rebuilt')) === 2)
  await waitUntilHealed()
  await assertIntact()
})

test('a blank drive in the place of a failed one is formatted only on request', async () => {
  const { id, path } = drives[1]!
  const replacement = newFile('replacement')
  await tool('blockdev', '--setro', path)
  await qemuIo(uri, 'write 0 4k')
  await waitForReason(id, /^a write/)
  const broken = await tool('realpath', path)
  connect(path, replacement)
  await tool('blockdev', '--setrw', broken.trim())
  await waitForReason(id, /is blank, and is left unchanged/)
  await demo.act('stop', 'p1')
  await demo.act('start', 'p1')
  await waitForReason(id, /is blank, and is left unchanged/)
  assert.match((await add(path, null, true).catch(thrown => thrown)).why, 'is blank')
  assert.ok(readFileSync(replacement).equals(Buffer.alloc(128 * mib)))
  assert.is(await add(path, null), id)
  await waitUntilHealed()
  await assertIntact()
})

test('a hung disk is reported, and its peer survives crashes and a restart', async () => {
  const file = newFile('hung')
  const fuse = await FaultyDisk.over(file)
  fuses.push(fuse)
  const id = await add(loops.attach(file), 'ssd')
  // The close of a file waits for its server too.
  const asFile = await FaultyDisk.over(newFile('hung-file'))
  fuses.push(asFile)
  const fileId = await add(asFile.path, 'ssd')
  await waitUntilHealed()
  for (const one of fuses) one.stall()
  for (const one of [id, fileId]) await waitForFinding('drive_hung', one)
  const isStuck = (pid: number) =>
    readdirSync(`/proc/${pid}/task`).some(thread =>
      /^State:\tD/m.test(readFileSync(`/proc/${pid}/task/${thread}/status`, 'utf8')),
    )
  const pidFile = join(demo.peer('p1').dir, 'run/data.pid')
  for (const crash of [1, 2]) {
    const pid = Number.parseInt(readFileSync(pidFile, 'utf8'), 10)
    process.kill(pid, 'SIGKILL')
    await until(
      'the next process',
      () => Number.parseInt(readFileSync(pidFile, 'utf8'), 10) !== pid,
    )
    await until('the volume serves', () => qemuIo(uri, 'write 0 4k').then(() => true))
    await waitForReason(id, /does not respond/)
    if (crash === 2) assert.ok(isStuck(pid), 'a thread of the killed process waits for the disk')
  }
  await api().call('doctor.show')
  await demo.act('stop', 'p1')
  await demo.act('start', 'p1')
  await waitForFinding('drive_hung', id)
  await qemuIo(uri, 'write 0 4k')
  for (const one of fuses) one.resume()
  await waitUntilHealed()
  await assertIntact()
})

test.run()
