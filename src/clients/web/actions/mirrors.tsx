// The actions on mirrors and on the remote clusters that they send to.
import type { Contract, Reply } from '../../../api/contract.ts'
import { formatDuration, parsePositiveDuration } from '../../../common/duration.ts'
import { checkName } from '../../../common/names.ts'
import { formatRetention, keepsLess, parseRetention } from '../../../common/retention.ts'
import { shellQuote } from '../../../common/text/shell-quote.ts'
import { formatExactSize } from '../../../common/units.ts'
import type { Action, Form } from '../data/action.ts'
import { editAction } from '../data/edit.ts'
import { someOf } from '../data/text.ts'
import { intervalField, LessProtection, releaseCommand } from './schedules.tsx'
import { decryptField, limitField, parseRate } from './volumes.tsx'

type Mirror = Reply<'mirror.show'>

/** Returns the console's action for `shoal remote add`. */
export function addRemote(): Action {
  return {
    id: 'remote.add',
    label: 'Add remote',
    title: 'Add a remote cluster',
    submitLabel: 'Add',
    role: 'admin',
    description:
      "The page Tokens of the other cluster's console shows its certificate, and creates a token with the role mirror.",
    fields: [
      { name: 'name', label: 'Name', placeholder: 'site-b' },
      {
        name: 'urls',
        label: 'Addresses',
        placeholder: 'https://b1:8440, https://b2:8440',
        flag: 'url',
        hint: 'Name several of its peers, so that a mirror survives the loss of one.',
      },
      { name: 'token', label: 'Token', type: 'password', flag: 'remote-token-file' },
      {
        name: 'ca',
        label: 'CA certificate',
        type: 'lines',
        flag: 'remote-ca-file',
        isOptional: true,
      },
      { name: 'replace', label: 'Replace the remote of this name', type: 'checkbox' },
    ],
    command: form => {
      const urls = form.list('urls').map(url => ` --url ${shellQuote(url)}`)
      const ca = form.isSet('ca') ? ' --remote-ca-file PATH' : ''
      return `shoal remote add ${form.word('name')}${urls.join('')} --remote-token-file PATH${ca}${form.flags({ replace: 'replace' })}`
    },
    run: async (client, form) => {
      const body = {
        name: form.parse('name', text => checkName('remote', text)),
        urls: form.list('urls').map(url => url.replace(/\/$/, '')),
        token: form.text('token'),
        ca: form.optional('ca', String),
        replace: form.isSet('replace'),
      }
      return `Added remote ${(await client.call('remote.add', { body })).name}`
    },
  }
}

/** Returns the console's action for `shoal remote remove`. */
export function removeRemote(name: string): Action {
  return {
    id: 'remote.remove',
    label: 'Remove',
    title: `Remove remote ${name}`,
    role: 'admin',
    isDestructive: true,
    description: 'This cluster forgets its addresses and its token.',
    command: () => `shoal remote remove ${name}`,
    run: async client => {
      await client.call('remote.remove', { params: { name } })
      return `Removed remote ${name}`
    },
  }
}

/** Returns the console's action for `shoal mirror create`. `remotes` must not be empty. */
export function createMirror(remotes: string[]): Action {
  const hint = 'Separate them with commas. Their snapshots are taken at one instant.'
  return {
    id: 'mirror.create',
    label: 'Create mirror',
    title: 'Mirror volumes to another cluster',
    submitLabel: 'Create',
    role: 'admin',
    fields: [
      { name: 'name', label: 'Name', placeholder: 'shop' },
      { name: 'volumes', label: 'Volumes', placeholder: 'db0, log0', hint },
      { name: 'remote', label: 'Remote', options: remotes },
      { name: 'every_ms', label: 'Every', initial: '5m' },
      { name: 'policy', label: 'Policy at the remote', placeholder: 'default', isOptional: true },
      limitField,
      decryptField,
    ],
    command: form => {
      const volumes = form.list('volumes').map(shellQuote).join(' ') || 'VOLUME'
      const flags = { to: 'remote', every: 'every_ms', 'remote-policy': 'policy', limit: 'limit' }
      return `shoal mirror create ${form.word('name')} ${volumes}${form.flags({ ...flags, decrypt: 'decrypt' })}`
    },
    run: async (client, form) => {
      const body = {
        name: form.parse('name', text => checkName('mirror', text)),
        volumes: form.list('volumes'),
        remote: form.text('remote'),
        every_ms: form.parse('every_ms', parsePositiveDuration),
        limit: form.optional('limit', parseRate),
        policy: form.optional('policy', String),
        decrypt: form.isSet('decrypt'),
      }
      return `Created mirror ${(await client.call('mirror.create', { body })).name}`
    },
  }
}

/** Returns what can be done with a mirror in its role and state. */
export function mirrorActions(mirror: Mirror): (Action | false)[] {
  const { role, paused, state } = mirror
  const isSending = role === 'primary' && state !== 'diverged'
  return [
    isSending && !paused && step(mirror, 'sync'),
    step(mirror, paused ? 'resume' : 'pause'),
    editMirror(mirror),
    isSending && step(mirror, 'demote'),
    role !== 'primary' && promote(mirror),
    state === 'diverged' && resync(mirror),
    deleteMirror(mirror),
  ]
}

const steps = {
  sync: {
    label: 'Sync',
    role: 'operator',
    description: 'A recovery point is sent now.',
    notice: 'Requested a recovery point of',
  },
  pause: {
    label: 'Pause',
    role: 'operator',
    description: 'Nothing is sent or received until the mirror is resumed.',
    notice: 'Paused',
  },
  resume: { label: 'Resume', role: 'operator', description: null, notice: 'Resumed' },
  demote: {
    label: 'Demote',
    role: 'admin',
    description:
      'The volumes must be detached, and cannot be attached here afterwards. Once the last recovery point has arrived, promote the mirror in the other cluster.',
    notice: 'Demoting',
  },
} as const

function step({ name }: Mirror, verb: keyof typeof steps): Action {
  const { notice, ...action } = steps[verb]
  return {
    ...action,
    id: `mirror.${verb}`,
    title: `${action.label} mirror ${name}`,
    command: () =>
      verb === 'pause' || verb === 'resume'
        ? `shoal mirror set ${name} ${verb === 'pause' ? '--pause' : '--no-pause'}`
        : `shoal mirror ${verb} ${name}`,
    run: async client => {
      await client.call(`mirror.${verb}`, { params: { name } })
      return `${notice} mirror ${name}`
    },
  }
}

type MirrorChanges = Pick<Contract['mirror.set']['body'], 'every_ms' | 'limit' | 'keep'>

function editMirror(mirror: Mirror): Action {
  const { name, every_ms, limit, keep, volumes } = mirror
  const intervalIn = (form: Form) => form.parse('every_ms', parsePositiveDuration)
  return editAction<MirrorChanges>({
    id: 'mirror.edit',
    label: 'Edit',
    title: `Edit mirror ${name}`,
    submitLabel: 'Apply',
    role: 'admin',
    description: 'These settings apply only to this side. Change the interval on both.',
    fields: {
      every_ms: intervalField(every_ms),
      limit: {
        ...limitField,
        flag: 'limit',
        placeholder: 'no limit',
        initial: limit === null ? '' : formatExactSize(limit),
        parse: text => (text === '' || text === 'none' ? 0 : parseRate(text)),
      },
      keep: {
        label: 'Keep received points',
        flag: 'keep',
        initial: formatRetention(keep),
        parse: (text, form) => parseRetention(text, intervalIn(form)),
      },
    },
    preview: async (_, changes) => (
      <LessProtection
        isRarer={(changes.every_ms ?? 0) > every_ms && mirror.role !== 'secondary'}
        shortened={
          mirror.role === 'secondary' && keepsLess(keep, changes.keep ?? keep) ? volumes : []
        }
      />
    ),
    command: (flags, form) =>
      `shoal mirror set ${name}${flags}${releaseCommand(form, every_ms, volumes)}`,
    save: async (client, changes) => {
      const body = { ...changes, ...(changes.every_ms && { release: true }) }
      await client.call('mirror.set', { params: { name }, body })
      return `Changed mirror ${name}`
    },
  })
}

/**
 * Returns the action that promotes a mirror. Without a handover, the promotion is forced and must
 * be confirmed.
 */
function promote({ name, partner, handed_over, lag_ms, role }: Mirror): Action {
  const force = !handed_over
  const isBehind = role === 'secondary' && lag_ms !== null
  const loss = isBehind ? ` The writes of the last ${formatDuration(lag_ms)} are missing here.` : ''
  return {
    id: 'mirror.promote',
    label: 'Promote',
    title: `Promote mirror ${name}`,
    submitLabel: force ? 'Force promotion' : 'Promote',
    role: 'admin',
    isDestructive: force,
    description: force
      ? `Cluster ${partner} has not handed over, and may still accept writes: stop its clients if you can.${loss}`
      : `Cluster ${partner} has handed over, so nothing is lost. The volumes can then be attached here.`,
    confirm: () => (force ? name : null),
    command: () => `shoal mirror promote ${name}${force ? ' --force' : ''}`,
    run: async client => {
      await client.call('mirror.promote', { params: { name }, body: { force } })
      return `Mirror ${name} is now primary`
    },
  }
}

function resync({ name, partner }: Mirror): Action {
  return {
    id: 'mirror.resync',
    label: 'Resync',
    title: `Let mirror ${name} follow cluster ${partner}`,
    role: 'admin',
    isDestructive: true,
    description:
      'The volumes must be detached. What was written here since the last common point is set aside in snapshots named diverged-TIME.',
    confirm: () => name,
    command: () => `shoal mirror demote ${name} --force`,
    run: async client => {
      await client.call('mirror.resync', { params: { name } })
      return `Mirror ${name} is yielding to cluster ${partner}`
    },
  }
}

function deleteMirror({ name, role, last_point, volumes }: Mirror): Action {
  const effect =
    role === 'secondary' && !last_point
      ? `The incomplete copies ${someOf(volumes)} are deleted.`
      : 'The volumes remain.'
  return {
    id: 'mirror.delete',
    label: 'Delete',
    title: `Delete mirror ${name}`,
    submitLabel: 'Delete mirror',
    role: 'admin',
    isDestructive: true,
    description: `${effect} The other side is not changed: delete it there.`,
    confirm: () => name,
    command: () => `shoal mirror delete ${name}`,
    run: async client => {
      await client.call('mirror.delete', { params: { name } })
      location.replace('#/mirrors')
      return `Deleted mirror ${name}`
    },
  }
}
