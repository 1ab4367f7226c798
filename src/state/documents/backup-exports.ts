// The documents of the backups that are exported for reading (docs/internals/backups.md). The peer that one
// names serves it, and every peer keeps its chain from being deleted.
import { Collection } from '../../data/documents.ts'
import type { ClusterState } from '../../data/state.ts'

/** A backup that a peer serves on a unix socket. */
export interface BackupExport {
  source: { target: string; volume: string; chain: string; sequence: number; snapshot: string }
  /** The ID of the peer. */
  peer: number
  /** The size and the logical block size of the image, in bytes. */
  size: number
  block_size: number
  /**
   * The mount that uses this export, if there is one. The export then ends with this boot of the
   * peer.
   */
  mount?: { dir: string; boot: string }
  /** Why a read has failed, until a later download has succeeded. */
  error?: string
}

/** The exported backups, by a random ID. */
export const backupExports = new Collection<BackupExport>('backup-export', ({ source }) => {
  const name = `${source.target}/${source.volume}@${source.snapshot}`
  const holder = () => ({
    name: `the export of ${name}`,
    next: `unmount it, or: shoal export delete ${name}`,
  })
  return [{ to: { kind: 'backup target', key: source.target }, holder }]
})

/** Returns the exports of the backups in a target. */
export function exportsFrom(state: ClusterState, target: string): BackupExport[] {
  return [...backupExports.all(state).values()].filter(one => one.source.target === target)
}
