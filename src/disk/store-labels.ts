// Reads the first cell of a disk or a log device (docs/internals/formats/store.md). Unlike a probe of the
// data process, this works while the store serves. A child process reads, because a medium may hang.
import { runBounded } from '../common/os/unresponsive.ts'

const headerMs = 10_000
/** The start of a superblock, of the label of a log device, and of that of a cache. */
const magic = 'SHOAL'
const logMagic = 'SHOAL\x01LG'
/** Where a superblock has the path of its log device. */
const logPath = { start: 2048, end: 3072 }
/** Where the label of a log device has the UUID of its store. */
const logUuid = { start: 28, end: 44 }

/** Returns `path` and the path of its log device, as far as they begin with a label of Shoal. */
export async function labelledPaths(path: string): Promise<string[]> {
  const header = await readLabel(path)
  if (!header) return []
  const log = header.toString('utf8', logPath.start, logPath.end).split('\0')[0]!
  return log.startsWith('/') && (await readLabel(log)) ? [path, log] : [path]
}

/** Returns the UUID of the store whose log device is at `path`, in hexadecimal, or null if there is none. */
export async function storeOfLog(path: string): Promise<string | null> {
  const header = await readLabel(path)
  if (!header?.toString('latin1').startsWith(logMagic)) return null
  return header.toString('hex', logUuid.start, logUuid.end)
}

async function readLabel(path: string): Promise<Buffer | null> {
  const args = ['-An', '-v', '-tx1', `-N${logPath.end}`, '--', path]
  const ending = await runBounded('od', args, headerMs)
  if (typeof ending === 'string') return null
  const header = Buffer.from(ending.stdout.replace(/\s/g, ''), 'hex')
  return header.toString('latin1').startsWith(magic) ? header : null
}
