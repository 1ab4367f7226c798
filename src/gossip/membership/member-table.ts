// The cluster's members as gossip needs them: which peers may connect, where to dial them, and how
// to verify their records. `ClusterGossip` replaces the contents whenever the cluster state
// changes.
import { publicKeyFromRaw } from '@libp2p/crypto/keys'
import { peerIdFromPublicKey } from '@libp2p/peer-id'
import { addressesPerMemberMax, fullMeshMax } from '../limits.ts'
import { parsePublicKey, type Verifier, verifierOf } from './keys.ts'
import { toMultiaddr } from './multiaddr.ts'

/** A member as listed in the cluster state. */
export interface Member {
  peer: number
  /** The Ed25519 public key, in a form that `parsePublicKey` accepts. */
  publicKey: string
  /** The member's gossip addresses, as HOST:PORT. */
  addresses: readonly string[]
}

interface MemberEntry {
  peer: number
  publicKey: string
  /** The libp2p peer ID, which is derived from the public key. */
  peerId: string
  verifier: Verifier
  multiaddrs: string[]
}

/** Looks up members by Shoal peer ID (`peer`) or by libp2p peer ID (`peerId`). */
export class MemberTable {
  #byPeer = new Map<number, MemberEntry>()
  #byPeerId = new Map<string, MemberEntry>()
  #dialable: number[] = []

  get size(): number {
    return this.#byPeer.size
  }

  /** Whether the cluster is small enough for every member to keep a link to every other. */
  get isFullMesh(): boolean {
    return this.size <= fullMeshMax
  }

  /** The members that have an address, in ascending order. The others do not run gossip. */
  get dialable(): readonly number[] {
    return this.#dialable
  }

  /** Replaces all members, and returns those that are new or have a different key or addresses. */
  replace(members: readonly Member[]): number[] {
    const byPeer = new Map<number, MemberEntry>()
    const changed: number[] = []
    for (const member of members) {
      const before = this.#byPeer.get(member.peer)
      const entry = entryOf(member, before)
      if (!entry) continue
      byPeer.set(member.peer, entry)
      if (before?.peerId !== entry.peerId || `${before.multiaddrs}` !== `${entry.multiaddrs}`)
        changed.push(member.peer)
    }
    this.#byPeer = byPeer
    this.#byPeerId = new Map([...byPeer.values()].map(entry => [entry.peerId, entry]))
    const withAddress = [...byPeer.values()].filter(entry => entry.multiaddrs.length > 0)
    this.#dialable = withAddress.map(entry => entry.peer).sort((a, b) => a - b)
    return changed
  }

  peers(): number[] {
    return [...this.#byPeer.keys()]
  }

  has(peer: number): boolean {
    return this.#byPeer.has(peer)
  }

  peerOf(peerId: string): number | undefined {
    return this.#byPeerId.get(peerId)?.peer
  }

  peerIdOf(peer: number): string | undefined {
    return this.#byPeer.get(peer)?.peerId
  }

  multiaddrsOf(peer: number): string[] {
    return this.#byPeer.get(peer)?.multiaddrs ?? []
  }

  verifierOf(peer: number): Verifier | undefined {
    return this.#byPeer.get(peer)?.verifier
  }
}

/**
 * Returns the table's entry for a member. Returns undefined if the public key is invalid, since no
 * peer could authenticate with it.
 */
function entryOf(member: Member, before: MemberEntry | undefined): MemberEntry | undefined {
  const { peer, publicKey } = member
  const multiaddrs = member.addresses
    .slice(0, addressesPerMemberMax)
    .flatMap(address => toMultiaddr(address) ?? [])
  if (before?.publicKey === publicKey) return { ...before, multiaddrs }
  const raw = parsePublicKey(publicKey)
  if (!raw) return undefined
  try {
    const peerId = peerIdFromPublicKey(publicKeyFromRaw(raw)).toString()
    return { peer, publicKey, peerId, verifier: verifierOf(raw), multiaddrs }
  } catch {
    return undefined
  }
}
