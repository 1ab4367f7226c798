// Reads the last line of a log, which often says why its process has ended.
import { open } from 'node:fs/promises'

const tailBytes = 1024

/** Returns the end of the last line that is not blank. It is empty if the file cannot be read. */
export async function readLastLine(path: string): Promise<string> {
  const file = await open(path).catch(() => null)
  if (!file) return ''
  try {
    const position = Math.max(0, (await file.stat()).size - tailBytes)
    const { buffer, bytesRead } = await file.read(Buffer.alloc(tailBytes), { position })
    return buffer.toString('utf8', 0, bytesRead).trimEnd().split('\n').at(-1)!
  } catch {
    return ''
  } finally {
    await file.close()
  }
}
