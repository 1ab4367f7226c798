// Determines what the loss of each disk, peer, zone and link, and of the tie-breaker, would do to the
// cluster as it is now. It is a pure function, and the only source of that answer: the status shows it,
// and `marginFindings` compares it with what was promised (docs/internals/health.md).

import { groupByDrive } from '../../../common/drive-labels.ts'
import { countPositions, countUsable, needsFullRebuild } from '../../../common/shards.ts'
import {
  type CriticalPart,
  type FaultKind,
  type Outcome,
  outcomes,
  type Survival,
} from '../../../common/survival.ts'
import { absentDisks, closedDisks, type Observations } from '../../../data/presence.ts'
import {
  type ClusterState,
  dataShards,
  type PeerRecord,
  type PgRecord,
  type PolicyRecord,
} from '../../../data/state.ts'
import { disposablePolicies } from '../../../state/documents/disposable.ts'
import { isPair, storageOf } from '../../../state/documents/tie-break.ts'
import { activeCounts } from '../../../state/volume-subsets.ts'
import { Abilities } from '../abilities.ts'
import type { PathFaults } from '../peer-reports.ts'
import { volumesOf } from '../views.ts'

/**
 * The effect of losing one part of the cluster. `policies` has only those whose volumes would not
 * continue.
 */
export interface Effect {
  losesQuorum: boolean
  policies: ReadonlyMap<PolicyRecord, Outcome>
  /** The titles of the services and exports that would have no peer left. */
  services?: string[]
}

/** One part that can be lost, with the effect of that. */
export interface Loss extends Effect {
  fault: FaultKind
  name: string
}

/** The IDs of the peers at the two ends of a failed link. */
type Cut = readonly [readonly number[], readonly number[]]

/** A PG with the members that could serve it now. `spare` is how many of them writes can do without. */
interface Group {
  policy: PolicyRecord
  pg: PgRecord
  usable: number[]
  spare: number
}

/** The number of relays with which every link has a detour until another one fails. */
const relaysForEveryLink = 3
const criticalListedMax = 32

/**
 * Returns the effect of every single loss, except for links that evidently have a detour. The result is
 * empty without a leader, because the state may then be outdated.
 */
export function assessLosses(state: ClusterState, seen: Observations, paths: PathFaults): Loss[] {
  if (!state.reachable || state.removed || state.duplicate) return []
  const abilities = new Abilities(state, seen)
  // Clients neither vote, store nor relay.
  const peers = abilities.running.filter(peer => !peer.client)
  const replicas = new Replicas(state, peers, seen)
  const network = new Network(state, peers, paths, replicas, abilities)
  const zones = zonesOf(state, peers)
  const loss = (fault: FaultKind, name: string, effect: Effect) => ({ fault, name, ...effect })
  const ofDisks = (disks: number[]) => ({ losesQuorum: false, policies: replicas.without(disks) })
  const served = abilities.served()
  const ofPeers = (ids: number[], isLost: (peer: PeerRecord) => boolean) => ({
    ...network.without(ids),
    services: served.filter(one => one.peers.every(isLost)).map(one => one.title),
  })
  const drives = groupByDrive(state.disks).map(drive => drive.map(disk => disk.id))
  const driveOf = new Map(drives.flatMap(ids => ids.map(id => [id, ids])))
  const links = [...network.exposedLinks(), ...pairsOf([...zones])]
  return [
    ...replicas.disks.map(id => loss('disk', `${id}`, ofDisks(driveOf.get(id)!))),
    ...peers.map(({ id, name }) =>
      loss(
        'peer',
        name,
        ofPeers([id], one => one.id === id),
      ),
    ),
    ...[...zones].map(([name, ids]) =>
      loss(
        'zone',
        name,
        ofPeers(ids, one => one.domains.zone === name),
      ),
    ),
    ...links.map(([[a, one], [b, other]]) => loss('link', `${a}/${b}`, network.cut([one, other]))),
    // The storage is needed only when a voter fails too.
    ...(isPair(state) && storageOf(state) ? [loss('tie_breaker', '', ofDisks([]))] : []),
  ]
}

/** Summarizes the losses by their kind, as the status shows them. */
export function survivalOf(losses: readonly Loss[]): Survival[] {
  return [...Map.groupBy(losses, loss => loss.fault)].map(([fault, all]) => {
    const critical = all
      .filter(loss => outcomeOf(loss) !== 'continues')
      .sort((a, b) => rankOf(b) - rankOf(a))
      .slice(0, criticalListedMax)
      .map(criticalPart)
    return { fault, outcome: critical[0]?.outcome ?? 'continues', critical }
  })
}

function criticalPart(loss: Loss): CriticalPart {
  const outcome = outcomeOf(loss)
  const policies = [...loss.policies].filter(one => one[1] === outcome).map(([one]) => one.name)
  const { name, losesQuorum, services = [] } = loss
  return { name, outcome, loses_quorum: losesQuorum, policies: policies.sort(), services }
}

function outcomeOf({ losesQuorum, policies, services = [] }: Effect): Outcome {
  if ([...policies.values()].includes('loses_data')) return 'loses_data'
  return losesQuorum || policies.size > 0 || services.length > 0 ? 'blocks' : 'continues'
}

function rankOf(effect: Effect): number {
  return outcomes.indexOf(outcomeOf(effect))
}

/** Returns the IDs of the running peers by zone, or nothing unless several zones have disks. */
function zonesOf(state: ClusterState, running: readonly PeerRecord[]): Map<string, number[]> {
  const owners = new Set(state.disks.map(disk => disk.peer))
  const storing = state.peers.filter(peer => owners.has(peer.id) && peer.domains.zone !== '')
  if (new Set(storing.map(peer => peer.domains.zone)).size < 2) return new Map()
  const byZone = Map.groupBy(running, peer => peer.domains.zone)
  byZone.delete('')
  return new Map([...byZone].map(([zone, peers]) => [zone, peers.map(peer => peer.id)]))
}

function pairsOf<T>(items: readonly T[]): [T, T][] {
  return items.flatMap((one, at) => items.slice(at + 1).map((other): [T, T] => [one, other]))
}

/**
 * Evaluates which policies would survive the loss of some disks, from the usable replicas and
 * shards on each disk. Policies without volumes count only if no policy has any, and disposable ones never.
 */
class Replicas {
  /** The IDs of the disks that are serving. */
  readonly disks: number[]
  readonly #groupsOn = new Map<number, Group[]>()
  readonly #blocked = new Map<PolicyRecord, Outcome>()

  constructor(state: ClusterState, running: readonly PeerRecord[], seen: Observations) {
    const peers = new Set(running.map(peer => peer.id))
    const away = new Set([...absentDisks(state, seen), ...closedDisks(state, seen)])
    this.disks = state.disks.filter(one => peers.has(one.peer) && !away.has(one.id)).map(d => d.id)
    for (const disk of this.disks) this.#groupsOn.set(disk, [])
    const disposable = disposablePolicies(state)
    const lasting = state.policies.filter(({ id }) => !disposable.has(id))
    const used = lasting.filter(
      ({ id }) => activeCounts(state).has(id) || volumesOf(state, id).length > 0,
    )
    for (const policy of used.length > 0 ? used : lasting)
      for (const pg of policy.pgs) this.#add(policy, pg)
  }

  #add(policy: PolicyRecord, pg: PgRecord): void {
    const isServing = (disk: number) => this.#groupsOn.has(disk)
    const usable = pg.in_sync.filter(disk => isServing(disk) && !needsFullRebuild(pg, disk))
    const group = { policy, pg, usable, spare: countUsable(pg, isServing) - policy.min_in_sync }
    if (group.spare < 0) this.#blocked.set(policy, 'blocks')
    for (const disk of usable) this.#groupsOn.get(disk)!.push(group)
  }

  /** Returns the policies that would not continue without these disks. It visits only their PGs. */
  without(disks: readonly number[]): Map<PolicyRecord, Outcome> {
    const found = new Map(this.#blocked)
    const lost = new Set(disks)
    for (const disk of disks) {
      for (const { policy, pg, usable, spare } of this.#groupsOn.get(disk) ?? []) {
        if (lost.size <= spare || found.get(policy) === 'loses_data') continue
        const remaining = usable.filter(one => !lost.has(one))
        const left = countPositions(pg, remaining)
        if (left < dataShards(policy)) found.set(policy, 'loses_data')
        else if (left < policy.min_in_sync) found.set(policy, 'blocks')
      }
    }
    return found
  }
}

/**
 * Evaluates the effect of a lost peer or link on the running peers, by the rules for relaying in
 * docs/internals/paths.md.
 */
class Network {
  readonly #abilities: Abilities
  readonly #peers: readonly PeerRecord[]
  readonly #relays: number[]
  readonly #replicas: Replicas
  readonly #disksOf: Map<number, { id: number }[]>
  /** The links that have failed already, and whose traffic is relayed. */
  readonly #relayed: Cut[]

  constructor(
    state: ClusterState,
    peers: PeerRecord[],
    paths: PathFaults,
    replicas: Replicas,
    abilities: Abilities,
  ) {
    this.#abilities = abilities
    this.#peers = peers
    this.#relays = peers.filter(peer => !peer.witness).map(peer => peer.id)
    this.#replicas = replicas
    this.#disksOf = Map.groupBy(state.disks, disk => disk.peer)
    const ids = new Set(peers.map(peer => peer.id))
    this.#relayed = [...paths].flatMap(([from, faults]) =>
      faults
        .filter(({ fault, to }) => fault === 'relayed' && ids.has(from) && ids.has(to))
        .map(({ to }): Cut => [[from], [to]]),
    )
  }

  /** Returns the links between peers that may lack a detour, and at least one. Each end has its name. */
  exposedLinks(): [[string, number[]], [string, number[]]][] {
    const strained = this.#relayed.flat(2)
    const ends = new Set([...strained, ...this.#relays.slice(0, relaysForEveryLink)])
    const hasFewRelays = this.#relays.length < relaysForEveryLink
    const peers = this.#peers.filter(peer => hasFewRelays || ends.has(peer.id))
    return pairsOf(peers.map(({ id, name }): [string, number[]] => [name, [id]]))
  }

  /** Returns the effect of a failed link. */
  cut(link: Cut): Effect {
    return this.without([], [link, ...this.#relayed])
  }

  /** Returns the effect of the loss of peers. If two others cannot talk then, the better side is kept. */
  without(lost: readonly number[], cuts: readonly Cut[] = this.#relayed): Effect {
    const gone = new Set(lost)
    const split = cuts.find(cut => this.#separates(cut, gone, cuts))
    if (!split) {
      const disks = lost.flatMap(peer => this.#disksOf.get(peer) ?? []).map(disk => disk.id)
      return {
        losesQuorum: !this.#abilities.keepsQuorum(gone),
        policies: this.#replicas.without(disks),
      }
    }
    // Dropping a side loses no data, because that side is only unreachable.
    const destroyed = this.without(lost, []).policies
    const [kept] = split
      .map(side => this.without([...lost, ...side], cuts))
      .sort((a, b) => Number(a.losesQuorum) - Number(b.losesQuorum) || rankOf(a) - rankOf(b))
    const blocked = [...kept!.policies.keys()].map(one => [one, 'blocks'] as const)
    return { ...kept!, policies: new Map([...blocked, ...destroyed]) }
  }

  /** Whether both ends of `cut` still run, and no peer relays between them. One peer stands for each end. */
  #separates(cut: Cut, gone: ReadonlySet<number>, cuts: readonly Cut[]): boolean {
    const [one, other] = cut.map(side => side.find(id => !gone.has(id)))
    if (one === undefined || other === undefined) return false
    const reaches = (a: number, b: number) =>
      a !== b &&
      !cuts.some(([x, y]) => (x.includes(a) && y.includes(b)) || (x.includes(b) && y.includes(a)))
    return !this.#relays.some(id => !gone.has(id) && reaches(id, one) && reaches(id, other))
  }
}
