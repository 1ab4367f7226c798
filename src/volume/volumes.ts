// Volumes: checks what is asked, proposes the command, explains a refusal.

import type { PresenceOf } from '../cluster/views.ts'
import { ShoalError } from '../common/errors.ts'
import { checkName } from '../common/names.ts'
import { formatSize } from '../common/units.ts'
import type { ClusterPort } from '../data/cluster-port.ts'
import { refuseIfAttached } from '../data/held-elsewhere.ts'
import { absentDisks, type Observations } from '../data/presence.ts'
import { type ClusterState, isActive, peerName, type VolumeRecord } from '../data/state.ts'
import { layoutOf, type VolumeLayout } from './layout.ts'
import { planRecovery, type RecoveryPlan } from './recovery.ts'
import { usedBytes, type VolumeView, volumeView, volumeViews } from './volume-view.ts'

/** A volume ends on a whole block of the store. */
const alignBytes = 4096
const sizeBytesMax = 2 ** 46

export interface NewVolume {
  name: string
  size: number
  policy: string | null
  block_size: 512 | 4096
}

export interface RecoveryView extends Omit<RecoveryPlan, 'promotions'> {
  /** Placement groups that go on, or would go on, from older copies. */
  groups: number
  refused: number
}

export class Volumes {
  readonly #cluster: ClusterPort
  readonly #seen: () => Promise<Observations>
  readonly #presenceOf: PresenceOf

  constructor(cluster: ClusterPort, seen: () => Promise<Observations>, presenceOf: PresenceOf) {
    this.#cluster = cluster
    this.#seen = seen
    this.#presenceOf = presenceOf
  }

  async list(): Promise<VolumeView[]> {
    const state = await this.#cluster.state()
    return volumeViews(state, this.#presenceOf)
  }

  async show(name: string): Promise<VolumeView> {
    const state = await this.#cluster.state()
    const volume = findVolume(state, name)
    const usage = await this.#cluster.data.request('volume.usage', { volume: name })
    const used = usedBytes(state, volume, usage.written_bytes)
    return volumeView(state, volume, used, this.#presenceOf)
  }

  async layout(name: string): Promise<VolumeLayout> {
    const state = await this.#cluster.state()
    return layoutOf(state, findVolume(state, name))
  }

  /**
   * Says what may be old. Nothing is changed unless `accepted` names just that loss: who else went away
   * since it was shown is waited for.
   */
  async recover(name: string, accepted: string | null): Promise<RecoveryView> {
    const [state, seen] = await Promise.all([this.#cluster.state(), this.#seen()])
    const gone = absentDisks(state, seen)
    const { promotions, ...plan } = planRecovery(state, findVolume(state, name), gone, seen)
    if (accepted !== null && accepted !== plan.plan) throw anotherLoss(name)
    let refused = 0
    for (const { pg, disk, expected } of accepted !== null ? promotions : []) {
      const done = await this.#cluster.propose({ type: 'pg_promote', pg, disk, expected })
      refused += (done.results ?? []).filter(one => one.result === 'refused').length
    }
    return { ...plan, groups: promotions.length, refused }
  }

  async create(wanted: NewVolume): Promise<VolumeView> {
    const name = checkName('volume', wanted.name)
    const size_bytes = checkSize(wanted.size)
    const state = await this.#cluster.state()
    refuseTaken(state, name)
    const policy = choosePolicy(state, wanted.policy)
    const { block_size } = wanted
    await this.#cluster.propose({
      type: 'create_volume',
      name,
      size_bytes,
      block_size,
      policy: policy.id,
    })
    return this.#find(name)
  }

  async resize(name: string, size: number): Promise<VolumeView> {
    const volume = findVolume(await this.#cluster.state(), name)
    const size_bytes = checkSize(size)
    if (size_bytes < volume.size_bytes) {
      throw new ShoalError('refused', `${name} cannot shrink to ${formatSize(size)}`, {
        why: `it has ${formatSize(volume.size_bytes)}, and what lies behind the new end would be lost`,
        next: 'create a smaller volume and copy what you need',
      })
    }
    await this.#cluster.propose({
      type: 'resize_volume',
      volume: volume.id,
      size_bytes,
      expected: volume.size_bytes,
    })
    return this.#find(name)
  }

  /** `force`: also while something may know it by its name. */
  async rename(name: string, wanted: string, force: boolean): Promise<VolumeView> {
    const state = await this.#cluster.state()
    const volume = findVolume(state, name)
    const to = checkName('volume', wanted)
    refuseTaken(state, to)
    if (!force) refuseKnown(state, volume, to)
    await this.#cluster.propose({ type: 'rename_volume', volume: volume.id, name: to })
    return this.#find(to)
  }

  async delete(name: string): Promise<void> {
    const state = await this.#cluster.state()
    const volume = findVolume(state, name)
    refuseIfAttached(state, volume)
    await this.#cluster.propose({ type: 'delete_volume', volume: volume.id })
  }

  async #find(name: string): Promise<VolumeView> {
    const state = await this.#cluster.state()
    return volumeView(state, findVolume(state, name), null, this.#presenceOf)
  }
}

export function findVolume(state: ClusterState, name: string): VolumeRecord {
  const volume = state.volumes.find(one => isActive(one) && one.name === name)
  if (volume) return volume
  throw new ShoalError('not_found', `there is no volume named ${name}`, {
    next: 'shoal volume list names them all',
  })
}

function refuseTaken(state: ClusterState, name: string): void {
  if (!state.volumes.some(volume => isActive(volume) && volume.name === name)) return
  throw new ShoalError('exists', `there is a volume named ${name} already`, {
    next: `choose another name, or see: shoal volume show ${name}`,
  })
}

/**
 * NBD CLIENTS KNOW A VOLUME BY ITS NAME ALONE, and connect again by themselves: one that has the old name
 * would write what it keeps in memory into whichever volume is called so by then. Mounts by
 * /dev/shoal/NAME find that one at the next boot.
 */
function refuseKnown(state: ClusterState, volume: VolumeRecord, to: string): void {
  const { id, name, attachment } = volume
  const byForce = `shoal volume rename ${name} ${to} --force`
  if (attachment && attachment.via !== 'export') {
    const holder = peerName(state, attachment.peer)
    throw new ShoalError('busy', `${name} is attached on ${holder}`, {
      why: `what is mounted as /dev/shoal/${name} there, as by /etc/fstab, would find nothing, or a new volume of that name`,
      next: `unmount it, then on ${holder}: shoal detach ${name}; or, if nothing knows it by that name: ${byForce}`,
    })
  }
  const found = state.exports.find(one => one.volume === id)
  if (!found) return
  const holder = peerName(state, found.peer)
  throw new ShoalError('busy', `${name} is exported on ${holder}`, {
    why:
      `its NBD clients would ask for ${name} when they connect again, also after a restart of ` +
      `${holder}, and get a new volume of that name, or none`,
    next:
      `end them, then on ${holder}: shoal export delete ${found.id}; or, if they are given the ` +
      `new name at once: ${byForce}`,
  })
}

function checkSize(size: number): number {
  if (size > 0 && size <= sizeBytesMax && size % alignBytes === 0) return size
  const rounded = Math.max(1, Math.ceil(size / 2 ** 20)) * 2 ** 20
  throw new ShoalError('bad_request', `${size} bytes cannot be the size of a volume`, {
    why: `a size is a multiple of ${formatSize(alignBytes)}, at most ${formatSize(sizeBytesMax)}`,
    next: `for example ${formatSize(Math.min(rounded, sizeBytesMax))}`,
  })
}

function choosePolicy(state: ClusterState, wanted: string | null) {
  const name = wanted ?? 'default'
  const policy = state.policies.find(one => one.name === name)
  if (policy) return policy
  throw new ShoalError('not_found', `there is no policy named ${name}`, {
    next:
      state.policies.length === 0
        ? `create one: shoal policy create ${name} --copies 3`
        : `choose from ${state.policies.map(one => one.name).join(', ')}`,
  })
}

function anotherLoss(name: string): ShoalError {
  return new ShoalError('conflict', `what ${name} would lose is not what was shown`, {
    why: 'copies went away or came back meanwhile; nothing was changed',
    next: `look again: shoal volume recover ${name}`,
  })
}
