// Keeps a command that shows a secret only once from losing it when the command is repeated. A shell empties
// the file of `> FILE` before the command starts, so only the command itself can keep a secret in a file.
import { fstatSync } from 'node:fs'
import { chown, realpath, stat } from 'node:fs/promises'
import { ShoalError } from '../common/errors.ts'
import { replaceFile } from '../common/os/replace-file.ts'

/** Returns whether standard output is a file that holds nothing, as after `> FILE`. */
export function isOutputEmptied(): boolean {
  const output = fstatSync(process.stdout.fd)
  return output.isFile() && output.size === 0
}

/** Returns whether a program or a file receives standard output, unlike a terminal or /dev/null. */
export function isOutputCaptured(): boolean {
  return !fstatSync(process.stdout.fd).isCharacterDevice()
}

/** Returns the error of a repeated creation of `what`, whose caller expects the secret in the output. */
export function secretMissingError(what: string, next: string): ShoalError {
  return new ShoalError('exists', `${what} already exists, and its secret cannot be shown again`, {
    why: 'the file or the program that receives this output would get no secret',
    next,
  })
}

/**
 * Writes a secret to the file `path` in one step. A new file is private, and an existing one keeps its owner
 * and its mode.
 * @throws ShoalError `usage` if `path` is no regular file; `io`.
 */
export async function saveSecret(path: string, secret: string): Promise<void> {
  const old = await stat(path).catch(() => undefined)
  if (old && !old.isFile()) throw new ShoalError('usage', `${path} is no regular file`)
  try {
    const file = old ? await realpath(path) : path
    await replaceFile(file, `${secret}\n`, 0o600)
    if (old && process.getuid!() === 0) await chown(file, old.uid, old.gid)
  } catch (thrown) {
    throw new ShoalError('io', `cannot write ${path}`, {
      why: (thrown as Error).message,
      next: 'check the path and its permissions',
    })
  }
}
