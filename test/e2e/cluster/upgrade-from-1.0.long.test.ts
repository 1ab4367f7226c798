// Builds release 1.0, creates a cluster with every kind of record, and upgrades it to this version one
// peer at a time under verified I/O over NBD and iSCSI. The partner of its mirrors stays at 1.0.
// SHOAL_UPGRADE_BUILD_DIR names a folder that keeps the build.
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { packageRoot } from '../../../src/common/version.ts'
import { populate } from '../../golden/record-cluster.ts'
import { createServices } from '../../golden/record-services.ts'
import { before } from '../../helpers/before.ts'
import { IscsiLoad } from '../../helpers/clients/iscsi-load.ts'
import { blockBytes } from '../../helpers/clients/nbd-socket.ts'
import { ReconnectingLoad } from '../../helpers/clients/reconnecting-load.ts'
import { apiOf, exportAt } from '../../helpers/cluster/api.ts'
import { ModelledCluster } from '../../helpers/cluster/rescue.ts'
import { noise } from '../../helpers/cluster/site.ts'
import { builtVersion, install } from '../../helpers/cluster/versions.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { runShoal } from '../../helpers/run-shoal.ts'
import { until } from '../../helpers/until.ts'

const test = suite('upgrade from release 1.0')
const release = builtVersion('38565611')
const roots = mkdtempSync(join(tmpdir(), 'shoal-versions-'))
const demo = new ModelledCluster(join(release, 'bin/shoal'))
const far = new ModelledCluster(join(release, 'bin/shoal'))
const peers = ['p1', 'p2', 'p3']
const loads: (ReconnectingLoad | IscsiLoad)[] = []
const initiator = 'iqn.2026-01.test:load'
/** The codes of the warnings that release 1.0 reports for this cluster. */
let knownCodes: string[] = []
let oldBackup = ''
let changes = 0
/** A command that needs level 2. */
const shrink = 'volume resize spare 8MiB --shrink --confirm spare'

/** Commands that ask other peers for their part of the answer. */
const reports = [
  'status',
  'df',
  'top --count 1 --interval 1s',
  'peer list',
  'disk list',
  'volume list',
  'volume show coded',
  'snapshot list plain',
  'export list',
  'share list',
  'task list',
  'mirror list',
  'backup status',
]

/** Runs the program that is installed on a peer, expects its exit code, and returns its output. */
async function on(peer: string, line: string, code = 0): Promise<string> {
  const options = {
    program: join(roots, peer, 'bin/shoal'),
    env: { SHOAL_SERVER: demo.peer(peer).server },
  }
  const { stdout, stderr, ...result } = await runShoal(line.split(' '), options)
  assert.is(result.code, code, `${peer}: ${line}: exit ${result.code}\n${stdout}${stderr}`)
  return stdout + stderr
}

/** Waits until no peer reports a problem that the cluster did not have before, and I/O continues. */
async function settle(): Promise<void> {
  for (const peer of peers) {
    const isKnown = (reason: { code: string; severity: string }) =>
      reason.severity === 'ok' || knownCodes.includes(reason.code)
    await demo.waitFor('the former health', one => one.reasons.every(isKnown), hangGuardMs, peer)
  }
  await Promise.all(loads.map(load => load.waitForProgress()))
}

/** Follows the procedure of docs/operating/upgrading.md. */
async function restartWith(peer: string, version: string): Promise<void> {
  await until(`ok-to-stop ${peer}`, () =>
    on(peer, `peer ok-to-stop ${peer} --restart`).then(Boolean),
  )
  install(version, join(roots, peer))
  await demo.act('stop', peer)
  await on(peer, `demo start ${peer} --dir ${demo.dir}`)
  await settle()
}

/** Runs the reports on a peer, and changes the cluster through it. */
async function use(peer: string): Promise<void> {
  for (const line of reports) assert.not.match(await on(peer, line), /undefined|NaN/, line)
  const name = `mixed${++changes}`
  await on(peer, `snapshot create load0@${name} load1@${name}`)
  await on(peer, `volume clone load1@${name} ${name}`)
  await on(peer, `volume resize ${name} +1MiB`)
  await on(peer, `volume delete ${name} --confirm ${name}`)
  await on(peer, `snapshot delete load0@${name} --confirm ${name}`)
}

/** Changes the primary of a mirror, and compares the point that arrives at the secondary. */
async function transfer(name: string, from: ModelledCluster, to: ModelledCluster): Promise<void> {
  await from.write(name, from.images.get(name)!, ++changes * blockBytes, noise(changes, blockBytes))
  await to.assertContent(`${name}@${await from.sync(name)}`, from.images.get(name)!)
}

async function startLoads(): Promise<void> {
  const kinds = ['--policy three', '--policy coded', '--policy three --encrypt --shared']
  for (const [at, peer] of peers.entries()) {
    await demo.run(`volume create load${at} --size 8MiB ${kinds[at]}`)
    const api = apiOf(demo.peer(peer).server)
    const { uri } = await exportAt(api, `load${at}`, { limitMs: hangGuardMs })
    loads.push(new ReconnectingLoad(uri, 8 << 20, at))
  }
  await demo.run('volume create load3 --size 8MiB --policy three')
  await demo.run(`host create load --initiator ${initiator} --network 127.0.0.0/8`)
  await demo.run('export create load3 --iscsi --host load')
  await until('an iSCSI path', async () => {
    const { paths } = await demo.api.call('iscsi.show', { params: { name: 'load3' } })
    return loads.push(new IscsiLoad(paths.find(one => one.state === 'active')!.uri, initiator)) > 0
  })
}

before(test, async () => {
  for (const peer of peers) install(release, join(roots, peer))
  oldBackup = (await populate(demo, far, '256MiB')).backup.snapshot
  await demo.run('mirror resume sent')
  // Two of its five disks are on one peer.
  await demo.run('policy set all --min-in-sync 3 --yes --confirm all')

  // A mirror's primary is written through temporary exports from here on.
  for (const site of [demo, far])
    for (const { id, volume } of await site.api.call('export.list'))
      if (['sent', 'received'].includes(volume)) await site.run(`export delete ${id} --force`)
  await startLoads()
  await demo.waitHealthy()
  await createServices(demo)
  knownCodes = ['disk_slower_than_class', ...(await demo.status()).reasons.map(one => one.code)]
  await settle()
})

test.after(async () => {
  await Promise.allSettled(loads.map(load => load.stop()))
  await Promise.all([demo.down(), far.down()])
  rmSync(roots, { recursive: true })
})

test('an upgraded peer works with old ones, and the new level is refused', async () => {
  await restartWith('p2', packageRoot)
  await use('p2')
  await use('p1')
  for (const line of ['peer links', 'schedule status', 'cluster dump']) await on('p2', line)
  assert.match(await on('p2', 'cluster upgrade', 5), /unlike .*p1/)
  await on('p1', 'volume create spare --size 16MiB --policy three')
  assert.match(await on('p2', shrink, 1), 'shoal cluster upgrade')
})

test('mirrors and backups run while the peers differ', async () => {
  await restartWith('p1', packageRoot)
  await use('p1')
  await use('p3')
  await transfer('sent', demo, far)
  await transfer('received', far, demo)
  await demo.backUp('lun', 'nas')
})

test('a peer returns to release 1.0 after all have been upgraded, and forward again', async () => {
  await restartWith('p3', packageRoot)
  await use('p3')
  await restartWith('p1', release)
  await use('p1')
  assert.match(await on('p2', 'cluster upgrade', 5), /unlike (peer )?p1$/m)
  await restartWith('p1', packageRoot)
})

test('the level is raised, and the new features work on the old volumes', async () => {
  await on('p2', 'cluster upgrade')
  assert.is((await demo.api.call('cluster.show')).level, 2)
  await on('p2', shrink)

  await on('p3', 'volume set plain --snapshot-space-max 32MiB')
  await on('p1', 'token renew frozen --ttl 400d')
  await on('p2', 'cluster set --scrub-interval 14d --networks 127.0.0.0/8')
  await on('p3', 'schedule add team --label team=a --every 1h --keep 24h')
  await on('p1', 'backup verify nas/lun --restore')
  const file = join(demo.dir, 'cluster.toml')
  writeFileSync(file, await on('p2', 'cluster dump'))
  assert.match(await on('p3', `apply ${file} --json`), '"changed": false')
  await restartWith('p2', packageRoot)
  await use('p2')
})

test('a site of release 1.0 is the secondary and the primary, and changes its role', async () => {
  await transfer('sent', demo, far)
  await transfer('received', far, demo)
  for (const [name, from, to] of [
    ['sent', demo, far],
    ['received', far, demo],
  ] as const) {
    await from.api.call('mirror.demote', { params: { name } })
    await from.untilMirror(name, 'the hand-over', one => one.role === 'secondary')
    await to.api.call('mirror.promote', { params: { name }, body: { force: false } })
    to.images.set(name, from.images.get(name)!)
    await transfer(name, to, from)
  }
})

test('release 1.0 restores a backup that this version has added to its chain', async () => {
  await demo.run('export delete lun --force')
  await demo.put('lun', 77, noise(77, blockBytes))
  const snapshot = await demo.backUp('lun', 'nas')
  await far.run(`backup target add nas file://${join(demo.dir, 'backups')}`)
  await far.run(`backup restore nas/lun@${snapshot} lun --policy three --wait`)
  await far.assertContent('lun', demo.images.get('lun')!)
  await on('p1', `backup restore nas/lun@${oldBackup} before --policy three --wait`)
  await demo.assertContent(
    'before',
    Buffer.from(demo.images.get('lun')!).fill(0, 77 * blockBytes, 78 * blockBytes),
  )
})

test('all data is intact, and no client has seen an error', async () => {
  for (const load of loads) console.log(await load.stop())
  await on('p1', 'volume restore deleted')
  for (const [name, image] of demo.images) {
    if (/^(sent|received)/.test(name)) continue
    const read = await (await demo.socket(name)).read(0, image.length)
    assert.ok(read !== 'gone' && read.data?.equals(image), `the content of ${name} differs`)
  }
  for (const { id, peer } of await demo.api.call('disk.list'))
    await on(peer, `disk scrub ${id} --wait`)
  const codes = (await demo.api.call('event.list')).map(event => event.code)
  assert.not.match(codes.join(' '), /replica_rolled_back|blocks_repaired|command_failed/)
})

test.run()
