// Compares the losses that the cluster would survive with those that its configuration promises. A broken
// promise is a warning. A margin that was never promised is at most a notice, because the operator may
// have chosen that.

import { defaultMinInSync } from '../../../common/defaults.ts'
import { type Finding, firstOfEachCode, type Subject } from '../../../common/finding.ts'
import { describeRisks, type FaultKind, faultKinds } from '../../../common/survival.ts'
import {
  type ClusterState,
  dataShards,
  erasureCodeOf,
  type FailureDomain,
  type PolicyRecord,
  width,
} from '../../../data/state.ts'
import { disposablePolicies } from '../../../state/documents/disposable.ts'
import { isPair, storageOf } from '../../../state/documents/tie-break.ts'
import { serviceTitle } from '../../../state/exports/services.ts'
import { type Abilities, tieBreakerHost, tieBreakerService } from '../abilities.ts'
import { canVote, votersWanted } from '../membership/voters.ts'
import { policyState, volumesOf } from '../views.ts'
import { type Loss, survivalOf } from './survival.ts'

const domains: readonly FailureDomain[] = ['disk', 'peer', 'rack', 'zone']

/**
 * Returns the findings about failures that the cluster should survive but currently would not,
 * given the result of `assessLosses`.
 */
export function marginFindings(
  state: ClusterState,
  losses: readonly Loss[],
  abilities: Abilities,
): Finding[] {
  if (losses.length === 0) return []
  const disposable = disposablePolicies(state)
  const complete = state.policies.filter(
    policy =>
      !disposable.has(policy.id) && width(policy) > 1 && policyState(state, policy) === 'ok',
  )
  return [
    ...lostMarginFindings(state, losses, abilities),
    ...zonelessFindings(state),
    ...singlePeerFindings(state, abilities),
    ...complete.flatMap(policy => unpromisedFindings(state, policy, losses)),
    ...complete.flatMap(policy => lowMinimumFindings(state, policy)),
  ]
}

/** Whether the rules of the policy leave enough members for writes after any loss of this kind. */
function promises(policy: PolicyRecord, fault: FaultKind): boolean {
  const level = domains.indexOf(fault as FailureDomain)
  if (level < 0) return false
  const limits = { disk: 1, [policy.failure_domain]: 1, ...policy.max_per }
  // The limit of a domain also holds for each smaller one within it.
  const together = Math.min(...domains.slice(level).map(one => limits[one] ?? width(policy)))
  return width(policy) - together >= policy.min_in_sync
}

/**
 * Returns whether the configuration promises that the quorum survives `fault`. A policy that
 * promises to survive a zone relies on the voters to do so too.
 */
function promisesQuorum(state: ClusterState, fault: FaultKind): boolean {
  if (fault === 'zone') return state.policies.some(policy => promises(policy, 'zone'))
  const eligible = state.peers.filter(peer => canVote(state, peer)).length
  const hasTieBreak = eligible === 2 && storageOf(state) !== undefined
  return fault === 'peer' && (votersWanted(eligible) > 1 || hasTieBreak)
}

function lostMarginFindings(
  state: ClusterState,
  losses: readonly Loss[],
  abilities: Abilities,
): Finding[] {
  // A policy that is blocked already has an error, and no margin to speak of.
  const serving = new Set(state.policies.filter(one => policyState(state, one) !== 'blocked'))
  const quorums = new Set(
    (['peer', 'zone'] as FaultKind[]).filter(one => promisesQuorum(state, one)),
  )
  const broken = losses
    .filter(loss => loss.losesQuorum || loss.policies.size > 0)
    .map(loss => ({
      ...loss,
      losesQuorum: loss.losesQuorum && quorums.has(loss.fault),
      policies: new Map(
        [...loss.policies].filter(([one]) => serving.has(one) && promises(one, loss.fault)),
      ),
    }))
    .filter(loss => loss.losesQuorum || loss.policies.size > 0)
  if (broken.length === 0) return []
  const policies = [...new Set(broken.flatMap(loss => [...loss.policies.keys()]))]
  const serves = new Set(losses.filter(loss => loss.fault === 'disk').map(loss => loss.name))
  const members = new Set(policies.flatMap(policy => policy.pgs.flatMap(pg => pg.members)))
  const unproved = state.voters.filter(id => !abilities.isProved(id))
  const quorum: Subject[] = ['quorum', ...unproved.map(id => `machine ${id}` as const)]
  const about: Subject[] = [
    ...(broken.some(loss => loss.losesQuorum) ? quorum : []),
    ...policies.map(({ id }) => `policy ${id}` as const),
    ...[...members].filter(id => !serves.has(`${id}`)).map(id => `disk ${id}` as const),
  ]
  const message = survivalOf(broken).flatMap(describeRisks).join('; ')
  return [{ health: 'warn', code: 'margin_lost', message, next: remedyOf(state, broken), about }]
}

/**
 * Returns the next step for the warning `margin_lost`. It is shown if no failure explains that
 * warning.
 */
function remedyOf(state: ClusterState, broken: readonly Loss[]): string {
  const quorum = broken.find(loss => loss.losesQuorum)
  if (!quorum) return 'stop nothing until the replicas are in place: shoal task list'
  if (isPair(state) && !storageOf(state))
    return 'only two peers vote, and a failure waits for the operator; use a storage or none: shoal cluster tie-breaker --help'
  const service = tieBreakerService(state)
  const host = service ? serviceTitle(state, service) : tieBreakerHost(state)?.name
  if (host && isPair(state))
    return `the tie-breaker has the address of ${host}; use one that depends on no peer: shoal cluster tie-breaker --help`
  if (quorum.fault === 'zone') return 'add a peer in another zone: shoal cluster join --witness'
  return 'stop no peer until the voters are complete: shoal cluster show'
}

/**
 * Reports peers without a zone, if a policy promises to survive the loss of one. A peer without a
 * zone counts as a zone of its own, so the answer for zones may be too good.
 */
function zonelessFindings(state: ClusterState): Finding[] {
  const promising = state.policies.filter(policy => promises(policy, 'zone'))
  if (promising.length === 0 || state.peers.every(peer => peer.domains.zone === '')) return []
  const used = new Set(promising.flatMap(policy => policy.pgs.flatMap(pg => pg.members)))
  const owners = new Set(state.disks.filter(disk => used.has(disk.id)).map(disk => disk.peer))
  return state.peers
    .filter(peer => owners.has(peer.id) && peer.domains.zone === '')
    .slice(0, 1)
    .map(({ name }) => ({
      health: 'warn',
      code: 'margin_lost',
      message: `${name} has no zone, so it counts as one of its own, although it may fail with another`,
      next: `shoal peer set ${name} --domain zone=ZONE`,
    }))
}

/** Points out the services and exports that have one peer, although the cluster has others. */
function singlePeerFindings(state: ClusterState, abilities: Abilities): Finding[] {
  const hasOthers = state.peers.filter(peer => peer.state !== 'out' && !peer.witness).length > 1
  const single = hasOthers ? abilities.served().filter(one => !one.isRedundant) : []
  return firstOfEachCode(
    single.map(({ title, peers }) => ({
      health: 'ok',
      code: 'no_margin',
      message: `${title} has only the peer ${peers[0]!.name}, and stops with it`,
      next: 'unless that is intended, give it another with --add-peer',
    })),
  )
}

/** Points out the smallest loss that a policy does not survive, although the hardware would allow it. */
function unpromisedFindings(state: ClusterState, policy: PolicyRecord, losses: readonly Loss[]) {
  const owners = new Set(state.disks.map(disk => disk.peer))
  const kinds: FaultKind[] = owners.size > 1 ? ['disk', 'peer', 'zone'] : ['disk']
  const critical = losses.filter(loss => loss.policies.has(policy))
  const fault = kinds.find(
    kind => !promises(policy, kind) && critical.some(one => one.fault === kind),
  )
  if (!fault) return []
  const own = critical
    .filter(loss => loss.fault === fault)
    .map(loss => {
      const policies = new Map([[policy, loss.policies.get(policy)!]])
      return { ...loss, losesQuorum: false, policies }
    })
  const message = survivalOf(own).flatMap(describeRisks).join('; ')
  const next = `unless that is intended: ${wideningOf(state, policy, fault)}`
  return [{ health: 'ok', code: 'no_margin', message, next } satisfies Finding]
}

function wideningOf(state: ClusterState, policy: PolicyRecord, fault: FaultKind): string {
  const set = `shoal policy set ${policy.name}`
  if (fault === 'disk') return `${set} --min-in-sync ${width(policy) - 1}`
  if (fault === 'peer') return `with enough peers: ${set} --domain peer`
  const owners = state.peers.filter(peer => state.disks.some(disk => disk.peer === peer.id))
  const zones = [...new Set(owners.map(peer => peer.domains.zone))].filter(Boolean).sort()
  if (zones.length > 2) return `with enough zones: ${set} --domain zone`
  return erasureCodeOf(policy) === null
    ? `with two peers in each zone: ${set} --replicas 4 --max-per zone=2 --min-in-sync 2`
    : `move its volumes to a new policy: shoal policy create NAME --stretch ${zones.join()}`
}

/**
 * Reports a policy whose `min_in_sync` is below the default, so that a write can be acknowledged
 * without any redundancy.
 */
function lowMinimumFindings(state: ClusterState, policy: PolicyRecord): Finding[] {
  const needed = dataShards(policy)
  const usual =
    needed === 1
      ? defaultMinInSync(width(policy), policy.max_per)
      : Math.min(needed + 1, width(policy) - 1)
  const risesByItself = policy.id === state.automatic_policy || policy.deferred_min_in_sync
  if (policy.min_in_sync > needed || usual <= needed || risesByItself) return []
  if (volumesOf(state, policy.id).length === 0) return []
  // A code of 2+2 on two servers needs the lower minimum to continue on one of them.
  const raised = { ...policy, min_in_sync: usual }
  if (faultKinds.some(fault => promises(policy, fault) && !promises(raised, fault))) return []
  return [
    {
      health: 'ok',
      code: 'no_margin',
      message: `after failures, policy ${policy.name} accepts writes without redundancy, which one more failure would lose`,
      next: `unless that is intended: shoal policy set ${policy.name} --min-in-sync ${usual}`,
    },
  ]
}
