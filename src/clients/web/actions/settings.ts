// The actions that change the settings of a volume or a policy. Their forms derive from the tables.
import type { Reply } from '../../../api/contract.ts'
import { policySettings } from '../../../common/settings/policy.ts'
import {
  flagName,
  mapSettings,
  type SettingTable,
  type ValuesOf,
} from '../../../common/settings/table.ts'
import { type VolumeSettings, volumeSettings } from '../../../common/settings/volume.ts'
import type { Action } from '../data/action.ts'
import { type Edit, type EditField, editAction, switchField } from '../data/edit.ts'
import { capitalized } from '../data/text.ts'

type Volume = Pick<Reply<'volume.show'>, 'name' | 'id' | 'settings'>

/** Returns a field for each setting of `table`, with its `current` value. */
function fieldsOf<T extends SettingTable>(table: T, current: ValuesOf<T>) {
  const fields = mapSettings(table, ({ type, label, help }, name): EditField<unknown> => {
    const flag = flagName(name)
    const hint = capitalized(help)
    if (type.placeholder === undefined)
      return { ...switchField(label, flag, !!current[name]), hint }
    const initial = String(type.format(current[name]))
    return { label, flag, hint, initial, parse: text => type.parse(text, flag) }
  })
  return fields as Edit<Partial<ValuesOf<T>>>['fields']
}

function volumeEdit({ name, id, settings }: Volume, keys: string[]) {
  const rows = Object.entries(volumeSettings).filter(([key]) => keys.includes(key))
  return {
    submitLabel: 'Apply',
    role: 'operator',
    fields: fieldsOf(Object.fromEntries(rows) as typeof volumeSettings, settings),
    command: flags => `shoal volume set ${name}${flags}`,
    save: async (client, body) => {
      await client.call('volume.set', { params: { name }, ifId: id, body })
      return `Changed the settings of ${name}`
    },
  } satisfies Partial<Edit<Partial<VolumeSettings>>>
}

/** Returns the console's action for `shoal volume set`. A token that `isScoped` has fewer settings. */
export function configureVolume(volume: Volume, isScoped: boolean): Action {
  const rows = Object.entries(volumeSettings)
  const keys = rows
    .filter(([, row]) => !isScoped || row.withPrefix !== 'denied')
    .map(([key]) => key)
  return editAction<Partial<VolumeSettings>>({
    id: 'volume.configure',
    label: 'Configure',
    title: `Change the settings of ${volume.name}`,
    description: 'The value "none" removes a limit. That of the policy then applies.',
    ...volumeEdit(volume, keys),
  })
}

/** Returns the console's action for `shoal volume set --snapshot-space-max`. */
export function limitSnapshots(volume: Volume): Action {
  return editAction<Partial<VolumeSettings>>({
    id: 'volume.limit_snapshots',
    label: 'Set space limit',
    title: `Limit the snapshot space of ${volume.name}`,
    description:
      'Beyond it, schedules delete their oldest snapshots, and other new ones are refused. The value "none" returns to the limit of the policy.',
    ...volumeEdit(volume, ['snapshot_space_max']),
  })
}

/** Returns the console's action for `shoal policy set`, for the settings that move no data. */
export function configurePolicy({ name, settings }: Reply<'policy.list'>[number]): Action {
  return editAction<Partial<ValuesOf<typeof policySettings>>>({
    id: 'policy.configure',
    label: 'Configure',
    title: `Change the settings of policy ${name}`,
    submitLabel: 'Apply',
    role: 'admin',
    description: 'The value "none" removes a limit.',
    fields: fieldsOf(policySettings, settings),
    command: flags => `shoal policy set ${name}${flags}`,
    save: async (client, body) => {
      await client.call('policy.set', { params: { name }, body })
      return `Changed the settings of policy ${name}`
    },
  })
}
