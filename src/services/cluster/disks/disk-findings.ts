// Health findings about individual disks: full, nearly full, enlarged, not open, or slow. They
// combine the cluster state with the statistics that each peer reports for its own disks.

import type { Finding } from '../../../common/finding.ts'
import type { Fullness } from '../../../common/peer-report.ts'
import { shellQuote } from '../../../common/text/shell-quote.ts'
import { formatSize } from '../../../common/units.ts'
import { downDisks } from '../../../data/presence.ts'
import { type ClusterState, type DiskRecord, peerName, width } from '../../../data/state.ts'
import { slowDisks } from '../../../placement/index.ts'
import { countReplicas } from '../../../state/holdings.ts'
import type { DiskCapacity } from '../capacity/capacity-view.ts'
import { nearlyFullRatio } from '../capacity/disk-space.ts'
import { largestUsersText, makeRoomAdvice } from '../capacity/health.ts'
import type { PeerReports } from '../peer-reports.ts'
import { maxReplicasWithout } from '../placement-input.ts'
import { policyState } from '../views.ts'

/**
 * Reports full disks. `fullness` maps disk IDs to the last reported value. Disks that are down are
 * skipped, because they have their own finding.
 */
export function diskFullFindings(
  state: ClusterState,
  fullness: ReadonlyMap<number, Fullness>,
): Finding[] {
  const held = countReplicas(state)
  // A draining disk accepts writes until its last replica has moved. After that its space no longer
  // matters.
  const serves = ({ id, state: diskState }: DiskRecord) =>
    diskState === 'in' || (diskState === 'draining' && held(id).pgs > 0)
  const disksWith = (full: Fullness) =>
    state.disks.filter(disk => serves(disk) && fullness.get(disk.id) === full)
  return [
    ...dataFullFindings(state, disksWith('data')),
    ...disksWith('tables').map(tablesFullFinding),
  ]
}

/**
 * Warns about the fullest disk that is nearly full but not yet full. The warning comes early
 * because a large write can fail before the last block is used. `fullness` is keyed by disk ID.
 */
export function nearlyFullFindings(
  state: ClusterState,
  capacities: readonly DiskCapacity[],
  fullness: ReadonlyMap<number, Fullness>,
): Finding[] {
  const fills = new Map(capacities.map(disk => [disk.id, disk.fill]))
  const share = (disk: DiskRecord) => fills.get(disk.id) ?? 0
  const [fullest, ...others] = state.disks
    .filter(disk => disk.state === 'in' && (fullness.get(disk.id) ?? 'no') === 'no')
    .filter(disk => share(disk) >= nearlyFullRatio)
    .sort((a, b) => share(b) - share(a))
  if (!fullest) return []
  const more =
    others.length > 0 ? `, and ${others.length} more above ${100 * nearlyFullRatio} %` : ''
  return [
    {
      health: 'warn',
      code: 'disk_nearly_full',
      message: `disk ${fullest.id} (${fullest.path}) is ${Math.floor(100 * share(fullest))} % full${more}${largestUsersText(state)}`,
      next: 'free space before writes fail: delete or discard unneeded data, or add disks: shoal disk add DEV',
    },
  ]
}

/** Returns a notice for each disk that has space to grow into. `sizes` are bytes by disk ID. */
export function enlargedDiskFindings(
  state: ClusterState,
  sizes: ReadonlyMap<number, number>,
): Finding[] {
  return state.disks
    .filter(disk => disk.state === 'in' && (sizes.get(disk.id) ?? 0) > disk.size_bytes)
    .map(({ id, path, peer, size_bytes }) => ({
      health: 'ok',
      code: 'disk_enlarged',
      message:
        `disk ${id} (${path}) was enlarged: it uses ${formatSize(size_bytes)} of ` +
        formatSize(sizes.get(id)!),
      next: `on ${peerName(state, peer)}: shoal disk resize ${id}`,
    }))
}

/** Reports the disks among `outgrown`, by ID, whose backup of the cluster state is no longer updated. */
export function outgrownBackupFindings(
  state: ClusterState,
  outgrown: ReadonlySet<number>,
): Finding[] {
  const ids = state.disks
    .filter(disk => disk.state === 'in' && outgrown.has(disk.id))
    .map(disk => disk.id)
  if (ids.length === 0) return []
  return [
    {
      health: 'warn',
      code: 'state_backup_stale',
      message:
        `the cluster state is too large for its backup on disk${ids.length === 1 ? '' : 's'} ${ids.join(', ')}: ` +
        'a restore from only such disks would return to an older state',
      next: `delete unneeded snapshots and volumes, or add a larger disk and then: shoal disk drain ${ids[0]}`,
    },
  ]
}

/** Reports the disks among `damaged`, by ID, on which a replica has lost an index page. */
export function damagedIndexFindings(state: ClusterState, damaged: ReadonlySet<number>): Finding[] {
  const disks = state.disks.filter(disk => damaged.has(disk.id))
  return disks.map(({ id, path }) => ({
    health: 'warn',
    code: 'index_page_lost',
    message:
      `disk ${id} (${path}) has an unreadable index page: its replica is rebuilt once another ` +
      'one is in sync, and until then cannot be copied to other disks',
    next:
      'bring back the other replicas; if there are none, copy out and purge the volumes that ' +
      'the event index_page_lost names: shoal event list',
  }))
}

/**
 * Returns one finding for all disks that are full, because the disks of a pool tend to fill up
 * together.
 */
function dataFullFindings(state: ClusterState, disks: readonly DiskRecord[]): Finding[] {
  const [first, ...others] = disks
  if (!first) return []
  const also =
    others.length > 0 ? `; also full: ${others.map(({ id }) => `disk ${id}`).join(', ')}` : ''
  const subject =
    others.length > 0
      ? `${disks.length} disks are`
      : `disk ${first.id} on ${peerName(state, first.peer)} is`
  const largest = largestUsersText(state)
  const next =
    'delete snapshots or volumes, discard unneeded data, or add a disk: shoal disk add DEV'
  return [
    {
      health: 'error',
      code: 'disk_full',
      message:
        `disk ${first.id} (${first.path}) is full: writes of new blocks fail with ENOSPC, and so do ` +
        `overwrites of blocks that a snapshot holds${also}${largest}`,
      next,
      brief: { message: `${subject} full, so writes that need new space fail${largest}`, next },
    },
  ]
}

/**
 * Returns the finding for a disk whose metadata is full: its index, or its table of volumes and
 * PGs.
 */
function tablesFullFinding({ id, path }: DiskRecord): Finding {
  return {
    health: 'error',
    code: 'disk_full',
    message:
      `disk ${id} (${path}) has full metadata tables: first writes to a volume and ` +
      'writes of new blocks fail with ENOSPC; all other I/O still works',
    next: 'delete volumes or snapshots, or add disks',
  }
}

/** Store states that need no finding. An unfit store is being rebuilt; its PGs show as degraded. */
const serving: ReadonlySet<string> = new Set(['open', 'unfit'])

/**
 * Reports disks that are `in` or `draining` although their store is not serving I/O, and disks in
 * any state whose backing storage is full.
 *
 * `storeStates` maps disk IDs to the last reported store state. It is complete only for the local
 * peer `self`, so a disk without an entry counts as missing there and as open elsewhere.
 */
export function closedStoreFindings(
  state: ClusterState,
  storeStates: ReadonlyMap<number, string>,
  self: number | null,
): Finding[] {
  return state.disks.flatMap((disk): Finding[] => {
    const isExpected = disk.state === 'in' || disk.state === 'draining'
    const storeState = storeStates.get(disk.id) ?? (disk.peer === self ? 'missing' : 'open')
    if (storeState === 'no_space') return [backingFullFinding(state, disk)]
    // A stalled disk has the finding `drive_hung`.
    if (!isExpected || serving.has(storeState) || storeState === 'stalled') return []
    // Without a leader every attempt to open a store fails, so that says nothing about its disk.
    const awaitsLeader = !state.reachable && ['opening', 'failed'].includes(storeState)
    return [
      {
        health: 'warn' as const,
        code: 'disk_not_open',
        about: [awaitsLeader ? 'leader' : `disk ${disk.id}`],
        ...describeClosedStore(state, disk, awaitsLeader ? 'opening' : storeState),
      },
    ]
  })
}

function backingFullFinding(state: ClusterState, { id, path, peer }: DiskRecord): Finding {
  return {
    health: 'error',
    code: 'disk_backing_full',
    message:
      `the storage beneath disk ${id} (${path}) on ${peerName(state, peer)} has no space left ` +
      '(ENOSPC): reads work, but writes wait unless enough other replicas take them',
    next:
      'free space in the file system or thin pool that holds the disk, or enlarge it; writes ' +
      'resume by themselves',
    about: [`disk ${id}`],
  }
}

function describeClosedStore(state: ClusterState, disk: DiskRecord, storeState: string) {
  const name = `disk ${disk.id} (${disk.path}) on ${peerName(state, disk.peer)}`
  if (storeState === 'opening') {
    return {
      message: `${name} is still opening: its replicas are not available yet`,
      next: `wait for ${state.reachable ? 'the store to replay its log' : 'a leader, without which no store opens'}; check it with: shoal disk show ${disk.id}`,
    }
  }
  if (storeState === 'missing') {
    return {
      message: `${name} is not in service: it is missing from that peer's disk list`,
      next: `on ${peerName(state, disk.peer)}: shoal disk add ${shellQuote(disk.path)} --existing`,
    }
  }
  return {
    message: `${name} is not in service: its store is ${storeState}`,
    next: `on ${peerName(state, disk.peer)}: shoal disk show ${disk.id}; also check that peer's log`,
  }
}

/**
 * Returns the disks whose write latency is far above that of their class, each with a description.
 * `writeUs` maps disk IDs to the reported median write latency in microseconds.
 */
export function slowDisksOf(
  state: ClusterState,
  writeUs: ReadonlyMap<number, number>,
): { disk: DiskRecord; message: string }[] {
  const byId = new Map(state.disks.map(disk => [disk.id, disk]))
  // The last reports of disks that are down are stale, and the others now carry their load.
  const away = downDisks(state)
  const latencies = state.disks
    .filter(disk => !away.has(disk.id))
    .map(({ id, class: of }) => ({
      id,
      class: of,
      latencyUs: writeUs.get(id) ?? null,
    }))
  return slowDisks(latencies).map(({ subject, message }) => ({
    disk: byId.get(Number(subject))!,
    message,
  }))
}

/** Reports the slow disks. A peer that lacks processor time notices late that a write has completed. */
export function slowDiskFindings(state: ClusterState, reports: PeerReports): Finding[] {
  return slowDisksOf(state, reports.writeLatencies())
    .filter(({ disk }) => !reports.waitsForCore(disk.peer))
    .map(({ disk, message }) => ({
      health: 'warn',
      code: 'disk_slower_than_class',
      message: `disk ${disk.id} (${disk.path}) is slow: ${message}`,
      next: slowDiskAdvice(state, disk),
    }))
}

/**
 * Returns the next step for a slow disk. A drain adds load and needs a destination, so it is
 * advised only if the data can do without the disk.
 */
function slowDiskAdvice(state: ClusterState, { id, peer, weight }: DiskRecord): string {
  const placesOf = maxReplicasWithout(state, new Set([id, ...downDisks(state)]))
  const isNeeded = state.policies.some(
    policy =>
      policy.pgs.some(pg => pg.members.includes(id)) &&
      (policyState(state, policy) !== 'ok' || placesOf(policy) < width(policy)),
  )
  if (isNeeded)
    return `keep it, because it is needed; check the load of ${peerName(state, peer)}, and there: shoal disk show ${id}`
  const half = Math.floor(weight / 2)
  const lowerWeight = half > 0 ? `lower its weight: shoal disk set ${id} --weight ${half}; or ` : ''
  return `${lowerWeight}drain it: shoal disk drain ${id}`
}

/**
 * Reports the disks among `overcommitted`, by ID, on which thick volumes have reserved more space
 * than is free.
 */
export function reservationFindings(
  state: ClusterState,
  overcommitted: ReadonlySet<number>,
): Finding[] {
  const ids = state.disks.filter(one => one.state === 'in' && overcommitted.has(one.id))
  if (ids.length === 0 || !state.volumes.some(one => one.is_thick)) return []
  return [
    {
      health: 'warn',
      code: 'reservation_unmet',
      message: `thick volumes have reserved more than is free on disk${ids.length === 1 ? '' : 's'} ${ids.map(one => one.id).join(', ')}: their writes may fail with ENOSPC`,
      next: makeRoomAdvice,
    },
  ]
}
