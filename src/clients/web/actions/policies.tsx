// The actions on policies.
import type { Reply } from '../../../api/contract.ts'
import { defaults } from '../../../common/defaults.ts'
import { copiesOfRule, parseClassRule } from '../../../common/media.ts'
import { checkName } from '../../../common/names.ts'
import { Facts } from '../components/ui.tsx'
import { type Action, type Field, type Form, parseCount } from '../data/action.ts'
import { editAction } from '../data/edit.ts'
import { previewPlan } from './plan.tsx'

type Policy = Reply<'policy.list'>[number]

/** The levels of failure domains, from the narrowest to the widest. */
const domains = ['disk', 'peer', 'rack', 'zone'] as const

const domainField: Field = {
  name: 'failure_domain',
  label: 'Failure domain',
  options: domains,
  initial: defaults.failureDomain,
  hint: 'No two replicas or shards of a block share one.',
}

const classField: Field = {
  name: 'class',
  label: 'Disk class',
  placeholder: 'any',
  isOptional: true,
  hint: 'One of nvme, ssd, flash and hdd, or replicas per class, such as flash:1,hdd:2.',
}

const allowShortField = {
  name: 'allow_short',
  flag: 'allow-short',
  label: 'Accept fewer replicas or shards for now',
  type: 'checkbox',
} as const

/** The change of a policy that leaves everything as it is. */
const noPolicyChange = {
  ...{ name: null, copies: null, min_in_sync: null, failure_domain: null, class: null },
  ...{ reads: null, max_per: null, labels: null, localize: null },
}

interface PolicyChanges {
  copies?: number
  min_in_sync?: number
  failure_domain?: (typeof domains)[number]
  class?: string
}

function parseDomain(text: string): (typeof domains)[number] {
  return domains.find(one => one === text)!
}

/** Returns the console's action for `shoal policy create`. */
export function createPolicy(): Action {
  const isCoded = (form: Form) => form.text('copies').includes('+')
  const request = (form: Form, dry_run: boolean) => ({
    body: {
      name: form.parse('name', text => checkName('policy', text)),
      copies: isCoded(form) ? null : form.parse('copies', parseCount),
      ec: isCoded(form) ? form.text('copies') : null,
      failure_domain: parseDomain(form.text('failure_domain')),
      class: form.optional('class', parseClassRule),
      allow_short: form.isSet('allow_short'),
      min_in_sync: null,
      pg_count: null,
      dry_run,
    },
  })
  const hint = 'A number of replicas, such as 3, or an erasure code, such as 4+2.'
  return {
    id: 'policy.create',
    label: 'Create policy',
    title: 'Create a policy',
    submitLabel: 'Create',
    role: 'admin',
    fields: [
      { name: 'name', label: 'Name', placeholder: 'fast' },
      { name: 'copies', label: 'Redundancy', initial: String(defaults.copies), hint },
      domainField,
      classField,
      allowShortField,
    ],
    preview: async (client, form) => {
      const { body } = request(form, true)
      const { redundancy, pg_count } = await client.call('policy.create', { body })
      const { dry_run: _, allow_short, ...definition } = body
      return (
        <>
          <Facts facts={{ Scheme: redundancy, Groups: pg_count }} />
          {await previewPlan(client, { type: 'policy_create', definition }, { allow_short })}
        </>
      )
    },
    command: form => {
      const flags = {
        [isCoded(form) ? 'ec' : 'replicas']: 'copies',
        domain: 'failure_domain',
        class: 'class',
        'allow-short': 'allow_short',
      }
      return `shoal policy create ${form.word('name')}${form.flags(flags)}`
    },
    run: async (client, form) =>
      `Created policy ${(await client.call('policy.create', request(form, false))).name}`,
  }
}

/**
 * Returns the console's action for `shoal policy set`. A change that reduces the redundancy must be
 * confirmed.
 */
export function editPolicy(policy: Policy): Action {
  const { name, copies } = policy
  const changeOf = (changes: PolicyChanges) =>
    ({ type: 'policy_set', policy: name, change: { ...noPolicyChange, ...changes } }) as const
  const rank = (domain: string) => (domains as readonly string[]).indexOf(domain)
  const isWeaker = (form: Form) =>
    hasFewerCounts(form.text('class'), policy.width) ||
    Number(form.text('copies') || Infinity) < policy.width ||
    Number(form.text('min_in_sync') || Infinity) < policy.min_in_sync ||
    rank(form.text('failure_domain')) < rank(policy.failure_domain)
  const replicas = {
    label: 'Replicas',
    flag: 'replicas',
    initial: String(copies),
    parse: parseCount,
  }
  return editAction<PolicyChanges>({
    id: 'policy.edit',
    label: 'Edit',
    title: `Edit policy ${name}`,
    submitLabel: 'Apply',
    role: 'admin',
    fields: {
      ...(copies !== null && { copies: replicas }),
      min_in_sync: {
        ...{ label: 'Writes need', flag: 'min-in-sync', isOptional: true, parse: parseCount },
        placeholder: String(policy.min_in_sync),
      },
      failure_domain: {
        ...domainField,
        flag: 'domain',
        initial: policy.failure_domain,
        parse: parseDomain,
      },
      class: {
        ...classField,
        flag: 'class',
        initial: policy.class ?? '',
        parse: text => (text && parseClassRule(text)) || 'any',
        word: text => text || 'any',
      },
    },
    consents: [allowShortField],
    preview: (client, changes, { allow_short }) =>
      previewPlan(client, changeOf(changes), { allow_short }),
    confirm: form => (isWeaker(form) ? name : null),
    command: flags => `shoal policy set ${name}${flags}`,
    save: async (client, changes, { allow_short }) => {
      await client.call('placement.change', { body: { change: changeOf(changes), allow_short } })
      return `Changed policy ${name}`
    },
  })
}

function hasFewerCounts(rule: string, replicas: number): boolean {
  try {
    return (copiesOfRule(rule) ?? replicas) < replicas
  } catch {
    // The rule is still being typed, and the form shows the error.
    return false
  }
}

/** Returns the console's action for `shoal policy delete`. */
export function deletePolicy({ name }: Policy): Action {
  return {
    id: 'policy.delete',
    label: 'Delete',
    title: `Delete policy ${name}`,
    submitLabel: 'Delete policy',
    role: 'admin',
    isDestructive: true,
    description: 'This is refused while a volume uses it, also one in the recycle bin.',
    command: () => `shoal policy delete ${name}`,
    run: async client => {
      await client.call('policy.delete', { params: { name } })
      return `Deleted policy ${name}`
    },
  }
}
