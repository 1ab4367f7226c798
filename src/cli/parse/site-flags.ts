// The arguments and flags that the commands for mirrors and backups share.
import { Args, Flags } from '@oclif/core'
import { ShoalError } from '../../common/errors.ts'
import { parseSize } from '../../common/units.ts'

/** The argument that names a mirror. */
export const mirrorArgs = { name: Args.string({ required: true, description: 'mirror name' }) }

/** The flag `--limit`; see `parseLimit`. */
export const limitFlag = Flags.string({
  description: 'highest rate of compressed data per second, such as 100MiB',
  helpValue: 'SIZE',
})

/** The flag that names a backup target. */
export const targetFlag = Flags.string({
  required: true,
  description: 'name of the backup target',
  helpValue: 'TARGET',
})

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

/**
 * Returns the credentials for S3 from the profile `default` in the text of a credentials file, or
 * without a file from the environment. Those that are missing are null.
 * @throws ShoalError `usage` for temporary credentials, which would expire under a schedule.
 */
export function parseCredentials(
  file: string | null,
  env: NodeJS.ProcessEnv,
): { access_key_id: string | null; secret_access_key: string | null } {
  const sections = file?.split(/^\s*(?=\[)/m) ?? []
  const profile = sections.find(one => one.startsWith('[default]')) ?? ''
  const read = (name: string) =>
    file === null
      ? env[name.toUpperCase()]
      : new RegExp(`^\\s*${name}[ \\t]*=[ \\t]*(\\S+)`, 'im').exec(profile)?.[1]
  if (read('aws_session_token')) {
    throw new ShoalError('usage', 'the credentials are temporary', {
      next: 'use an access key without a session token, which does not expire; or let the voters renew their own with --peer-credentials',
    })
  }
  return {
    access_key_id: read('aws_access_key_id') || null,
    secret_access_key: read('aws_secret_access_key') || null,
  }
}
