// Reserves the space of a thick volume before a command that needs it (docs/internals/thick-volumes.md,
// rule T3). The cluster rejects such a command and names the need; this module then reserves the space,
// and repeats the transaction.
import type { Clock } from '../common/clock.ts'
import { ShoalError } from '../common/errors.ts'
import { formatSize } from '../common/units.ts'
import type { ClusterPort } from './cluster-port.ts'
import { downDisks } from './presence.ts'
import type { LocalDisk, StoreUsage } from './protocol.ts'
import { type ClusterState, pgsOf, type SpaceNeed } from './state.ts'
import {
  asPreparation,
  type Commit,
  type Decide,
  type Decision,
  type Writes,
} from './transaction.ts'

/**
 * The details of the rejection `unreserved`, by which the cluster says that a command first needs
 * space reserved for a thick volume.
 */
interface Unreserved {
  volume: number
  need: SpaceNeed
}

/** How long the stores may take to confirm that they have reserved the space. */
const confirmTimeoutMs = 10_000
const pollMs = 50
/**
 * The most attempts that one transaction makes to reserve the space of one volume. A snapshot or
 * another command can invalidate an earlier attempt.
 */
const plansMax = 8

interface Reserving {
  cluster: ClusterPort
  clock: Clock
  /** Runs the transaction that may need space, or another one that reserves none. */
  transaction: (other?: Decide<Writes | Decision<unknown>>) => Promise<unknown>
}

/**
 * Runs a transaction, and repeats it after reserving the space that the cluster asks for.
 * @throws As the transaction; ShoalError `no_space` or `unavailable`, which name the disk.
 */
export async function withReservations(init: Reserving): Promise<unknown> {
  const plans = new Map<number, number>()
  try {
    for (;;) {
      try {
        return await init.transaction()
      } catch (thrown) {
        const unreserved = unreservedOf(thrown)
        const count = unreserved ? (plans.get(unreserved.volume) ?? 0) : plansMax
        if (!unreserved || count === plansMax) throw thrown
        plans.set(unreserved.volume, count + 1)
        await asPreparation(() => reserve(init, unreserved)).catch(
          error => unreservedOf(error) ?? Promise.reject(error),
        )
      }
    }
  } catch (thrown) {
    // If the release fails too, the reservations expire by themselves.
    const release = { type: 'plan_reservation', need: null, is_confirmed: false } as const
    for (const volume of plans.keys())
      await asPreparation(() => init.transaction(() => ({ ...release, volume }))).catch(() => null)
    throw thrown
  }
}

/**
 * Returns the space that must be reserved if `thrown` is the rejection `unreserved`, or null for
 * any other error.
 */
function unreservedOf(thrown: unknown): Unreserved | null {
  const data = thrown instanceof ShoalError ? thrown.data : null
  return data?.code === 'unreserved' ? (data as unknown as Unreserved) : null
}

/**
 * Reserves space for a thick volume on the stores, and waits until each running one has confirmed
 * that it has the space.
 * @throws ShoalError `no_space` or `unavailable`, which name the disk; the errors of the admission.
 */
async function reserve({ cluster, clock, transaction }: Reserving, { volume, need }: Unreserved) {
  const plan = { type: 'plan_reservation', volume, need } as const
  const planning = () => ({
    writes: { ...plan, is_confirmed: false },
    reply: (commit: Commit) => commit,
  })
  const { state, index } = (await transaction(planning)) as Commit
  const name = state.volumes.find(one => one.id === volume)?.name ?? String(volume)
  const deadlineMs = clock.monotonicMs() + confirmTimeoutMs
  for (;;) {
    const { disks } = await cluster.data.request('store.usage', { volume: null })
    const members = runningMembers(await cluster.state(), need.policy)
    const silent = members.find(disk => (disks[disk]?.reservations_index ?? 0) < index)
    if (silent === undefined) {
      for (const disk of members) refuseOvercommitted(name, disk, disks[disk]!, need.replaces_top)
      return void (await transaction(() => ({ ...plan, is_confirmed: true })))
    }
    if (clock.monotonicMs() > deadlineMs) throw silentDisk(name, silent)
    await new Promise<void>(resolve => clock.after(pollMs, resolve))
  }
}

/**
 * Returns the running disks of a policy. A disk that is down reserves the space when it returns.
 */
function runningMembers(state: ClusterState, policy: number): number[] {
  const away = downDisks(state)
  return [...new Set(pgsOf(state, policy).flatMap(pg => pg.members))].filter(id => !away.has(id))
}

function refuseOvercommitted(name: string, disk: number, usage: StoreUsage, isAgain: boolean) {
  const missing = usage.overcommitted_bytes
  if (missing === 0) return
  const again = '; its present data stays, so it needs its whole size once more'
  throw new ShoalError('no_space', `the space for the thick volume ${name} cannot be reserved`, {
    why: `disk ${disk} lacks ${formatSize(missing)}${isAgain ? again : ''}`,
    next: 'add disks or delete data (shoal df), or use a thin volume: --no-thick',
    data: { disk, missing },
  })
}

function silentDisk(name: string, disk: number): ShoalError {
  return new ShoalError('unavailable', `disk ${disk} has not confirmed the space for ${name}`, {
    next: 'retry when shoal status shows that disk as either serving or down',
  })
}

/** Returns the bytes that a store holds, or holds back for thick volumes. Both count as used. */
export function takenBytes(stats: LocalDisk['stats']): number {
  const { used_bytes = 0, reserved_bytes = 0, overcommitted_bytes = 0 } = stats
  return used_bytes + reserved_bytes - overcommitted_bytes
}
