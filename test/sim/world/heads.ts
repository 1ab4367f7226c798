// A model of what the data plane reports to the cluster state: cuts, merges, fences, purges and finished
// joins. It does one at a time, after a short delay, while the responsible peer reaches the leader.
import type { Command, LayerReport } from '../../../src/data/command.ts'
import { type ClusterState, headPeer, type VolumeRecord } from '../../../src/data/state.ts'
import type { Cluster } from './cluster.ts'

/** Owns the timer of the data plane's next report. */
export class Heads {
  readonly #cluster: Cluster
  #isScheduled = false
  #areCutsStalled = false

  constructor(cluster: Cluster) {
    this.#cluster = cluster
  }

  /** A head cannot cut a snapshot while one of its writes is blocked. */
  stallCuts(areStalled: boolean): void {
    this.#areCutsStalled = areStalled
    this.wake()
  }

  /** Call it after each commit, and when a peer returns. */
  wake(): void {
    const { world } = this.#cluster
    if (this.#isScheduled) return
    this.#isScheduled = true
    world.outside.after(world.dice.between(1, 15), () => {
      this.#isScheduled = false
      const cluster = this.#cluster
      const command = cluster.leader && this.#nextCommand(cluster.state)
      if (command) cluster.commit(command, 'data')
      else for (const volume of cluster.state.volumes) this.#confirmFences(volume)
    })
  }

  /** Only the head's owner may confirm a fence. The model keeps no owner, so it releases the head. */
  #confirmFences(record: VolumeRecord): void {
    const { id: volume, fencing, attachments, head } = record
    const cluster = this.#cluster
    const holder = attachments.find(one => one.peer === headPeer(record))
    if (fencing.length === 0 || !holder || !cluster.reaches(cluster.peer(holder.peer))) return
    const owner = { volume, peer: holder.peer, process: '0'.repeat(32) }
    const [head_epoch, generations] = [head.epoch + 1, fencing.map(one => one.generation)]
    const { generation } = holder
    const commands: Command[] = [
      { type: 'take_head', ...owner, generation, expected: head.epoch, basis: 'free' },
      { type: 'confirm_fences', volume, head_epoch, generations },
      { type: 'release_head', ...owner, head_epoch },
    ]
    for (const command of commands) {
      const outcome = cluster.commit(command, 'data')
      if ('rejected' in outcome) throw new Error(`${command.type}: ${outcome.rejected.message}`)
    }
  }

  #nextCommand(state: ClusterState): Command | undefined {
    const isUp = (peer: number | null) => this.#cluster.reaches(this.#cluster.peer(peer))
    const isServing = (disk: number) => isUp(state.disks.find(one => one.id === disk)?.peer ?? null)
    for (const volume of state.volumes) {
      const cut = this.#areCutsStalled ? undefined : cutOf(state, volume)
      const report = isUp(headPeer(volume)) && (cut ?? mergeOf(volume))
      if (report)
        return { type: 'report_layers', volume: volume.id, head_epoch: volume.head.epoch, report }
      const isDeleting = typeof volume.state === 'object'
      const disks = isDeleting ? (volume.state as Deleting).deleting.purge.filter(isServing) : []
      if (disks.length > 0) return { type: 'purge_done', volume: volume.id, disks }
    }
    const items = state.policies.flatMap(({ id, pgs }) =>
      pgs.flatMap(({ index, joining, in_sync }) => {
        const source = in_sync.find(isServing)
        const isDone = joining && isServing(joining.disk) && source !== undefined
        return isDone ? [{ pg: { policy: id, index }, ...joining, source }] : []
      }),
    )
    return items.length > 0 ? { type: 'pg_in_sync', items } : undefined
  }
}

type Deleting = Extract<VolumeRecord['state'], object>

/** The detached members of a group cut first. Several attached ones hold their writes until all have cut. */
function cutOf(state: ClusterState, { id }: VolumeRecord): LayerReport | undefined {
  const group = state.snapshot_groups.find(one => one.members.some(({ volume }) => volume === id))
  const own = group?.members.find(one => one.volume === id)
  if (!group || !own || own.step === 'done') return undefined
  const writing = group.members.filter(one => one.step === 'writing')
  if (own.step === 'holding')
    return writing.length === 0 ? { kind: 'held', group: group.id } : undefined
  const mustWait = !own.is_detached && writing.some(one => one.is_detached)
  return mustWait ? undefined : { kind: 'cut', group: group.id }
}

/** A layer that no snapshot names is merged with its only child. */
function mergeOf({ tree, state, recycled }: VolumeRecord): LayerReport | undefined {
  if (typeof state === 'object' || recycled) return undefined
  for (const { id: lower } of tree.layers) {
    const children = tree.layers.filter(one => one.base === lower)
    if (children.length === 1 && tree.snapshots.every(one => one.layer !== lower))
      return { kind: 'merged', upper: children[0]!.id, lower }
  }
  return undefined
}
