// Opens and finds the readers through which peers attach and export snapshots. The device and export
// services use it to treat `VOLUME@SNAPSHOT` like the name of a volume.

import { ShoalError } from '../../common/errors.ts'
import { isSnapshotName } from '../../common/names.ts'
import type { ClusterPort } from '../../data/cluster-port.ts'
import type { Command } from '../../data/command.ts'
import {
  type ClusterState,
  isAttached,
  type SnapshotRecord,
  type VolumeRecord,
} from '../../data/state.ts'
import { isRestricted } from '../grants.ts'
import { exportsOfVolume, findSnapshot, findVolume } from '../lookups.ts'
import { releaseAdvice } from './held-elsewhere.ts'
import { nbdClaim } from './held-names.ts'

/**
 * How often opening a snapshot is attempted. A reader ends with its last attachment or export,
 * which may be that of a job or another client.
 */
export const openAttemptsMax = 5

/** Returns the readers through which peers have attached or exported a snapshot. */
export function readersOf(state: ClusterState, snapshot: SnapshotRecord): VolumeRecord[] {
  return state.readers.filter(one => isAttached(one) && one.parent?.snapshot === snapshot.id)
}

/**
 * Returns the record under which peer `self` serves `name`: a volume, or its reader of a snapshot.
 * @throws ShoalError `not_found`; `conflict` if the peer has no reader of the snapshot.
 */
export function findAttachable(
  state: ClusterState,
  name: string,
  self: number | null,
): VolumeRecord {
  if (!isSnapshotName(name)) return findVolume(state, name)
  const own = ownReader(state, name, self)
  if (own) return own
  const [other] = readersOf(state, findSnapshot(state, name).snapshot)
  throw new ShoalError('conflict', `${name} is neither attached nor exported here`, {
    next: other ? releaseAdvice(state, other) : 'list the attached volumes: shoal device list',
  })
}

/**
 * Runs `attach` with the record that `findAttachable` returns, and first creates a missing reader. If
 * the reader ends before it is attached, both steps are repeated.
 */
export async function withAttachable<T>(
  cluster: ClusterPort,
  name: string,
  self: number | null,
  attach: (volume: VolumeRecord) => Promise<T>,
): Promise<T> {
  if (!isSnapshotName(name) || self === null)
    return attach(findAttachable(await cluster.state(), name, self))
  if (isRestricted(await cluster.state(), self)) {
    throw new ShoalError('denied', 'a restricted client cannot use a snapshot', {
      next: `on a member, clone it, and grant the clone: shoal volume clone ${name} NAME`,
    })
  }
  for (let attempt = 1; ; attempt++) {
    const reader = await openReader(cluster, name, self)
    try {
      return await attach(reader ?? findAttachable(await cluster.state(), name, self))
    } catch (thrown) {
      cluster.invalidate()
      const code = thrown instanceof ShoalError ? (thrown.data?.code ?? thrown.code) : null
      const hasEnded = !reader || code === 'not_found'
      if (!hasEnded || attempt === openAttemptsMax) throw thrown
    }
  }
}

async function openReader(cluster: ClusterPort, name: string, peer: number) {
  const existing = ownReader(await cluster.state(), name, peer)
  if (existing) return existing
  await cluster.change(state => {
    const { volume, snapshot } = findSnapshot(state, name)
    return { type: 'open_snapshot', volume: volume.id, snapshot: snapshot.id, peer }
  })
  return ownReader(await cluster.state(), name, peer)
}

/** Whether the record is a reader on a peer that is down, which therefore cannot release it. */
export function isStrandedReader(state: ClusterState, { reader }: VolumeRecord): boolean {
  return state.peers.some(peer => peer.id === reader && peer.state === 'down')
}

/** Ends the exports and the attachment of a reader. If its peer returns, its clients get EIO. */
export function readerRelease(state: ClusterState, reader: VolumeRecord): Command[] {
  const commands: Command[] = exportsOfVolume(state, reader.id).map(({ id }) => ({
    type: 'delete_export',
    export: id,
  }))
  if (commands.length > 0) commands.unshift({ type: 'hold_name', claim: nbdClaim(reader) })
  const [attachment] = reader.attachments
  if (!attachment || attachment.via === 'export') return commands
  const { peer, generation } = attachment
  return [...commands, { type: 'detach', volume: reader.id, peer, generation }]
}

function ownReader(state: ClusterState, name: string, self: number | null) {
  return state.readers.find(one => one.name === name && one.reader === self)
}
