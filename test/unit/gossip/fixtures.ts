// Fixtures for the gossip tests: deterministic keys, sample records, and real peers that gossip
// over loopback within one process.
import { createHash } from 'node:crypto'
import * as assert from 'uvu/assert'
import { poll, systemClock } from '../../../src/common/clock.ts'
import { createLog } from '../../../src/common/log.ts'
import { Loops } from '../../../src/common/loop.ts'
import { seededRandom } from '../../../src/common/random.ts'
import { ClusterGossip } from '../../../src/gossip/cluster-gossip.ts'
import type { Identity } from '../../../src/gossip/membership/identity.ts'
import { publicKeyOfSeed } from '../../../src/gossip/membership/keys.ts'
import type { Member } from '../../../src/gossip/membership/member-table.ts'
import type { GossipTimes } from '../../../src/gossip/membership/timing.ts'
import type { DigestBody, EventBody } from '../../../src/gossip/records/types.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'

export const clusterId = 'c0'.repeat(16)

export function identityOf(number: number): Identity {
  const seed = new Uint8Array(32).fill(number)
  return { seed, publicKey: publicKeyOfSeed(seed) }
}

/** Returns the key file of a peer, as the data process writes it. */
export function keyFileOf(number: number): string {
  const { seed, publicKey } = identityOf(number)
  const keys = Buffer.concat([seed, publicKey])
  const sum = createHash('sha256').update('shoal-key-1 peer').update(keys).digest().subarray(0, 8)
  return `shoal-key-1 peer ${Buffer.concat([keys, sum]).toString('base64url')}\n`
}

export function digestOf(sent_at_ms: number, overrides: Partial<DigestBody> = {}): DigestBody {
  return {
    kind: 'digest',
    state: 'up',
    sent_at_ms,
    map_epoch: 1,
    load_percent: 12,
    control_version: '0.1.0',
    data_version: '0.1.0',
    disks: [
      {
        id: 1,
        size_bytes: 2 ** 31,
        used_bytes: 4096,
        free_bytes: 8192,
        state: 'open',
        write_us: 250,
        full: 'data',
      },
    ],
    scrubs: [{ disk: 1, order: 2 ** 48 + 1, done: 4096, total: 2 ** 40, eta_s: 90 }],
    ...overrides,
  }
}

export function eventOf(message: string): EventBody {
  return { kind: 'event', time_ms: 1, severity: 'info', code: 'test', subject: 'x', message }
}

export class TestPeer {
  readonly number: number
  readonly gossip: ClusterGossip
  readonly digests = new Map<number, DigestBody>()
  /** The first byte and the length of each delta of the log that has arrived. */
  readonly deltas: string[] = []
  readonly events: string[] = []
  readonly warnings: string[] = []
  /** While this is set, it is the time of the peer, so none of its timeouts expires. */
  frozenAtMs: number | undefined
  measure = async (windowMs: number): Promise<unknown> => ({ from: this.number, windowMs })

  constructor(number: number, port: number, times: Partial<GossipTimes> = {}) {
    this.number = number
    this.gossip = new ClusterGossip({
      identity: identityOf(number),
      clusterId,
      self: number,
      listen: `/ip4/127.0.0.1/tcp/${port}`,
      version: '0.1.0',
      times: { digestMs: 5_000, syncMs: 500, downAfterMs: 10_000, ...times },
      clock: { ...systemClock, monotonicMs: () => this.frozenAtMs ?? systemClock.monotonicMs() },
      random: seededRandom(number),
      loops: new Loops(systemClock, createLog('error')),
      log: Object.assign(createLog('error'), {
        warn: (_: object, message: string) => void this.warnings.push(message),
      }),
      onDigest: (peer, digest) => this.digests.set(peer, digest),
      onDelta: async bytes => {
        this.deltas.push(`${bytes[0]} ${bytes.length}`)
        return 'accept'
      },
      onEvent: (_, event) => this.events.push(event.message),
      onPresence: () => undefined,
      onMeasureIo: windowMs => this.measure(windowMs),
    })
  }

  get member(): Member {
    const publicKey = Buffer.from(identityOf(this.number).publicKey).toString('hex')
    const ports = this.gossip.node?.ports ?? []
    return { peer: this.number, publicKey, addresses: ports.map(port => `127.0.0.1:${port}`) }
  }

  presenceOf(peer: number): string | undefined {
    return this.gossip.peers().find(one => one.peer === peer)?.presence
  }

  connections(): number {
    return this.gossip.peers().filter(one => one.isConnected).length
  }
}

/** Starts peers 1 to `count`. They do not know each other until `introduce` is called. */
export async function startPeers(
  count: number,
  times: Partial<GossipTimes> = {},
): Promise<TestPeer[]> {
  const peers = Array.from({ length: count }, (_, index) => new TestPeer(index + 1, 0, times))
  await Promise.all(peers.map(peer => peer.gossip.start()))
  return peers
}

export function introduce(peers: readonly TestPeer[]): void {
  const members = peers.map(peer => peer.member)
  for (const peer of peers) peer.gossip.update(members)
}

export async function meshed(peers: readonly TestPeer[]): Promise<void> {
  await eventually('all are connected', () =>
    peers.every(peer => peer.connections() === peers.length - 1),
  )
}

export async function eventually(what: string, condition: () => boolean): Promise<void> {
  const found = await poll(hangGuardMs, 10, () => (condition() ? true : undefined))
  assert.ok(found, `${what}: not within ${hangGuardMs} ms`)
}

export async function stopAll(peers: readonly TestPeer[]): Promise<void> {
  await Promise.all(peers.map(peer => peer.gossip.stop()))
}
