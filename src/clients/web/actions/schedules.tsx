// The actions on named schedules, and the edit of any schedule. The dialogs that add a schedule to a volume
// create a named one if they are given a time of day, because only such a schedule has one.
import type { Contract, Reply } from '../../../api/contract.ts'
import { formatInterval, parsePositiveDuration } from '../../../common/duration.ts'
import { ShoalError } from '../../../common/errors.ts'
import { checkName } from '../../../common/names.ts'
import {
  describeShortening,
  formatRetention,
  parseRetention,
  type Tier,
} from '../../../common/retention.ts'
import { shellQuote } from '../../../common/text/shell-quote.ts'
import { formatExactSize } from '../../../common/units.ts'
import { Callout } from '../components/ui.tsx'
import type { Action, Field, Form } from '../data/action.ts'
import type { ConsoleClient } from '../data/client.ts'
import { type EditField, editAction } from '../data/edit.ts'

type Schedule = Contract['named_schedule.set']['body']
type ScheduleChanges = Pick<Contract['named_schedule.change']['body'], 'every_ms' | 'at' | 'keep'>

/** A schedule of one volume. The volume's own schedule of backups has the name `TARGET/VOLUME`. */
export interface VolumeSchedule extends Partial<Omit<NamedSchedule, 'keep'>> {
  name: string
  only: string[]
  every_ms: number
  keep: Tier[]
}

/** A schedule as the API lists it. */
export type NamedSchedule = Reply<'named_schedule.list'>[number]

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
  hint: `In the time zone ${time_zone}.`,
  role: 'admin',
  isOptional: true,
}

const nameField: Field = {
  name: 'name',
  label: 'Name of the schedule',
  hint: 'A schedule with a time of day gets one by itself.',
  role: 'admin',
  isOptional: true,
}

/** Returns `action` with the fields for a time of day and a name. */
export function withTimeOfDay(action: Action, plain: PlainSchedule): Action {
  const isNamed = (form: Form) => form.isSet('at') || form.isSet('name')
  // The name of a schedule has at most 40 characters.
  const nameOf = (form: Form) =>
    form.text('name') ||
    `${plain.volume(form).slice(0, 24)}-${(form.text('target') || form.text('every_ms')).slice(0, 15)}`
  const fields = action.fields!.flatMap(one => (one.name === 'every_ms' ? [one, atField] : [one]))
  return {
    ...action,
    fields: [...fields, nameField],
    command: form => {
      if (!isNamed(form)) return action.command(form)
      const named = action.command(form).replace(' add ', () => ` add ${shellQuote(nameOf(form))} `)
      return `${named}${form.flags({ at: 'at' })} --time-zone ${time_zone}`
    },
    run: async (client, form, work) => {
      if (!isNamed(form)) return action.run(client, form, work)
      const name = form.parse('name', () => checkName('schedule', nameOf(form)))
      await refuseTakenName(client, name)
      const every_ms = form.parse('every_ms', parsePositiveDuration)
      const body = {
        ...{ name, only: [plain.volume(form)], every_ms, time_zone },
        at: form.optional('at', text => text.toLowerCase()),
        keep: form.parse(plain.keepField, text => parseRetention(text, every_ms)),
        ...plain.settings(form),
      }
      await client.call('named_schedule.set', { body: body as Schedule })
      return `Added the schedule ${name}`
    },
  }
}

/** @throws ShoalError `exists`, because adding a schedule would replace the one of its name. */
export async function refuseTakenName(client: ConsoleClient, name: string): Promise<void> {
  if ((await client.call('named_schedule.list')).every(one => one.name !== name)) return
  throw new ShoalError('exists', `the schedule ${name} exists already`, {
    next: 'edit that one, or choose another name',
  })
}

/** Returns the actions on a named schedule. One that selects several volumes has none. */
export function namedScheduleActions(schedule: NamedSchedule): Action[] {
  const { name, only } = schedule
  return only?.length === 1 ? [editSchedule({ ...schedule, only }), removeNamedSchedule(name)] : []
}

/** Returns the field that edits the interval `everyMs`. */
export function intervalField(everyMs: number): EditField<number> {
  const initial = formatInterval(everyMs)
  return { label: 'Every', flag: 'every', initial, parse: parsePositiveDuration }
}

/** Warns that copies will be taken less often, or that those of the `shortened` volumes expire sooner. */
export function LessProtection({ isRarer, shortened }: { isRarer: boolean; shortened: string[] }) {
  return (
    <>
      {isRarer && (
        <Callout tone="warn">
          With the longer interval, a disaster can lose more of the latest writes. Saving accepts
          that.
        </Callout>
      )}
      {shortened.length > 0 && (
        <Callout tone="warn">
          This will {describeShortening(shortened)}
          {isRarer ? '.' : ' after 7 days. Until then, the status warns of that.'}
        </Callout>
      )}
    </>
  )
}

/** Returns the further line with which the command line accepts a longer interval than `oldMs`. */
export function releaseCommand(form: Form, oldMs: number, volumes: string[]): string {
  try {
    const isRarer = form.parse('every_ms', parsePositiveDuration) > oldMs
    return isRarer ? `\nshoal schedule release ${volumes.join(' ')}` : ''
  } catch {
    // The interval is still being typed.
    return ''
  }
}

/** Returns the action that changes the timing and the retention of a schedule. */
export function editSchedule(schedule: VolumeSchedule): Action {
  const { name, only, every_ms, at = null, reset } = schedule
  const isOwn = name.includes('/')
  // The zone of a schedule without a time of day only decides when its days begin.
  const zone = at === null ? time_zone : schedule.time_zone!
  const send = (client: ConsoleClient, changes: ScheduleChanges, dry_run: boolean) => {
    const implied = {
      ...(changes.at && at === null && { time_zone: zone }),
      ...(changes.every_ms && { release: true }),
    }
    const body = { ...changes, ...implied, dry_run }
    return client.call('named_schedule.change', { params: { name }, body })
  }
  const timeOfDay: EditField<string | null> = {
    ...atField,
    flag: 'at',
    hint: `In the time zone ${zone}.`,
    initial: at ?? '',
    parse: text => text.toLowerCase() || null,
  }
  const retention: EditField<Tier[]> = {
    label: 'Keep',
    flag: 'keep',
    initial: formatRetention(schedule.keep),
    parse: (text, form) => parseRetention(text, form.parse('every_ms', parsePositiveDuration)),
  }
  let isShortening = false
  return editAction<ScheduleChanges>({
    id: 'schedule.edit',
    label: 'Edit',
    title: isOwn
      ? `Change the backups of ${only[0]} to ${schedule.target}`
      : `Change the schedule ${name}`,
    role: 'admin',
    fields: {
      every_ms: intervalField(every_ms),
      ...(!isOwn && { at: timeOfDay }),
      ...(!reset && { keep: retention }),
    },
    preview: async (client, changes) => {
      const { shortens } = await send(client, changes, true)
      isShortening = shortens.length > 0
      const isRarer = !reset && (changes.every_ms ?? 0) > every_ms
      return <LessProtection isRarer={isRarer} shortened={shortens} />
    },
    confirm: () => (isShortening ? only[0]! : null),
    command: (_, form) =>
      wholeCommand(schedule, form, zone) + (reset ? '' : releaseCommand(form, every_ms, only)),
    save: async (client, changes) => {
      await send(client, changes, false)
      return `Changed the schedule ${name}`
    },
  })
}

/** The command line can only replace a schedule, so its command states all settings. */
function wholeCommand(schedule: VolumeSchedule, form: Form, zone: string): string {
  const { name, only, labels = [], lock_ms, full_every_ms, limit } = schedule
  const isOwn = name.includes('/')
  const others = {
    policy: schedule.policy,
    project: schedule.project,
    'time-zone': form.isSet('at') ? zone : schedule.time_zone,
    to: schedule.target,
    'lock-for': lock_ms && formatInterval(lock_ms),
    'keep-min': schedule.keep_min,
    'full-every': full_every_ms && formatInterval(full_every_ms),
    limit: limit && formatExactSize(limit),
  }
  const switches = (['reset', 'group', 'freeze', 'decrypt'] as const).filter(key => schedule[key])
  return [
    `shoal schedule add${isOwn ? '' : ` ${name}`} --volume ${only[0]}`,
    form.flags({ every: 'every_ms', at: 'at', keep: 'keep' }),
    ...labels.map(label => ` --label ${shellQuote(label)}`),
    ...Object.entries(others).map(([flag, value]) => (value ? ` --${flag} ${value}` : '')),
    ...switches.map(flag => ` --${flag}`),
  ].join('')
}

/** Returns the console's action for `shoal schedule remove` with the name of a schedule. */
function removeNamedSchedule(name: string): Action {
  return {
    id: 'schedule.remove_named',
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
