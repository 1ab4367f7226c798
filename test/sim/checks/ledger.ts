// The truth about every snapshot: its content, and when it was taken by the true time. The other checkers
// compare backups, restores and recovery points with it.
import { type ClusterState, snapshotsOf, type VolumeRecord } from '../../../src/data/state.ts'
import type { Commit } from '../world/cluster.ts'
import type { Storage } from '../world/storage.ts'
import type { Referee } from '../world/world.ts'

/** What a checker may read of a cluster. */
export interface ClusterView {
  readonly name: string
  readonly state: ClusterState
  readonly storage: Pick<Storage, 'content'>
  hasLostRanges(volume: VolumeRecord): boolean
}

/** A snapshot, in the cluster that has taken it. */
export interface Capture {
  readonly identity: string
  readonly name: string
  readonly volume: number
  readonly content: string
  readonly takenMs: number
  /** The position of this capture among all captures. */
  readonly order: number
}

/** A job is late after two intervals and a minute, and the status takes a moment. */
export function deadlineMs(everyMs: number): number {
  return 2 * everyMs + 120_000
}

/** Owns the captures of all clusters. */
export class Ledger {
  readonly captures = new Map<string, Capture>()
  /** The number of times that a cluster time was corrected. */
  corrections = 0
  /** Each is called after a cluster has lost data. */
  readonly lossObservers: ((cluster: ClusterView) => void)[] = []
  /** The contents that losses have given each snapshot, by its identity. */
  readonly #altered = new Map<string, Set<string>>()
  readonly #referee: Referee
  readonly #seen = new Set<string>()

  constructor(referee: Referee) {
    this.#referee = referee
  }

  /** Records what a loss has made of the snapshots of a volume. A whole copy of one may have that content. */
  followLoss(cluster: ClusterView, volume: VolumeRecord): void {
    for (const { identity, layer } of snapshotsOf(volume)) {
      this.#addAltered(identity, cluster.storage.content(cluster.state, volume, layer))
    }
    for (const observer of this.lossObservers) observer(cluster)
  }

  /** Returns whether a snapshot was taken with this content, or has got it by a loss. */
  hasHad(identity: string, content: string): boolean {
    const isOriginal = this.captures.get(identity)?.content === content
    return isOriginal || this.#altered.get(identity)?.has(content) === true
  }

  /** Records the snapshots that a commit has sealed, and checks that equal identities have equal contents. */
  follow(cluster: ClusterView, { commands, after }: Commit): void {
    if (commands.some(one => one.type === 'step_time' && one.kind === 'correct')) this.corrections++
    for (const volume of after.volumes) {
      for (const { id, identity, name, layer } of snapshotsOf(volume)) {
        if (this.#seen.has(`${cluster.name}/${id}`)) continue
        this.#seen.add(`${cluster.name}/${id}`)
        const content = cluster.storage.content(after, volume, layer)
        const when = { takenMs: this.#referee.nowMs, order: this.captures.size }
        const first = this.captures.get(identity)
        if (!first)
          this.captures.set(identity, { identity, name, volume: volume.id, content, ...when })
        // This copy cannot be read until the operator accepts the loss.
        else if (cluster.hasLostRanges(volume)) this.#addAltered(identity, content)
        else if (!this.hasHad(identity, content)) {
          const message = `${cluster.name}/${volume.name}@${name} has ${content}, and its original ${first.content}`
          this.#referee.fail('copy-differs', message)
        }
      }
    }
  }

  #addAltered(identity: string, content: string): void {
    this.#altered.set(identity, (this.#altered.get(identity) ?? new Set()).add(content))
  }
}

/** A command commits at most this long after the state that it was decided on. */
export const inFlightMs = 5_000
