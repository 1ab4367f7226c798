// The section `[[policy]]` of a cluster file.

import type { Api } from '../../../api/client.ts'
import { defaults } from '../../../common/defaults.ts'
import { widthMax } from '../../../common/erasure-code.ts'
import { copiesOfRule, parseClassRule } from '../../../common/media.ts'
import { policySettings } from '../../../common/settings/policy.ts'
import { pickSettings } from '../../../common/settings/table.ts'
import * as is from '../fields.ts'
import { defineKind, type PlacementStep, type Values } from '../kind.ts'
import { settingFields, settingRisks } from '../setting-fields.ts'

/** The levels of failure domains, from the smallest to the largest. */
const domains = ['disk', 'peer', 'rack', 'zone'] as const

const fields = {
  name: is.name('policy'),
  replicas: is.count(7),
  ec: is.text,
  min_in_sync: is.count(widthMax),
  domain: is.choice(...domains),
  class: is.textual(text => parseClassRule(text) ?? 'any', String),
  max_per: is.table(is.count(16)),
  labels: is.set(is.text),
  localize: is.text,
  groups: is.orNone(is.count(262_144), 'auto'),
  reads: is.choice('lease', 'confirmed'),
  ...settingFields(policySettings),
  allow_short: is.writeOnly(is.flag),
}

type Policy = Values<typeof fields>
type PolicyStep = Extract<PlacementStep, { type: 'policy_set' }>

/** Returns whether `next` survives fewer failures than `previous`, or only those of a smaller domain. */
export function isWeaker(previous: Policy, next: Policy): boolean {
  return toleranceOf(next) < toleranceOf(previous) || hasSmallerDomain(previous, next)
}

/** Returns the number of replicas or shards of a block that may be lost. */
function toleranceOf(policy: Policy): number {
  const { ec } = policy
  return ec === undefined ? (replicasOf(policy) ?? defaults.copies) - 1 : Number(ec.split('+')[1])
}

/** Returns the number of replicas that an entry states, itself or by the counts of its class. */
function replicasOf(policy: Policy): number | undefined {
  return policy.replicas ?? copiesOfRule(policy.class ?? null) ?? undefined
}

/**
 * Returns whether a change of a policy lets its replicas lie closer together. That is never so for
 * a single replica, whose failure domain protects nothing.
 */
function hasSmallerDomain(previous: Policy, next: Policy): boolean {
  const rank = ({ domain = defaults.failureDomain }: Policy) => domains.indexOf(domain)
  return toleranceOf(previous) > 0 && rank(next) < rank(previous)
}

/**
 * How `shoal apply` reads, creates, changes and removes the section `[[policy]]` of a cluster file.
 */
export const policies = defineKind({
  section: 'policy',
  fields,
  id: ['name'],
  fixed: { ec: 'add another policy, and name that one in the entries of the volumes' },
  read: async api =>
    (await api.call('policy.list')).map(one => ({
      name: one.name,
      ...(one.ec === null ? { replicas: one.width } : { ec: one.ec }),
      min_in_sync: one.deferred_min_in_sync ?? one.min_in_sync,
      domain: one.failure_domain as Policy['domain'],
      class: one.class ?? 'any',
      max_per: one.max_per,
      labels: one.labels.toSorted(),
      localize: one.localize ?? 'none',
      groups: one.follows_disks ? null : one.pg_count,
      reads: one.reads as Policy['reads'],
      ...one.settings,
    })),
  create: (wanted, { api }) => {
    const definition = {
      name: wanted.name,
      reads: wanted.reads,
      copies: wanted.replicas ?? null,
      ec: wanted.ec ?? null,
      min_in_sync: wanted.min_in_sync ?? null,
      failure_domain: wanted.domain ?? defaults.failureDomain,
      class: wanted.class === 'any' ? null : (wanted.class ?? null),
      pg_count: wanted.groups ?? null,
      max_per: wanted.max_per,
      labels: wanted.labels,
      localize: wanted.localize === 'none' ? null : wanted.localize,
    }
    const options = { allow_short: wanted.allow_short, dry_run: false }
    const body = { ...pickSettings(policySettings, wanted), ...definition, ...options }
    return {
      placement: { type: 'policy_create', definition },
      check: () => api.call('policy.create', { body: { ...body, dry_run: true } }),
      run: () => api.call('policy.create', { body }),
    }
  },
  change: (current, changes, { api }, wanted) => {
    const { name, replicas = 0 } = current
    const newReplicas = replicasOf(changes)
    const hasFewer = newReplicas !== undefined && newReplicas < replicas
    const risks = settingRisks(policySettings, `policy ${name}`, changes)
    if (hasFewer) risks.push(`reduce policy ${name} from ${replicas} to ${newReplicas} replicas`)
    if (hasSmallerDomain(current, { ...current, ...changes }))
      risks.push(`let one ${current.domain} hold several replicas or shards of policy ${name}`)
    // Otherwise the cluster would adjust it to the new number of replicas.
    const min_in_sync = newReplicas === undefined ? changes.min_in_sync : wanted.min_in_sync
    const placement = placementOf(name, { ...changes, min_in_sync })
    return {
      risk: risks.join('; ') || undefined,
      placement,
      check: async () =>
        placement &&
        api.call('placement.plan', {
          body: { change: placement, bytes_per_second: null, allow_short: changes.allow_short },
        }),
      run: () => update(api, name, changes, placement),
    }
  },
  remove: ({ name }, { api }) => ({ run: () => api.call('policy.delete', { params: { name } }) }),
})

/** Returns the part of `changes` that can move data, if there is one. */
function placementOf(name: string, changes: Policy): PolicyStep | undefined {
  const { groups } = changes
  const change = {
    name: null,
    copies: changes.replicas ?? null,
    min_in_sync: changes.min_in_sync ?? null,
    failure_domain: changes.domain ?? null,
    class: changes.class ?? null,
    reads: changes.reads ?? null,
    max_per: changes.max_per ?? null,
    labels: changes.labels ?? null,
    localize: changes.localize ?? null,
    pg_count: groups ?? null,
    follows_disks: groups === undefined ? null : groups === null,
  }
  const isEmpty = Object.values(change).every(value => value === null)
  return isEmpty ? undefined : { type: 'policy_set', policy: name, change }
}

async function update(
  api: Api,
  name: string,
  changes: Policy,
  change: PolicyStep | undefined,
): Promise<void> {
  const { allow_short } = changes
  if (change) await api.call('placement.change', { body: { change, allow_short } })
  const body = pickSettings(policySettings, changes)
  if (Object.keys(body).length > 0) await api.call('policy.set', { params: { name }, body })
}
