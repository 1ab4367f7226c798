// The actions that limit the I/O and the snapshots of a volume, and the I/O of each volume of a policy.
import type { Reply } from '../../../api/contract.ts'
import { ShoalError } from '../../../common/errors.ts'
import { type IoLimits, type LimitChanges, parseLimits } from '../../../common/io-limits.ts'
import { parseSnapshotLimit } from '../../../common/space-limits.ts'
import { formatSize } from '../../../common/units.ts'
import type { Action, Field, Form } from '../data/action.ts'

const flags = { 'iops-max': 'iops_max', 'bandwidth-max': 'bandwidth_max' }

function limitFields({ iops_max, bandwidth_max }: IoLimits): Field[] {
  return [
    {
      name: 'iops_max',
      label: 'Requests per second',
      placeholder: String(iops_max ?? 'none'),
      isOptional: true,
    },
    {
      name: 'bandwidth_max',
      label: 'Bytes per second',
      placeholder: bandwidth_max === null ? 'none' : formatSize(bandwidth_max),
      hint: 'For example 200MiB. An empty field keeps its limit, and "none" removes it.',
      isOptional: true,
    },
  ]
}

function changesOf(form: Form): LimitChanges {
  const changes = {
    ...form.optional('iops_max', text => parseLimits({ 'iops-max': text })),
    ...form.optional('bandwidth_max', text => parseLimits({ 'bandwidth-max': text })),
  }
  if (Object.keys(changes).length > 0) return changes
  throw new ShoalError('usage', 'nothing to change', { next: 'fill in at least one field' })
}

/** `shoal volume set --iops-max --bandwidth-max` */
export function limitVolume({ name, limits }: Reply<'volume.show'>): Action {
  return {
    label: 'Limit',
    title: `Limit the I/O of ${name}`,
    submitLabel: 'Apply',
    role: 'operator',
    description: 'Where the volume has no limit of its own, that of its policy applies.',
    fields: limitFields(limits),
    command: form => `shoal volume set ${name}${form.flags(flags)}`,
    run: async (client, form) => {
      await client.call('volume.limit', { params: { name }, body: changesOf(form) })
      return `Changed the limits of ${name}`
    },
  }
}

/** `shoal volume set --snapshot-space-max` */
export function limitSnapshots(name: string): Action {
  const hint = 'For example 100GiB, or 50% of the size. "none" returns to the limit of the policy.'
  return {
    label: 'Set space limit',
    title: `Limit the snapshot space of ${name}`,
    submitLabel: 'Apply',
    role: 'operator',
    description:
      'Beyond it, schedules delete their oldest snapshots, and other new ones are refused.',
    fields: [{ name: 'snapshot_space_max', label: 'Space that only snapshots hold', hint }],
    command: form =>
      `shoal volume set ${name} --snapshot-space-max ${form.word('snapshot_space_max')}`,
    run: async (client, form) => {
      const body = { snapshot_space_max: form.parse('snapshot_space_max', parseSnapshotLimit) }
      await client.call('volume.limit_space', { params: { name }, body })
      return `Changed the snapshot limit of ${name}`
    },
  }
}

/** `shoal policy set --iops-max --bandwidth-max` */
export function limitPolicy({ name, limits }: Reply<'policy.list'>[number]): Action {
  return {
    label: 'Limit',
    title: `Limit the I/O of the volumes of ${name}`,
    submitLabel: 'Apply',
    role: 'admin',
    description: 'The limits apply to each volume that has none of its own.',
    fields: limitFields(limits),
    command: form => `shoal policy set ${name}${form.flags(flags)}`,
    run: async (client, form) => {
      await client.call('policy.limit', { params: { name }, body: changesOf(form) })
      return `Changed the limits of policy ${name}`
    },
  }
}
