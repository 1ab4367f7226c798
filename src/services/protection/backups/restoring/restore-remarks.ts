// What the task that restores all volumes of a target notes about single volumes. Its record has room
// for only a few, and each restore has a task of its own with the whole outcome.

import type { ClusterState } from '../../../../data/state.ts'
import type { Write } from '../../../../data/transaction.ts'
import { type TaskRecord, taskRecords } from '../../../../state/documents/tasks.ts'

const remarksMax = 32
const textLengthMax = 400

/** Texts by the name of a volume. */
export type Remarks = Record<'errors' | 'warnings', Record<string, string>>

/** Returns `remarks` with one more, if there is room. */
export function withRemark<T extends Remarks>(
  remarks: T,
  kind: keyof Remarks,
  volume: string,
  text: string,
): T {
  if (Object.keys(remarks[kind]).length >= remarksMax) return remarks
  const shortened = text.slice(0, textLengthMax).toWellFormed()
  return { ...remarks, [kind]: { ...remarks[kind], [volume]: shortened } }
}

/** Returns the write that adds a remark to the task `id`, unless that has ended. */
export function noteRemark(
  state: ClusterState,
  id: string,
  kind: keyof Remarks,
  volume: string,
  text: string,
): Write[] {
  const task = taskRecords.get(state, id) as TaskRecord<Remarks> | undefined
  if (!task) return []
  return [
    taskRecords.write(state, id, { ...task, data: withRemark(task.data, kind, volume, text) }),
  ]
}
