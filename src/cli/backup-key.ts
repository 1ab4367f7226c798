// The flags that choose the key of a backup target. The command generates a new key itself and saves it
// first, so no key is ever in use without a file.
import { realpath } from 'node:fs/promises'
import { dirname } from 'node:path'
import { Flags, type Interfaces } from '@oclif/core'
import { newAgeIdentity } from '../common/age-identity.ts'
import { ShoalError, toShoalError } from '../common/errors.ts'
import { shellQuote } from '../common/text/shell-quote.ts'
import { createPrivateFile } from './recovery-file.ts'
import { readFlagFile } from './server-address.ts'

/** The flags that `withBackupKey` reads. */
export const backupKeyFlags = {
  'new-key-file': Flags.string({
    description: 'create a key that encrypts and signs the backups, and save it in this file',
    helpValue: 'PATH',
    exclusive: ['key-file', 'no-encrypt'],
  }),
  'key-file': Flags.string({
    description: 'use the key in this file, from --new-key-file or age-keygen',
    helpValue: 'PATH',
    exclusive: ['no-encrypt'],
  }),
  'no-encrypt': Flags.boolean({
    description: 'use no key, so that anyone with access to the place can read and forge backups',
  }),
}

/** The parsed values of `backupKeyFlags`. */
export type KeyFlags = Omit<Interfaces.InferredFlags<typeof backupKeyFlags>, 'json'>

/** Returns what the operator has to do with the new key file `path`. */
export function backupKeyAdvice(path: string): string {
  return `next: copy ${path} to a safe place outside the cluster. If the cluster is lost, no backup can be restored without it`
}

/**
 * Calls `send` with the fields of a request for the key that the flags choose.
 * @throws ShoalError `exists` or `io` for a new file, and the errors of `send`.
 */
export async function withBackupKey<T>(
  flags: KeyFlags,
  target: { name: string; url: string | undefined },
  send: (fields: { key: string | null; encrypt?: boolean }) => Promise<T>,
): Promise<T> {
  const { 'key-file': existing, 'new-key-file': path } = flags
  if (existing !== undefined) return send({ key: readFlagFile('--key-file', existing) })
  if (path === undefined) return send({ key: null, ...(flags['no-encrypt'] && { encrypt: false }) })
  if (target.url?.startsWith('file://'))
    await refuseKeyInside(target.url.slice('file://'.length), path)
  const key = `# The key of the Shoal backup target ${JSON.stringify(target.name)}. Keep it secret, and keep it safe.\n${newAgeIdentity()}\n`
  const reuse = `--key-file ${shellQuote(path)}`
  await createPrivateFile(path, key).catch(thrown => {
    if (thrown instanceof ShoalError) throw thrown
    const { code, message } = thrown as NodeJS.ErrnoException
    if (code === 'EEXIST') {
      const next = `choose another name, or use the key in that file: ${reuse}`
      throw new ShoalError('exists', `${path} already exists`, { next })
    }
    const details = { why: message, next: 'check the path and its permissions' }
    throw new ShoalError('io', `cannot create the key file ${path}`, details)
  })
  // The file stays after a failure, because the request may have marked the place with this key.
  return send({ key }).catch(thrown => {
    const { code, message, why, next, data } = toShoalError(thrown)
    const advice = [
      next,
      `the new key in ${path} opens no earlier backup; to try again with it, use ${reuse}`,
    ].filter(Boolean)
    throw new ShoalError(code, message, { why, next: advice.join('; '), data })
  })
}

async function refuseKeyInside(directory: string, path: string): Promise<void> {
  const [place, parent] = await Promise.all(
    [directory, dirname(path)].map(one => realpath(one).catch(() => null)),
  )
  if (place === null || parent === null || !`${parent}/`.startsWith(`${place}/`)) return
  throw new ShoalError('usage', `${path} would lie in the target itself`, {
    why: 'anyone who can read the backups would also have their key',
    next: 'choose a file outside that directory',
  })
}
