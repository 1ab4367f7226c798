// Tests that certificates stay valid by the wall clock, that the status warns before one ends, and that
// a long-running client follows its files.
import { execFileSync } from 'node:child_process'
import { readFileSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { ApiClient } from '../../../src/api/client.ts'
import { withCertificates } from '../../../src/cli/host-certificates.ts'
import { resolveServer } from '../../../src/cli/server-address.ts'
import { peerPaths } from '../../../src/common/paths.ts'
import { certificateFindings } from '../../../src/services/remote-api/health/certificate-findings.ts'
import { certificateTime, issueCertificates } from '../../../src/services/remote-api/issuance.ts'
import { before } from '../../helpers/before.ts'
import { failure } from '../../helpers/fixtures/api-fixture.ts'
import { threePeers } from '../../helpers/fixtures/cluster-fixture.ts'
import { type RemoteFixture, startRemoteApi } from '../../helpers/fixtures/remote-fixture.ts'
import { until } from '../../helpers/until.ts'

const test = suite('certificates')
const dayMs = 86_400_000
const state = threePeers()
let p1: RemoteFixture
let token: string

before(test, async () => {
  p1 = await startRemoteApi(state, 1)
  token = await p1.createToken('viewer', 'viewer')
})
test.after(() => p1.close())

const connect = () => p1.clientWith(token).call('token.whoami')
const certificate = () => state.api_endpoints[0]!.certificate

/** Sets the cluster time to `days` from now, and the peers' clocks to `offsetDays` from that. */
async function renewAt(days: number, offsetDays: number | null): Promise<void> {
  const old = certificate()
  const offset_ms = offsetDays === null ? null : offsetDays * dayMs
  p1.data.time = { time_ms: Date.now() + days * dayMs, offset_ms }
  p1.loops.wake()
  await until('a renewal', async () => certificate() !== old)
}

async function warnings(): Promise<string> {
  const { reasons } = await p1.api.call('status.show')
  const own = reasons.filter(one => one.code === 'certificate_expiring')
  return own.map(one => one.message).join('\n')
}

function selfSigned(name: string, days: number) {
  const [key, cert] = [join(p1.dir, `${name}.key`), join(p1.dir, `${name}.pem`)]
  const request = `req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 -subj /CN=${name} -days ${days}`
  execFileSync('openssl', [...request.split(' '), '-keyout', key, '-out', cert], { stdio: 'pipe' })
  return { key, cert }
}

test('after 40 days without power, clients connect without a command', async () => {
  for (const offsetDays of [40, null]) {
    await renewAt(-40, 0)
    await until('the expired certificate', async () =>
      (await failure(connect(), 'denied')).next!.includes('check the clock'),
    )
    await renewAt(-40, offsetDays)
    await until('a connection', async () => Boolean(await connect()))
  }
})

test('wrong clocks lock no client out, and a lost majority shortens no certificate', async () => {
  const due = (offset_ms: number | null) =>
    issueCertificates(
      state,
      peerPaths(p1.dir),
      certificateTime({ time_ms: Date.now(), offset_ms }, Date.now()),
    )
  await renewAt(0, -400)
  await renewAt(0, 400)
  await connect()
  assert.equal([(await due(null)).length, (await due(0)).length], [0, 1])
  await renewAt(0, 0)
})

test('the status warns of a late renewal by the wall clocks', async () => {
  const time = await p1.cluster.time()
  assert.equal(certificateFindings(state, time), [])
  const [late] = certificateFindings(state, { ...time, offset_ms: 21 * dayMs })
  assert.match(late!.message, 'has not renewed the certificate of p1, which expires')
})

test("the status warns of a host's certificate, until it is replaced", async () => {
  const fields = { initiators: null, networks: null, chap: null, secret: null }
  await withCertificates(p1.api, 'kvm', { certificate: [selfSigned('old', 5).cert] }, own =>
    p1.api.call('host.create', {
      body: { name: 'kvm', ...fields, initiators: ['iqn.2030-01.org.example:kvm'], ...own },
    }),
  )
  assert.match(await warnings(), 'of host kvm expires')
  await withCertificates(p1.api, 'kvm', { certificate: [selfSigned('new', 90).cert] }, own =>
    p1.api.call('host.set', { params: { name: 'kvm' }, body: { ...fields, ...own } }),
  )
  assert.is(await warnings(), '')
})

test("the status warns of a remote's CA, and of another peer's own certificate", async () => {
  const { cert, key } = selfSigned('brief', 5)
  const remote = { name: 'far', cluster: 'b'.repeat(32), urls: ['https://far'], sealed: '00' }
  const trust = (ca: string) =>
    p1.mutate(() => Object.assign(state.sites, { remotes: [{ ...remote, ca }] }))
  await trust(readFileSync(cert, 'utf8'))
  assert.match(await warnings(), 'the CA certificate of remote far expires')
  await trust(readFileSync(cert, 'utf8') + p1.ca)
  assert.is(await warnings(), '')
  const p2 = await startRemoteApi(state, 2, { 'api.cert_file': cert, 'api.key_file': key })
  await until('the warning', async () =>
    (await warnings()).includes('api.cert_file on p2'),
  ).finally(p2.close)
})

test('a client follows the files of its CA and its token, and survives their absence', async () => {
  const [ca, tokenFile] = [selfSigned('former', 90).cert, join(p1.dir, 'token')]
  writeFileSync(tokenFile, 'shoal_former')
  const flags = { server: p1.url, 'ca-file': ca, 'token-file': tokenFile }
  const driver = new ApiClient(resolveServer(flags, undefined))
  await failure(driver.call('token.whoami'), 'denied')
  writeFileSync(ca, p1.ca)
  await failure(driver.call('token.whoami'), 'unauthorized')
  writeFileSync(tokenFile, token)
  await driver.call('token.whoami')
  rmSync(ca)
  writeFileSync(tokenFile, '')
  await driver.call('token.whoami')
})

test.run()
