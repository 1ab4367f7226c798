// The rules for backup targets without a key, whose backups anyone with access to the place can read and
// forge. A new one needs the operator's consent, and the status lists those of earlier releases.
import { ShoalError } from '../../../../common/errors.ts'
import { type Finding, firstOfEachCode } from '../../../../common/finding.ts'
import type { Command } from '../../../../data/command.ts'
import { Collection } from '../../../../data/documents.ts'
import type { BackupTargetRecord, ClusterState } from '../../../../data/state.ts'

/** The targets for which the operator has declined a key, by name. */
const declinedKeys = new Collection<true>('backup-key-declined').ownedBy('backup target')
const findingsMax = 3

/** The folder in which a target continues when it gets a key. One place never has both kinds of backups. */
export const encryptedFolder = 'encrypted'

/** The fields of a request that decide whether a target is encrypted. */
export interface KeyChoice {
  /** The content of an age identity file. */
  key: string | null
  /** False declines a key. */
  encrypt?: boolean
}

/**
 * Checks that a request has a key or declines one. Neither is needed for a past time, which takes no
 * backups, or to replace a target that has no key.
 * @throws ShoalError `usage`.
 */
export function checkKeyChoice(
  { key, encrypt, as_of }: KeyChoice & { as_of?: string },
  replaced?: BackupTargetRecord,
): void {
  if (key !== null && encrypt === false) {
    throw new ShoalError('usage', 'a backup target cannot both have a key and decline one', {
      next: 'omit the key, or --no-encrypt',
    })
  }
  const staysAsItIs = as_of !== undefined || replaced?.is_encrypted === false
  if (key !== null || !(encrypt ?? !staysAsItIs)) return
  throw new ShoalError('usage', 'the backup target needs a key', {
    why: 'without one, anyone who can access the place can read and forge the backups',
    next: 'create one with --new-key-file PATH, pass an existing one with --key-file PATH, or decline with --no-encrypt',
    data: { invalid_field: 'key' },
  })
}

/** Returns the command that records whether the operator has declined a key for `target`. */
export function markDeclined(state: ClusterState, target: string, isDeclined: boolean): Command {
  const write = declinedKeys.write(state, target, isDeclined || undefined)
  return { type: 'write_documents', writes: [write] }
}

/** Returns a notice for each target that has no key, although the operator has not declined one. */
export function unencryptedNotices(state: ClusterState): Finding[] {
  const notices = state.sites.targets
    .filter(one => !one.is_encrypted && typeof one.as_of_ms !== 'number')
    .filter(one => !declinedKeys.get(state, one.name))
    .map(
      ({ name }): Finding => ({
        health: 'ok',
        code: 'backup_unencrypted',
        message: `backup target ${name} is from an earlier release, and has no key, so its backups can be read and forged`,
        next: `shoal backup target add ${name} --replace --new-key-file ${name}.key; or keep that with --no-encrypt`,
      }),
    )
  return firstOfEachCode(notices, findingsMax)
}
