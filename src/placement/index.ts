// What other folders may use of the placement.

export { PlacementError, type PlacementErrorCode } from './errors.ts'
export { choosePgCount } from './input/policy.ts'
export { rowsOf } from './input/table-json.ts'
export { HOLE } from './limits.ts'
export { extentHash, lineageSeed, pgOf, pgOfExtent } from './lookup/pg-hash.ts'
export { positionOf, shardAt } from './lookup/shard-rotation.ts'
export {
  type Batch,
  nextBatch,
  nextBatchInTurns,
  type PgNow,
  type PolicyNow,
  planningBase,
  type RowChange,
  type StepLimits,
} from './migration/batch.ts'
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
export { slowDisks } from './reports/slow-disks.ts'
export { type TreeNode, treeOf } from './reports/tree-view.ts'
export { type FillFactor, nextFillFactors } from './shares/fill-factors.ts'
export { placesIn } from './tree/max-members.ts'
export type * from './types.ts'
