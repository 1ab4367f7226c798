// Keeps the cluster file of a running task in the cluster state, so that any voter can continue the task. The
// file has secrets, and is therefore encrypted with a key that only voters have.
import { gunzipSync, gzipSync } from 'node:zlib'
import type { FileRequest } from '../../api/routes/cluster-file.ts'
import { ShoalError } from '../../common/errors.ts'
import type { Caller } from '../../common/roles.ts'
import { formatSize } from '../../common/units.ts'
import type { DocumentWrite } from '../../data/command.ts'
import { Collection } from '../../data/documents.ts'
import type { ClusterState } from '../../data/state.ts'
import { decrypt, encrypt, type Secrets } from '../../services/credentials/secrets.ts'

/** The characters of one part, which must fit into a document. */
const partLength = 60_000
/** The most parts of one file. Each tenant can run a task, and all of them share the room for documents. */
const partsMax = { cluster: 8, tenant: 1 }

/** The parts of the encrypted files, by `TASK/POSITION`. */
const parts = new Collection<string>('apply-file')

/** What a task needs in order to apply a file. */
export interface StoredFile {
  caller: Caller
  request: FileRequest
  /** The risky changes that the caller has confirmed. */
  accepted: string[]
}

/**
 * Returns the function that gives the writes which store the file of the task `id`.
 * @throws ShoalError `too_large`.
 */
export async function fileWrites(secrets: Secrets, id: string, file: StoredFile) {
  const text = encrypt(await secrets.derive('cluster file'), gzipSync(JSON.stringify(file)))
  const most = file.caller.prefix === null ? partsMax.cluster : partsMax.tenant
  if (text.length > most * partLength) {
    const size = formatSize((most * partLength * 3) / 4)
    throw new ShoalError('too_large', `the file exceeds ${size} even when it is compressed`, {
      next: 'divide it, and apply the parts one after the other',
    })
  }
  const pieces = text.match(new RegExp(`.{1,${partLength}}`, 'g'))!
  return (state: ClusterState): DocumentWrite[] =>
    pieces.map((piece, at) => parts.write(state, `${id}/${at}`, piece))
}

/** Returns the file of the task `id`. @throws ShoalError `conflict` if its key has been replaced. */
export async function readFile(secrets: Secrets, state: ClusterState, id: string) {
  const text = namesOf(state, id).map(name => parts.get(state, name))
  const packed = decrypt(await secrets.derive('cluster file'), text.join(''))
  if (packed) return JSON.parse(gunzipSync(packed).toString()) as StoredFile
  throw new ShoalError('conflict', 'the authority of the cluster was replaced meanwhile', {
    next: 'apply the file again',
  })
}

/** Returns the writes that delete the file of the task `id`. */
export function fileDeletion(state: ClusterState, id: string): DocumentWrite[] {
  return namesOf(state, id).map(name => parts.write(state, name, undefined))
}

function namesOf(state: ClusterState, id: string): string[] {
  const names = Array.from({ length: partsMax.cluster }, (_, at) => `${id}/${at}`)
  return names.filter(name => parts.get(state, name) !== undefined)
}
