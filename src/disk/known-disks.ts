// The refusals of `shoal disk add` for a device that already belongs to this cluster. disks.ts calls them.
import { ShoalError } from '../common/errors.ts'
import { shellQuote } from '../common/text/shell-quote.ts'
import { lastReplicaAdvice } from '../data/presence.ts'
import type { LocalDisk } from '../data/protocol.ts'
import { type ClusterState, type DiskRecord, peerName } from '../data/state.ts'
import { countReplicas } from '../state/holdings.ts'

/**
 * Returns the error for a disk that the cluster already has. The disk may hold the last replica, so
 * this error does not suggest `--wipe`.
 */
export function clusterDiskError(
  path: string,
  state: ClusterState,
  disk: DiskRecord,
  isOwn: boolean,
): ShoalError {
  const peer = peerName(state, disk.peer)
  const isAwaited = isOwn || state.missing.includes(disk.id)
  return new ShoalError('refused', `${path} is disk ${disk.id} of this cluster`, {
    why: `it holds the data of disk ${disk.id}, last seen on ${peer} at ${disk.path}`,
    next: isAwaited
      ? `add it with its data: shoal disk add ${shellQuote(path)} --existing`
      : `if ${peer} is no longer connected to it, add it with its data: shoal disk add ${shellQuote(path)} --existing; or, to reuse it as a new disk, first run: shoal disk remove ${disk.id}`,
  })
}

/**
 * Refuses to adopt another peer's disk unless the operator has `named` that peer. Nothing on a disk
 * shows that it is an older copy, or that another machine still writes to it.
 */
export function requireFormerOwner(
  path: string,
  disk: DiskRecord,
  owner: string,
  named?: string,
): void {
  if (named === owner) return
  throw new ShoalError('refused', `${path} is disk ${disk.id} of ${owner}`, {
    why: `data is lost if this is an older copy of the disk, or if ${owner} can still write to it`,
    next: `if neither is so: shoal disk add ${shellQuote(path)} --existing --confirm ${owner}`,
    data: { from_peer: owner },
  })
}

/**
 * Returns the error for a disk that was written on the other side of a split. The disk's epochs
 * belong to another history, and would fence the heads of this one.
 */
export function divergedDiskError(path: string, state: ClusterState, disk: DiskRecord): ShoalError {
  const owner = peerName(state, disk.peer)
  return new ShoalError('refused', `${path} has writes that this cluster does not know`, {
    why: `its peer ${owner} has continued alone too`,
    next: `copy what you need (shoal rescue --help), remove ${owner}, and add the disk with --wipe`,
  })
}

/** Returns the error for a device that is the log device of `disk`. */
export function clusterLogError(path: string, state: ClusterState, disk: DiskRecord): ShoalError {
  return new ShoalError('refused', `${path} is the log device of disk ${disk.id} of this cluster`, {
    why: `disk ${disk.id} (${disk.path} on ${peerName(state, disk.peer)}) is lost without it`,
    next: `choose another device; or, to reuse this one, first run: shoal disk remove ${disk.id} --force`,
  })
}

/** Returns the error for the adoption of a disk that its peer is serving. */
export function servingDiskError(message: string, data?: ShoalError['data']): ShoalError {
  return new ShoalError('busy', message, {
    why: 'a disk can be adopted only while it or its peer is down; this may be a copy of it',
    next: 'if the drive has just been moved, retry once shoal disk list shows it as down',
    data,
  })
}

/**
 * Refuses to rebuild a disk that is being removed. It would be released at once, although the command had
 * reported it as added.
 */
export function refuseRemovedDisk(state: ClusterState, { disk_id: id, path }: LocalDisk): void {
  const isOut = state.disks.some(disk => disk.id === id && disk.state === 'out')
  if (!isOut || state.given_up.includes(id)) return
  throw new ShoalError('busy', `${path} still belongs to disk ${id}, which is being removed`, {
    next: `repeat the command once shoal disk list no longer shows disk ${id}; or use the drive's name in /dev/disk/by-id`,
  })
}

/**
 * Returns the error for a request that divides a drive into other partitions than the `failed`
 * disks had, which were at the same path.
 */
export function otherDivisionError(drive: string, failed: readonly LocalDisk[]): ShoalError {
  const ids = failed.map(disk => disk.disk_id)
  return new ShoalError('exists', `${drive} has the name of a drive that has failed`, {
    why: `its partitions would have the paths of the disks ${ids.join(', ')}`,
    next:
      `to rebuild them with their settings: shoal disk add ${shellQuote(drive)} --stores ${ids.length}; ` +
      `for other settings, first run: shoal disk remove ${ids[0]} --drive --force`,
  })
}

/**
 * Refuses, in a dry run, to rebuild `disks` that hold the last replica of some data. The data
 * process would refuse that too.
 */
export function refuseLastReplicas(state: ClusterState, disks: readonly number[]): void {
  const held = countReplicas(state)
  const sole = disks.find(id => held(id).soleReplicas > 0)
  if (sole === undefined) return
  throw new ShoalError('refused', `disk ${sole} cannot be rebuilt on a blank drive`, {
    why: `it has the last replica of ${held(sole).soleReplicas} placement groups`,
    next: lastReplicaAdvice,
  })
}

/**
 * Looks up a disk by ID.
 * @throws ShoalError `not_found`.
 */
export function findDisk(state: ClusterState, id: number): DiskRecord {
  const disk = state.disks.find(one => one.id === id)
  if (disk) return disk
  throw new ShoalError('not_found', `disk ${id} does not exist`, {
    next: 'list the disks: shoal disk list',
  })
}
