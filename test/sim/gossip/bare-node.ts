// Stands in for `GossipNode`, and thus for libp2p, so that the dialling, the heartbeats and the timeouts of
// a thousand peers can be measured quickly. It carries no records and no statistics.
import { publicKeyFromRaw } from '@libp2p/crypto/keys'
import { peerIdFromPublicKey } from '@libp2p/peer-id'
import { GossipNode, type NodeInit } from '../../../src/gossip/network/node.ts'
import type { Topic } from '../../../src/gossip/network/topics.ts'
import { currentProcess } from '../world/scheduler.ts'
import type { MachineProcess } from './network.ts'

const latencyMs = 20
const handshakeMs = 200
/** The pauses between the attempts of TCP within the timeout of a dial. */
const synPausesMs = [1_000, 2_000, 2_000]

/** Makes all peers that start from now on use a `BareNode`. */
export function installBareNodes(): void {
  const byAddress = new Map<string, BareNode>()
  GossipNode.start = async init => new BareNode(init, byAddress) as unknown as GossipNode
}

/** A node whose links are pairs of references. A message that is lost is not sent again. */
class BareNode {
  readonly #init: NodeInit
  readonly #process = currentProcess() as MachineProcess
  readonly #byAddress: Map<string, BareNode>
  /** The neighbours, by their libp2p peer ID. */
  readonly #links = new Map<string, BareNode>()
  readonly #seenDeltas = new WeakSet<Uint8Array>()
  readonly peerId: string

  constructor(init: NodeInit, byAddress: Map<string, BareNode>) {
    this.#init = init
    this.#byAddress = byAddress
    this.peerId = peerIdFromPublicKey(publicKeyFromRaw(init.identity.publicKey)).toString()
    byAddress.set(this.#process.machine.address, this)
  }

  async dial(_peerId: string, [multiaddr]: readonly string[]): Promise<void> {
    await this.#process.sleep(handshakeMs)
    const other = this.#byAddress.get(multiaddr!.split('/')[2]!)
    if (!other) throw new Error('refused')
    for (const pauseMs of synPausesMs) {
      if (this.#reaches(other) && other.#reaches(this)) {
        other.#process.run(() => other.#init.onDialledBy(this.peerId))
        other.#open(this, false)
        this.#open(other, true)
        return
      }
      await this.#process.sleep(pauseMs)
    }
    throw new Error('timed out')
  }

  /** Sends a heartbeat to all neighbours, and floods a delta over all links. */
  async publish(topic: Topic, bytes: Uint8Array): Promise<void> {
    if (topic === 'log') this.#flood(bytes)
    if (topic !== 'heartbeat') return
    for (const other of this.#links.values()) {
      this.#process.machine.bytes += bytes.length
      this.#send(other, () => {
        other.#process.machine.bytes += bytes.length
        other.#init.onHeartbeat(bytes, this.peerId)
      })
    }
  }

  disconnect(peerId: string): void {
    const other = this.#links.get(peerId)
    if (!other) return
    this.#close(other)
    if (this.#reaches(other)) other.#close(this)
  }

  connectedPeerIds(): Set<string> {
    return new Set(this.#links.keys())
  }

  hasStreams(): boolean {
    return true
  }

  forwardTo(): void {}
  disconnectNonMembers(): void {}
  async sync(): Promise<void> {}

  #flood(delta: Uint8Array): void {
    if (this.#seenDeltas.has(delta)) return
    this.#seenDeltas.add(delta)
    void this.#init.onDelta(delta)
    for (const other of this.#links.values()) this.#send(other, () => other.#flood(delta))
  }

  #send(other: BareNode, deliver: () => void): void {
    if (!this.#reaches(other)) return
    other.#process.after(latencyMs, () => {
      // The other end has closed the link during a partition, and answers with a reset.
      if (!other.#links.has(this.peerId)) return this.#close(other)
      other.#init.onDelivery(this.peerId)
      deliver()
    })
  }

  #open(other: BareNode, isDialler: boolean): void {
    this.#links.set(other.peerId, other)
    this.#process.run(() => {
      this.#init.onOpen(other.peerId, isDialler)
      this.#init.onDelivery(other.peerId)
    })
  }

  #close(other: BareNode): void {
    if (this.#links.delete(other.peerId)) this.#process.run(() => this.#init.onClose(other.peerId))
  }

  #reaches(other: BareNode): boolean {
    return this.#process.network.passes(this.#process.machine, other.#process.machine)
  }
}
