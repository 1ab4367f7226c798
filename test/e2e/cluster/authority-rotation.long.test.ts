// Rotates the authority of a real cluster under a verified load: with a voter down, with the leader killed
// in each step, and before a recovery. A second cluster mirrors to it, and receives its mirror.
import { once } from 'node:events'
import { cpSync, existsSync, mkdirSync, readFileSync, writeFileSync } from 'node:fs'
import { createServer } from 'node:https'
import type { AddressInfo } from 'node:net'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { apiOf as apiOfNonMember } from '../../../src/clients/demo/peer-process.ts'
import { peerPaths } from '../../../src/common/paths.ts'
import type { ClusterState } from '../../../src/data/state.ts'
import { loadIdentity } from '../../../src/gossip/membership/identity.ts'
import { certificateTime, signEndpoints } from '../../../src/services/remote-api/issuance.ts'
import { deriveTlsKey, encodePublicKey } from '../../../src/services/remote-api/tls-keys.ts'
import { AlertReceivers } from '../../helpers/alert-receivers.ts'
import { before } from '../../helpers/before.ts'
import { ReconnectingLoad } from '../../helpers/clients/reconnecting-load.ts'
import { apiOf, createVolume, exportAt, retry } from '../../helpers/cluster/api.ts'
import { askData } from '../../helpers/cluster/data-socket.ts'
import { tool } from '../../helpers/cluster/demo-cluster.ts'
import { Site } from '../../helpers/cluster/site.ts'
import { goldenKey } from '../../helpers/fixtures/golden-backups.ts'
import { freeAddress } from '../../helpers/free-address.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { until } from '../../helpers/until.ts'

const test = suite('rotation of the authority')
const [a, b] = [new Site(), new Site()]
const receivers = new AlertReceivers()
const MiB = 2 ** 20
const names = ['p1', 'p2', 'p3']
const api = (peer: string) => apiOf(a.peer(peer).server)
const file = (name: string) => join(a.dir, name)
let load: ReconnectingLoad
let nbdAddress = ''

before(test, async () => {
  await a.up('--disk-size', '256MiB', '--no-volume')
  await Promise.all([
    b.up('--peers', '1', '--disk-size', '256MiB', '--no-volume'),
    receivers.listen(),
  ])
  await a.waitForCluster('three voters', 'p1', cluster => cluster.may_fail === 1)
  await untilAllHaveOnlyTheCurrentKey()
  await a.addRemote(b)
  await b.addRemote(a)
  for (const name of ['out', 'img', 'load']) await createVolume(a.api, name, 4 * MiB)
  await createVolume(b.api, 'in', MiB)
  await a.run('mirror create from-a out --to far --every 1d --wait')
  await b.run('mirror create from-b in --to far --every 1d --wait')
  mkdirSync(file('backups'))
  const unset = { endpoint: null, region: null, ca: null, access_key_id: null }
  const target = { name: 'nas', url: `file://${file('backups')}`, key: goldenKey, replace: false }
  await a.api.call('backup_target.add', { body: { ...target, ...unset, secret_access_key: null } })
  await a.backUp('img', 'nas')
  await a.run(`alert target add chat --webhook ${receivers.webhookUrl}`)
  await a.run(`host create h --tls-dir ${file('host')}`)
  nbdAddress = await freeAddress('127.0.0.1')
  await a.run(`export create img --nbd --listen ${nbdAddress} --host h`)
  const { uri } = await exportAt(a.api, 'load', { limitMs: hangGuardMs })
  load = new ReconnectingLoad(uri, 4 * MiB, 1)
})
test.after(async () => {
  await load?.stop().catch(String)
  await Promise.all([a.down(), b.down(), receivers.close()])
})

/** Returns curl's exit message, or the empty string if it accepts the server's certificate. */
function curlError(url: string, caFile: string): Promise<string> {
  const flags = ['-sS', '--noproxy', '*', '-o', '/dev/null', '--cacert', caFile]
  return tool('curl', ...flags, `${url}/healthz`).then(() => '', String)
}

/** Like `curlError`, for an NBD host whose files are in `dir`. */
function nbdinfoError(dir: string): Promise<string> {
  const uri = `nbds://${nbdAddress}/img?tls-certificates=${file(dir)}`
  return tool('nbdinfo', uri).then(() => '', String)
}

async function saveCa(name: string): Promise<string> {
  writeFileSync(file(name), (await a.api.call('remote.show')).ca!)
  return file(name)
}

/** Waits until each voter stores the key of the authority and no other, and has signed its record. */
async function untilAllHaveOnlyTheCurrentKey(peers = names): Promise<string> {
  await askData(a.peer(a.entry).dir, 'state.barrier')
  const { key } = await a.api.call('authority.show')
  for (const { dir } of peers.map(name => a.peer(name))) {
    await until(`the key in ${dir}`, async () => {
      const stored = await loadIdentity(peerPaths(dir).authority, 'authority')
      const record = JSON.parse(readFileSync(join(dir, 'cluster.json'), 'utf8'))
      const keys = [Buffer.from(stored!.publicKey).toString('hex'), record.authority_key]
      return keys.every(one => one === key) && !existsSync(peerPaths(dir).nextAuthority)
    })
  }
  return key
}

/** Serves HTTPS with a certificate that a thief of p1's present key can sign. */
async function startImpostor(ca: string) {
  const { dir } = a.peer('p1')
  const { seed } = (await loadIdentity(peerPaths(dir).authority, 'authority'))!
  const key = deriveTlsKey(Buffer.alloc(32, 7), 'server')
  const request = { addresses: [], hosts: ['127.0.0.1'], public_key: encodePublicKey(key) }
  const state = await askData<ClusterState>(dir, 'state.get')
  const wanted = [{ peer: 1, request, certificate: null }]
  const time = certificateTime({ time_ms: Date.now(), offset_ms: 0 }, 0)
  const [forged] = await signEndpoints(state, { seed, ca }, wanted, time)
  const credentials = {
    cert: forged!.certificate,
    key: key.export({ format: 'pem', type: 'pkcs8' }),
  }
  const server = createServer(credentials, (_, reply) => reply.end()).unref()
  await once(server.listen(0, '127.0.0.1'), 'listening')
  return `https://127.0.0.1:${(server.address() as AddressInfo).port}`
}

/** Uses everything that is sealed: the token of a remote, the key of a backup target, and an alert URL. */
async function useCredentials(peer: string): Promise<void> {
  const backups = await api(peer).call('backup.list', { params: { name: 'nas' } })
  assert.is(backups.length, 1)
  await a.sync('from-a')
  await a.run('alert test chat')
}

async function killLeader(): Promise<{ leader: string; other: string }> {
  const found = await findLeader()
  await a.killAtOnce(found.leader)
  return found
}

async function findLeader(): Promise<{ leader: string; other: string }> {
  const { leader } = await a.waitForCluster('a leader', 'p1', one => one.leader !== null)
  return { leader: leader!, other: names.find(name => name !== leader)! }
}

async function restart(peer: string): Promise<void> {
  await a.act('start', peer)
  await a.waitHealthy()
  await load.waitForProgress()
}

test('after a rotation with a voter down, the old authority is accepted nowhere', async () => {
  const oldKey = await untilAllHaveOnlyTheCurrentKey()
  const oldCa = await saveCa('old.pem')
  const impostor = await startImpostor(readFileSync(oldCa, 'utf8'))
  const { token: oldToken } = await a.api.call('cluster.token', { body: { ttl_ms: 3_600_000 } })
  cpSync(file('host'), file('old-host'), { recursive: true })
  await a.killAtOnce('p3')
  await a.waitForCluster('a leader', 'p1', ({ leader }) => leader !== null && leader !== 'p3')

  assert.match(await a.run('cluster rotate-authority'), 'has not reached p3')
  await a.run(`cluster ca --update ${file('host/ca-cert.pem')}`)
  const bothCas = await saveCa('both.pem')
  assert.is(await curlError(impostor, bothCas), '', 'the stolen key still works')
  for (const ca of [oldCa, bothCas]) assert.is(await curlError(a.peer('p1').url, ca), '')
  for (const dir of ['old-host', 'host']) assert.is(await nbdinfoError(dir), '')
  await load.waitForProgress()

  await a.run('cluster rotate-authority --finish')
  assert.is(await curlError(a.peer('p1').url, bothCas), '')
  assert.is(await nbdinfoError('host'), '')
  await a.run(`cluster ca --update ${file('host/ca-cert.pem')}`)
  const newCa = await saveCa('new.pem')
  await load.waitForProgress()
  await restart('p3')

  assert.is.not(await untilAllHaveOnlyTheCurrentKey(), oldKey)
  for (const { name, url, ca_file } of a.peers) {
    await until(`the certificate of ${name}`, async () => (await curlError(url, newCa)) === '')
    assert.match(await curlError(url, oldCa), '(60)')
    assert.is(readFileSync(ca_file, 'utf8'), readFileSync(newCa, 'utf8'))
  }
  for (const ca of [newCa, file('host/ca-cert.pem')])
    assert.match(await curlError(impostor, ca), '(60)')
  assert.is(await nbdinfoError('host'), '')
  assert.match(await nbdinfoError('old-host'), /certificate/i)

  await b.api.call('mirror.sync', { params: { name: 'from-b' } })
  await b.untilMirror('from-b', 'a refusal', one => /not trusted/.test(JSON.stringify(one)))
  await b.run(`remote add far --replace --remote-ca-file ${newCa}`)
  await b.sync('from-b')
  assert.is.not(
    (await b.shoal('p1', 'remote', 'add', 'far', '--replace', '--remote-ca-file', oldCa)).code,
    0,
  )
  await useCredentials('p3')

  // A new token is open, so the refusal of the old one is not only that of a closed gate.
  const { token } = await a.api.call('cluster.token', { body: { ttl_ms: 3_600_000 } })
  const joiner = apiOfNonMember(await a.startNonMember('p4'))
  const enter = (token: string) => joiner.call('cluster.join', { body: { token, client: true } })
  assert.match(
    await enter(oldToken).then(String, String),
    "cannot prove that it belongs to the token's",
  )
  assert.is((await enter(token)).peer, 'p4')
  assert.is((await joiner.call('authority.begin')).rotation?.can_finish, true, 'it asks a voter')
  assert.not(existsSync(peerPaths(file('p4')).nextAuthority))
  await a.run('peer remove p4 --confirm p4')
})

test('a cancelled rotation leaves nothing behind', async () => {
  const { key } = await a.api.call('authority.show')
  await a.run('cluster rotate-authority')
  await a.run('cluster rotate-authority --cancel')
  assert.is(await untilAllHaveOnlyTheCurrentKey(), key)
  assert.is((await a.api.call('remote.show')).ca, readFileSync(file('new.pem'), 'utf8'))
  assert.match(await a.run('cluster rotate-authority --finish', 5), 'no rotation')
})

test('a rotation survives the death of the leader just before each step', async () => {
  const oldKey = await untilAllHaveOnlyTheCurrentKey()
  const first = await killLeader()
  await retry(hangGuardMs, () => api(first.other).call('authority.begin'))
  await restart(first.leader)
  await b.run(`remote add far --replace --remote-ca-file ${await saveCa('both.pem')}`)
  await until('all keys', async () => {
    return (await a.api.call('authority.show')).rotation!.missing_on.length === 0
  })
  const second = await killLeader()
  await retry(hangGuardMs, () => api(second.other).call('authority.finish'))
  await restart(second.leader)
  assert.is.not(await untilAllHaveOnlyTheCurrentKey(), oldKey)
  await b.sync('from-b')
})

test('a rotation survives the death of the leader that has just committed a step', async () => {
  const oldKey = await untilAllHaveOnlyTheCurrentKey()
  for (const step of ['authority.begin', 'authority.finish'] as const) {
    const { leader, other } = await findLeader()
    const running = api(leader).call(step).catch(String)
    const isAnnounced = async () => {
      const state = await askData<ClusterState>(a.peer(leader).dir, 'state.get')
      return state.authority!.next !== null
    }
    // Polling without a pause usually kills the leader before another voter has the new key.
    const deadline = Date.now() + hangGuardMs
    while ((await isAnnounced()) !== (step === 'authority.begin')) assert.ok(Date.now() < deadline)
    await a.killAtOnce(leader)
    await running
    if (step === 'authority.begin') {
      const { rotation } = await retry(hangGuardMs, () => api(other).call(step))
      if (!rotation!.can_finish) {
        await api(other).call('authority.cancel')
        assert.ok((await api(other).call(step)).rotation!.can_finish)
      }
    }
    await restart(leader)
    await until('all keys', async () => {
      return !(await a.api.call('authority.show')).rotation?.missing_on.length
    })
  }
  assert.is.not(await untilAllHaveOnlyTheCurrentKey(), oldKey)
  const ca = await saveCa('newest.pem')
  for (const { url } of a.peers) await until(url, async () => (await curlError(url, ca)) === '')
  await useCredentials('p2')
})

test('no verified I/O has failed', async () => {
  console.log(await load.stop())
})

test('a recovery keeps the rotated authority, and cancels an unfinished rotation', async () => {
  const key = await untilAllHaveOnlyTheCurrentKey()
  await a.api.call('authority.begin')
  await a.killAtOnce('p2', 'p3')
  await a.waitFor('no leader', ({ reasons }) => reasons.some(one => one.code === 'no_leader'))
  await a.run('cluster recover --confirm demo')
  await a.waitForCluster('p1 to lead', 'p1', ({ leader }) => leader === 'p1')
  assert.is(await untilAllHaveOnlyTheCurrentKey(['p1']), key)
  assert.is((await a.api.call('backup.list', { params: { name: 'nas' } })).length, 1)
})

test.run()
