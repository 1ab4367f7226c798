// The periodic verification that every new target gets. A backup checks only that the objects of the earlier
// ones exist, so without it a restore would be the first to find damage.
import type { Command } from '../../../../data/command.ts'
import type { ClusterState, VerifySchedule } from '../../../../data/state.ts'
import { defaultVerifications } from '../../../../state/documents/backup-records.ts'

/** A provider may charge for each download, so the passes are a month apart. `limit` is in bytes per second. */
export const defaultVerification: VerifySchedule = {
  every_ms: 30 * 86_400_000,
  limit: 50 * 2 ** 20,
  restores: false,
}

/** Returns the commands that start it. They follow the one that adds `target`, in the same batch. */
export function startDefaultVerification(state: ClusterState, target: string): Command[] {
  const change = { step: 'schedule', schedule: defaultVerification } as const
  return [{ type: 'change_verification', target, change }, markDefault(state, target, true)]
}

/** Returns the command that records whether `target` has the default verification. */
export function markDefault(state: ClusterState, target: string, isDefault: boolean): Command {
  const write = defaultVerifications.write(state, target, isDefault || undefined)
  return { type: 'write_documents', writes: [write] }
}
