// The flags that several commands offer for scripts and volume drivers (docs/operating/automation.md).
import { Flags } from '@oclif/core'
import { ShoalError } from '../../common/errors.ts'
import { type LabelChanges, parseLabels } from '../../common/labels.ts'

/** The flags that `attach` and `export create` share. */
export const attachmentFlags = {
  'handover-from': Flags.string({
    description:
      'for a live migration: this peer keeps the volume too, until one of the two releases it',
    helpValue: 'PEER',
    exclusive: ['takeover'],
  }),
  transient: Flags.boolean({ description: 'end the attachment when this machine boots' }),
}

/** The flag of the commands that change labels. */
export const removeLabelFlag = {
  remove: Flags.string({
    description: 'label to remove; may be repeated',
    helpValue: 'KEY',
    multiple: true,
    multipleNonGreedy: true,
  }),
}

/**
 * Combines `KEY=VALUE` words and the keys to remove.
 * @throws ShoalError `usage` if there are none, or a word is invalid.
 */
export function parseLabelChanges(words: string[], removed: string[] = []): LabelChanges {
  if (words.length + removed.length === 0)
    throw new ShoalError('usage', 'nothing to change', { next: 'add KEY=VALUE or --remove KEY' })
  return { ...Object.fromEntries(removed.map(key => [key, null])), ...parseLabels(words) }
}
