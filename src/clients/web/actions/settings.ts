// The actions that change the settings of a volume or a policy. Their forms derive from the tables.
import type { Reply } from '../../../api/contract.ts'
import { ShoalError } from '../../../common/errors.ts'
import { policySettings } from '../../../common/settings/policy.ts'
import { flagName, type SettingTable, type ValuesOf } from '../../../common/settings/table.ts'
import { volumeSettings } from '../../../common/settings/volume.ts'
import { type Action, checked, type Field, type Form } from '../data/action.ts'
import { capitalized } from '../data/text.ts'

/** A form that shows the current values. It sends only those that the operator has changed. */
class SettingsForm<T extends SettingTable> {
  readonly fields: Field[]
  readonly #table: T

  constructor(table: T, current: ValuesOf<T>) {
    this.#table = table
    this.fields = Object.entries(table).map(([name, { type, label, help }]): Field => {
      const field = { name, label, hint: capitalized(help) }
      return type.placeholder === undefined
        ? { ...field, type: 'checkbox', initial: current[name] ? checked : '' }
        : { ...field, initial: String(type.format(current[name])) }
    })
  }

  /**
   * Returns the settings that the user has changed in the form.
   * @throws ShoalError `usage` for an invalid value, or if nothing was changed.
   */
  changes(form: Form): Partial<ValuesOf<T>> {
    const entries = this.#changed(form).map(({ name, type }) => [
      name,
      type === 'checkbox'
        ? form.isSet(name)
        : form.parse(name, text => this.#table[name]!.type.parse(text, flagName(name))),
    ])
    if (entries.length > 0) return Object.fromEntries(entries)
    throw new ShoalError('usage', 'nothing to change', { next: 'change at least one field' })
  }

  /** Returns the flags that make the same changes, each after a space. */
  flags(form: Form): string {
    const words = this.#changed(form).map(({ name, type }) =>
      type === 'checkbox'
        ? ` --${form.isSet(name) ? '' : 'no-'}${flagName(name)}`
        : ` --${flagName(name)} ${form.word(name)}`,
    )
    return words.join('')
  }

  #changed(form: Form): Field[] {
    return this.fields.filter(({ name, initial }) => form.text(name) !== initial)
  }
}

type Volume = Pick<Reply<'volume.show'>, 'name' | 'id' | 'settings'>

/** Returns the console's action for `shoal volume set`, for the settings of `table`. */
export function configureVolume(
  { name, id, settings }: Volume,
  table: Partial<typeof volumeSettings> = volumeSettings,
): Action {
  const settingsForm = new SettingsForm(table as typeof volumeSettings, settings)
  return {
    label: 'Configure',
    title: `Change the settings of ${name}`,
    submitLabel: 'Apply',
    role: 'operator',
    description: 'The value "none" removes a limit. That of the policy then applies.',
    fields: settingsForm.fields,
    command: form => `shoal volume set ${name}${settingsForm.flags(form)}`,
    run: async (client, form) => {
      const body = settingsForm.changes(form)
      await client.call('volume.set', { params: { name }, ifId: id, body })
      return `Changed the settings of ${name}`
    },
  }
}

/** Returns the console's action for `shoal volume set --snapshot-space-max`. */
export function limitSnapshots(volume: Volume): Action {
  return {
    ...configureVolume(volume, { snapshot_space_max: volumeSettings.snapshot_space_max }),
    label: 'Set space limit',
    title: `Limit the snapshot space of ${volume.name}`,
    description:
      'Beyond it, schedules delete their oldest snapshots, and other new ones are refused. The value "none" returns to the limit of the policy.',
  }
}

/** Returns the console's action for `shoal policy set`, for the settings that move no data. */
export function configurePolicy({ name, settings }: Reply<'policy.list'>[number]): Action {
  const settingsForm = new SettingsForm(policySettings, settings)
  return {
    label: 'Configure',
    title: `Change the settings of policy ${name}`,
    submitLabel: 'Apply',
    role: 'admin',
    description: 'The value "none" removes a limit.',
    fields: settingsForm.fields,
    command: form => `shoal policy set ${name}${settingsForm.flags(form)}`,
    run: async (client, form) => {
      await client.call('policy.set', { params: { name }, body: settingsForm.changes(form) })
      return `Changed the settings of policy ${name}`
    },
  }
}
