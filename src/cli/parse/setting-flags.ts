// The flags that volume and policy commands derive from a table of settings.
import { Flags } from '@oclif/core'
import { flagName, type SettingTable } from '../../common/settings/table.ts'

/** Returns a flag for each setting. Pass the parsed flags to `parseSettings`. */
export function settingFlags(table: SettingTable): Record<never, never> {
  const flags = Object.entries(table).map(([key, { type, help: description }]) => [
    flagName(key),
    type.placeholder === undefined
      ? Flags.boolean({ description, allowNo: true })
      : Flags.string({ description, helpValue: type.placeholder }),
  ])
  return Object.fromEntries(flags)
}
