// Searches the files of a demo cluster for data that should be encrypted.
import { readdirSync, readFileSync } from 'node:fs'
import { join } from 'node:path'

/** Returns a piece of what qemu-io writes with the pattern `byte`. */
export function patternOf(byte: number): Buffer {
  return Buffer.alloc(256, byte)
}

/** Returns the regular files below `dir` that contain any of `needles`. */
export function filesWith(dir: string, ...needles: (Buffer | string)[]): string[] {
  const files = readdirSync(dir, { recursive: true, withFileTypes: true }).filter(one =>
    one.isFile(),
  )
  return files
    .map(file => join(file.parentPath, file.name))
    .filter(path => {
      const content = contentOf(path)
      return needles.some(needle => content.includes(needle))
    })
}

/** A running peer may delete a file after it was listed, such as the old key after a rotation. */
function contentOf(path: string): Buffer {
  try {
    return readFileSync(path)
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code === 'ENOENT') return Buffer.alloc(0)
    throw error
  }
}

/** Returns the key of a recovery file in the forms in which it could leak. */
export function formsOfKey(path: string): (Buffer | string)[] {
  const text = readFileSync(path, 'utf8').trim().split(' ').at(-1)!
  const bytes = Buffer.from(text, 'base64url').subarray(0, 64)
  return [text, bytes, bytes.toString('hex')]
}
