// Chooses the next step for hardware that may be permanently lost. The step must be one that the
// cluster accepts: a disk or peer cannot be removed while an offline placement group waits for it.
import { groupByDrive } from '../../../common/drive-labels.ts'
import { countUsable } from '../../../common/shards.ts'
import { downDisks } from '../../../data/presence.ts'
import { type ClusterState, type DiskRecord, dataShards, width } from '../../../data/state.ts'
import { disposablePolicies } from '../../../state/documents/disposable.ts'
import { hasDiverged } from '../../../state/documents/tie-break.ts'
import { adoptCommand, isReplaced } from '../membership/replaced-peers.ts'

/**
 * The advice for the case that the local peer counts as down. It is evidently running, so starting
 * it would not help.
 */
export const checkOwnNetwork = "if this persists, check this peer's network: shoal doctor"

/**
 * Returns the commands that write off `disks`. `remove` is their removal command, without flags, and
 * `replace` the step for the case that no other disk can take their replicas.
 */
export function writeOffAdvice(
  state: ClusterState,
  disks: readonly DiskRecord[],
  remove: string,
  replace = `add a replacement, then: ${remove} --force`,
): string {
  const ids = new Set(disks.map(disk => disk.id))
  const away = downDisks(state)
  const isUp = (disk: number) => !away.has(disk) && !ids.has(disk)
  const waiting = state.policies.filter(policy =>
    policy.pgs.some(
      pg => pg.in_sync.some(disk => ids.has(disk)) && countUsable(pg, isUp) < dataShards(policy),
    ),
  )
  const disposable = disposablePolicies(state)
  const lasting = waiting.find(policy => !disposable.has(policy.id))
  if (lasting) return `shoal policy recover ${lasting.name}`
  const left = state.disks.filter(disk => disk.state === 'in' && isUp(disk.id))
  const peers = new Set(left.map(disk => disk.peer)).size
  const lacksRoom = state.policies.some(
    policy =>
      (policy.failure_domain === 'disk' ? groupByDrive(left).length : peers) < width(policy) &&
      policy.pgs.some(pg => pg.members.some(disk => ids.has(disk))),
  )
  // The disposable policies only stand in the way of the step that the other volumes need.
  const recoveries = waiting.map(policy => `shoal policy recover ${policy.name}`)
  return [...recoveries, lacksRoom ? replace : `${remove} --force`].join('; after that: ')
}

/**
 * Returns the next steps for the peer `name`, which is down and owns `disks`. Those that keep their data
 * come first. `isGivenUp` means that its replicas are already being rebuilt.
 */
export function downPeerAdvice(
  state: ClusterState,
  name: string,
  disks: readonly DiskRecord[],
  isGivenUp: boolean,
): string {
  const remove = `shoal peer remove ${name}`
  const replace = `join a new peer, then: shoal peer replace ${name} NEW`
  const writeOff = writeOffAdvice(state, disks, remove, replace)
  if (disks.some(disk => hasDiverged(state, disk.peer)))
    return `neither start it nor reuse its data; ${writeOff}`
  if (isReplaced(name)) {
    if (disks.length === 0) return `it was replaced: ${remove}`
    return `add its disks on the peer that has them now: ${adoptCommand(name)}; if they are permanently lost: ${writeOff}`
  }
  const start = isGivenUp ? 'it rejoins automatically if it returns' : `start shoal on ${name}`
  if (disks.length === 0) return `${start}; if it is permanently lost: ${writeOff}`
  return `${start}; if only its disks are left, add them on any peer: ${adoptCommand(name)}; if it is permanently lost: ${writeOff}`
}

/**
 * Returns short advice for a peer that is down. If starting the peer is the step to take, it omits
 * the rare cases that `downPeerAdvice` covers.
 */
export function briefPeerAdvice(
  state: ClusterState,
  name: string,
  disks: readonly DiskRecord[],
  isGivenUp: boolean,
): string {
  const canStart =
    !isGivenUp && !isReplaced(name) && !disks.some(disk => hasDiverged(state, disk.peer))
  if (!canStart) return downPeerAdvice(state, name, disks, isGivenUp)
  const writeOff = writeOffAdvice(
    state,
    disks,
    `shoal peer remove ${name}`,
    'shoal peer replace --help',
  )
  return `start shoal on ${name}; if it is permanently lost: ${writeOff}`
}
