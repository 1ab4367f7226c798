// Protects the file that a flag names for a command's output. A mistyped path must not destroy other content.
import { stat } from 'node:fs/promises'
import { ShoalError } from '../common/errors.ts'
import { type InputKind, readTextFile } from '../common/os/bounded-input.ts'

/** The content that a command may replace. */
export interface OwnContent {
  /** Names it in an error, as in `a plan`. */
  title: string
  kind: InputKind
  matches: (text: string) => boolean | Promise<boolean>
}

/**
 * Checks that a write to `path` destroys nothing but the command's `own` earlier output. A missing or empty file
 * passes, and so does a pipe or a terminal.
 * @throws ShoalError `exists`.
 */
export async function refuseOtherContent(path: string, own: OwnContent): Promise<void> {
  const file = await stat(path).catch(() => undefined)
  if (!file || (file.size === 0 && !file.isBlockDevice())) return
  const text = file.isFile() ? textIn(path, own.kind) : undefined
  if (text !== undefined && (text.trim() === '' || (await own.matches(text)))) return
  throw new ShoalError('exists', `${path} already exists, and does not hold ${own.title}`, {
    next: 'choose another path, or delete the file if you no longer need it',
  })
}

/** Returns undefined for a file that is unreadable, too large or no text. */
function textIn(path: string, kind: InputKind): string | undefined {
  try {
    return readTextFile(path, kind)
  } catch {
    return undefined
  }
}
