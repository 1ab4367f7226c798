// The checks that precede changes to snapshots. The cluster enforces the same rules, but its
// rejections carry only IDs; these name the snapshot and the operator's next step.
import { ShoalError } from '../../common/errors.ts'
import { releaseAdvice } from '../../data/held-elsewhere.ts'
import { fullName, type OwnedSnapshot } from '../../data/lookups.ts'
import { isStrandedReader, readersOf } from '../../data/readers.ts'
import {
  type ClusterState,
  conversionOf,
  expiryTimeMs,
  peerName,
  policyName,
  type SnapshotRecord,
  type VolumeRecord,
} from '../../data/state.ts'

/** Whether the snapshot's lock forbids its deletion at `nowMs`. */
export function isLocked({ locked_until_ms }: SnapshotRecord, nowMs: number): boolean {
  return locked_until_ms !== null && locked_until_ms > nowMs
}

/**
 * Checks that a snapshot can be deleted. `force` disregards attachments on peers that are down.
 * @throws ShoalError `refused` if it is locked; `busy` if it is attached or exported.
 */
export function refuseUndeletable(
  state: ClusterState,
  owned: OwnedSnapshot,
  { nowMs, force }: { nowMs: number; force: boolean },
): void {
  const name = fullName(owned)
  if (isLocked(owned.snapshot, expiryTimeMs(state, nowMs))) {
    const until = new Date(owned.snapshot.locked_until_ms!).toISOString()
    throw new ShoalError('refused', `${name} is locked until ${until}`, {
      why: 'a lock protects the snapshot and its volume from deletion, and cannot be overridden',
      next: lockAdvice(state),
      data: { snapshot: name, locked_until: until },
    })
  }
  const readers = readersOf(state, owned.snapshot)
  const reader = readers.find(one => !(force && isStrandedReader(state, one)))
  if (!reader) return
  const holder = peerName(state, reader.reader)
  const how = reader.attachments[0]?.via === 'export' ? 'exported' : 'attached'
  throw new ShoalError('busy', `${name} is ${how} on ${holder}`, {
    next: releaseAdvice(state, reader),
    data: { snapshot: name, holder },
  })
}

function lockAdvice({ clock }: ClusterState): string {
  if (clock.suspended_ms === null) return 'retry after that time'
  return 'no lock ends while the clocks disagree with the cluster time: shoal cluster time'
}

/** @throws ShoalError `busy` while the volume's policy is being changed. */
export function refuseIfConverting(state: ClusterState, volume: VolumeRecord): void {
  const ids = conversionOf(volume)
  if (!ids) return
  const message = `${volume.name} is being moved to policy ${policyName(state, ids.to)}`
  throw new ShoalError('busy', message, {
    next: `wait until that has finished: shoal task show convert-${volume.name}`,
  })
}

/** @throws ShoalError `usage` if a name occurs twice. */
export function refuseRepeated(names: readonly string[]): void {
  const seen = new Set<string>()
  for (const name of names) {
    if (seen.has(name))
      throw new ShoalError('usage', `${name} is given twice`, { next: 'give each name once' })
    seen.add(name)
  }
}
