// The requests that one side of a mirror sends to the other (docs/internals/mirrors.md). `Receiver`
// answers them, and the daemon implements the client on top of the remote API.

import type { Static } from 'typebox'
import type { Labels } from '../../../common/labels.ts'
import { systemRandom } from '../../../common/random.ts'
import type { MirrorSummary } from '../../../data/command.ts'
import type { MirrorRecord, RecoveryPoint } from '../../../data/state.ts'
import type { ChannelOffer } from '../../../native.ts'
import { newIdentity } from '../../volume/snapshots/cut.ts'
import type { BeginReplySchema, ReplicaReportSchema } from './schemas.ts'

/** The address of one peer of another cluster, and the credentials for it. */
export interface PartnerAddress {
  url: string
  token: string
  ca: string | undefined
}

/** The request to another cluster to create the secondary of a new mirror. Sizes are in bytes. */
export interface NewReplica {
  key: string
  name: string
  cluster: { id: string; name: string }
  volumes: { name: string; size: number; block_size: 512 | 4096; encrypt?: boolean }[]
  policy: string | null
  every_ms: number
}

/** What one side of a mirror reports about itself to the other. */
export type ReplicaReport = Static<typeof ReplicaReportSchema>

/**
 * The request that starts or resumes the transfer of a recovery point to the secondary; see the
 * step `begin`.
 */
export interface BeginRequest {
  key: string
  revision: number
  term: number
  from: string | null
  point: RecoveryPoint
  sizes: number[]
  /** The ID of the sender's cluster, if the receiver has reported another one. */
  successor?: string
}

/**
 * Returns a request after which the receiver has forgotten its offsets, so that `request` starts from the
 * first byte. It announces a point that does not exist, and uses up the revision of `request`.
 */
export function resetBefore<T extends Omit<BeginRequest, 'key'>>(request: T): T {
  return { ...request, from: null, point: { ...request.point, id: newIdentity(systemRandom) } }
}

/**
 * The secondary's reply to `BeginRequest`, with the offset at which each volume resumes. An offset
 * is null for a volume that is complete.
 */
export type BeginReply = Static<typeof BeginReplySchema>

/**
 * The request that completes the transfer of a recovery point. `name` is that of the sender's
 * snapshots, which the copies get too.
 */
export interface CommitRequest {
  key: string
  revision: number
  name: string
  /** The labels of each volume. */
  labels?: Labels[]
}

/** One peer of the other cluster. Every method throws the `ShoalError` of that peer. */
export interface Partner {
  url: string
  identify(): Promise<{ id: string; name: string }>
  create(request: NewReplica): Promise<unknown>
  meet(request: { key: string; summary: MirrorSummary }): Promise<ReplicaReport>
  begin(request: BeginRequest): Promise<BeginReply>
  open(request: { key: string; revision: number; index: number }): Promise<ChannelOffer>
  wait(ticket: string, isBroken: boolean): Promise<unknown>
  commit(request: CommitRequest): Promise<ReplicaReport>
}

/**
 * Returns the summary of its state that one side of a mirror sends to the other when they connect.
 */
export function summaryOf({ state }: MirrorRecord): MirrorSummary {
  const { role, term, base, current } = state
  return { role, term, base: base?.id ?? null, current: current?.id ?? null }
}

/**
 * Returns whether the other side's summary may change this side's record of a mirror (the step
 * `meet`). It usually does not, which saves a commit.
 */
export function mayLearnFrom({ state }: MirrorRecord, theirs: MirrorSummary): boolean {
  const isRival = theirs.role === 'primary' || theirs.role === 'demoting'
  const isSender = state.role === 'primary' || state.role === 'demoting'
  const isConfirmed = state.current?.id === theirs.base
  return (
    isConfirmed ||
    state.is_diverged !== (isSender && isRival) ||
    (state.is_handed_over && theirs.term > state.term)
  )
}
