// Keeps a mirror from storing an encrypted volume unencrypted on its other side, unless the operator has
// accepted that. A volume can be encrypted after its mirror was created, so each transfer checks it.
import { ShoalError } from '../../../common/errors.ts'
import type { Command } from '../../../data/command.ts'
import { Collection } from '../../../data/documents.ts'
import { type ClusterState, isEncrypted, type MirrorRecord } from '../../../data/state.ts'
import { volumeById } from '../../../state/sites.ts'
import type { ReplicaReport } from './partner.ts'

/** The mirrors that have `--decrypt`, by the ID of their first volume. */
const decrypting = new Collection<true>('mirror-decrypt')

/** Returns the command that records whether the mirror of `volumes` may have unencrypted copies. */
export function setDecrypt(state: ClusterState, volumes: number[], decrypt: boolean): Command {
  const write = decrypting.write(state, `${volumes[0]}`, decrypt || undefined, volumes[0])
  return { type: 'write_documents', writes: [write] }
}

/** Returns whether the operator has accepted unencrypted copies for a mirror. */
export function mayDecrypt(
  state: ClusterState,
  { volumes }: Pick<MirrorRecord, 'volumes'>,
): boolean {
  return decrypting.get(state, `${volumes[0]}`) === true
}

/** @throws ShoalError `refused` if the side that has sent `report` would store encrypted data unencrypted. */
export function refusePlainCopies(
  state: ClusterState,
  { name, volumes, partner_name }: MirrorRecord,
  report: ReplicaReport,
): void {
  if (mayDecrypt(state, { volumes })) return
  const exposed = volumes
    .map(id => volumeById(state, id))
    .find((volume, index) => isEncrypted(volume) && report.encrypted?.[index] === false)
  if (!exposed) return
  const message = `${exposed.name} is encrypted, but its copy in cluster ${partner_name} is not`
  throw new ShoalError('refused', message, {
    next: `delete the mirror on both sides with its copies, and create it again; or, to accept that: shoal mirror set ${name} --decrypt`,
  })
}
