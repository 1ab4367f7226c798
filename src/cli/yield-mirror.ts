// Lets this side of a mirror yield to the other primary, for `shoal mirror demote --force` and its older name.
import type { ApiClient } from '../api/client.ts'
import { type ConfirmValues, confirm } from './confirm.ts'
import { followMirror } from './follow-job.ts'

/** Has the loss of the diverged changes confirmed, and returns the mirror and the note for the operator. */
export async function yieldMirror(
  api: ApiClient,
  name: string,
  flags: ConfirmValues & { json: boolean },
) {
  const params = { name }
  const { state, partner } = await api.call('mirror.show', { params })
  const action = `set aside the changes of mirror ${name} in this cluster, and follow cluster ${partner}`
  if (state === 'diverged') await confirm(action, name, flags)
  await api.call('mirror.resync', { params })
  const mirror = await followMirror(api, name, flags.json, one => one.role !== 'yielding')
  const note = `any diverged data is in the snapshots named diverged-TIME: shoal snapshot list ${mirror.volumes[0]}`
  return { mirror, note }
}
