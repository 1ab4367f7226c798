// Operates a real cluster through its remote API, with the CLI and with other TLS clients.
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { connect } from 'node:tls'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { poll } from '../../../src/common/clock.ts'
import { peerPaths } from '../../../src/common/paths.ts'
import { before } from '../../helpers/before.ts'
import { DemoCluster, tool } from '../../helpers/cluster/demo-cluster.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { runShoal, shoalPath } from '../../helpers/run-shoal.ts'

const test = suite('remote API')
const demo = new DemoCluster()
let token = ''

before(test, async () => {
  await demo.up()
  const args = ['token', 'create', 'alice', '--role', 'admin']
  token = (await demo.json<{ token: string }>('p2', ...args)).token
})
test.after(() => demo.down())

function envOf(peer: string) {
  const { url, ca_file } = demo.peer(peer)
  return { SHOAL_SERVER: url, SHOAL_CA_FILE: ca_file, SHOAL_TOKEN: token }
}

async function remote(peer: string, line: string, code = 0, env = {}): Promise<string> {
  const result = await runShoal(line.split(' '), { env: { ...envOf(peer), ...env } })
  assert.is(result.code, code, result.stderr)
  return result.stdout + result.stderr
}

async function until(what: string, isTrue: () => boolean | Promise<boolean>): Promise<void> {
  assert.ok(await poll(hangGuardMs, 200, async () => (await isTrue()) || undefined), what)
}

test('a token and the CA certificate are valid on every peer', async () => {
  const ca = (await demo.shoal('p3', 'cluster', 'ca')).stdout
  for (const { name, url, ca_file } of demo.peers) {
    assert.is(readFileSync(ca_file, 'utf8'), ca)
    assert.match(await remote(name, 'volume list'), 'demo')
    const strict = `-verify_return_error -x509_strict -verify_ip 127.0.0.1 -CAfile ${ca_file}`
    await tool('sh', '-c', `openssl s_client ${strict} ${new URL(url).host} </dev/null`)
  }
  assert.match(await remote('p1', 'status', 4, { SHOAL_TOKEN: '' }), 'needs a token')
  assert.match(await remote('p1', 'status', 4, { SHOAL_CA_FILE: '' }), 'not trusted')
})

test('--peer runs peer-local commands elsewhere, and never falls back to this machine', async () => {
  const disk = join(demo.peer('p3').dir, 'extra')
  const add = `disk add ${disk} --size 64MiB --peer p3`
  assert.match(await remote('p1', add, 4), 'not allowed with a token')
  assert.match((await demo.shoal('p1', ...add.split(' '))).stdout, 'on p3')
  await remote('p1', 'volume create db --size 16MiB')
  const created = await demo.json<{ uri: string }>('p1', 'export', 'create', 'db', '--peer', 'p2')
  assert.match(created.uri, '/p2/')
  await tool('qemu-io', '-f', 'raw', '-c', 'write 0 1M', created.uri)
  assert.match(await remote('p2', 'history'), /token alice .* disk\.add .*extra/)
  assert.match(await remote('p1', 'mount db /mnt', 2), 'cannot run remotely')
  const nowhere = { SHOAL_SERVER: 'https://127.0.0.1:1' }
  for (const line of ['detach db --force', 'doctor'])
    assert.match(await remote('p1', line, 7, nowhere), 'cannot connect')
})

test('clients that never finish a request are dropped, and affect nothing else', async () => {
  const { url, ca_file } = demo.peer('p1')
  const target = { port: Number(new URL(url).port), host: '127.0.0.1', ca: readFileSync(ca_file) }
  const closed = Array.from({ length: 100 }, () => {
    const socket = connect(target, () => socket.write('GET /v1/status HTTP/1.1\r\n'))
    socket.on('error', () => undefined).resume()
    return new Promise(resolve => socket.once('close', resolve))
  })
  await tool('qemu-io', '-f', 'raw', '-c', 'write 0 1M', demo.uri)
  await demo.status('p1')
  await Promise.all(closed)
  await remote('p1', 'status')
})

test("a peer can present the operator's certificate and still be reached by --peer", async () => {
  const [cert, key] = ['cert.pem', 'key.pem'].map(name => join(demo.peer('p3').dir, name))
  const request =
    'req -x509 -newkey rsa:2048 -nodes -subj /CN=own -addext subjectAltName=IP:127.0.0.1'
  await tool('openssl', ...request.split(' '), '-out', cert!, '-keyout', key!)
  await demo.act('stop', 'p3')
  assert.match(await remote('p1', 'device list --peer p3', 7), 'cannot reach the API of peer p3')
  const env = { SHOAL_API_CERT_FILE: cert!, SHOAL_API_KEY_FILE: key! }
  await runShoal(['demo', 'start', 'p3', '--dir', demo.dir], { env })
  const own = { env: { ...envOf('p3'), SHOAL_CA_FILE: cert! } }
  await until('p3 serves', async () => (await runShoal(['volume', 'list'], own)).code === 0)
  await remote('p1', 'device list --peer p3')
})

test('event watch survives a restart of its peer, and ends with its token', async () => {
  const env = { ...process.env, ...envOf('p2') }
  const watch = spawn(shoalPath, ['event', 'watch', '--json', '--since', '1h'], { env })
  const exited = once(watch, 'close')
  let output = ''
  watch.stdout.on('data', chunk => {
    output += chunk
  })
  try {
    await until('old events', () => output.includes('token_created'))
    await demo.act('stop', 'p2')
    await remote('p1', 'token create missed --role viewer')
    await demo.act('start', 'p2')
    await until('the missed event', () => output.includes('missed'))
    await demo.json('p1', 'token', 'revoke', 'alice')
    assert.is((await exited)[0], 4)
  } finally {
    watch.kill()
  }
  const ids = output
    .trimEnd()
    .split('\n')
    .map(line => JSON.parse(line).id)
  assert.is(new Set(ids).size, ids.length)
  for (const { controlLog, dataLog } of demo.peers.map(peer => peerPaths(peer.dir)))
    for (const log of [controlLog, dataLog]) assert.not.match(readFileSync(log, 'utf8'), token)
})

test.run()
