// The arguments and flags that the commands for mirrors and backups share.
import { Args, Flags } from '@oclif/core'
import { ShoalError } from '../../common/errors.ts'
import { parseSize } from '../../common/units.ts'

/** The argument that names a mirror. */
export const mirrorArgs = { name: Args.string({ required: true, description: 'mirror name' }) }

/** The flag `--limit`; see `parseLimit`. */
export const limitFlag = Flags.string({
  description:
    'highest rate of compressed data per second for all volumes together, such as 100MiB',
  helpValue: 'SIZE',
})

/** The flag that names a backup target. */
export const targetFlag = Flags.string({
  required: true,
  description: 'name of the backup target',
  helpValue: 'TARGET',
})

/** A character that no argument of a program can contain. */
const valueMark = '\0'

/** The flag `--suffix`. Pass the arguments of its command through `markSuffix`. */
export const suffixFlag = Flags.string({
  description: 'with --all or --group, append this to the name of each volume',
  helpValue: 'TEXT',
  parse: async text => text.replace(valueMark, ''),
})

/**
 * Returns `argv` with a mark before the value of `--suffix`, if that begins with a single hyphen. oclif
 * would take a value such as `-new` for the flag `-n`, even after an equals sign.
 */
export function markSuffix(argv: readonly string[]): string[] {
  return argv.map((word, at) => {
    if (argv[at - 1] === '--suffix' && /^-[^-]/.test(word)) return valueMark + word
    return word.replace(/^--suffix=/, `--suffix=${valueMark}`)
  })
}

/** Returns a rate in bytes per second, or null if there is no limit. */
export function parseLimit(text: string | undefined): number | null {
  return text === undefined || text === 'none' ? null : parseSize(text.replace(/\/s$/, ''))
}

/**
 * Splits `TARGET/VOLUME[@SNAPSHOT]`.
 * @throws ShoalError `usage`.
 */
export function parseBackupName(text: string): {
  target: string
  volume: string
  snapshot: string | null
} {
  const [, target, volume, snapshot = null] = /^([^/@]+)\/([^/@]+)(?:@([^/@]+))?$/.exec(text) ?? []
  if (target && volume) return { target, volume, snapshot }
  throw new ShoalError('usage', `invalid backup name "${text}"`, {
    next: 'use TARGET/VOLUME or TARGET/VOLUME@SNAPSHOT, as in the output of: shoal backup list',
  })
}
