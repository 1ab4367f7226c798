// Lets the dialogs that add a schedule to a volume take a time of day. Only a named schedule has one.
import type { Contract } from '../../../api/contract.ts'
import { parsePositiveDuration } from '../../../common/duration.ts'
import { ShoalError } from '../../../common/errors.ts'
import { parseRetention } from '../../../common/retention.ts'
import type { Action, Field, Form } from '../data/action.ts'

type Schedule = Contract['named_schedule.set']['body']

/** What the dialog of a plain schedule has in its form. */
interface PlainSchedule {
  volume: (form: Form) => string
  /** The name of the field with the retention. */
  keepField: string
  settings: (form: Form) => Partial<Schedule>
}

const time_zone = Intl.DateTimeFormat().resolvedOptions().timeZone

const atField: Field = {
  name: 'at',
  label: 'Time of day',
  placeholder: '02:30, or sun 02:30',
  hint: `In the time zone ${time_zone}. Only an administrator can set it.`,
  isOptional: true,
}

/** Returns `action` with the field for the time of day. */
export function withTimeOfDay(action: Action, plain: PlainSchedule): Action {
  const nameOf = (form: Form) =>
    `${plain.volume(form)}-${form.text('target') || form.text('every_ms')}`
  return {
    ...action,
    fields: action.fields!.flatMap(one => (one.name === 'every_ms' ? [one, atField] : [one])),
    command: form => {
      if (!form.isSet('at')) return action.command(form)
      const named = action.command(form).replace(' add ', ` add ${nameOf(form)} `)
      return `${named}${form.flags({ at: 'at' })} --time-zone ${time_zone}`
    },
    run: async (client, form) => {
      if (!form.isSet('at')) return action.run(client, form)
      const name = nameOf(form)
      if ((await client.call('named_schedule.list')).some(one => one.name === name))
        throw new ShoalError('exists', `the schedule ${name} exists already`)
      const every_ms = form.parse('every_ms', parsePositiveDuration)
      const body = {
        ...{ name, only: [plain.volume(form)], every_ms, time_zone },
        at: form.text('at').toLowerCase(),
        keep: form.parse(plain.keepField, text => parseRetention(text, every_ms)),
        ...plain.settings(form),
      }
      await client.call('named_schedule.set', { body: body as Schedule })
      return `Added the schedule ${name}`
    },
  }
}

/** Returns the console's action for `shoal schedule remove` with the name of a schedule. */
export function removeNamedSchedule(name: string): Action {
  return {
    label: 'Remove',
    title: `Remove the schedule ${name}`,
    submitLabel: 'Remove schedule',
    role: 'admin',
    description: 'The snapshots and backups that the schedule has taken remain.',
    command: () => `shoal schedule remove ${name}`,
    run: async client => {
      await client.call('named_schedule.remove', { params: { name } })
      return `Removed the schedule ${name}`
    },
  }
}
