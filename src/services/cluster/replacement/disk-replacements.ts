// Implements `shoal disk replace`: it plans the replacement of a disk, and starts its task. The request must
// reach the disk's peer, which alone can examine the new drive.

import { requireConfirmation } from '../../../common/confirmation.ts'
import { isDriveLabel } from '../../../common/drive-labels.ts'
import { ShoalError } from '../../../common/errors.ts'
import { isLogLabel } from '../../../common/log-labels.ts'
import { formatSize } from '../../../common/units.ts'
import { availableDisks } from '../../../data/presence.ts'
import { type ClusterState, type DiskRecord, peerName } from '../../../data/state.ts'
import { newTaskId, startTask, tasksOfKind } from '../../../state/documents/tasks.ts'
import { countReplicas } from '../../../state/holdings.ts'
import type { PlacementService } from '../planning/placement-service.ts'
import { applyChange } from '../planning/topology-change.ts'
import type { DiskReplacement, DiskTaskContext, Successor } from './disk-task.ts'

/** A new disk with less than this share of the old one's size needs a confirmation. */
const sizeShareMin = 0.9

/** A request. `confirm` must repeat the `confirmation` of the plan, if that has one. */
export interface NewDiskReplacement extends Successor {
  confirm?: string | undefined
  dry_run: boolean
}

/** The service that starts the replacements of disks. */
export class DiskReplacements {
  readonly #context: DiskTaskContext
  readonly #placement: PlacementService

  constructor(context: DiskTaskContext, placement: PlacementService) {
    this.#context = context
    this.#placement = placement
  }

  /**
   * Starts to replace the disk `id` of this peer, and returns its plan. A dry run has no `task`.
   * @throws ShoalError `busy` if that is being done; `confirmation_required`; the errors of adding the new
   *   disk, and of removing a failed one.
   */
  async begin(id: number, request: NewDiskReplacement) {
    const { confirm, dry_run, ...successor } = request
    const { cluster, examined } = this.#context
    const { data, ...plan } = await this.#plan(id, successor)
    if (dry_run) return { ...plan, task: null }
    requireConfirmation(plan, confirm)
    const task = newTaskId(`replace-disk-${id}`)
    examined.add(task)
    await cluster.change(state => {
      this.#check(state, id)
      const title = `the replacement of disk ${id}`
      return startTask(state, {
        id: task,
        kind: { name: 'replace_disk' },
        title,
        data,
        peer: data.peer,
        destinations: [],
      })
    })
    return { ...plan, task }
  }

  async #plan(id: number, wanted: Successor) {
    const { cluster, disks, seen } = this.#context
    const state = await cluster.state()
    const old = this.#check(state, id)
    // At the old path, the disk keeps its settings by itself.
    const isEncrypted = old.key !== null && wanted.path !== old.path
    const successor = { ...wanted, ...(isEncrypted && { encrypt: true }) }
    const addition = await disks.additions.plan(successor)
    const isInPlace = addition.type === 'disk_rebuild'
    if (isInPlace && !addition.disks.includes(id)) {
      throw new ShoalError(
        'conflict',
        `${successor.path} is the path of disk ${addition.disks[0]}`,
        {
          next: 'replace that disk, or name the drive by its link in /dev/disk/by-id',
        },
      )
    }
    const has_failed = !availableDisks(state, await seen()).has(id)
    // The new disk will take the replicas, so only the loss of data is an obstacle.
    if (has_failed && !isInPlace)
      await disks.checkRemoval(id, { force: true, allow_degraded: true })
    const self = peerName(state, old.peer)
    const outcome = (now: ClusterState) => {
      const added = applyChange(now, addition, self)
      const retirement = { type: 'disk_state', disk: id, state: 'out' } as const
      return isInPlace ? added : applyChange(added, retirement, self)
    }
    const forecast = await this.#placement.previewOutcome(outcome, null)
    const data: DiskReplacement = {
      old: id,
      peer: old.peer,
      successor,
      rebuilds: isInPlace ? old.store : null,
      has_failed,
      was_draining: old.state === 'draining',
      replicas: countReplicas(state)(id).pgs,
      labels: isInPlace
        ? []
        : old.labels.filter(label => !isDriveLabel(label) && !isLogLabel(label)),
      known: state.disks.filter(one => one.peer === old.peer).map(one => one.id),
    }
    const risks = [...shrinkage(old, addition.size), ...forecast.risks.map(one => one.message)]
    const wiped = await disks.checks.describeWiped(successor)
    const effects = [
      ...wiped.map(one => `destroy the contents of ${one}`),
      ...effectsOf(data, self),
      ...risks,
    ]
    const isRisky = (has_failed && !isInPlace) || risks.length > 0
    const confirmation = successor.wipe ? successor.path : isRisky ? String(id) : null
    return { data, effects, confirmation, forecast }
  }

  #check(state: ClusterState, id: number) {
    const old = state.disks.find(one => one.id === id)
    if (!old || old.state === 'out') {
      throw new ShoalError(
        'not_found',
        `disk ${id} ${old ? 'is being removed' : 'does not exist'}`,
        {
          next: 'list the disks: shoal disk list',
        },
      )
    }
    if (old.peer !== this.#context.selfId()) {
      throw new ShoalError('bad_request', `disk ${id} is not on this peer`, {
        next: `add --peer ${peerName(state, old.peer)}`,
      })
    }
    const running = tasksOfKind<DiskReplacement>(state, 'replace_disk').find(
      one => one.data.old === id,
    )
    if (!running) return old
    throw new ShoalError('busy', `disk ${id} is being replaced already`, {
      next: `shoal task show ${running.id}`,
      data: { task: running.id },
    })
  }
}

/** Returns the risk that the new drive of `size` bytes is the wrong one, or leaves the pool too small. */
function shrinkage(old: DiskRecord, size = old.size_bytes): string[] {
  if (size >= old.size_bytes * sizeShareMin) return []
  const sizes = `${formatSize(size)} instead of ${formatSize(old.size_bytes)}`
  return [`shrink the pool, because the new drive has only ${sizes}`]
}

function effectsOf({ old, successor, rebuilds, has_failed }: DiskReplacement, peer: string) {
  const drive = `${successor.path} on ${peer}`
  if (rebuilds !== null) return [`rebuild disk ${old} on the blank drive ${drive}`]
  return [
    `add ${drive} as a new ${successor.encrypt ? 'encrypted ' : ''}disk`,
    has_failed
      ? `permanently remove the failed disk ${old}, and rebuild its data from the other replicas`
      : `move the data of disk ${old} to the other disks, and then remove disk ${old}`,
  ]
}
