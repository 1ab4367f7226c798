// Writes and reads the file that holds a cluster key (docs/internals/formats/peer.md). The command
// generates the key itself and saves it first, so no key is ever in use without a recovery file.

import { createHash, randomBytes } from 'node:crypto'
import { open, rm } from 'node:fs/promises'
import { dirname, resolve } from 'node:path'
import { Flags } from '@oclif/core'
import type { ApiClient } from '../api/client.ts'
import { ShoalError, toShoalError } from '../common/errors.ts'
import { readTextStream } from '../common/os/bounded-input.ts'
import { shellQuote } from '../common/text/shell-quote.ts'

/** The flag of `key create` and `key rotate` that names the new recovery file. */
export const newRecoveryFileFlag = Flags.string({
  required: true,
  description: 'the file to create for the new key',
  helpValue: 'FILE',
})

/** What the operator has to do with a new recovery file. */
export const recoveryFileAdvice =
  'next: move that file to a safe place outside the cluster. If the directories of all peers are ' +
  'lost, encrypted data cannot be recovered without it'

/**
 * Generates a cluster key, saves it in a new file, and makes it replace the key with the ID `replaces`.
 * @throws ShoalError `exists` or `io` for the file, or the error of the API.
 */
export async function setClusterKey(api: ApiClient, path: string, replaces: string | null) {
  const { name } = await api.call('cluster.show')
  const secret = randomBytes(64)
  const id = createHash('sha256').update('shoal-key-id').update(secret).digest().subarray(0, 8)
  const key =
    `# The key ${id.toString('hex')} of the Shoal cluster ${name}. Keep it secret, and keep it safe.\n` +
    `shoal-cluster-key-1 ${Buffer.concat([secret, id]).toString('base64url')}\n`
  await createPrivateFile(path, key).catch(thrown => {
    throw fileError('create', path, thrown)
  })
  return api.call('key.set', { body: { key, replaces } }).catch(async thrown => {
    const { code, message, why, status } = toShoalError(thrown)
    if (status < 500) await rm(path)
    if (status < 500) throw thrown
    const next = `keep ${path} if shoal key list shows the key ${id.toString('hex')}; otherwise delete it, and repeat the command`
    throw new ShoalError(code, message, { why, next })
  })
}

/**
 * Durably creates a file that only its owner can read. It fails with `EEXIST` rather than overwrite one.
 * @throws ShoalError `refused` if the file system ignores the mode, as FAT and SMB mounts usually do.
 */
export async function createPrivateFile(path: string, text: string): Promise<void> {
  const file = await open(path, 'wx', 0o600)
  try {
    if (((await file.stat()).mode & 0o077) !== 0) {
      await rm(path)
      throw new ShoalError('refused', `other users could read ${path}`, {
        why: 'its file system does not keep the permissions of a file',
        next: 'choose a local directory, or mount that file system with umask=077 (FAT) or file_mode=0600 (SMB)',
      })
    }
    await file.writeFile(text)
    await file.sync()
  } finally {
    await file.close()
  }
  const directory = await open(dirname(resolve(path)), 'r')
  await directory.sync().finally(() => directory.close())
}

/**
 * Returns the content of a recovery file, which may be a pipe.
 * @throws ShoalError `not_found` or `io`; `refused` if other users may read it; `bad_request` if it is
 *   too large.
 */
export async function readRecoveryFile(path: string): Promise<string> {
  const fail = (thrown: unknown) => Promise.reject(fileError('read', path, thrown))
  const file = await open(path, 'r').catch(fail)
  try {
    const stats = await file.stat()
    if (stats.isFile() && (stats.mode & 0o077) !== 0) {
      throw new ShoalError('refused', `other users can access the recovery file ${path}`, {
        next: `chmod 600 ${shellQuote(path)}; if they may have read it, afterwards: shoal key rotate --recovery-file FILE`,
      })
    }
    return await readTextStream(file.createReadStream(), path, 'key').catch(fail)
  } finally {
    await file.close()
  }
}

function fileError(action: string, path: string, thrown: unknown): ShoalError {
  if (thrown instanceof ShoalError) return thrown
  const { code, message } = thrown as NodeJS.ErrnoException
  if (code === 'EEXIST') {
    const next = 'choose another name; a recovery file is never overwritten'
    return new ShoalError('exists', `${path} already exists`, { next })
  }
  const kind = code === 'ENOENT' ? 'not_found' : 'io'
  const details = { why: message, next: 'check the path and its permissions' }
  return new ShoalError(kind, `cannot ${action} the recovery file ${path}`, details)
}
