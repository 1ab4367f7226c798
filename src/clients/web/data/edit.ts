// Builds the actions that edit an object. Such an action receives only the fields that the operator has
// changed, because sending the others would undo what another operator has changed meanwhile.
import type { ComponentChildren } from 'preact'
import { shellQuote } from '../../../common/text/shell-quote.ts'
import { type Action, checked, type Field, type Form, unchangedNotice } from './action.ts'
import type { ConsoleClient } from './client.ts'

/** A field that shows a setting of the type `T` as its `initial` text. */
export interface EditField<T> extends Omit<Field, 'name' | 'flag'> {
  /** The flag that changes the setting, or null if the command has it as an argument. */
  flag: string | null
  /** Converts the changed text, which is empty if the operator has cleared an optional field. */
  parse: (text: string, form: Form) => T
  /** Returns the value of the flag for a text. By default it is the text, or `none` if that is empty. */
  word?: (text: string) => string
}

/** The description of an edit. `C` is the type of its changes, in which every field is optional. */
export interface Edit<C>
  extends Pick<Action, 'id' | 'label' | 'title' | 'submitLabel' | 'role' | 'description'> {
  fields: { [K in keyof C]?: EditField<Exclude<C[K], undefined>> }
  /** The checkboxes that consent to a change, without being one. */
  consents?: (Field & { flag: string })[]
  /** Returns the equivalent command. `flags` state the changes, each after a space. */
  command: (flags: string, form: Form) => string
  preview?: (client: ConsoleClient, changes: C, consents: Consents) => Promise<ComponentChildren>
  confirm?: Action['confirm']
  /** Sends the changes, of which there is at least one, and returns the text that confirms them. */
  save: (client: ConsoleClient, changes: C, consents: Consents) => Promise<string>
}

/** The consents that are checked, by their names. The others are absent. */
export type Consents = Record<string, boolean>

/** Returns the field for a setting that is on or off. */
export function switchField(label: string, flag: string, isOn: boolean): EditField<boolean> {
  return { label, flag, type: 'checkbox', initial: isOn ? checked : '', parse: Boolean }
}

/** Returns the action for an edit. Without a change, it sends no request. */
export function editAction<C>(edit: Edit<C>): Action {
  const { fields: table, consents = [], command, preview, save, ...shown } = edit
  const entries = Object.entries(table as Record<string, EditField<unknown>>)
  const fields = entries.map(([name, field]) => ({ ...field, name }))
  const changedIn = (form: Form) =>
    fields.filter(one => form.text(one.name) !== (one.initial ?? ''))
  const changesIn = (form: Form) =>
    Object.fromEntries(
      changedIn(form).map(({ name, parse }) => [name, form.parse(name, text => parse(text, form))]),
    ) as C
  const consentsIn = (form: Form) =>
    Object.fromEntries(consents.filter(one => form.isSet(one.name)).map(one => [one.name, true]))
  return {
    submitLabel: 'Save',
    ...shown,
    fields: [...fields.map(one => ({ ...one, flag: one.flag ?? undefined })), ...consents],
    preview:
      preview &&
      (async (client, form) =>
        changedIn(form).length > 0 && preview(client, changesIn(form), consentsIn(form))),
    command: form => {
      const changes = changedIn(form).map(field => flagOf(field, form.text(field.name)))
      const given = consents.filter(one => form.isSet(one.name)).map(one => ` --${one.flag}`)
      return command([...changes, ...given].join(''), form)
    },
    run: async (client, form) =>
      changedIn(form).length > 0
        ? save(client, changesIn(form), consentsIn(form))
        : unchangedNotice,
  }
}

function flagOf({ type, flag, word }: EditField<unknown>, text: string): string {
  if (flag === null) return ''
  if (type === 'checkbox') return ` --${text ? '' : 'no-'}${flag}`
  return ` --${flag} ${shellQuote(word?.(text) ?? (text || 'none'))}`
}
