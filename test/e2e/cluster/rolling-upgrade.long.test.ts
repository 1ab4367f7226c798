// Upgrades three peers one by one under verified I/O, downgrades one, and raises the cluster level. The
// old version is then refused wherever it meets the new level. test/helpers/cluster/versions.ts describes
// the two versions, and how to select an earlier release as the old one.
import { cpSync, mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { identifyProcess, readPidFile } from '../../../src/common/os/process-identity.ts'
import { peerPaths } from '../../../src/common/paths.ts'
import { before } from '../../helpers/before.ts'
import { ReconnectingLoad } from '../../helpers/clients/reconnecting-load.ts'
import { apiOf, createPolicy, exportAt } from '../../helpers/cluster/api.ts'
import { askData, propose } from '../../helpers/cluster/data-socket.ts'
import { DemoCluster } from '../../helpers/cluster/demo-cluster.ts'
import { waitForStateBackups } from '../../helpers/cluster/state-backups.ts'
import {
  buildNextVersion,
  hashesOfPeer,
  install,
  oldVersion,
} from '../../helpers/cluster/versions.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { runShoal } from '../../helpers/run-shoal.ts'
import { until } from '../../helpers/until.ts'

const test = suite('rolling upgrade')
const roots = mkdtempSync(join(tmpdir(), 'shoal-versions-'))
const [old, next] = [oldVersion(), join(roots, 'next')]
const demo = new DemoCluster(join(old, 'bin/shoal'))
const peers = ['p1', 'p2', 'p3']
const loads: ReconnectingLoad[] = []
const levels = { old: 0, next: 0 }

const api = (peer: string) => apiOf(demo.peer(peer).server)
const dirOf = (peer: string) => demo.peer(peer).dir
const pidOf = (peer: string, file: 'controlPid' | 'dataPid') =>
  readPidFile(peerPaths(dirOf(peer))[file])?.pid
const filesOf = (peer: string) => hashesOfPeer(dirOf(peer))
const needsLevel = () => `needs cluster level ${levels.next}`

interface State {
  level: number
  level_newest: number
  drives: { firmware?: string }[]
}

const stateOf = (peer: string) => askData<State>(dirOf(peer), 'state.get')

function setDrive(peer: string, more: object): Promise<string> {
  const drive = { disk: 1, model: 'm', serial: 's', ...more }
  return propose(dirOf(peer), { type: 'set_drive', drive })
}

/** Starts a peer with the version that is installed for it, as the service manager would. */
function start(peer: string, limitMs?: number) {
  const program = join(roots, peer, 'bin/shoal')
  return runShoal(['demo', 'start', peer, '--dir', demo.dir], {
    program,
    ...(limitMs && { limitMs }),
  })
}

async function killAndWait(pid: number): Promise<void> {
  process.kill(pid, 'SIGKILL')
  await until('the exit', () => !identifyProcess(pid))
}

/** Starts a peer, and waits until it runs `version`, is in sync, and every client has continued. */
async function resume(peer: string, version: string): Promise<void> {
  const { code, stderr } = await start(peer)
  assert.is(code, 0, stderr)
  await demo.waitHealthy()
  const { level_newest } = await stateOf(peer)
  if (version === old) assert.is(level_newest, levels.old)
  else assert.ok(level_newest > levels.old)
  await Promise.all(loads.map(load => load.waitForProgress()))
}

/** Follows the procedure of docs/operating/upgrading.md. */
async function restartWith(peer: string, version: string): Promise<void> {
  await until(`ok-to-stop ${peer}`, async () => {
    const { code, stdout } = await demo.shoal(peer, 'peer', 'ok-to-stop', peer, '--restart')
    if (code !== 0) throw new Error(stdout)
    return true
  })
  install(version, join(roots, peer))
  await demo.act('stop', peer)
  await resume(peer, version)
}

/** Starts the old version, waits until its data process has exited with `message`, and stops it. */
async function expectRefusal(peer: string, message: string): Promise<void> {
  install(old, join(roots, peer))
  await start(peer, 5_000)
  await until(`the refusal: ${message}`, async () => {
    const { why } = await api(peer)
      .call('cluster.show')
      .catch(error => error)
    return why.includes(message) && why.includes(needsLevel())
  })
  await demo.act('kill', peer)
}

before(test, async () => {
  buildNextVersion(next)
  await demo.up('--no-volume', '--disk-size', '256MiB')
  for (const peer of peers) {
    install(old, join(roots, peer))
    await demo.act('stop', peer)
    await start(peer)
  }
  await demo.waitHealthy()
  levels.old = (await stateOf('p1')).level
  await createPolicy(api('p1'), 'three', { copies: 3, pg_count: 4 })
  await demo.json('p1', 'policy', 'create', 'coded', '--ec=2+1', '--groups=4', '--min-in-sync=2')
  await demo.json('p1', 'key', 'create', '--recovery-file', join(demo.dir, 'recovery.key'))
  const kinds = [
    ['--policy=three'],
    ['--policy=coded'],
    ['--policy=three', '--encrypt', '--shared'],
  ]
  for (const [at, peer] of peers.entries()) {
    await demo.json(peer, 'volume', 'create', `v${at}`, '--size=16MiB', ...kinds[at]!)
    const { uri } = await exportAt(api(peer), `v${at}`, { limitMs: hangGuardMs })
    loads.push(new ReconnectingLoad(uri, 16 << 20, at))
  }
  await Promise.all(loads.map(load => load.waitForProgress()))
})

test.after(async () => {
  await Promise.allSettled(loads.map(load => load.stop()))
  await demo.down()
  rmSync(roots, { recursive: true })
})

test('an upgraded peer works with old ones, and its new field is refused', async () => {
  await restartWith('p1', next)
  levels.next = (await stateOf('p1')).level_newest
  assert.is(await setDrive('p1', {}), 'applied')
  assert.is(await setDrive('p1', { firmware: 'f' }), 'level')
  await demo.json('p1', 'snapshot', 'create', 'v0@mixed', 'v1@mixed')
  assert.match((await demo.shoal('p1', 'cluster', 'upgrade')).stderr, /unlike .*p2/)
})

test('a new control process replaces the old data process', async () => {
  install(next, join(roots, 'p2'))
  const dataPid = pidOf('p2', 'dataPid')
  await killAndWait(pidOf('p2', 'controlPid')!)
  await resume('p2', next)
  assert.is.not(pidOf('p2', 'dataPid'), dataPid)
})

test('an old control process exits after it has started a new data process', async () => {
  install(next, join(roots, 'p3'))
  const controlPid = pidOf('p3', 'controlPid')!
  await killAndWait(pidOf('p3', 'dataPid')!)
  await until('the exit of the control process', () => !identifyProcess(controlPid))
  const dataPid = pidOf('p3', 'dataPid')
  await resume('p3', next)
  assert.is(pidOf('p3', 'dataPid'), dataPid)
})

test('a peer can be downgraded, and then prevents the raise of the level', async () => {
  await restartWith('p2', old)
  assert.match((await demo.shoal('p1', 'cluster', 'upgrade')).stderr, /unlike (peer )?p2$/m)
  assert.is((await stateOf('p1')).level, levels.old)
  await demo.act('stop', 'p2')
  cpSync(join(dirOf('p2'), 'meta'), join(roots, 'meta'), { recursive: true })
  install(next, join(roots, 'p2'))
  await resume('p2', next)
})

test('once all peers are upgraded, the level is raised and the new field survives a restart', async () => {
  const raised = await api('p2').call('cluster.upgrade')
  assert.equal(raised, { was: levels.old, level: levels.next })
  assert.is(await setDrive('p2', { firmware: 'f' }), 'applied')
  await restartWith('p3', next)
  for (const peer of peers) assert.is((await stateOf(peer)).drives[0]!.firmware, 'f')
})

test('the old version refuses a peer directory of the new level, and changes nothing', async () => {
  await waitForStateBackups(demo)
  await demo.act('kill', 'p2')
  const files = filesOf('p2')
  await expectRefusal('p2', 'is of a newer version')
  assert.equal(filesOf('p2'), files)
})

test('the other peers refuse the old version, even if its own files are from before the raise', async () => {
  const meta = join(dirOf('p2'), 'meta')
  cpSync(meta, join(roots, 'current'), { recursive: true })
  cpSync(join(roots, 'meta'), meta, { recursive: true })
  const disk = filesOf('p2').at(-1)
  await expectRefusal('p2', 'the cluster state service failed')
  assert.is(filesOf('p2').at(-1), disk)
  cpSync(join(roots, 'current'), meta, { recursive: true })
})

test('the old version can neither join nor restore the cluster from a disk', async () => {
  const { dir } = await demo.startNonMember('late')
  const env = { SHOAL_SERVER: `unix:${peerPaths(dir).apiSocket}` }
  const { token } = await api('p1').call('cluster.token', { body: { ttl_ms: 600_000 } })
  await until('the refusal', async () =>
    (await runShoal(['cluster', 'join', token], { env })).stderr.includes(needsLevel()),
  )
  assert.is((await api('p1').call('peer.list')).length, peers.length)
  const disk = join(dirOf('p2'), 'disks/disk1')
  const restore = ['cluster', 'recover', '--from-disks', disk, '--yes', '--confirm', 'demo']
  assert.match((await runShoal(restore, { env })).stderr, needsLevel())
})

test('the refused peer returns with the new version, and no client has seen an error', async () => {
  install(next, join(roots, 'p2'))
  await resume('p2', next)
  for (const load of loads) console.log(await load.stop())
  for (const volume of ['v0', 'v1', 'v2']) {
    type Scrub = { disks: { result: { bad: number } }[] }
    const { disks } = await demo.json<Scrub>('p1', 'volume', 'scrub', volume, '--wait')
    assert.equal(
      disks.map(disk => disk.result.bad),
      [0, 0, 0],
    )
  }
})

test.run()
