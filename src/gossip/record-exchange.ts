// Signs this peer's records and verifies and deduplicates those of other peers. It owns the record
// store and this peer's incarnation and sequence numbers. `ClusterGossip` connects it to the
// network.
import type { Clock } from '../common/clock.ts'
import type { SyncSource } from './anti-entropy/sync-stream.ts'
import { syncRecordBytesMax } from './limits.ts'
import type { Signer } from './membership/keys.ts'
import type { MemberTable } from './membership/member-table.ts'
import type { Verdict } from './network/node.ts'
import { isBenign, RecordError } from './records/errors.ts'
import { decodeRecord, encodeRecord } from './records/record-codec.ts'
import { RecordStore, type Scope, type SummaryEntry } from './records/record-store.ts'
import type { Body, GossipRecord } from './records/types.ts'

/** Dependencies of `RecordExchange`. `self` is this peer's ID. */
export interface RecordExchangeInit {
  clusterId: string
  self: number
  sign: Signer
  members: MemberTable
  clock: Clock
  /** Called once for each new record of another peer. */
  onRecord: (record: GossipRecord) => void
  /** Called when other peers hold a record of this peer that supersedes those it has published. */
  onSuperseded: () => void
  /** Called for each record that fails to decode or verify, with its sender. */
  onError: (error: RecordError, sender: string) => void
}

/**
 * Signs, verifies and stores gossip records. All records pass through it, whether they arrive by a
 * topic or by a sync.
 */
export class RecordExchange implements SyncSource {
  readonly #init: RecordExchangeInit
  readonly #store = new RecordStore()
  #incarnation: number
  #sequence = 0

  constructor(init: RecordExchangeInit) {
    this.#init = init
    // The wall clock normally exceeds the previous incarnation. If it was set back, a sync returns
    // this peer's old records, and `#raiseIncarnation` corrects it.
    this.#incarnation = init.clock.nowMs()
  }

  /** Signs and stores a record of this peer, and returns the bytes to publish. */
  create(body: Body): Uint8Array {
    const { clusterId, self, sign } = this.#init
    const origin = { peer: self, incarnation: this.#incarnation, sequence: ++this.#sequence }
    const bytes = encodeRecord(clusterId, origin, body, sign)
    this.#store.offer({ origin, body, bytes })
    return bytes
  }

  /**
   * Verifies and stores a record. `sender` may be a forwarder; the signature identifies the origin.
   */
  receive(bytes: Uint8Array, sender: string): Verdict {
    try {
      const { clusterId, members } = this.#init
      const record = decodeRecord(clusterId, bytes, peer => members.verifierOf(peer))
      return this.#accept(record, bytes) ? 'accept' : 'ignore'
    } catch (thrown) {
      if (!(thrown instanceof RecordError)) throw thrown
      this.#init.onError(thrown, sender)
      return isBenign(thrown.code) ? 'ignore' : 'reject'
    }
  }

  /** Verifies and stores the gossip records that another peer has sent in a sync. */
  receiveAll(records: readonly Uint8Array[]): void {
    for (const bytes of records) this.receive(bytes, 'a neighbour')
  }

  fingerprints(): Uint32Array {
    return this.#store.fingerprints()
  }

  summary(scope: Scope): SummaryEntry[] {
    return this.#store.summary(scope)
  }

  missing(summary: readonly SummaryEntry[], scope: Scope): Uint8Array[] {
    return this.#store.missing(summary, syncRecordBytesMax, scope)
  }

  /** Drops the records of peers that are no longer in the member table. */
  pruneNonMembers(): void {
    this.#store.keepOnly(peer => this.#init.members.has(peer))
  }

  #accept(record: GossipRecord, bytes: Uint8Array): boolean {
    const { origin, body } = record
    // Copy the bytes: they are a view of a network buffer that may be reused, or would be retained
    // whole.
    const stored = { origin, body: { kind: body.kind }, bytes: Uint8Array.from(bytes) }
    if (!this.#store.offer(stored)) return false
    // Records of this peer's earlier runs are stored too, or every sync would send them again.
    if (origin.peer === this.#init.self) {
      this.#raiseIncarnation(origin.incarnation)
      return false
    }
    this.#init.onRecord(record)
    return true
  }

  /**
   * Raises this peer's incarnation above one that it used before its clock was set back, so that
   * its new records supersede the old ones.
   */
  #raiseIncarnation(incarnation: number): void {
    if (incarnation <= this.#incarnation || incarnation >= Number.MAX_SAFE_INTEGER) return
    this.#incarnation = incarnation + 1
    this.#init.onSuperseded()
  }
}
