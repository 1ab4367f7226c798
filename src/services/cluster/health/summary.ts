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
import { disposablePolicies } from '../../../state/documents/disposable.ts'
import { activeCounts } from '../../../state/volume-subsets.ts'
import { volumesOnDownPeers } from '../availability/peer-findings.ts'
import { availabilityOf } from '../views.ts'
import type { StatusSchema } from './schemas.ts'

type Status = Static<typeof StatusSchema>
type Facts = Pick<Status, 'reasons' | 'volumes' | 'survival'>
type Reason = Status['reasons'][number]

/** Returns the summary of a status that was computed from `state`. */
export function summaryOf(state: ClusterState, status: Facts): Status['summary'] {
  const answer = { volumes: describeVolumes(state, status), data: describeData(state, status) }
  const [incident] = worstFirst(incidentsOf(status.reasons))
  if (!incident || incident.severity === 'ok') return { ...answer, event: null, next: null }
  // The line about the volumes cannot say which of their clients are affected.
  const stopped = incident.consequences.find(one => impactOf(one) === 'stops_clients')
  const events = [incident, ...(stopped ? [stopped] : [])]
  const event = events.map(one => sentence(state, briefOf(one).message)).join(' ')
  return { ...answer, event, next: briefOf(incident).next }
}

function impactOf({ code, severity }: Reason): Impact | undefined {
  return impacts[code] === 'stops_clients' && severity !== 'error' ? undefined : impacts[code]
}

function hasImpact({ reasons }: Facts, impact: Impact): boolean {
  return reasons.some(reason => impactOf(reason) === impact)
}

function describeVolumes(state: ClusterState, status: Facts): string {
  const { total, degraded, blocked } = status.volumes
  if (hasImpact(status, 'no_view')) return 'This peer cannot tell whether the volumes are working.'
  if (total === 0) return 'The cluster has no volumes.'
  const all = total === 1 ? 'The only volume is' : `All ${total} volumes are`
  if (blocked === total) return `${all} blocked.`
  if (blocked > 0) return `${blocked} of ${total} volumes ${blocked === 1 ? 'is' : 'are'} blocked.`
  if (hasImpact(status, 'stops_clients')) return 'Some I/O is blocked or fails.'
  if (status.reasons.some(one => one.severity !== 'ok' && impactOf(one) === 'lost_data'))
    return 'Some reads fail.'
  if (!state.reachable) return `${all} working, but nothing can be attached or changed.`
  const unserved = volumesOnDownPeers(state).length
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
