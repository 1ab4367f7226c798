// The actions on clones: cloning a volume as of a time, resets, their schedules, and the expiry.
import type { Contract, Reply } from '../../../api/contract.ts'
import { parsePositiveDuration } from '../../../common/duration.ts'
import { checkName, checkNewVolumeName } from '../../../common/names.ts'
import { parseSnapshotTime } from '../../../common/past-time.ts'
import { Callout } from '../components/ui.tsx'
import type { Action, Field, Form } from '../data/action.ts'
import { type EditField, editAction } from '../data/edit.ts'
import { showTime, someOf } from '../data/text.ts'
import { refuseTakenName } from './schedules.tsx'
import { exactly, volumesText } from './volumes.tsx'

type Volume = Pick<Reply<'volume.show'>, 'name' | 'id' | 'expires_at'>

const atField: Field = {
  name: 'at_ms',
  label: 'As of',
  placeholder: '6h, yesterday or 2030-01-31 14:00',
  isOptional: true,
}

/** The field for the lifetime of a clone. */
export const keepField: Field = {
  name: 'keep_ms',
  label: 'Purge after',
  placeholder: '3d',
  hint: 'A clone is never purged while it is in use. It does not pass through the recycle bin.',
  isOptional: true,
}

/** Returns the lifetime in a form with `keepField`, in ms. */
export function keepOf(form: Form): number | undefined {
  return form.optional('keep_ms', parsePositiveDuration) ?? undefined
}

function timeOf(form: Form): number | undefined {
  return form.optional('at_ms', text => parseSnapshotTime(text, Date.now())) ?? undefined
}

/** Returns the console's action for `shoal volume clone` of a volume. */
export function cloneVolume(volume: Volume): Action {
  const { name } = volume
  return {
    id: 'volume.clone',
    label: 'Clone',
    title: `Clone ${name}`,
    submitLabel: 'Create',
    role: 'operator',
    description: 'A clone is writable at once, and uses space only for its changes.',
    fields: [
      { name: 'name', label: 'Name of the new volume', isNewVolume: true },
      { ...atField, hint: 'The newest snapshot up to this time. By default, the present content.' },
      { name: 'policy', label: 'Policy', placeholder: 'that of the source', isOptional: true },
      keepField,
    ],
    command: form =>
      `shoal volume clone ${name} ${form.word('name')}${form.flags({ at: 'at_ms', policy: 'policy', keep: 'keep_ms' })}`,
    run: async (client, form) => {
      const body = {
        names: [form.parse('name', checkNewVolumeName)],
        policy: form.optional('policy', String),
        at_ms: timeOf(form),
        keep_ms: keepOf(form),
      }
      await client.call('volume.clone_current', { ...exactly(volume), body })
      return `Created volume ${body.names[0]} from ${name}`
    },
  }
}

/** Returns the console's action for `shoal volume reset`. */
export function resetClones(names: string[]): Action {
  const request = (form: Form, dry_run: boolean) => ({
    body: {
      volumes: names,
      snapshot: form.optional('snapshot', text => checkName('snapshot', text)) ?? undefined,
      at_ms: timeOf(form),
      delete_snapshots: form.isSet('delete_snapshots'),
      dry_run,
    },
  })
  return {
    id: 'volume.reset',
    label: 'Reset',
    title: `Reset ${volumesText(names)}`,
    role: 'operator',
    isDestructive: true,
    description: `This discards all changes of ${someOf(names)}. It cannot be undone.`,
    fields: [
      {
        name: 'snapshot',
        label: 'Snapshot of the source',
        placeholder: 'the newest',
        isOptional: true,
      },
      atField,
      {
        name: 'delete_snapshots',
        label: 'Delete snapshots that were taken by hand',
        type: 'checkbox',
      },
    ],
    preview: async (client, form) => {
      const { volumes, services } = await client.call('volume.reset', request(form, true))
      const parents = [...new Set(volumes.map(one => one.snapshot ?? 'the origin'))]
      const deleted = volumes.flatMap(one =>
        one.deleted_snapshots.map(name => `${one.name}@${name}`),
      )
      return (
        <>
          <p>The new content is that of {someOf(parents)}.</p>
          {deleted.length > 0 && <Callout tone="warn">This deletes {someOf(deleted)}.</Callout>}
          {services.length > 0 && <Callout tone="warn">This restarts {someOf(services)}.</Callout>}
        </>
      )
    },
    confirm: () => volumesText(names),
    command: form =>
      `shoal volume reset ${names.join(' ')}${form.flags({ to: 'snapshot', at: 'at_ms', 'delete-snapshots': 'delete_snapshots' })}`,
    run: async (client, form) => {
      const { task } = await client.call('volume.reset', request(form, false))
      return `${task ? 'Resetting' : 'Reset'} ${someOf(names)}`
    },
  }
}

/** Returns the field that changes a lifetime. It starts empty, because a lifetime counts from now. */
export function lifetimeField(label: string): EditField<number | null> {
  const parse = (text: string) => (text === 'none' ? null : parsePositiveDuration(text))
  return { label, flag: 'keep', placeholder: '7d, or none', isOptional: true, parse }
}

/** Describes when something expires, in a sentence. */
export function describeExpiry(expiresAt: string | null | undefined): string {
  return expiresAt ? `It expires at ${showTime(expiresAt)}.` : 'It does not expire.'
}

/** Returns the console's action for `shoal volume set --keep`. */
export function changeExpiry(volume: Volume): Action {
  const { name, expires_at } = volume
  return editAction<{ keep_ms?: number | null }>({
    id: 'volume.expiry',
    label: 'Expiry',
    title: `Change the expiry of ${name}`,
    role: 'operator',
    description: `${describeExpiry(expires_at)} A new time counts from now.`,
    fields: { keep_ms: { ...lifetimeField(keepField.label), hint: keepField.hint } },
    command: flags => `shoal volume set ${name}${flags}`,
    save: async (client, body) => {
      await client.call('volume.set', { ...exactly(volume), body })
      return `Changed the expiry of ${name}`
    },
  })
}

/** Returns the console's action for `shoal schedule add --reset` with one clone. */
export function scheduleResets(volume: string): Action {
  const time_zone = Intl.DateTimeFormat().resolvedOptions().timeZone
  const hint = `In the time zone ${time_zone}.`
  return {
    id: 'schedule.resets',
    label: 'Schedule resets',
    title: `Reset ${volume} periodically`,
    submitLabel: 'Add schedule',
    role: 'admin',
    isDestructive: true,
    description: 'Each run discards all changes of the clone, unless it is in use at that time.',
    fields: [
      { name: 'name', label: 'Name of the schedule', placeholder: 'refresh' },
      { name: 'every_ms', label: 'Every', initial: '1d' },
      { name: 'at', label: 'Time of day', placeholder: '03:00', hint, isOptional: true },
    ],
    confirm: () => volume,
    command: form =>
      `shoal schedule add ${form.word('name')} --reset --volume ${volume} --every ${form.word('every_ms')}${form.flags({ at: 'at' })} --time-zone ${time_zone}`,
    run: async (client, form) => {
      const name = form.parse('name', text => checkName('schedule', text))
      await refuseTakenName(client, name)
      const body = {
        ...{ name, reset: true, only: [volume], time_zone },
        every_ms: form.parse('every_ms', parsePositiveDuration),
        at: form.optional('at', text => text.toLowerCase()),
      }
      await client.call('named_schedule.set', {
        body: body as Contract['named_schedule.set']['body'],
      })
      return `Added the schedule ${name}`
    },
  }
}
