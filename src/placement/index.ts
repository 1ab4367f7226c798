// The public interface of placement, which computes the disks of every PG and the batches that move
// the cluster there (docs/internals/placement.md). Other folders import only this file.

export { PlacementError, type PlacementErrorCode } from './errors.ts'
export { choosePgCount } from './input/policy.ts'
export { rowsOf } from './input/table-json.ts'
export { impliedDomain } from './input/topology.ts'
export { HOLE } from './limits.ts'
export { extentHash, pgOf, pgOfExtent, volumeSeed } from './lookup/pg-hash.ts'
export { positionOf, shardAt } from './lookup/shard-rotation.ts'
export {
  type Batch,
  type BatchLimits,
  type CurrentPg,
  nextBatch,
  nextBatchAsync,
  type PendingCopy,
  type PolicyMigration,
  planningBase,
  type RowChange,
  type SpaceBudget,
} from './migration/batch.ts'
export { chooseRetained } from './migration/leaving-members.ts'
export { type PlanInput, plan, planTables } from './plan.ts'
export { capacityOffLoop, planOffLoop } from './plan-worker.ts'
export {
  CAPACITY_DEFAULTS,
  type CapacityInput,
  type CapacityOptions,
  type CapacityOutput,
  capacityOf,
  type PolicyOutput,
  planCapacity,
} from './reports/capacity.ts'
export { type Tolerance, toleranceIn } from './reports/fault-tolerance.ts'
export { slowDisks } from './reports/slow-disks.ts'
export { type TreeNode, treeOf } from './reports/tree-view.ts'
export { type DiskShares, diskSharesIn } from './shares/disk-shares.ts'
export { type FillFactor, nextFillFactors } from './shares/fill-factors.ts'
export { maxMembersIn } from './tree/max-members.ts'
export type * from './types.ts'
