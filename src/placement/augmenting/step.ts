// Applies the steps of an augmenting path or a cycle to the working table atomically. Every search
// in this folder commits its result through it.
import type { WorkingTable } from '../assignment/working-table.ts'

/** A move of the member in slot `at` to disk `to`. */
export interface Step {
  readonly at: number
  readonly to: number
}

/**
 * Applies all steps or none. Returns -1 on success, or else the slot whose move is not allowed.
 *
 * All slots are vacated before any is filled, because a PG can occur twice in a path and only the
 * final row shows whether it meets the constraints.
 */
export function applySteps(table: WorkingTable, steps: readonly Step[]): number {
  const from = steps.map(({ at }) => table.take(at))
  for (let i = 0; i < steps.length; i++) {
    const { at, to } = steps[i]
    if (!table.hasRoom(Math.floor(at / table.width), to, -1)) {
      for (let done = 0; done < i; done++) table.take(steps[done].at)
      steps.forEach((step, back) => {
        table.put(step.at, from[back])
      })
      return at
    }
    table.put(at, to)
  }
  return -1
}
