// Tests that a malicious member cannot corrupt or block the gossip of other peers.
import { privateKeyFromRaw } from '@libp2p/crypto/keys'
import { lpStream } from '@libp2p/utils'
import { multiaddr } from '@multiformats/multiaddr'
import { createLibp2p } from 'libp2p'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { seededRandom } from '../../../src/common/random.ts'
import { syncProtocols } from '../../../src/gossip/anti-entropy/sync-stream.ts'
import { recordBytesMax } from '../../../src/gossip/limits.ts'
import { signerOf } from '../../../src/gossip/membership/keys.ts'
import { nodeOptions } from '../../../src/gossip/network/node-options.ts'
import { encodeRecord } from '../../../src/gossip/records/record-codec.ts'
import {
  clusterId,
  digestOf,
  eventually,
  identityOf,
  introduce,
  meshed,
  startPeers,
  stopAll,
  type TestPeer,
} from './fixtures.ts'

const hostile = suite('gossip with a hostile member')

/** Returns a digest record that is signed by peer `number`. */
function signedBy(number: number, sequence: number, sent_at_ms: number): Uint8Array {
  const origin = { peer: number, incarnation: 1, sequence }
  const sign = signerOf(identityOf(number).seed)
  return encodeRecord(clusterId, origin, digestOf(sent_at_ms), sign)
}

hostile('forged, stale, oversized and malformed records have no effect', async () => {
  const peers = await startPeers(3)
  const [first, second, bad] = peers as [TestPeer, TestPeer, TestPeer]
  introduce(peers)
  await meshed(peers)
  first.gossip.publishDigest(digestOf(100))
  await eventually('the genuine digest', () => second.digests.get(1)?.sent_at_ms === 100)
  const node = bad.gossip.node!
  const random = seededRandom(5)
  const forged = (sequence: number) => {
    const record = Buffer.from(signedBy(3, sequence, 666))
    record.writeUInt32LE(1, 24)
    return record
  }
  const old = signedBy(1, 1, 1)
  const junk = Array.from({ length: 20 }, () => Buffer.from(random.hex(200), 'hex'))
  const oversized = new Uint8Array(recordBytesMax + 1)
  for (const bytes of [forged(9), old, oversized, ...junk]) await node.publish('digest', bytes)
  await node.publish('event', signedBy(1, 2, 1))
  // Once a later record has arrived, the bad ones have been processed.
  first.gossip.publishDigest(digestOf(101))
  await eventually('the next genuine digest', () => second.digests.get(1)?.sent_at_ms === 101)
  assert.equal([...second.digests.keys()], [1])
  assert.equal([...first.digests.keys()], [])
  assert.equal([...second.events, ...first.events], [])
  assert.is(second.presenceOf(1), 'up')
  await stopAll(peers)
})

hostile('a malformed sync is aborted, and the next sync succeeds', async () => {
  const [first, second] = (await startPeers(2)) as [TestPeer, TestPeer]
  const bad = await rawMember(3)
  const publicKey = Buffer.from(identityOf(3).publicKey).toString('hex')
  const members = [first.member, second.member, { peer: 3, publicKey, addresses: [] }]
  for (const peer of [first, second]) peer.gossip.update(members)
  await meshed([first, second])
  const target = first.gossip.node!
  const address = multiaddr(`/ip4/127.0.0.1/tcp/${target.ports[0]}/p2p/${target.peerId}`)
  const malformed = [new Uint8Array(0), Buffer.from([1, 255, 255, 255, 255]), new Uint8Array(99)]
  for (const protocol of syncProtocols)
    for (const message of [...malformed, Buffer.alloc(2 ** 20 + 1)]) {
      const messages = lpStream(await bad.dialProtocol(address, protocol))
      const converse = async () => {
        await messages.write(message)
        // The responder sends its fingerprints before it reads any.
        if (protocol === '/shoal/sync/2') await messages.read()
        await messages.read()
      }
      assert.ok(
        await converse().then(
          () => false,
          () => true,
        ),
      )
    }
  first.gossip.publishDigest(digestOf(7))
  await second.gossip.node!.sync(target.peerId)
  await eventually('its digest', () => second.digests.get(1)?.sent_at_ms === 7)
  await bad.stop()
  await stopAll([first, second])
})

/** Starts a bare libp2p node with a member's key, which can send arbitrary bytes. */
async function rawMember(number: number) {
  const { seed, publicKey } = identityOf(number)
  const privateKey = privateKeyFromRaw(Buffer.concat([seed, publicKey]))
  const listen = '/ip4/127.0.0.1/tcp/0'
  const setup = {
    privateKey,
    listen,
    clusterId,
    version: '0.1.0',
    isMember: () => true,
    onNonMember: () => undefined,
    onDialledBy: () => undefined,
  }
  return await createLibp2p(nodeOptions(setup))
}

hostile.run()
