// The actions on policies.
import type { Reply } from '../../../api/contract.ts'
import { defaults } from '../../../common/defaults.ts'
import { copiesOfRule, parseClassRule } from '../../../common/media.ts'
import { checkName } from '../../../common/names.ts'
import { Facts } from '../components/ui.tsx'
import { type Action, type Field, type Form, parseCount } from '../data/action.ts'
import { previewPlan } from './plan.tsx'

type Policy = Reply<'policy.list'>[number]

/** The levels of failure domains, from the narrowest to the widest. */
const domains = ['disk', 'peer', 'rack', 'zone'] as const

function placementFields(domain: string, diskClass: string | null): Field[] {
  const hint = 'No two replicas or shards of a block share one.'
  return [
    { name: 'failure_domain', label: 'Failure domain', options: domains, initial: domain, hint },
    {
      name: 'class',
      label: 'Disk class',
      placeholder: 'any',
      initial: diskClass ?? '',
      isOptional: true,
      hint: 'One of nvme, ssd, flash and hdd, or replicas per class, such as flash:1,hdd:2.',
    },
  ]
}

function placementOf(form: Form) {
  return {
    failure_domain: domains.find(one => one === form.text('failure_domain'))!,
    class: form.optional('class', parseClassRule),
  }
}

/** Returns the console's action for `shoal policy create`. */
export function createPolicy(): Action {
  const isCoded = (form: Form) => form.text('copies').includes('+')
  const request = (form: Form, dry_run: boolean) => ({
    body: {
      name: form.parse('name', text => checkName('policy', text)),
      copies: isCoded(form) ? null : form.parse('copies', parseCount),
      ec: isCoded(form) ? form.text('copies') : null,
      ...placementOf(form),
      min_in_sync: null,
      pg_count: null,
      dry_run,
    },
  })
  const hint = 'A number of replicas, such as 3, or an erasure code, such as 4+2.'
  return {
    label: 'Create policy',
    title: 'Create a policy',
    submitLabel: 'Create',
    role: 'admin',
    fields: [
      { name: 'name', label: 'Name', placeholder: 'fast' },
      { name: 'copies', label: 'Redundancy', initial: String(defaults.copies), hint },
      ...placementFields(defaults.failureDomain, null),
    ],
    preview: async (client, form) => {
      const { body } = request(form, true)
      const { redundancy, pg_count } = await client.call('policy.create', { body })
      const { dry_run: _, ...definition } = body
      return (
        <>
          <Facts facts={{ Scheme: redundancy, Groups: pg_count }} />
          {await previewPlan(client, { type: 'policy_create', definition })}
        </>
      )
    },
    command: form => {
      const flags = {
        [isCoded(form) ? 'ec' : 'replicas']: 'copies',
        domain: 'failure_domain',
        class: 'class',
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
  const changeOf = (form: Form) => {
    const placement = placementOf(form)
    const wanted = form.optional('copies', parseCount)
    const change = {
      ...{ name: null, reads: null, max_per: null, labels: null, localize: null },
      // Stating the current number would stop it from growing with the peers.
      copies: wanted === copies ? null : wanted,
      min_in_sync: form.optional('min_in_sync', parseCount),
      failure_domain: form.isChanged('failure_domain') ? placement.failure_domain : null,
      // The count of an unchanged class follows the replicas.
      class: placement.class === policy.class ? null : (placement.class ?? 'any'),
    }
    return { type: 'policy_set', policy: name, change } as const
  }
  const rank = (domain: string) => (domains as readonly string[]).indexOf(domain)
  const isWeaker = (form: Form) =>
    hasFewerCounts(form.text('class'), policy.width) ||
    Number(form.text('copies') || Infinity) < policy.width ||
    Number(form.text('min_in_sync') || Infinity) < policy.min_in_sync ||
    rank(form.text('failure_domain')) < rank(policy.failure_domain)
  return {
    label: 'Edit',
    title: `Edit policy ${name}`,
    submitLabel: 'Apply',
    role: 'admin',
    fields: [
      ...(copies === null ? [] : [{ name: 'copies', label: 'Replicas', initial: String(copies) }]),
      {
        name: 'min_in_sync',
        label: 'Writes need',
        placeholder: String(policy.min_in_sync),
        isOptional: true,
      },
      ...placementFields(policy.failure_domain, policy.class),
    ],
    preview: async (client, form) => previewPlan(client, changeOf(form)),
    confirm: form => (isWeaker(form) ? name : null),
    command: form => {
      const count = form.text('copies') === String(copies) ? '' : form.flags({ replicas: 'copies' })
      const domain = form.isChanged('failure_domain')
        ? form.flags({ domain: 'failure_domain' })
        : ''
      const others = form.flags({ 'min-in-sync': 'min_in_sync' }) + domain
      const isSameClass = form.text('class') === (policy.class ?? '')
      const rule = isSameClass ? '' : form.flags({ class: 'class' }) || ' --class any'
      return `shoal policy set ${name}${count}${others}${rule}`
    },
    run: async (client, form) => {
      await client.call('placement.change', { body: { change: changeOf(form) } })
      return `Changed policy ${name}`
    },
  }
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
