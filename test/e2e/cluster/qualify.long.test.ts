// Runs the drill of `shoal qualify`. Killing a peer stands for a power cut, and an earlier image of its disk
// for a drive that has ignored flushes.
import { execFileSync } from 'node:child_process'
import { existsSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { Report } from '../../../src/clients/qualify/report.ts'
import { before } from '../../helpers/before.ts'
import { apiOf } from '../../helpers/cluster/api.ts'
import { DemoCluster } from '../../helpers/cluster/demo-cluster.ts'
import { runShoal } from '../../helpers/run-shoal.ts'
import { driveErrors, QualifyRun, replicaStates } from '../../helpers/scenarios/qualify-run.ts'
import { until } from '../../helpers/until.ts'

const test = suite('qualify: drills')
const cluster = new DemoCluster()
const api = (peer = 'p1') => apiOf(cluster.peer(peer).server)
before(test, () => cluster.up('--no-volume').then(() => undefined))
test.after(() => cluster.down())

/** Starts the command once the cluster is at rest, and waits until it asks for the fault. */
async function startDrill(...args: string[]): Promise<QualifyRun> {
  await cluster.waitHealthy()
  const server = ['--server', cluster.peer('p1').server]
  const drill = await QualifyRun.start(api(), ...server, '--drill', ...args)
  await drill.prompt('Writers are running')
  return drill
}

test('honest disks lose nothing, but a killed daemon is no power cut', async () => {
  const drill = await startDrill('server', '--target', 'p3')
  await cluster.killAtOnce('p3')
  await drill.prompt('Restore the power')
  await cluster.act('start', 'p3')
  const report = await drill.finish('fails')
  assert.equal(replicaStates(report).sort(), ['checked', 'running', 'running'])
  assert.ok(report.drill!.replicas.some(one => one.blocks >= 300))
  assert.ok(report.drill!.writers.every(one => one.read_back!.blocks >= 100))
  assert.equal(driveErrors(report), [])
  assert.match(report.conclusion.message, 'did not lose its power')
})

test('a clean shutdown fails the drill', async () => {
  const drill = await startDrill('server', '--target', 'p3')
  await cluster.act('stop', 'p3')
  await drill.prompt('Restore the power')
  await cluster.act('start', 'p3')
  assert.match((await drill.finish('fails')).conclusion.message, 'shut down cleanly')
})

test('a disk that has lost its last writes is named, although the cluster repairs it', async () => {
  const { id, path } = (await api().call('disk.list')).find(one => one.peer === 'p2')!
  const drill = await startDrill('server', '--target', 'p2')
  const session = async () => (await api().call('qualify.drill')).sessions[id]
  const seen = new Set<string>()
  await until('the next recorded log position', async () => {
    const now = await session()
    return now !== undefined && seen.add(now).size > 1
  })
  const image = join(cluster.dir, 'earlier.img')
  execFileSync('cp', [path, image])
  const acknowledged = async () => (await api().call('qualify.drill')).writer!.acknowledged
  const copied = await acknowledged()
  await until('further writes', async () => (await acknowledged()) > copied + 100)
  await cluster.killAtOnce('p2')
  execFileSync('dd', [`if=${image}`, `of=${path}`, 'bs=4M', 'conv=notrunc', 'status=none'])
  await drill.prompt('Restore the power')
  await cluster.act('start', 'p2')
  const report = await drill.finish('fails')
  assert.match(report.conclusion.message, new RegExp(`^Disk ${id} on peer \\d+ has lost \\d+ of`))
  assert.is(driveErrors(report).length, 1)
  assert.ok(report.drill!.writers.every(one => one.read_back!.lost === 0))
})

test('Ctrl-C removes the scratch volumes, and ends the drill on every peer', async () => {
  const drill = await startDrill('cable')
  const files = cluster.peers.map(peer => join(peer.dir, 'drill.json'))
  assert.ok(files.every(existsSync))
  assert.is(await drill.interrupt(), 130)
  assert.not(files.some(existsSync))
  assert.equal(
    (await api().call('volume.list')).filter(one => one.state === 'ok'),
    [],
  )
})

test('an unused drive is tested only if it is blank and confirmed', async () => {
  const image = join(cluster.dir, 'drive.img')
  writeFileSync(image, Buffer.alloc(48 * 2 ** 20))
  const drive = execFileSync('losetup', ['-f', '--show', image], { encoding: 'utf8' }).trim()
  const qualify = (...args: string[]) =>
    runShoal(['qualify', '--drive', drive, '--runtime', '50ms', ...args])
  try {
    assert.match((await qualify()).stderr, `--confirm ${drive}`)
    const report: Report = JSON.parse((await qualify('--confirm', drive, '--json')).stdout)
    assert.ok(report.ladder[0]!.results.single_write!.flushes!.per_request >= 1)
    assert.not.equal(report.result, 'failed')
    // Its own blocks do not count as data, but any others do.
    assert.is((await qualify('--confirm', drive)).code, 0)
    const inside = [`of=${drive}`, 'bs=512', 'seek=45001', 'conv=sync,fsync', 'status=none']
    execFileSync('dd', inside, { input: 'a record' })
    assert.match((await qualify('--confirm', drive)).stderr, `data at byte ${45_001 * 512}`)
    assert.ok(readFileSync(image).includes('a record'))
    const { path } = (await api().call('disk.list'))[0]!
    const damaged = execFileSync('head', ['-c', '4096', path]).fill(1, 100, 200)
    writeFileSync(drive, damaged, { flag: 'r+', flush: true })
    assert.match((await qualify('--confirm', drive)).stderr, 'a store of Shoal')
    execFileSync('mkfs.ext4', ['-q', drive])
    assert.match((await qualify('--confirm', drive)).stderr, 'it holds')
  } finally {
    execFileSync('losetup', ['-d', drive])
  }
})

test.run()
