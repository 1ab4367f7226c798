// The actions on backup targets, backup jobs and the backups in a target.
import type { Reply } from '../../../api/contract.ts'
import { newAgeIdentity } from '../../../common/age-identity.ts'
import { parsePositiveDuration } from '../../../common/duration.ts'
import { ShoalError } from '../../../common/errors.ts'
import { checkName, checkNewVolumeName } from '../../../common/names.ts'
import { parseBackupRetention } from '../../../common/retention.ts'
import { Callout } from '../components/ui.tsx'
import type { Action, Field, Form } from '../data/action.ts'
import type { Choices } from '../data/choices.ts'
import type { ConsoleClient } from '../data/client.ts'
import { counted, someOf } from '../data/text.ts'
import { editSchedule, withTimeOfDay } from './schedules.tsx'
import { decryptField, limitField, parseRate } from './volumes.tsx'

type Target = Reply<'backup_target.add'>
type Backup = Reply<'backup.list'>[number]

const keyHint =
  'A new key. Copy it to a safe place outside the cluster, because nothing can be restored without it. If the bucket has backups, enter their key instead.'
const bucketFields: Field[] = [
  { name: 'name', label: 'Name', placeholder: 'offsite' },
  { name: 'url', label: 'Bucket', placeholder: 's3://BUCKET/PREFIX' },
  { name: 'endpoint', label: 'Endpoint', placeholder: 'Amazon S3', isOptional: true },
  { name: 'region', label: 'Region', placeholder: 'us-east-1', isOptional: true },
  {
    name: 'ca',
    label: 'CA certificate of the endpoint',
    type: 'lines',
    flag: 'endpoint-ca-file',
    isOptional: true,
  },
  { name: 'access_key_id', label: 'Access key ID' },
  { name: 'secret_access_key', label: 'Secret access key', type: 'password' },
]

/**
 * Returns the console's action for `shoal backup target add`. A directory can be added only on a
 * peer itself.
 */
export function addBucket(): Action {
  // The form shows the key before it is in use, so a lost reply cannot lose it.
  const newKey = newAgeIdentity()
  return {
    id: 'backup_target.add',
    label: 'Add target',
    title: 'Add an S3 bucket for backups',
    submitLabel: 'Add',
    role: 'admin',
    fields: [
      ...bucketFields,
      {
        name: 'key',
        label: 'Encryption key',
        initial: newKey,
        flag: 'key-file',
        isOptional: true,
        hint: keyHint,
      },
      { name: 'no_encrypt', label: 'Do not encrypt the backups', type: 'checkbox' },
      { name: 'replace', label: 'Replace the target of this name', type: 'checkbox' },
      {
        name: 'forget_key',
        label: 'Forget the key of the replaced target',
        type: 'checkbox',
        hint: 'Its backups can then be restored only with your own copy of that key.',
      },
    ],
    command: form =>
      [
        `shoal backup target add ${form.word('name')} ${form.word('url')}`,
        form.flags({
          endpoint: 'endpoint',
          region: 'region',
          replace: 'replace',
        }),
        ' --credentials-file PATH',
        form.isSet('ca') ? ' --endpoint-ca-file PATH' : '',
        keyFlag(form, newKey),
      ].join(''),
    run: async (client, form) => {
      const body = {
        name: form.parse('name', text => checkName('backup target', text)),
        url: form.text('url'),
        endpoint: form.optional('endpoint', String),
        region: form.optional('region', String),
        ca: form.optional('ca', String),
        access_key_id: form.text('access_key_id'),
        secret_access_key: form.text('secret_access_key'),
        key: form.isSet('no_encrypt') ? null : form.optional('key', String),
        encrypt: !form.isSet('no_encrypt'),
        replace: form.isSet('replace'),
        ...(form.isSet('forget_key') && { forget_key: true }),
      }
      const notice = `Added backup target ${(await client.call('backup_target.add', { body })).name}`
      return body.key === newKey ? { notice, secret: newKey } : notice
    },
  }
}

function keyFlag(form: Form, newKey: string): string {
  if (form.isSet('no_encrypt')) return ' --no-encrypt'
  return form.text('key') !== newKey ? ' --key-file PATH' : ' --new-key-file PATH'
}

/** Returns the console's action for `shoal backup target remove`. */
export function removeTarget({ name, encrypted }: Target): Action {
  const key = encrypted ? ' The cluster forgets the key, without which none can be restored.' : ''
  return {
    id: 'backup_target.remove',
    label: 'Remove',
    title: `Remove backup target ${name}`,
    role: 'admin',
    isDestructive: true,
    description: `Its backups remain where they are.${key}`,
    confirm: () => (encrypted ? name : null),
    command: () => `shoal backup target remove ${name}`,
    run: async client => {
      await client.call('backup_target.remove', { params: { name } })
      return `Removed backup target ${name}`
    },
  }
}

function jobFields(targets: string[], volume?: string): Field[] {
  return [
    { name: 'volume', label: 'Volume', placeholder: 'db0', initial: volume },
    { name: 'target', label: 'Target', options: targets },
  ]
}

/** Returns the console's action for `shoal backup create`. `targets` must not be empty. */
export function createBackup(targets: string[], volume?: string): Action {
  return {
    id: 'backup.create',
    label: 'Back up',
    title: 'Back a volume up now',
    role: 'operator',
    description: 'Only what has changed since the previous backup is uploaded.',
    fields: [
      ...jobFields(targets, volume),
      limitField,
      { name: 'full', label: 'Upload all data, as the start of a new chain', type: 'checkbox' },
      decryptField,
    ],
    command: form =>
      `shoal backup create ${form.word('volume')}${form.flags({ to: 'target', limit: 'limit', full: 'full', decrypt: 'decrypt' })}`,
    run: async (client, form) => {
      const body = {
        volume: form.text('volume'),
        target: form.text('target'),
        full: form.isSet('full'),
        decrypt: form.isSet('decrypt'),
        limit: form.optional('limit', parseRate),
      }
      return `Backing up ${(await client.call('backup.create', { body })).volume}`
    },
  }
}

/** Returns the console's action for `shoal schedule add`. `targets` must not be empty. */
export function scheduleBackups(targets: string[], volume?: string): Action {
  const action: Action = {
    id: 'backup.schedule',
    label: 'Add schedule',
    title: 'Back a volume up periodically',
    role: 'admin',
    description: 'The first backup starts now.',
    fields: [
      ...jobFields(targets, volume),
      { name: 'every_ms', label: 'Every', initial: '1d' },
      { name: 'keep_ms', label: 'Keep for at least', initial: '4w' },
      limitField,
      decryptField,
    ],
    command: form =>
      `shoal schedule add --volume ${form.word('volume')}${form.flags({ to: 'target', every: 'every_ms', keep: 'keep_ms', limit: 'limit', decrypt: 'decrypt' })}`,
    run: async (client, form) => {
      const every_ms = form.parse('every_ms', parsePositiveDuration)
      const body = {
        volume: form.text('volume'),
        target: form.text('target'),
        every_ms,
        ...form.parse('keep_ms', text => parseBackupRetention(text, every_ms)),
        full_every_ms: null,
        decrypt: form.isSet('decrypt'),
        limit: form.optional('limit', parseRate),
      }
      await refuseScheduled(client, body)
      return `Scheduled backups of ${(await client.call('backup.schedule', { body })).volume}`
    },
  }
  return withTimeOfDay(action, {
    volume: form => form.text('volume'),
    keepField: 'keep_ms',
    settings: form => ({
      target: form.text('target'),
      limit: form.optional('limit', parseRate),
      decrypt: form.isSet('decrypt'),
    }),
  })
}

type Job = Reply<'backup.schedule'>

/** The defaults of a new schedule must not replace the retention of an existing one. */
async function refuseScheduled(
  client: ConsoleClient,
  { volume, target }: Pick<Job, 'volume' | 'target'>,
): Promise<void> {
  const { backups } = await client.call('backup.status')
  if (!backups.some(one => one.volume === volume && one.target === target && one.schedule)) return
  throw new ShoalError('exists', `${volume} already has a schedule for ${target}`, {
    next: 'change it with "Edit schedule", in the list of backups',
  })
}

/** Returns the action that changes a volume's own schedule for a target. */
export function editBackupSchedule(
  { volume, target }: Job,
  old: NonNullable<Job['schedule']>,
): Action {
  return editSchedule({ ...old, name: `${target}/${volume}`, only: [volume], target })
}

/** Returns the console's action for `shoal schedule remove`. */
export function unscheduleBackups({ volume, target }: Reply<'backup.schedule'>): Action {
  return {
    id: 'backup.unschedule',
    label: 'Remove',
    title: `Stop backing ${volume} up to ${target}`,
    submitLabel: 'Remove schedule',
    role: 'admin',
    description: 'Its backups are kept. They expire only while another schedule uses this target.',
    command: () => `shoal schedule remove ${target}/${volume}`,
    run: async client => {
      await client.call('backup.unschedule', { params: { volume, target } })
      return `Removed the schedule of ${volume}`
    },
  }
}

const cancellations = {
  backup: ['Cancel', 'Cancel the backup of', 'A schedule stays, and starts its backup again.'],
  restore: ['Cancel', 'Cancel the restore of', 'The incomplete volume is deleted.'],
  restore_in_place: [
    'Cancel',
    'Cancel the restore of',
    'The volume gets its earlier content back.',
  ],
  copying: [
    'Cancel',
    'Cancel the restore of',
    'The volume has been used, so it stays. It then fetches from its backup only what is used.',
  ],
  notice: ['Dismiss', 'Dismiss the warning about', 'The damaged ranges keep older data or zeros.'],
} as const

/**
 * Returns the console's action for `shoal backup cancel`. `what` is the job that it is expected to
 * end, and `target` that of a backup.
 */
export function cancelJob(
  volume: string,
  what: keyof typeof cancellations,
  target?: string,
): Action {
  const [label, title, description] = cancellations[what]
  return {
    id: 'backup.cancel',
    label,
    title: `${title} ${volume}`,
    submitLabel: what === 'notice' ? label : `Cancel ${what.split('_')[0]}`,
    role: 'operator',
    isDestructive: what === 'restore',
    description,
    command: () => `shoal backup cancel ${volume}${target ? ` --to ${target}` : ''}`,
    run: async client => {
      const { cancelled } = await client.call('backup.cancel', { body: { volume, target } })
      return cancelled === 'notice'
        ? 'Dismissed the warning'
        : `Cancelled the ${cancelled.split('_')[0]}`
    },
  }
}

/** Returns the console's action for `shoal backup restore`. */
export function restoreBackup(backup: Backup, { policies }: Choices): Action {
  const { target, volume, snapshot } = backup
  return {
    id: 'backup.restore',
    label: 'Restore',
    title: `Restore ${backup.name}`,
    role: 'operator',
    description: 'The new volume can be used at once, while the restore continues.',
    fields: [
      { name: 'name', label: 'Name of the new volume', isNewVolume: true },
      { name: 'policy', label: 'Policy', options: policies },
      { name: 'skip_damaged', label: 'Restore what is left if it is damaged', type: 'checkbox' },
    ],
    command: form =>
      `shoal backup restore ${backup.name} ${form.word('name')}${form.flags({ policy: 'policy', 'skip-damaged': 'skip_damaged' })}`,
    run: async (client, form) => {
      const name = form.parse('name', checkNewVolumeName)
      const options = { policy: form.text('policy'), skip_damaged: form.isSet('skip_damaged') }
      await client.call('backup.restore', { body: { target, volume, snapshot, name, ...options } })
      location.hash = '#/backups'
      return `Restoring ${backup.name} into ${name}`
    },
  }
}

/** Returns the console's action for `shoal backup delete`. */
export function deleteBackup({ name, target, volume, snapshot }: Backup): Action {
  const selector = { target, volume, snapshot }
  let shownPlan: string | undefined
  return {
    id: 'backup.delete',
    label: 'Delete',
    title: `Delete ${name}`,
    submitLabel: 'Delete backups',
    role: 'admin',
    isDestructive: true,
    description: 'The later backups of its chain build on it, and are deleted too.',
    preview: async client => {
      const body = { ...selector, dry_run: true }
      const { deleted, owners, plan } = await client.call('backup.delete', { body })
      shownPlan = plan
      const whose = owners.some(one => one !== volume)
        ? ` of the volume that is now ${someOf(owners)}`
        : ''
      return (
        <Callout tone="warn">
          This destroys {counted(deleted.length, 'backup')}
          {whose}: {someOf(deleted)}
        </Callout>
      )
    },
    confirm: () => volume,
    command: () => `shoal backup delete ${name}`,
    run: async client => {
      const body = { ...selector, dry_run: false, accept: shownPlan }
      const { deleted } = await client.call('backup.delete', { body })
      return `Deleted ${counted(deleted.length, 'backup')}`
    },
  }
}
