// The actions on tasks, tokens and alerts.
import type { Reply } from '../../../api/contract.ts'
import { defaults } from '../../../common/defaults.ts'
import { parsePositiveDuration } from '../../../common/duration.ts'
import { checkName } from '../../../common/names.ts'
import { type Role, roles } from '../../../common/roles.ts'
import { Message } from '../components/ui.tsx'
import type { Action, Field } from '../data/action.ts'
import { showTime } from '../data/text.ts'

type Task = Pick<Reply<'task.show'>, 'id' | 'kind' | 'state' | 'started_at'>

const cancellableKinds = ['drain', 'replace', 'scrub', 'flatten', 'convert']
const pausableKinds = [...cancellableKinds, 'rebuild', 'resync', 'rebalance', 'merge']

/** Returns what can be done with a task in its state. A token that `isScoped` cannot stop a rewrite. */
export function taskActions(task: Task, isScoped: boolean): Action[] {
  if (['done', 'failed', 'cancelled', 'undoing'].includes(task.state)) return []
  if (isScoped && pausableKinds.includes(task.kind)) return []
  if (task.started_at) return [cancelTask(task)]
  if (!isScoped && ['backup', 'restore'].includes(task.kind)) return [cancelTask(task)]
  if (!pausableKinds.includes(task.kind)) return []
  return [togglePause(task), ...(cancellableKinds.includes(task.kind) ? [cancelTask(task)] : [])]
}

/** Returns the console's action for `shoal task pause` or `shoal task resume`. */
export function togglePause({ id, kind, state }: Task): Action {
  const verb = state === 'paused' ? 'resume' : 'pause'
  const label = state === 'paused' ? 'Resume' : 'Pause'
  const effects: Record<string, string> = {
    rebuild: 'Lost redundancy is not restored while the rebuild is paused.',
    resync:
      'This applies to the whole rebuild. Lost redundancy is not restored while it is paused.',
    drain: 'This applies to the whole rebalance, of which a drain is a part.',
    replace: 'This applies to the whole rebalance, of which a replacement is a part.',
  }
  return {
    id: `task.${verb}`,
    label,
    title: `${label} ${id}`,
    role: 'operator',
    description: effects[kind],
    command: () => `shoal task ${verb} ${id}`,
    run: async client => `${label}d ${(await client.call(`task.${verb}`, { params: { id } })).id}`,
  }
}

function cancelTask({ id }: Task): Action {
  return {
    id: 'task.cancel',
    label: 'Cancel',
    title: `Cancel ${id}`,
    submitLabel: 'Cancel task',
    role: 'operator',
    isDestructive: true,
    preview: async client => {
      const { message } = await client.call('task.cancel', {
        params: { id },
        query: { dry_run: true },
      })
      return (
        <p>
          <Message text={`Afterwards, ${message}.`} />
        </p>
      )
    },
    command: () => `shoal task cancel ${id}`,
    run: async client => {
      await client.call('task.cancel', { params: { id } })
      return `Cancelled ${id}`
    },
  }
}

const lastingField: Field = {
  name: 'lasting',
  label: 'Let it outlast your sign-in',
  type: 'checkbox',
  hint: 'Not for the role admin.',
}
/** The most by which the clocks of the browser and of the cluster are expected to differ. */
const clockErrorMs = 600_000

/** Returns a warning if a token expires before `ttlMs` have passed since `fromMs`. */
function earlyExpiry(
  { expires_at }: Reply<'token.renew'>,
  fromMs: number,
  ttlMs: number,
): string[] {
  if (Date.parse(expires_at) >= fromMs + ttlMs - clockErrorMs) return []
  return [
    `it expires at ${expires_at}, which is earlier than you asked, because it cannot outlive your token or the one that has created it; for a longer life, create it on a peer`,
  ]
}

/** Returns the console's action for `shoal token create`. `isSignedIn` is true after a sign-in with a provider. */
export function createToken(isSignedIn: boolean): Action {
  const hint =
    'A viewer reads, an operator manages volumes and maintenance, and an admin does everything. With the role mirror, another cluster sends volumes here.'
  return {
    id: 'token.create',
    label: 'Create token',
    title: 'Create a token',
    submitLabel: 'Create',
    role: 'admin',
    fields: [
      { name: 'name', label: 'Name', placeholder: 'alice' },
      { name: 'role', label: 'Role', options: roles, initial: 'viewer', hint },
      {
        name: 'project',
        label: 'Project',
        isOptional: true,
        hint: 'Limits the token to the volumes of one project.',
      },
      {
        name: 'ttl_ms',
        label: 'Lifetime',
        initial: defaults.apiToken.lifetime,
        hint: 'The new token ends at the latest when yours expires or is revoked.',
      },
      ...(isSignedIn ? [lastingField] : []),
    ],
    command: form =>
      `shoal token create ${form.word('name')} --role ${form.word('role')}${form.flags({ project: 'project', lasting: 'lasting' })} --ttl ${form.word('ttl_ms')}`,
    run: async (client, form) => {
      const name = form.parse('name', text => checkName('token', text))
      const ttl_ms = form.parse('ttl_ms', parsePositiveDuration)
      const body = {
        name,
        role: form.text('role') as Role,
        ttl_ms,
        project: form.optional('project', String),
        lasting: form.isSet('lasting'),
      }
      const created = await client.call('token.create', { body })
      const warnings = earlyExpiry(created, Date.parse(created.created_at), ttl_ms)
      return { notice: `Created token ${name}`, secret: created.token, warnings }
    },
  }
}

/** Returns the console's action for `shoal token renew`. */
export function renewToken(name: string): Action {
  const hint = 'It cannot outlive your own token. For a longer life, run the command on a peer.'
  return {
    id: 'token.renew',
    label: 'Renew',
    title: `Renew token ${name}`,
    role: 'admin',
    fields: [{ name: 'ttl_ms', label: 'Lifetime', initial: defaults.apiToken.lifetime, hint }],
    command: form => `shoal token renew ${name} --ttl ${form.word('ttl_ms')}`,
    run: async (client, form) => {
      const body = { ttl_ms: form.parse('ttl_ms', parsePositiveDuration) }
      const renewed = await client.call('token.renew', { params: { name }, body })
      const warnings = client.hasChangedNothing
        ? [`it already lasts until ${renewed.expires_at}, and a renewal never shortens a life`]
        : earlyExpiry(renewed, Date.now(), body.ttl_ms)
      return { notice: `Renewed token ${name} until ${showTime(renewed.expires_at)}`, warnings }
    },
  }
}

/** Returns the console's action for `shoal token revoke`. */
export function revokeToken(name: string, isOwn: boolean): Action {
  return {
    id: 'token.revoke',
    label: 'Revoke',
    title: `Revoke token ${name}`,
    role: 'admin',
    isDestructive: true,
    description: isOwn
      ? 'This is your own token, so you will be signed out. The tokens that were created with it are revoked too.'
      : 'All peers reject it at once, and also the tokens that were created with it.',
    command: () => `shoal token revoke ${name}`,
    run: async client => {
      await client.call('token.revoke', { params: { name } })
      return `Revoked token ${name}`
    },
  }
}

/**
 * Returns the console's action for `shoal alert target add`. The URL is a secret, so the command
 * reads it from standard input.
 */
export function addAlertTarget(kind: 'webhook' | 'smtp'): Action {
  const hint = kind === 'smtp' ? 'smtp://USER:PASSWORD@HOST:587, or smtps://' : 'https://HOST/PATH'
  const addresses: Field[] = [
    { name: 'from', label: 'Sender', placeholder: 'shoal@example.com' },
    {
      name: 'to',
      label: 'Recipients',
      placeholder: 'ops@example.com',
      hint: 'Separate them with commas.',
    },
  ]
  return {
    id: `alert.add_${kind}`,
    label: kind === 'smtp' ? 'Add mail target' : 'Add webhook',
    title: kind === 'smtp' ? 'Send alerts by mail' : 'Send alerts to a webhook',
    submitLabel: 'Add',
    role: 'admin',
    fields: [
      { name: 'name', label: 'Name', placeholder: 'ops' },
      { name: kind, label: 'URL', type: 'password', hint },
      ...(kind === 'smtp' ? addresses : []),
      { name: 'severity', label: 'Lowest severity', options: ['warn', 'error'] },
      { name: 'replace', label: 'Replace the target of this name', type: 'checkbox' },
    ],
    command: form =>
      `shoal alert target add ${form.word('name')} --${kind} -${form.flags({ from: 'from', to: 'to', severity: 'severity', replace: 'replace' })}`,
    run: async (client, form) => {
      const body = {
        name: form.parse('name', text => checkName('alert target', text)),
        webhook: form.optional('webhook', String),
        smtp: form.optional('smtp', String),
        from: form.optional('from', String),
        to: form.list('to'),
        severity: form.text('severity') as 'warn' | 'error',
        replace: form.isSet('replace'),
      }
      return `Added alert target ${(await client.call('alert.add_target', { body })).name}`
    },
  }
}

/** Returns the console's action for `shoal alert test`. */
export function testAlertTarget(name: string): Action {
  return {
    id: 'alert.test',
    label: 'Test',
    title: `Send a test message to ${name}`,
    submitLabel: 'Send',
    role: 'operator',
    changesNothing: true,
    command: () => `shoal alert test ${name}`,
    run: async client => {
      await client.call('alert.test', { params: { name } })
      return `${name} accepted a test message`
    },
  }
}

/** Returns the console's action for `shoal alert target remove`. */
export function removeAlertTarget(name: string): Action {
  return {
    id: 'alert.remove',
    label: 'Remove',
    title: `Remove alert target ${name}`,
    role: 'admin',
    isDestructive: true,
    description: 'The notifications that it has yet to receive are dropped.',
    command: () => `shoal alert target remove ${name}`,
    run: async client => {
      await client.call('alert.remove_target', { params: { name } })
      return `Removed alert target ${name}`
    },
  }
}

/**
 * Returns the console's action for `shoal alert silence`. `codes` are suggested, because they are
 * the current problems.
 */
export function silenceAlerts(codes: string[]): Action {
  const suggest: Field['suggest'] = async () => codes.map(code => [code, ''])
  return {
    id: 'alert.silence',
    label: 'Silence',
    title: 'Silence alerts',
    role: 'operator',
    description:
      'When the silence ends, the targets receive whatever differs from their last message.',
    fields: [
      { name: 'code', label: 'Health code', placeholder: 'all codes', isOptional: true, suggest },
      { name: 'for_ms', label: 'Duration', initial: '1h' },
      { name: 'reason', label: 'Reason', isOptional: true },
    ],
    command: form =>
      `shoal alert silence${form.isSet('code') ? ` ${form.word('code')}` : ''}${form.flags({ for: 'for_ms', reason: 'reason' })}`,
    run: async (client, form) => {
      const code = form.optional('code', text => checkName('health code', text))
      const for_ms = form.parse('for_ms', parsePositiveDuration)
      await client.call('alert.silence', { body: { code, for_ms, reason: form.text('reason') } })
      return `Silenced ${code ?? 'all alerts'}`
    },
  }
}

/** Returns the console's action for `shoal alert silence --end`. */
export function endSilence(code: string | null): Action {
  return {
    id: 'alert.end_silence',
    label: 'End',
    title: `End the silence of ${code ?? 'all codes'}`,
    submitLabel: 'End silence',
    role: 'operator',
    command: () => `shoal alert silence ${code ? `${code} ` : ''}--end`,
    run: async client => {
      await client.call('alert.silence', { body: { code, for_ms: 0, reason: '' } })
      return 'Ended the silence'
    },
  }
}
