// Measures how much of a mounted file system is used. ext4 and XFS answer from memory, so this never waits
// for a volume's I/O.
import { stat, statfs } from 'node:fs/promises'
import type { Usage } from '../common/fill.ts'
import { formatDeviceNumber, type MountEntry } from './mount-table.ts'

/** Returns the usage of a mount, or null if it has just been unmounted, is hidden, or has stopped. */
export async function readUsage({ dir, device }: MountEntry): Promise<Usage | null> {
  const stats = await statfs(dir).catch(() => null)
  const root = await stat(dir, { bigint: true }).catch(() => null)
  if (!stats || !root || formatDeviceNumber(root.dev) !== device) return null
  return {
    usedBytes: (stats.blocks - stats.bfree) * stats.bsize,
    freeBytes: stats.bavail * stats.bsize,
    usedInodes: stats.files - stats.ffree,
    freeInodes: stats.ffree,
  }
}
