// The actions on snapshots and their schedules.

import type { Reply } from '../../../api/contract.ts'
import { formatInterval, parsePositiveDuration } from '../../../common/duration.ts'
import { ShoalError } from '../../../common/errors.ts'
import { checkName, checkNewVolumeName } from '../../../common/names.ts'
import { formatRetention, parseRetention, type Tier } from '../../../common/retention.ts'
import { Callout } from '../components/ui.tsx'
import type { Action, Field, Form } from '../data/action.ts'
import type { ConsoleClient } from '../data/client.ts'
import { editAction } from '../data/edit.ts'
import { show, showTime, someOf } from '../data/text.ts'
import { describeExpiry, keepField, keepOf, lifetimeField } from './branches.tsx'
import { withTimeOfDay } from './schedules.tsx'
import { exactly, volumesText } from './volumes.tsx'

type Snapshot = Reply<'volume.snapshots'>['snapshots'][number]

const lockField: Field = {
  name: 'lock_ms',
  label: 'Lock for',
  placeholder: '14d',
  isOptional: true,
  hint: 'Until the lock ends, not even an administrator can delete the snapshot or purge its volume.',
}

/**
 * Returns the console's action for `shoal snapshot create`. The snapshots of several volumes are
 * taken at one instant.
 */
export function takeSnapshots(volumes: string[]): Action {
  return {
    id: 'snapshot.create',
    label: 'Take snapshot',
    title: `Take a snapshot of ${volumesText(volumes)}`,
    submitLabel: 'Create',
    role: 'operator',
    description:
      'A snapshot copies no data. It holds what a power failure at this instant would leave.',
    fields: [
      { name: 'name', label: 'Name', placeholder: 'before-upgrade' },
      { name: 'keep_ms', label: 'Delete after', placeholder: '7d', isOptional: true },
      lockField,
    ],
    command: form => {
      const names = volumes.map(volume => `${volume}@${form.word('name')}`).join(' ')
      return `shoal snapshot create ${names}${form.flags({ keep: 'keep_ms', 'lock-for': 'lock_ms' })}`
    },
    run: async (client, form) => {
      const name = form.parse('name', text => checkName('snapshot', text))
      const body = {
        snapshots: volumes.map(volume => `${volume}@${name}`),
        keep_ms: form.optional('keep_ms', parsePositiveDuration),
        lock_ms: form.optional('lock_ms', parsePositiveDuration),
        freeze: false,
      }
      await client.call('snapshot.create', { body })
      return `Created snapshot ${someOf(body.snapshots)}`
    },
  }
}

/** Returns the console's action for `shoal volume clone`. */
export function cloneSnapshot(snapshot: Snapshot): Action {
  const { name } = snapshot
  return {
    id: 'snapshot.clone',
    label: 'Clone',
    title: `Clone ${name}`,
    submitLabel: 'Create',
    role: 'operator',
    description: 'A clone is writable at once, and uses space only for its changes.',
    fields: [{ name: 'name', label: 'Name of the new volume', isNewVolume: true }, keepField],
    command: form =>
      `shoal volume clone ${name} ${form.word('name')}${form.flags({ keep: 'keep_ms' })}`,
    run: async (client, form) => {
      const body = {
        names: [form.parse('name', checkNewVolumeName)],
        policy: null,
        keep_ms: keepOf(form),
      }
      await client.call('volume.clone', { ...exactly(snapshot), body })
      return `Created volume ${body.names[0]} from ${name}`
    },
  }
}

/** Returns the console's action for `shoal snapshot rollback`. */
export function rollBack({ id, name, volume, created_at }: Snapshot): Action {
  /** Whether the last preview was that of the whole group. */
  let isGroup = false
  const roll = (client: ConsoleClient, snapshots: string[], dry_run: boolean) =>
    client.call('snapshot.rollback_group', {
      ifId: id,
      body: { snapshots, whole_groups: isGroup, undo: true, dry_run },
    })
  /** The snapshots that the last preview has shown. */
  let shown = [name]
  return {
    id: 'snapshot.rollback',
    label: 'Roll back',
    title: `Roll back to ${name}`,
    role: 'operator',
    isDestructive: true,
    description: `This replaces the current data of ${volume} with that of ${showTime(created_at)}. The current data is kept as a snapshot for 7 days.`,
    fields: [
      { name: 'group', label: 'Include the volumes that were captured with it', type: 'checkbox' },
    ],
    preview: async (client, form) => {
      isGroup = form.isSet('group')
      const { others, lost_members } = await roll(client, [name], true)
      shown = isGroup ? [name, ...others] : [name]
      if (lost_members > 0)
        return (
          <Callout tone="warn">
            It was taken together with other snapshots, and not all of them still exist. The other
            volumes are not rolled back, and may then no longer match it.
          </Callout>
        )
      if (others.length === 0) return null
      if (isGroup) await roll(client, shown, true)
      const effect = isGroup
        ? 'Those volumes are rolled back too'
        : 'Those volumes are not rolled back, and may then no longer match it'
      return (
        <Callout tone="warn">
          It was taken together with {someOf(others)}. {effect}.
        </Callout>
      )
    },
    confirm: () => volume,
    command: form => `shoal snapshot rollback ${name}${form.flags({ group: 'group' })}`,
    run: async client => {
      await roll(client, shown, false)
      return `Rolled ${volume} back to ${name}`
    },
  }
}

/** Returns the console's action for `shoal snapshot set`. */
export function editSnapshot({ id, name, expires_at }: Snapshot): Action {
  return editAction<{ keep_ms?: number | null; lock_ms?: number }>({
    id: 'snapshot.edit',
    label: 'Keep',
    title: `Change how long ${name} is kept`,
    role: 'operator',
    description: `${describeExpiry(expires_at)} Both times count from now. An empty field changes nothing.`,
    fields: {
      keep_ms: lifetimeField('Delete after'),
      lock_ms: { ...lockField, flag: 'lock-for', parse: parsePositiveDuration },
    },
    command: flags => `shoal snapshot set ${name}${flags}`,
    save: async (client, changes) => {
      await client.call('snapshot.set', { ifId: id, body: { snapshots: [name], ...changes } })
      return `Changed snapshot ${name}`
    },
  })
}

/** Returns the console's action for `shoal snapshot set --name`. */
export function renameSnapshot(snapshot: Snapshot): Action {
  const { name } = snapshot
  const parse = (text: string) => checkName('snapshot', text)
  return editAction<{ name: string }>({
    id: 'snapshot.rename',
    label: 'Rename',
    title: `Rename ${name}`,
    submitLabel: 'Rename',
    role: 'operator',
    description: 'If a schedule has taken the snapshot, it no longer deletes it.',
    fields: { name: { label: 'New name', flag: 'name', initial: name.split('@')[1]!, parse } },
    command: flags => `shoal snapshot set ${name}${flags}`,
    save: async (client, body) => {
      const renamed = await client.call('snapshot.rename', { ...exactly(snapshot), body })
      return `Renamed ${name} to ${renamed.name}`
    },
  })
}

/** Returns the console's action for `shoal snapshot delete`. */
export function deleteSnapshot({ id, name, clone_count }: Snapshot): Action {
  const request = (dry_run: boolean) => ({
    body: { snapshots: [name], force: false, dry_run },
    ifId: id,
  })
  return {
    id: 'snapshot.delete',
    label: 'Delete',
    title: `Delete ${name}`,
    submitLabel: 'Delete snapshot',
    role: 'operator',
    isDestructive: true,
    description: `This destroys snapshot ${name}. It cannot be undone.`,
    preview: async client => {
      await client.call('snapshot.delete', request(true))
      if (clone_count === 0) {
        const { frees } = await client.call('snapshot.space', { body: { snapshots: [name] } })
        return frees !== null && <Callout tone="info">This frees {show.size(frees)}.</Callout>
      }
      return (
        <Callout tone="info">
          Its clones are not affected. Its space is freed when they are flattened or deleted.
        </Callout>
      )
    },
    confirm: () => name,
    command: () => `shoal snapshot delete ${name}`,
    run: async client => {
      await client.call('snapshot.delete', request(false))
      return `Deleted snapshot ${name}`
    },
  }
}

/** Returns the console's action for `shoal schedule add`. */
export function addSchedule(name: string): Action {
  const hint =
    '24h,7d,4w keeps all of the last 24 hours, one a day for 7 days, and one a week for 4 weeks.'
  const action: Action = {
    id: 'schedule.add',
    label: 'Add schedule',
    title: `Take snapshots of ${name} periodically`,
    role: 'operator',
    fields: [
      { name: 'every_ms', label: 'Every', initial: '1h' },
      { name: 'keep', label: 'Keep', initial: '24h,7d,4w', hint },
      lockField,
      { name: 'replace', label: 'Replace the schedule of this interval', type: 'checkbox' },
    ],
    command: form =>
      `shoal schedule add --volume ${name} --every ${form.word('every_ms')} --keep ${form.word('keep')}${form.flags({ 'lock-for': 'lock_ms' })}`,
    run: async (client, form) => {
      const every_ms = form.parse('every_ms', parsePositiveDuration)
      const keep = form.parse('keep', text => parseRetention(text, every_ms))
      const body = {
        every_ms,
        keep,
        lock_ms: form.optional('lock_ms', parsePositiveDuration),
        replace: form.isSet('replace'),
      }
      await client.call('schedule.add', { params: { name }, body })
      return `Added a schedule to ${name}`
    },
  }
  const settings = (form: Form) => ({ lock_ms: form.optional('lock_ms', parsePositiveDuration) })
  return withTimeOfDay(action, { volume: () => name, keepField: 'keep', settings })
}

/** Returns the action that changes the retention and the lock of a volume's own schedule. */
export function editOwnSchedule(schedule: Reply<'schedule.add'>): Action {
  const { volume: name, every_ms, keep, lock_ms } = schedule
  const every = formatInterval(every_ms)
  return editAction<{ keep?: Tier[]; lock_ms?: number | null }>({
    id: 'schedule.edit_own',
    label: 'Edit',
    title: `Change the snapshots of ${name} every ${every}`,
    role: 'operator',
    description: 'For another interval, add a schedule, and remove this one.',
    fields: {
      keep: {
        label: 'Keep',
        flag: 'keep',
        initial: formatRetention(keep),
        parse: text => parseRetention(text, every_ms),
      },
      lock_ms: {
        ...lockField,
        flag: 'lock-for',
        initial: lock_ms ? formatInterval(lock_ms) : '',
        parse: text => (text ? parsePositiveDuration(text) : null),
      },
    },
    command: (_, form) =>
      `shoal schedule add --volume ${name} --every ${every}${form.flags({ keep: 'keep', 'lock-for': 'lock_ms' })}`,
    save: async (client, changes) => {
      // The request replaces the schedule, so it repeats the settings that it has now.
      const { schedules } = await client.call('volume.show', { params: { name } })
      const now = schedules.find(one => one.every_ms === every_ms)
      if (!now) throw new ShoalError('not_found', 'the schedule has been removed meanwhile')
      const body = { every_ms, keep: now.keep, lock_ms: now.lock_ms, ...changes, replace: true }
      await client.call('schedule.add', { params: { name }, body })
      return `Changed the schedule of ${name}`
    },
  })
}

/** Returns the console's action for `shoal schedule remove`. */
export function removeSchedule({ volume: name, every_ms }: Reply<'schedule.add'>): Action {
  return {
    id: 'schedule.remove',
    label: 'Remove',
    title: `Stop taking a snapshot of ${name} every ${formatInterval(every_ms)}`,
    submitLabel: 'Remove schedule',
    role: 'operator',
    description: 'The snapshots that the schedule has taken remain.',
    command: () => `shoal schedule remove ${name}@${formatInterval(every_ms)}`,
    run: async client => {
      await client.call('schedule.remove', { params: { name }, query: { every_ms } })
      return `Removed the schedule of ${name}`
    },
  }
}
