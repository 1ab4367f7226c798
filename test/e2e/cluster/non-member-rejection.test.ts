// Peers and clients that are not members try to connect to a cluster. They must be rejected unless
// they present a valid, unused join token.
import { createHash } from 'node:crypto'
import { chmodSync, copyFileSync, existsSync, readFileSync, rmSync, statSync } from 'node:fs'
import { connect } from 'node:net'
import { connect as connectTls } from 'node:tls'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { readDemo } from '../../../src/clients/demo/demo-file.ts'
import { apiOf, startPeer, stopPeer } from '../../../src/clients/demo/peer-process.ts'
import type { DemoPeer } from '../../../src/clients/demo/plan.ts'
import { poll } from '../../../src/common/clock.ts'
import type { ShoalError } from '../../../src/common/errors.ts'
import { peerPaths } from '../../../src/common/paths.ts'
import { before } from '../../helpers/before.ts'
import { DemoCluster, tool } from '../../helpers/cluster/demo-cluster.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { runShoal, shoalPath } from '../../helpers/run-shoal.ts'
import { sleep } from '../../helpers/sleep.ts'

const test = suite('non-members')
const demo = new DemoCluster()
const other = new DemoCluster()
before(test, async () => {
  await demo.up('--no-volume')
  await other.up('--peers', '1', '--no-volume')
})
test.after(async () => {
  await demo.down()
  await other.down()
})

const port = () => readDemo(demo.dir)!.peers[0]!.data_port

test('a client without TLS receives no data, and is logged once', async () => {
  for (let times = 0; times < 3; times++) {
    assert.is(await bytesForPlainText(), 0, 'only a TLS alert may come back')
  }
  const log = () => readFileSync(peerPaths(demo.peer('p1').dir).dataLog, 'utf8')
  const lines = await poll(hangGuardMs, 50, () => log().match(/refused a connection/g) ?? undefined)
  assert.is(lines?.length, 1)
})

function bytesForPlainText(): Promise<number> {
  return new Promise<number>(resolve => {
    const socket = connect(port(), '127.0.0.1')
    let received = 0
    socket.on('data', chunk => {
      received += chunk[0] === 0x15 ? 0 : chunk.length
    })
    socket.on('error', () => undefined)
    socket.on('close', () => resolve(received))
    socket.write('GET / HTTP/1.0\r\n\r\n')
  })
}

test('a client without a certificate is rejected during the handshake', async () => {
  const outcome = await new Promise<string>(resolve => {
    const socket = connectTls({ port: port(), host: '127.0.0.1', rejectUnauthorized: false })
    socket.on('data', () => resolve('data'))
    socket.on('error', error => resolve(error.message))
    socket.on('close', () => resolve('closed'))
  })
  assert.is.not(outcome, 'data')
})

test('a token is valid only once, unaltered and unexpired; a removed peer is locked out', async () => {
  const [first, second] = await Promise.all([demo.startNonMember('p8'), demo.startNonMember('p9')])
  const token = async (...args: string[]) =>
    (await demo.json<{ token: string }>('p1', 'cluster', 'token', ...args)).token
  const made = await token()
  const mistyped = made.slice(0, -4) + (made.endsWith('aaaa') ? 'bbbb' : 'aaaa')
  assert.match(await refusal(first, mistyped), /mistyped; create a new token on a member/)
  assert.is((await apiOf(first).call('cluster.join', { body: { token: made } })).peer, 'p8')
  // While no token is open, a non-member is rejected before it can present one.
  assert.match(
    await gateRefusal(second, made),
    /no open token: this one was used.*create a new token/,
  )
  const brief = await token('--ttl', '1s')
  // Expiry is rounded up to a whole second, so this token is valid for up to two seconds.
  await sleep(2_100)
  assert.match(await refusal(second, brief), /expired/)
  assert.match(await gateRefusal(second, made), /no open token/, 'an expired token is not open')
  await token()
  assert.match(await refusal(second, made), /was used before/)
  assert.match(await refusal(second, forgeToken(made)), /does not know this token/)
  await demo.json('p1', 'peer', 'remove', 'p8', '--confirm', 'p8')
  await demo.waitFor('the removal of p8', status => status.peers.every(peer => peer.name !== 'p8'))
  await waitUntilRemoved(first)
  assert.match(await refusal(second, made), /used/, 'the token stays used after the removal')
})

test('a member of one cluster cannot join another without leaving', async () => {
  const made = await demo.json<{ token: string }>('p1', 'cluster', 'token')
  const result = await runShoal(['cluster', 'join', made.token], {
    env: { SHOAL_SERVER: other.peer('p1').server },
  })
  assert.is.not(result.code, 0)
  const peers = await demo.json<unknown[]>('p1', 'peer', 'list')
  assert.is(peers.length, 3)
})

test('a reinstalled machine cannot join under the name of an existing peer', async () => {
  const again = await demo.startNonMember('p2', 'again')
  const { token } = await demo.json<{ token: string }>('p1', 'cluster', 'token')
  for (let tries = 0; tries < 2; tries++) {
    const message = await refusal(again, token)
    assert.match(message, /already has a peer named p2.* peer\.name.*token --replace p2/)
    assert.not.match(message, /--wipe|peer remove/)
  }
})

test("a template's key is replaced, and the error for a used one explains how to do that", async () => {
  const clone = await demo.startNonMember('clone')
  const { identity, unusedKeyMark } = peerPaths(clone.dir)
  const membersKey = peerPaths(readDemo(other.dir)!.peers[0]!.dir).identity
  const startWithMembersKey = async () => {
    await stopPeer(clone)
    copyFileSync(membersKey, identity)
    await startPeer(clone, hangGuardMs)
  }
  await startWithMembersKey()
  assert.not.equal(readFileSync(identity), readFileSync(membersKey))
  // This is the directory of a machine that has tried to join, or of an earlier release.
  rmSync(unusedKeyMark)
  await startWithMembersKey()
  const { token } = await other.json<{ token: string }>('p1', 'cluster', 'token')
  assert.match(await refusal(clone, token), /with this peer's key.*clone.*empty its peer directory/)
  await stopPeer(clone)
  rmSync(clone.dir, { recursive: true })
  const renewed = await demo.startNonMember('clone')
  assert.is((await apiOf(renewed).call('cluster.join', { body: { token } })).peer, 'clone')
  assert.not(existsSync(unusedKeyMark))
})

test('version reports a denied socket, and not a stopped daemon', async () => {
  const { dir, server } = other.peer('p1')
  const socket = peerPaths(dir).apiSocket
  const { mode } = statSync(socket)
  const isRoot = process.getuid!() === 0
  const launcher = isRoot ? ['setpriv', '--bounding-set=-dac_override'] : []
  chmodSync(socket, 0)
  const printed = await tool('env', ...launcher, shoalPath, 'version', '--server', server)
  chmodSync(socket, mode)
  assert.match(printed, /control +unknown \(permission denied/)
})

/** Returns a well-formed token that differs from `token` only in its secret. */
function forgeToken(token: string): string {
  const bytes = Buffer.from(token.slice('shoal1-'.length), 'base64url')
  const body = bytes.subarray(0, -4)
  body.fill(7, 51, 67)
  const checksum = createHash('sha256').update('shoal1-').update(body).digest().subarray(0, 4)
  return `shoal1-${Buffer.concat([body, checksum]).toString('base64url')}`
}

function refusal(peer: DemoPeer, token: string): Promise<string> {
  return apiOf(peer)
    .call('cluster.join', { body: { token } })
    .then(
      () => 'it was admitted',
      (thrown: ShoalError) => `${thrown.message}; ${thrown.next}`,
    )
}

/**
 * Retries a join until it is rejected at the join gate, and returns the error. Each peer closes its
 * gate independently; one that lags still receives the token and rejects it as used.
 */
async function gateRefusal(peer: DemoPeer, token: string): Promise<string> {
  const message = await poll(hangGuardMs, 200, async () => {
    const one = await refusal(peer, token)
    return /was used before/.test(one) ? undefined : one
  })
  return message ?? 'the join gate stayed open'
}

async function waitUntilRemoved(peer: DemoPeer): Promise<void> {
  const reportsRemoval = async () => {
    const { reasons } = await apiOf(peer).call('status.show')
    return reasons.some(reason => reason.code === 'not_a_member') || undefined
  }
  assert.ok(await poll(hangGuardMs, 200, reportsRemoval), 'the peer does not report its removal')
}

test.run()
