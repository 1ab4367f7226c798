// Operates a real cluster over TLS with a token. remote-api.long.test.ts covers certificates, slow
// clients and event streams.
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { exitCode } from '../../../src/common/exit-code.ts'
import { before } from '../../helpers/before.ts'
import { qemuIo } from '../../helpers/clients/qemu-io.ts'
import { tool } from '../../helpers/cluster/demo-cluster.ts'
import { SharedCluster } from '../../helpers/cluster/shared-cluster.ts'
import { runShoal } from '../../helpers/run-shoal.ts'
import { until } from '../../helpers/until.ts'

const test = suite('remote API')
const demo = new SharedCluster()
const tokens = { admin: '', viewer: '' }

before(test, async () => {
  await demo.acquire()
  for (const role of ['admin', 'viewer'] as const) {
    const args = ['token', 'create', `the-${role}`, '--role', role]
    tokens[role] = (await demo.json<{ token: string }>('p1', ...args)).token
  }
})
test.after(() => demo.release())

/** Runs a command at p1 over TLS, expects its exit code, and returns its output. */
async function remote(token: string, line: string, code = 0, env = {}): Promise<string> {
  const { url, ca_file } = demo.peer('p1')
  const access = { SHOAL_SERVER: url, SHOAL_CA_FILE: ca_file, SHOAL_TOKEN: token }
  const result = await runShoal(line.split(' '), { env: { ...access, ...env } })
  assert.is(result.code, code, result.stderr)
  return result.stdout + result.stderr
}

/** Lists the volumes with curl, and returns the HTTP status. */
function statusAt(peer: string, token: string): Promise<string> {
  const { url, ca_file } = demo.peer(peer)
  const output = ['-sS', '-o', join(demo.dir, 'reply'), '-w', '%{http_code}']
  const access = ['--noproxy', '*', '--cacert', ca_file, '-H', `Authorization: Bearer ${token}`]
  return tool('curl', ...output, ...access, `${url}/v1/volumes`)
}

test('every peer accepts a token, and presents a certificate that curl trusts', async () => {
  for (const { name } of demo.peers) {
    await until(`the token on ${name}`, async () => (await statusAt(name, tokens.viewer)) === '200')
    assert.is(await statusAt(name, 'shoal_wrong'), '401')
  }
})

test('the CLI needs the CA certificate, and a role that permits the command', async () => {
  const untrusted = await remote(tokens.admin, 'status', exitCode.denied, { SHOAL_CA_FILE: '' })
  assert.match(untrusted, 'not trusted')
  await remote(tokens.viewer, 'volume create db --size 16MiB', exitCode.denied)
  await remote(tokens.admin, 'volume create db --size 16MiB')
})

test('--peer runs a command on another peer, and the history names its token', async () => {
  const { uri } = JSON.parse(await remote(tokens.admin, 'export create db --peer p2 --json'))
  assert.match(uri, '/p2/')
  await qemuIo(uri, 'write -P 1 0 64k', 'read -P 1 0 64k')
  const isAudited = async () =>
    /token the-admin .* export\.create/.test(await remote(tokens.viewer, 'history'))
  await until('the entry in the history', isAudited)
})

test('a revoked token is refused by every peer', async () => {
  await remote(tokens.admin, 'token revoke the-viewer')
  for (const { name } of demo.peers)
    await until(`a refusal by ${name}`, async () => (await statusAt(name, tokens.viewer)) === '401')
})

test.run()
