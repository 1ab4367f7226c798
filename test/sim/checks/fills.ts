// Checks the volumes that serve clients while they are restored (docs/internals/backups.md). Every block that
// a client may use has the content of the backup, or what a client has written since.
import type { ClusterState, RestoreJobRecord, VolumeRecord } from '../../../src/data/state.ts'
import type { Commit } from '../world/cluster.ts'
import { blockBytes } from '../world/storage.ts'
import type { Referee } from '../world/world.ts'
import type { ClusterView } from './ledger.ts'
import type { StoredBackup, StoredBackups } from './stored-backups.ts'

/** A deletion that was decided before a restore began may take this long, if its peer hangs. */
const deletionMsMax = 600_000

interface Restore {
  backup: StoredBackup
  /** The value of each block. It is null if the restore has skipped it. */
  blocks: (number | null)[]
  /** Shared by the restores that one request has started. */
  group: { hasHadClient: boolean }
  startMs: number
}

/** Returns whether one of these ranges has the block with this index. */
export function hasBlock(ranges: readonly [number, number][], index: number): boolean {
  const at = index * blockBytes
  return ranges.some(([offset, length]) => offset <= at && at < offset + length)
}

/** Owns what is expected of each volume that has a `fill`. */
export class FillChecker {
  readonly #referee: Referee
  readonly #stored: StoredBackups
  readonly #restores = new Map<number, Restore>()
  /** By the ID of the task that has started them. */
  readonly #groups = new Map<string, Restore['group']>()

  constructor(referee: Referee, stored: StoredBackups) {
    this.#referee = referee
    this.#stored = stored
  }

  /** Returns the backup from which a volume is being restored. */
  backupOf(volume: number): StoredBackup | undefined {
    return this.#restores.get(volume)?.backup
  }

  /** Records a write that a client has had acknowledged. */
  followWrite(volume: number, index: number, value: number): void {
    const restore = this.#restores.get(volume)
    if (restore) restore.blocks[index] = value
  }

  followCommit(cluster: ClusterView, { commands, before, after }: Commit): void {
    for (const job of after.sites.restores)
      if (volumeIn(after, job.volume)?.fill && !this.#restores.has(job.volume))
        this.#restores.set(job.volume, this.#begin(after, job))
    const ends = (id: number, step: string) =>
      commands.some(
        one => one.type === 'change_restore' && one.volume === id && one.change.step === step,
      )
    for (const [id, restore] of this.#restores) {
      const volume = volumeIn(after, id)
      restore.group.hasHadClient ||= Boolean(volume?.attachments.length)
      if (volume?.fill || ends(id, 'finish')) this.#checkContent(cluster, volume!, restore, before)
      if (volume?.fill) continue
      this.#restores.delete(id)
      if (ends(id, 'cancel') && restore.group.hasHadClient) {
        const { name } = volumeIn(before, id)!
        this.#referee.fail('restore-undone', `${name} is undone, but its group has had a client`)
      }
    }
  }

  /** Checks the backups of which a cluster has just deleted an object. */
  followDeletion(lost: readonly StoredBackup[]): void {
    for (const [id, { backup, startMs }] of this.#restores)
      if (lost.includes(backup) && this.#referee.nowMs > startMs + deletionMsMax)
        this.#referee.fail('retention', `${backup.capture.name} is deleted, but ${id} needs it`)
  }

  #begin(state: ClusterState, { volume, source }: RestoreJobRecord): Restore {
    const backup = this.#stored.all.find(
      one => one.capture.name === source.snapshot && one.manifest.volume === source.volume,
    )!
    const link = state.documents.find(({ key }) => key === `restore-task/${volume}`)
    const alone = { hasHadClient: false }
    const group = link ? this.#groups.getOrInsert(JSON.parse(link.body).task, alone) : alone
    const blocks = backup.capture.content.split(' ').map(Number)
    return { backup, blocks, group, startMs: this.#referee.nowMs }
  }

  #checkContent(
    { state, storage }: ClusterView,
    volume: VolumeRecord,
    { blocks }: Restore,
    before: ClusterState,
  ): void {
    const jobIn = ({ sites }: ClusterState) => sites.restores.find(one => one.volume === volume.id)
    const skipped = jobIn(state)?.missing ?? []
    const wasMissing = volumeIn(before, volume.id)?.fill?.missing ?? []
    const content = storage.content(state, volume).split(' ').map(Number)
    for (const [index, value] of content.entries()) {
      if (hasBlock(volume.fill?.missing ?? [], index)) continue
      if (hasBlock(wasMissing, index) && hasBlock(skipped, index)) blocks[index] = null
      if (value !== (blocks[index] ?? value)) {
        const message = `block ${index} of ${volume.name} has ${value} instead of ${blocks[index]}`
        this.#referee.fail('fill-differs', message)
      }
    }
  }
}

function volumeIn(state: ClusterState, id: number): VolumeRecord | undefined {
  return state.volumes.find(one => one.id === id)
}
