// Words the answer with which the status begins: whether the volumes work, whether data is at risk, what
// has happened, and one next step (docs/internals/health.md). The CLI, the
// console and the alerts show the same sentences.

import type { Static } from 'typebox'
import { type Impact, impacts } from '../../../common/health-codes.ts'
import { briefOf, incidentsOf, worstFirst } from '../../../common/incidents.ts'
import { countUsable } from '../../../common/shards.ts'
import { describeRisks, describeSurvived, type Survival } from '../../../common/survival.ts'
import { downDisks } from '../../../data/presence.ts'
import { type ClusterState, memberNoun, type PolicyRecord, width } from '../../../data/state.ts'
import { disposablePolicies, isDisposable } from '../../../state/documents/disposable.ts'
import { volumeWithId } from '../../../state/lookups.ts'
import { activeCounts } from '../../../state/volume-subsets.ts'
import { volumesOnDownPeers } from '../availability/peer-findings.ts'
import { availabilityOf } from '../views.ts'
import type { StatusSchema } from './schemas.ts'

type Status = Static<typeof StatusSchema>
type Facts = Pick<Status, 'reasons' | 'volumes' | 'survival'>
type Reason = Status['reasons'][number]

/** Returns the summary of a status that was computed from `state`, and has the volumes `blockedIds` blocked. */
export function summaryOf(
  state: ClusterState,
  status: Facts,
  blockedIds: readonly number[] = [],
): Status['summary'] {
  const answer = describeState(state, status, blockedIds)
  const [incident] = worstFirst(incidentsOf(status.reasons))
  if (!incident || incident.severity === 'ok') return { ...answer, event: null, next: null }
  // The line about the volumes cannot say which of their clients are affected.
  const stopped = incident.consequences.find(one => impactOf(one) === 'stops_clients')
  const events = [incident, ...(stopped ? [stopped] : [])]
  const event = events.map(one => sentence(state, briefOf(one).message)).join(' ')
  return { ...answer, event, next: briefOf(incident).next }
}

/** Describes the volumes and their data. If only disposable volumes are blocked, the others come first. */
function describeState(
  state: ClusterState,
  status: Facts,
  blockedIds: readonly number[],
): Pick<Status['summary'], 'volumes' | 'data'> {
  const { total, degraded, blocked } = status.volumes
  const areDisposable = blockedIds.every(id => isDisposable(state, volumeWithId(state, id)!))
  if (blockedIds.length === 0 || !areDisposable || hasImpact(status, 'no_view'))
    return { volumes: describeVolumes(state, status), data: describeData(state, status) }
  const rest = { ...status, volumes: { total: total - blocked, degraded, blocked: 0 } }
  const data = describeData(state, rest)
  const aside = `${blocked} disposable ${blocked === 1 ? 'volume is' : 'volumes are'} blocked.`
  if (blocked === total) return { volumes: aside, data }
  return { volumes: `${describeVolumes(state, rest, new Set(blockedIds))} ${aside}`, data }
}

function impactOf({ code, severity }: Reason): Impact | undefined {
  return impacts[code] === 'stops_clients' && severity !== 'error' ? undefined : impacts[code]
}

function hasImpact({ reasons }: Facts, impact: Impact): boolean {
  return reasons.some(reason => impactOf(reason) === impact)
}

/** Describes the volumes. `omitted` has the IDs of the disposable ones that `status` does not count. */
function describeVolumes(state: ClusterState, status: Facts, omitted = new Set<number>()): string {
  const { total, degraded, blocked } = status.volumes
  if (hasImpact(status, 'no_view')) return 'This peer cannot tell whether the volumes are working.'
  if (total === 0) return 'The cluster has no volumes.'
  const noun = omitted.size > 0 ? 'regular volume' : 'volume'
  const all = total === 1 ? `The only ${noun} is` : `All ${total} ${noun}s are`
  if (blocked === total) return `${all} blocked.`
  if (blocked > 0) return `${blocked} of ${total} volumes ${blocked === 1 ? 'is' : 'are'} blocked.`
  if (hasImpact(status, 'stops_clients')) return 'Some I/O is blocked or fails.'
  if (status.reasons.some(one => one.severity !== 'ok' && impactOf(one) === 'lost_data'))
    return 'Some reads fail.'
  if (!state.reachable) return `${all} working, but nothing can be attached or changed.`
  const unserved = volumesOnDownPeers(state).filter(one => !omitted.has(one.id)).length
  if (unserved >= total) return `${all} attached on a peer that is down.`
  if (unserved > 0) return describeUnserved(state, status, unserved)
  if (degraded === 0) return `${all} working.`
  const left = describeMembersLeft(state)
  return degraded === total
    ? `${all} working, ${left}.`
    : `${all} working, ${degraded} of them ${left}.`
}

/** Describes the volumes if some, but not all, are attached on peers that are down. */
function describeUnserved(state: ClusterState, { volumes }: Facts, unserved: number): string {
  const { total, degraded } = volumes
  const some = `${unserved} of ${total} volumes ${unserved === 1 ? 'is' : 'are'}`
  const others = total - unserved === 1 ? 'the other is' : 'the others are'
  const left = degraded === total ? `, ${describeMembersLeft(state)}` : ''
  return `${some} attached on a peer that is down; ${others} working${left}.`
}

/** Returns the policies that have volumes, except for the disposable ones. */
function usedPolicies(state: ClusterState): PolicyRecord[] {
  const disposable = disposablePolicies(state)
  return state.policies.filter(({ id }) => activeCounts(state).has(id) && !disposable.has(id))
}

/** Returns a phrase such as "on 2 of 3 replicas", if it is the same for all degraded policies. */
function describeMembersLeft(state: ClusterState): string {
  const away = downDisks(state)
  const phrases = usedPolicies(state).flatMap(policy => {
    const usable = policy.pgs.map(pg => countUsable(pg, disk => !away.has(disk)))
    const fewest = usable.reduce((least, count) => Math.min(least, count), width(policy))
    return fewest < width(policy) ? `on ${fewest} of ${width(policy)} ${memberNoun(policy)}s` : []
  })
  return new Set(phrases).size === 1 ? phrases[0]! : 'with reduced redundancy'
}

function describeData(state: ClusterState, status: Facts): string {
  if (hasImpact(status, 'lost_data')) return 'Some data is lost.'
  if (hasImpact(status, 'risks_data')) return 'Recent writes are at risk.'
  if (hasImpact(status, 'no_view'))
    return 'The status on another peer shows whether data is at risk.'
  const away = downDisks(state)
  if (usedPolicies(state).some(policy => availabilityOf(policy, away).unreadable > 0))
    return 'Some data exists only on disks that are unavailable.'
  if (!status.survival) return 'No data is known to be lost.'
  return `No data is lost${describeMargin(status, status.survival)}.`
}

/**
 * Returns the clause of the status summary that follows "No data is lost", and says whether the
 * cluster would survive a further failure. It may be empty.
 */
function describeMargin({ reasons, volumes }: Facts, survival: readonly Survival[]): string {
  // The incident `margin_lost` names the risk itself.
  const isNamed = reasons.some(one => one.code === 'margin_lost' && one.cause === undefined)
  const fatal = survival.find(one => one.outcome === 'loses_data')
  const hasFailure = reasons.some(one => one.code === 'margin_lost' || one.code === 'degraded')
  if (isNamed) return ''
  if (fatal) return `, but ${describeRisks(fatal)[0]}`
  if (volumes.blocked > 0) return ''
  const blocking = survival.find(one => one.outcome === 'blocks')
  if (!blocking) return `, and the cluster would survive ${describeSurvived(survival)}`
  const stopsWrites = blocking.critical.some(one => one.loses_quorum || one.policies.length > 0)
  return hasFailure && stopsWrites
    ? ', but one more failure could stop writes'
    : `, but ${describeRisks(blocking)[0]}`
}

/** Turns a message into a sentence. A name at its start keeps its case. */
function sentence({ peers, volumes }: ClusterState, message: string): string {
  const [first = ''] = message.split(/[ ,:]/)
  const hasName = (one: { name: string }) => one.name === first
  const isWord = /^[a-z]+$/.test(first) && !peers.some(hasName) && !volumes.some(hasName)
  return `${isWord ? message[0]!.toUpperCase() + message.slice(1) : message}.`
}
