// Cleans up after a backup that was unmounted with umount(8). Its export would otherwise keep its chain
// from expiring, and its QEMU process would run until the next reboot.
import { ApiClient } from '../api/client.ts'
import type { Loop, Loops } from '../common/loop.ts'
import type { ClusterPort } from '../data/cluster-port.ts'
import { abandonedMount, BackupMounter } from '../drivers/mount/backup-mounts.ts'
import { backupExports } from '../state/documents/backup-exports.ts'
import type { PeerState } from './peer-state.ts'

const checkMs = 15_000

/** Starts the loop that ends this peer's exports of backups which are no longer mounted. */
export function watchBackupMounts(
  loops: Loops,
  cluster: ClusterPort,
  peer: PeerState,
  apiSocket: string,
): Loop {
  const mounter = new BackupMounter(new ApiClient(apiSocket))
  let suspects = new Set<string>()
  return loops.repeat('clean up the unmounted backups', checkMs, async () => {
    if (!peer.isConnected || peer.peerId === null) return
    const all = [...backupExports.all(await cluster.state(checkMs))]
    const own = all.filter(([, one]) => one.peer === peer.peerId && one.mount)
    const abandoned = own.flatMap(([id]) => abandonedMount(id) ?? [])
    // One that is new may belong to a `shoal umount` that is still running.
    const due = abandoned.filter(one => suspects.has(one.id))
    suspects = new Set(abandoned.map(one => one.id))
    for (const mount of due) await mounter.unmount(mount)
  })
}
