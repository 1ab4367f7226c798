// Two servers meet the faults around a tie-break: clients on one side only, a return without data, a link
// that flaps, a rotation of the authority, and a storage that is restored, full or no longer exclusive.
import { execFileSync } from 'node:child_process'
import { mkdirSync, readdirSync, renameSync, rmSync } from 'node:fs'
import { createServer } from 'node:http'
import { request } from 'node:https'
import type { AddressInfo } from 'node:net'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { peerPaths } from '../../../src/common/paths.ts'
import { before } from '../../helpers/before.ts'
import { ReconnectingLoad } from '../../helpers/clients/reconnecting-load.ts'
import { createVolume, exportAt } from '../../helpers/cluster/api.ts'
import { NetCluster } from '../../helpers/cluster/net-cluster.ts'
import { NetCommands } from '../../helpers/cluster/net-commands.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { MinioServer } from '../../helpers/object-stores/minio.ts'
import { requireRoot } from '../../helpers/require-root.ts'
import { sleep } from '../../helpers/sleep.ts'
import { until } from '../../helpers/until.ts'

const volumeBytes = 2 ** 22
/** A peer that could continue alone, or become a voter, would do so within this time. */
const watchMs = 12_000

requireRoot('a network namespace for each peer')
const test = suite('faults around a tie-break')
const net = new NetCluster({ peers: 2, groups: 4, diskBytes: 96 * 2 ** 20, resyncBackoff: false })
const shoal = new NetCommands(net)
const minio = new MinioServer()
const [share, minioDir] = [join(net.dir, 'share'), join(net.dir, 'minio')]
const api = (name: string) => net.peer(name).api
let load: ReconnectingLoad
let isExclusive = true

/** Forwards to MinIO. Unless `isExclusive`, every simultaneous writer of a new object succeeds. */
const proxy = createServer((incoming, outgoing) => {
  const { method, headers, url } = incoming
  const options = { method, headers, servername: '', rejectUnauthorized: false }
  const forwarded = request(`${minio.endpoint}${url}`, options, reply => {
    const wins = !isExclusive && reply.statusCode === 412 && !url!.endsWith('/marker')
    reply.pipe(outgoing.writeHead(wins ? 200 : reply.statusCode!, reply.headers))
  })
  incoming.pipe(forwarded.on('error', () => outgoing.destroy()))
})

before(test, async () => {
  process.env.NO_PROXY = '*'
  await net.up()
  for (const dir of [share, minioDir]) mkdirSync(dir)
  execFileSync('mount', ['-t', 'tmpfs', '-o', 'size=64m', 'tmpfs', minioDir])
  minio.host = net.addHost()
  await minio.start(minioDir)
  await minio.createBucket('quorum')
  await new Promise<void>(resolve => proxy.listen(0, minio.host, resolve))
  await createVolume(api('p1'), 'v', volumeBytes)
  const { uri } = await exportAt(api('p2'), 'v', { limitMs: hangGuardMs })
  load = new ReconnectingLoad(uri, volumeBytes, 1)
  await shoal.succeed('p1', `cluster tie-breaker file://${share}`)
})
test.after(async () => {
  proxy.close().closeAllConnections()
  await minio.stop()
  execFileSync('umount', ['--lazy', minioDir])
  await net.down()
})

async function settle(): Promise<void> {
  net.heal()
  for (const name of net.names) await shoal.untilTieBreakerReady(name)
  await until('both are in sync', async () => (await net.outOfSync('v', 'p2')).length === 0)
  await load.waitForProgress()
}

async function cutLink(): Promise<void> {
  await settle()
  net.cutBoth('p1', 'p2')
  await shoal.untilStatus('p1', /p2 has won the tie-break/)
  await load.waitForProgress()
}

function recordsInShare(): string[] {
  const folder = join(share, readdirSync(share)[0]!)
  const names = readdirSync(folder).filter(name => name.startsWith('generation-'))
  return names.map(name => join(folder, name))
}

test('the server with the client wins, although the other one leads', async () => {
  assert.is(await net.leader(), 'p1')
  await cutLink()
})

test('after a restore of the storage, the loser stays one and the record returns', async () => {
  await net.kill('p1')
  for (const record of recordsInShare()) rmSync(record)
  await net.start('p1')
  await shoal.untilStatus('p1', /p2 has won the tie-break/)
  assert.is(await shoal.voters('p1'), 'p1,p2')
  await net.kill('p1')
  for (const record of recordsInShare()) rmSync(record)
  await until('the winner repairs its record', () => recordsInShare().length > 0)
})

test('a server that returns votes only after its resync', async () => {
  const disk = join(peerPaths(net.peer('p1').dir).diskDir, 'disk1')
  renameSync(disk, join(net.dir, 'away'))
  net.heal()
  await net.start('p1')
  await shoal.untilVoters('p1', /^p2$/)
  await sleep(watchMs)
  assert.equal([await shoal.voters('p2'), await net.outOfSync('v', 'p2')], ['p2', ['p1']])
  await net.kill('p1')
  renameSync(join(net.dir, 'away'), disk)
  await net.start('p1')
  await shoal.untilVoters('p2', /^p1,p2$/)
})

test('a rotation of the authority while a server is away keeps the tie-breaker usable', async () => {
  await settle()
  const { port } = proxy.address() as AddressInfo
  await shoal.succeed(
    'p1',
    `cluster tie-breaker s3://quorum/a --endpoint http://${minio.host}:${port}`,
  )
  await cutLink()
  await shoal.succeed('p2', 'cluster rotate-authority')
  await until('the rotation', async () => {
    return (await shoal.run('p2', 'cluster rotate-authority --finish')).code === 0
  })
  await settle()
  await net.kill('p1')
  await shoal.untilVoters('p2', /^p2$/)
  await net.start('p1')
})

test('a link that flaps is named, and soon costs no further tie-break', async () => {
  await settle()
  const countClaims = async () =>
    (await minio.keys('quorum')).filter(key => key.includes('generation-')).length
  const flap = async (outages: number) => {
    for (let outage = 0; outage < outages; outage++) {
      net.cutBoth('p1', 'p2')
      await sleep(5_000)
      net.heal()
      await sleep(8_000)
    }
  }
  await flap(4)
  const claims = await countClaims()
  await flap(2)
  await shoal.untilStatus('p2', /peer_excluded/)
  assert.equal([await countClaims(), await shoal.voters('p2')], [claims, 'p2'])
})

test('a full bucket is reported before a failure', async () => {
  await settle()
  const filler = join(minioDir, 'filler')
  const fill = () =>
    execFileSync('sh', ['-c', `cat /dev/zero >>${filler} || true`], { stdio: 'ignore' })
  // MinIO frees the space of deleted objects in the background.
  const filling = setInterval(fill, 500)
  await shoal.untilStatus('p2', /tie_breaker_failed/).finally(() => clearInterval(filling))
  rmSync(filler)
})

test('a bucket that stops being exclusive is reported, and decides nothing any more', async () => {
  await settle()
  isExclusive = false
  for (const name of net.names) await shoal.untilStatus(name, /two simultaneous writers/)
  isExclusive = true
  net.cutBoth('p1', 'p2')
  await sleep(watchMs)
  for (const name of net.names) assert.is(await shoal.voters(name), 'p1,p2')
  net.heal()
  await load.waitForProgress()
  await load.stop()
})

test.run()
