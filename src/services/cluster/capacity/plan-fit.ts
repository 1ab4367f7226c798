// Predicts whether the data movement of a planned change fits on the disks. `PlacementService` adds
// the warnings to the plan that a dry run or the change itself prints.
import { type ClusterState, isNewMember } from '../../../data/state.ts'
import type { PlanWarning, PolicyOutput } from '../../../placement/index.ts'
import { type DiskSpaces, movementFullRatio, roomOf } from './disk-space.ts'
import { addTo, ReplicaSizes } from './replica-sizes.ts'

/**
 * Returns a `no_space` warning for each policy that would move data to a disk that ends up beyond
 * the threshold. `planned` names policies by ID, and so does each warning's subject. A disk without
 * a report is assumed to have room.
 */
export function noSpaceWarnings(
  state: ClusterState,
  planned: readonly PolicyOutput[],
  spaces: DiskSpaces,
): PlanWarning[] {
  const sizes = new ReplicaSizes(state, spaces)
  const added = new Map<number, number>()
  const receivers = planned.map(({ name, table }) => {
    const policy = Number(name)
    const disks = new Set<number>()
    for (const pg of state.policies.find(one => one.id === policy)?.pgs ?? []) {
      const bytes = sizes.of(policy)
      const before = pg.members.filter(disk => !isNewMember(pg, disk))
      const after = (table[pg.index] ?? []).flatMap(disk => (disk === null ? [] : [Number(disk)]))
      for (const disk of before) addTo(added, disk, -bytes)
      for (const disk of after) addTo(added, disk, bytes)
      for (const disk of after) if (bytes > 0 && !before.includes(disk)) disks.add(disk)
    }
    return [...disks].sort((a, b) => a - b)
  })
  const overflows = (disk: number) =>
    spaces.has(disk) && added.get(disk)! > roomOf(spaces.get(disk)!)
  return planned.flatMap(({ name }, i) => {
    const [first, ...others] = receivers[i]!.filter(overflows)
    if (first === undefined) return []
    const disks = `disk ${first}${others.length > 0 ? ` and ${others.length} more` : ''}`
    const message =
      `the data will not fit: it would fill ${disks} beyond ${100 * movementFullRatio} %, ` +
      'where the movement stops until there is more space'
    return [{ code: 'no_space' as const, message, subject: name }]
  })
}
