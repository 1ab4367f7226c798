import { PlacementError } from '../errors.ts'
import { mix32 } from '../hash.ts'
import { HOLE, ROWS_AT_ONCE } from '../limits.ts'
import type { Id, PgTable, Topology, TopologyDisk } from '../types.ts'
import { chooseLeaving } from './leaving-members.ts'
import { atOnce, inTurns } from './time-slicing.ts'

/** A PG as the cluster state has it. */
export interface CurrentPg {
  readonly index: number
  /** Those that shall hold it, then those that leave as the others get in sync. */
  readonly members: readonly Id[]
  readonly in_sync: readonly Id[]
  /** Those whose data is worth nothing, among others. */
  readonly out?: readonly { readonly disk: Id; readonly full: boolean }[]
}

export interface PolicyMigration {
  readonly name: Id
  readonly pgs: readonly CurrentPg[]
  readonly target: PgTable
}

/** Members that may be filled at the same time; what runs is always finished. */
export interface BatchLimits {
  readonly perDisk: number
  readonly perPeer: number
  readonly total: number
  /** Only PGs that lack members in sync are helped; nothing else begins to move. */
  readonly isPaused?: boolean
  /** Disks whose copies can be had now; without it, all that are not down. */
  readonly available?: ReadonlySet<Id>
  /** Disks on which nothing can be filled for now: who waits there holds up nobody who gives them room. */
  readonly withoutRoom?: ReadonlySet<Id>
  /** Given up for their absence alone: what they hold is older, and they may come back. */
  readonly givenUp?: ReadonlySet<Id>
  /** Not back yet after all was lost, and maybe with newer data than who is. */
  readonly awaited?: ReadonlySet<Id>
}

/** A row to be committed: its members as the target has them, and who stays until they are full. */
export interface RowChange {
  readonly policy: Id
  readonly index: number
  readonly members: readonly Id[]
  readonly leaving: readonly Id[]
}

export interface Batch {
  readonly changes: readonly RowChange[]
  /** Members being filled, with those of this batch. */
  readonly running: number
  /** Members that will have to be filled and are not begun. */
  readonly waiting: number
  /** Members that stay where they shall not, because nothing may take their place. */
  readonly stuck: number
  /** PGs that stay as they are, because none of their copies in sync is there. */
  readonly stranded: number
}

/**
 * The next small part of the way from where the PGs are to their targets: bounded per disk and
 * per peer, most endangered PGs first. A member leaves only after its successor is in sync, and
 * there; who is in sync and shall stay is never touched. Where the topology has too few places for a whole
 * row, members on disks that are not out stay beyond their time, in sync or not: a drain never costs a copy.
 * Nothing is filled on a disk that is down or out.
 *
 * It looks at the cluster state alone, so a change of targets midway needs nothing: plan anew from
 * `planningBase`, and go on.
 */
export function nextBatch(
  policies: readonly PolicyMigration[],
  topology: Topology,
  limits: BatchLimits,
): Batch {
  return atOnce(lookAtAll(policies, topology, limits))
}

/** The same, never holding the event loop for more than a few milliseconds. */
export function nextBatchAsync(
  policies: readonly PolicyMigration[],
  topology: Topology,
  limits: BatchLimits,
): Promise<Batch> {
  return inTurns(lookAtAll(policies, topology, limits))
}

/** Yields between parts of the rows. */
export function* lookAtAll(
  policies: readonly PolicyMigration[],
  topology: Topology,
  limits: BatchLimits,
): Generator<void, Batch> {
  const load = new FillLoad(topology, limits)
  const places = new Map(topology.disks.map(disk => [disk.id, disk]))
  const isThere = (id: Id) =>
    places.get(id)?.state !== 'down' && limits.available?.has(id) !== false
  const mayReturn = (id: Id) => limits.givenUp?.has(id) === true
  const isAwaited = (id: Id) => limits.awaited?.has(id) === true
  const lists = { changes: [], wanted: [], stuck: 0, stranded: 0 }
  const found: Found = { load, places, isThere, mayReturn, isAwaited, ...lists }
  for (const policy of policies) {
    const now: (CurrentPg | undefined)[] = new Array(policy.target.pgs).fill(undefined)
    for (const pg of policy.pgs) if (pg.index < now.length) now[pg.index] = pg
    for (let index = 0; index < now.length; index++) {
      if (!isAtRest(policy.target, now[index])) look(policy, index, now[index], found)
      if (index % ROWS_AT_ONCE === ROWS_AT_ONCE - 1) yield
    }
  }
  const { changes, wanted, stuck, stranded } = found
  wanted.sort((a, b) => a.safe - b.safe || a.order - b.order)
  let waiting = 0
  for (const one of wanted) {
    const mayBegin = one.isEndangered || limits.isPaused !== true
    if (mayBegin && load.admit(one.fills, one.drops)) changes.push(one.change)
    else waiting += one.fills.length
  }
  return { changes, running: load.running, waiting, stuck, stranded }
}

interface Found {
  readonly load: FillLoad
  readonly places: ReadonlyMap<Id, TopologyDisk>
  readonly isThere: (disk: Id) => boolean
  readonly mayReturn: (disk: Id) => boolean
  readonly isAwaited: (disk: Id) => boolean
  readonly changes: RowChange[]
  readonly wanted: Wanted[]
  stuck: number
  stranded: number
}

/**
 * The table to plan from: who holds the data, with joins under way counted as done. What is not
 * begun costs nothing to call off; what is begun goes on where the new plan allows it.
 */
export function planningBase(
  policy: { readonly name: Id; readonly pgs: readonly CurrentPg[] },
  pgs: number,
  width: number,
): PgTable {
  const disks: Id[] = []
  const indexOf = new Map<Id, number>()
  const slots = new Uint16Array(pgs * width).fill(HOLE)
  for (const { index, members } of policy.pgs) {
    members.slice(0, width).forEach((id, position) => {
      let at = indexOf.get(id)
      if (at === undefined) {
        at = disks.push(id) - 1
        indexOf.set(id, at)
      }
      slots[index * width + position] = at
    })
  }
  return { name: policy.name, pgs, width, disks, slots }
}

interface Wanted {
  readonly change: RowChange
  /** Disks that the change makes fill up. */
  readonly fills: readonly Id[]
  /** Disks that need not fill up any more. */
  readonly drops: readonly Id[]
  /** Members in sync: the fewer, the sooner. */
  readonly safe: number
  /** Fewer of them than it shall have. */
  readonly isEndangered: boolean
  readonly order: number
}

function look(
  policy: PolicyMigration,
  index: number,
  now: CurrentPg | undefined,
  found: Found,
): void {
  const { load, changes, wanted } = found
  const members = targetRow(policy.target, index)
  if (members.length === 0) return
  if (now === undefined) {
    // A row that never existed holds no data and costs nothing. Begun where nobody is, it might never serve.
    if (members.some(found.isThere)) {
      changes.push({ policy: policy.name, index, members, leaving: [] })
    } else found.stranded++
    return
  }
  if (!hasSource(now, found)) {
    found.stranded++
    return
  }
  const inSync = new Set(now.in_sync)
  const known = new Set(now.members)
  const leaving = leavingOf(policy.target.width, now, members, found)
  const filling = now.members.filter(id => !inSync.has(id))
  load.count(filling, 1)
  if (isSameRow(now.members, members, leaving)) return
  const change = { policy: policy.name, index, members, leaving }
  const fills = members.filter(id => !known.has(id))
  const drops = filling.filter(id => !members.includes(id) && !leaving.includes(id))
  // Only lets members go, or puts them in order: moves no data.
  if (fills.length === 0) {
    changes.push(change)
    load.count(drops, -1)
    return
  }
  const safe = now.in_sync.length
  const isEndangered = safe < members.length
  wanted.push({ change, fills, drops, safe, isEndangered, order: mix32(index) })
}

/**
 * Without one nothing can be copied, and WHAT IS OUT OF SYNC MAY BE ALL THAT IS LEFT: an older copy
 * that gets no member any more is deleted by its own store.
 */
function hasSource(now: CurrentPg, { isThere }: Found): boolean {
  return now.in_sync.some(id => isThere(id) && !isWorthless(now, id))
}

function isWorthless({ out = [] }: CurrentPg, id: Id): boolean {
  return out.some(one => one.disk === id && one.full)
}

/**
 * Who stays until its successor is in sync, or because there is none. FOR EACH ONE THAT LEAVES
 * ANOTHER IS IN SYNC, AND THERE: who is away may never come back. That makes as many copies as the
 * row is wide, and a head never writes to many more.
 *
 * Where nobody will succeed them, those OUT OF SYNC STAY AS WELL: they rejoin, and a store deletes
 * what it has of a row that does not name it. So do those that were only away for too long, UNTIL TWO ARE IN
 * SYNC: if the one that is should be lost, theirs is the best copy left.
 */
function leavingOf(width: number, now: CurrentPg, members: readonly Id[], found: Found): Id[] {
  const { places, isThere } = found
  const mayStay = (id: Id) => (places.get(id)?.state ?? 'out') !== 'out'
  const settled = members.filter(id => now.in_sync.includes(id) && isThere(id))
  const left = now.members.filter(id => !members.includes(id))
  const isDone = settled.length === members.length
  const inSync = left.filter(id => now.in_sync.includes(id) && (!isDone || mayStay(id)))
  const count = Math.max(0, width - settled.length)
  const kept = chooseLeaving(inSync, settled, count, places, isThere)
  const others = left.filter(id => !now.in_sync.includes(id) && mayStay(id))
  const holes = Math.max(0, width - members.length - kept.filter(mayStay).length)
  const back = chooseLeaving(others, [...settled, ...kept], holes, places, isThere)
  found.stuck += back.length + (isDone ? kept.length : 0)
  const isAlone = now.in_sync.filter(isThere).length < Math.min(2, width)
  const isOlder = (id: Id) => isAlone && found.mayReturn(id) && !isWorthless(now, id)
  const stays = (id: Id) => kept.includes(id) || back.includes(id) || found.isAwaited(id)
  // In the order in which they are: nothing changes because one of them fell out of sync.
  return left.filter(id => stays(id) || isOlder(id))
}

/** Nearly every row, nearly always: all in sync, and just as the target has it. */
function isAtRest(table: PgTable, now: CurrentPg | undefined): boolean {
  if (now === undefined || now.in_sync.length !== now.members.length) return false
  const first = now.index * table.width
  for (let position = 0; position < table.width; position++) {
    const disk = table.slots[first + position]
    const wanted = disk === HOLE ? undefined : table.disks[disk]
    if (now.members[position] !== wanted) return false
  }
  return now.members.length <= table.width
}

function targetRow(table: PgTable, index: number): Id[] {
  const row: Id[] = []
  for (let at = index * table.width; at < (index + 1) * table.width; at++) {
    const disk = table.slots[at]
    if (disk !== HOLE) row.push(table.disks[disk])
  }
  return row
}

function isSameRow(now: readonly Id[], members: readonly Id[], leaving: readonly Id[]): boolean {
  if (now.length !== members.length + leaving.length) return false
  const isKept = members.every((id, at) => now[at] === id)
  return isKept && leaving.every((id, at) => now[members.length + at] === id)
}

/** How many members every disk and peer is filling. */
class FillLoad {
  readonly #limits: BatchLimits
  readonly #peerOf: Map<Id, Id>
  readonly #idle: ReadonlySet<Id>
  readonly #ofDisk = new Map<Id, number>()
  readonly #ofPeer = new Map<Id, number>()
  running = 0

  constructor(topology: Topology, limits: BatchLimits) {
    const { perDisk, perPeer, total } = limits
    for (const [name, limit] of Object.entries({ perDisk, perPeer, total })) {
      if (Number.isSafeInteger(limit) && limit >= 0) continue
      throw new PlacementError(
        'bad_limits',
        `${name} is ${String(limit)}`,
        'limits are whole numbers from 0',
      )
    }
    this.#limits = limits
    this.#peerOf = new Map(topology.disks.map(disk => [disk.id, disk.peer]))
    const isIdle = ({ id, state }: TopologyDisk) =>
      state === 'down' ||
      state === 'out' ||
      limits.available?.has(id) === false ||
      limits.withoutRoom?.has(id) === true
    this.#idle = new Set(topology.disks.filter(isIdle).map(one => one.id))
  }

  /** Who waits for its peer to come back, or was given up, is not being filled and holds nobody up. */
  count(disks: readonly Id[], change: 1 | -1): void {
    for (const disk of disks) {
      if (this.#idle.has(disk)) continue
      const peer = this.#peer(disk)
      this.#ofDisk.set(disk, (this.#ofDisk.get(disk) ?? 0) + change)
      this.#ofPeer.set(peer, (this.#ofPeer.get(peer) ?? 0) + change)
      this.running += change
    }
  }

  /** Counts `fills` in place of `drops` if every limit holds then. */
  admit(fills: readonly Id[], drops: readonly Id[]): boolean {
    if (fills.some(disk => this.#idle.has(disk))) return false
    this.count(drops, -1)
    this.count(fills, 1)
    if (this.running <= this.#limits.total && fills.every(disk => this.#isWithin(disk))) return true
    this.count(fills, -1)
    this.count(drops, 1)
    return false
  }

  #isWithin(disk: Id): boolean {
    const ofDisk = this.#ofDisk.get(disk) ?? 0
    const ofPeer = this.#ofPeer.get(this.#peer(disk)) ?? 0
    return ofDisk <= this.#limits.perDisk && ofPeer <= this.#limits.perPeer
  }

  /** A disk that left the topology, and is still named by a row, stands for itself. */
  #peer(disk: Id): Id {
    return this.#peerOf.get(disk) ?? disk
  }
}
