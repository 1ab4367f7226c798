// The pure part of a drill: where its writers write, which disks must have their writes, and how many of
// those a replica has lost (docs/internals/qualify.md).
import type { Static } from 'typebox'
import type { ClusterState } from '../../data/state.ts'
import type { TallySchema } from './schemas.ts'
import { type Found, findScratchVolume } from './workload.ts'

/** The number of blocks at the start of each extent that a writer of the drill uses. */
export const regionBlocks = 16

/**
 * The result of comparing the blocks on a disk or volume with the writes that a drill has had
 * acknowledged.
 */
export type Tally = Static<typeof TallySchema>

/** Where the scratch volumes of a drill are stored at its start. */
export interface DrillPlan {
  cluster: string
  policy: number
  extentBytes: number
  /** The members of each PG. */
  members: number[][]
  /** The volumes of all writers, with the PG index of each extent. */
  volumes: { name: string; id: number; pgs: number[] }[]
}

/** Plans a drill on the scratch volumes `names`, which share a policy. Throws like `findScratchVolume`. */
export function planDrill(state: ClusterState, names: readonly string[]): DrillPlan {
  const scratch = names.map(name => findScratchVolume(state, name))
  const policy = state.policies.find(one => one.id === scratch[0]!.volume.policy)!
  return {
    cluster: state.cluster_id.replaceAll('-', ''),
    policy: policy.id,
    extentBytes: scratch[0]!.extentBytes,
    members: policy.pgs.map(pg => pg.members),
    volumes: scratch.map(({ volume: { name, id }, pgs }) => ({
      name,
      id,
      pgs: pgs.map(pg => pg.index),
    })),
  }
}

/**
 * Returns a text that changes before a store serves again after it was closed (protocol.md, rule 30). It
 * also changes while the store is written (rule 58).
 */
export function sessionOf(disk: { store: string; store_session: number }): string {
  return `${disk.store} ${disk.store_session}`
}

/**
 * Returns the disks that are in sync in all of their PGs. If `state` is current, they have acknowledged
 * every write that completed before it was read (rule Q2).
 */
export function disksInSync(plan: DrillPlan, state: ClusterState): ClusterState['disks'] {
  const pgs = state.policies.find(one => one.id === plan.policy)?.pgs ?? []
  // After a split, the plan no longer names the PG of each extent.
  if (pgs.length !== plan.members.length) return []
  const evicted = new Set(
    plan.members.flatMap((disks, index) => disks.filter(id => !pgs[index]!.in_sync.includes(id))),
  )
  return state.disks.filter(disk => !evicted.has(disk.id))
}

/**
 * Compares slots with the writes from 1 to `acknowledged`. Write `n` went to slot `(n - 1) % slots`, and a
 * later write to that slot is as good.
 * @param found What each slot holds, or undefined if it is stored elsewhere.
 */
export function countLost(found: readonly (Found | undefined)[], acknowledged: number): Tally {
  const tally = { blocks: 0, lost: 0 }
  for (const [slot, sequence] of found.entries()) {
    if (sequence === undefined || slot >= acknowledged) continue
    const last = acknowledged - ((acknowledged - 1 - slot) % found.length)
    tally.blocks++
    if (sequence === null || sequence < last) tally.lost++
  }
  return tally
}

/** Arranges the blocks of each extent, of which a disk has only some, in the order of the slots. */
export function inSlotOrder(extents: readonly (readonly Found[] | null)[]): (Found | undefined)[] {
  return Array.from(
    { length: extents.length * regionBlocks },
    (_, slot) => extents[slot % extents.length]?.[Math.floor(slot / extents.length)],
  )
}
