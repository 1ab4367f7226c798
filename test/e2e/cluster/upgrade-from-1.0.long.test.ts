// Builds release 1.0, creates a cluster with every kind of record, and upgrades it to this version one
// peer at a time under verified I/O over NBD and iSCSI. The partner of its mirrors stays at 1.0.
// SHOAL_UPGRADE_BUILD_DIR names a folder that keeps the build. upgrade-two-servers.long.test.ts has the
// features that need two peers, and test/vm/upgrade.long.test.ts the block devices.
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { packageRoot } from '../../../src/common/version.ts'
import { populate } from '../../golden/record-cluster.ts'
import { joinClient, useLevel2 } from '../../golden/record-level-2.ts'
import { createServices } from '../../golden/record-services.ts'
import { before } from '../../helpers/before.ts'
import { IscsiLoad } from '../../helpers/clients/iscsi-load.ts'
import { blockBytes } from '../../helpers/clients/nbd-socket.ts'
import { ReconnectingLoad } from '../../helpers/clients/reconnecting-load.ts'
import { apiOf, exportAt } from '../../helpers/cluster/api.ts'
import { tool } from '../../helpers/cluster/demo-cluster.ts'
import { ModelledCluster } from '../../helpers/cluster/rescue.ts'
import { noise } from '../../helpers/cluster/site.ts'
import { builtVersion, expectRefusedStart, install } from '../../helpers/cluster/versions.ts'
import { goldenKey } from '../../helpers/fixtures/golden-backups.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { MinioServer } from '../../helpers/object-stores/minio.ts'
import { s3AccountFile } from '../../helpers/object-stores/object-store.ts'
import { runShoal } from '../../helpers/run-shoal.ts'
import { ExistingAccess } from '../../helpers/scenarios/existing-access.ts'
import { until } from '../../helpers/until.ts'

const test = suite('upgrade from release 1.0')
const release = builtVersion('38565611')
const roots = mkdtempSync(join(tmpdir(), 'shoal-versions-'))
const demo = new ModelledCluster(join(release, 'bin/shoal'))
const far = new ModelledCluster(join(release, 'bin/shoal'))
const s3 = new MinioServer()
const peers = ['p1', 'p2', 'p3']
const loads: (ReconnectingLoad | IscsiLoad)[] = []
const initiator = 'iqn.2026-01.test:load'
/** The codes of the warnings that release 1.0 reports for this cluster. */
let knownCodes: string[] = []
let access: ExistingAccess
let oldBackup = ''
let changes = 0
/** Commands that need level 2. */
const newCommands = [
  'volume resize spare 8MiB --shrink --confirm spare',
  'volume set spare --snapshot-space-max 32MiB',
  'project create lab',
  'schedule add team --label team=a --every 1h --keep 24h',
  'cluster set --scrub-window 22:00-06:00',
  'share set nfs --privileged-ports',
  'token renew viewer --ttl 400d',
  'cluster token --restricted --volume spare',
]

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
  await access.verify()
  const name = `mixed${++changes}`
  await on(peer, `snapshot create load0@${name} load1@${name}`)
  await on(peer, `volume clone load1@${name} ${name}`)
  await on(peer, `volume resize ${name} +1MiB`)
  await on(peer, `volume delete ${name} --confirm ${name}`)
  await on(peer, `snapshot delete load0@${name} --confirm ${name}`)
}

/** Changes the primary of a mirror, and compares the point that arrives at the secondary. */
async function transfer(name: string, from: ModelledCluster, to: ModelledCluster): Promise<void> {
  const { volumes } = await from.api.call('mirror.show', { params: { name } })
  for (const volume of volumes)
    await from.write(
      volume,
      from.images.get(volume)!,
      ++changes * blockBytes,
      noise(changes, blockBytes),
    )
  const point = await from.sync(name)
  for (const volume of volumes)
    await to.assertContent(`${volume}@${point}`, from.images.get(volume)!)
}

/** Returns the command that adds a target in the bucket, whose backups are encrypted. */
function addBucket(name: string): string {
  const files = `--key-file ${join(roots, 'key')} --credentials-file ${join(roots, 'account')}`
  return `backup target add ${name} s3://backups/${name} ${s3.flags} ${files}`
}

/** Adds a backup of an encrypted volume in a bucket, and a mirror of two volumes. */
async function addSites(): Promise<void> {
  await s3.start(join(roots, 's3'))
  await s3.createBucket('backups', { hasLock: true })
  writeFileSync(join(roots, 'key'), goldenKey)
  writeFileSync(join(roots, 'account'), s3AccountFile)
  await demo.run(addBucket('bucket'))
  await demo.backUp('secret', 'bucket')
  await demo.create('pair1', 4, '--policy coded')
  await demo.create('pair2', 4, '--policy three --encrypt')
  await demo.run(
    'mirror create pair pair1 pair2 --to far --every 365d --remote-policy three --decrypt --wait',
  )
}

/** Gives the site of release 1.0, which has no `remote set`, the current authority. */
async function trustAgain(): Promise<void> {
  const settings = { name: 'far-2', role: 'mirror', ttl_ms: 86_400_000 } as const
  const { token } = await demo.api.call('token.create', { body: settings })
  const { ca, urls } = await demo.api.call('remote.show')
  const body = { name: 'far', urls, token, ca, replace: true }
  await until('the remote', () => far.api.call('remote.add', { body }).then(Boolean))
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
  const { backup, iscsi } = await populate(demo, far, '256MiB')
  oldBackup = backup.snapshot
  await addSites()
  access = await ExistingAccess.create(demo, iscsi)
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
  await Promise.all([demo.down(), far.down(), s3.stop()])
  rmSync(roots, { recursive: true })
})

test('before the restart, a new command works with the old daemon or names it as the cause', async () => {
  const env = { SHOAL_SERVER: demo.peer('p1').server }
  const run = (line: string) => runShoal(line.split(' '), { env })
  const working = ['peer maintenance p3 on', 'peer maintenance p3 off', 'snapshot list plain']
  for (const line of [...working, 'status']) {
    const { code, stdout, stderr } = await run(line)
    assert.is(code, 0, `${line}: ${stderr}`)
    assert.not.match(stdout, /undefined|NaN/, line)
  }
  const failing = ['peer maintenance p3 on --force', 'peer maintenance p3 off --wait']
  for (const line of [...failing, 'backup status'])
    assert.match((await run(line)).stderr, 'the daemon is older than this command', line)
})

test('an upgraded peer works with old ones, and the new level is refused', async () => {
  await restartWith('p2', packageRoot)
  await use('p2')
  await use('p1')
  for (const line of ['peer links', 'schedule status', 'cluster dump']) await on('p2', line)
  assert.match(await on('p2', 'cluster upgrade', 5), /unlike .*p1/)
  await on('p1', 'volume create spare --size 16MiB --policy three')
  const dump = await on('p2', 'cluster dump')
  for (const line of newCommands) assert.match(await on('p2', line, 1), 'shoal cluster upgrade')
  assert.is(await on('p2', 'cluster dump'), dump)
  assert.is((await demo.api.call('cluster.show')).level, 1)
})

test('mirrors and backups run while the peers differ', async () => {
  await restartWith('p1', packageRoot)
  await use('p1')
  await use('p3')
  await transfer('sent', demo, far)
  await transfer('received', far, demo)
  await transfer('pair', demo, far)
  await demo.backUp('lun', 'nas')
  await demo.put('secret', 70, noise(70, blockBytes))
  await demo.backUp('secret', 'bucket')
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
  assert.is((await demo.api.call('cluster.show')).level, 3)
  for (const line of newCommands) await on('p2', line)
  await access.verify()
  await useLevel2(demo, line => on('p1', line))
  // The rotation of the authority has revoked the certificates that the clients know.
  await on('p1', `cluster ca --update ${join(demo.dir, 'tls/ca-cert.pem')}`)
  await trustAgain()

  await on('p1', 'backup verify nas/lun --restore')
  await on('p1', 'mirror sync pair --new-point --wait')
  await on('p3', 'volume flatten secret-copy --wait')
  await on('p3', 'volume set secret-copy --rekey --delete-snapshots --wait --confirm secret-copy')
  await on('p1', `key rotate --recovery-file ${join(roots, 'recovery-2.key')} --wait`)
  await on('p2', `${addBucket('vault')} --immutable-for 1d`)
  await demo.backUp('secret', 'vault')
  const [locked] = await demo.api.call('backup.list', { params: { name: 'vault' } })
  assert.ok(locked!.locked_until)
  const copy = join(roots, 'web-db')
  await tool('nbdcopy', (await joinClient(demo)).uri, copy)
  assert.ok(readFileSync(copy).equals(demo.images.get('web-db')!))
  await on('p1', 'peer remove c1 --force --confirm c1')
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
  await on('p1', 'backup restore bucket/secret from-bucket --policy three --encrypt --wait')
  await demo.assertContent('from-bucket', demo.images.get('secret')!)
  await on('p1', `backup restore nas/lun@${oldBackup} before --policy three --wait`)
  await demo.assertContent(
    'before',
    Buffer.from(demo.images.get('lun')!).fill(0, 77 * blockBytes, 78 * blockBytes),
  )
})

test('all data is intact, and no client has seen an error', async () => {
  console.log((await Promise.all(loads.splice(0).map(load => load.stop()))).join('\n'))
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

test('release 1.0 refuses a peer of level 3, says why, and changes nothing', async () => {
  await demo.act('kill', 'p3')
  await expectRefusedStart(demo, 'p3', release, 'needs cluster level 3')
})

test.run()
