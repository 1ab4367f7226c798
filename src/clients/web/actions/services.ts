// The actions that all floating services have in common: their peers, and whether they are enabled.
import type { Reply } from '../../../api/contract.ts'
import { formatDuration, parsePositiveDuration } from '../../../common/duration.ts'
import type { Action, Field } from '../data/action.ts'
import type { ConsoleClient } from '../data/client.ts'

/** A share, an NVMe export or a workload. */
export type Service = Reply<'share.show'> | Reply<'nvme.show'> | Reply<'service.show'>

const noChange = {
  add_peers: [] as string[],
  remove_peers: [] as string[],
  serve_on: null as string | null,
  enabled: null as boolean | null,
  force: false,
}

/** The body of `share.set` that changes nothing. */
export const noShareChange = {
  networks: [],
  read_only_networks: [],
  remove_networks: [],
  root_squash: null,
  ...noChange,
}

/** The body of `nvme.set` that changes nothing. */
export const noNvmeChange = { hosts: [], remove_hosts: [], ...noChange }

/** The checkbox for an action that is refused while clients are connected. */
export const forceField: Field = {
  name: 'force',
  label: 'Continue even if clients are connected',
  type: 'checkbox',
}

/** Returns the name of a service. A share or an export has that of its volume. */
export function nameOf(service: Service): string {
  return 'name' in service ? service.name : service.volume
}

function change(client: ConsoleClient, service: Service, wanted: Partial<typeof noChange>) {
  const params = { name: nameOf(service) }
  if ('name' in service)
    return client.call('service.set', { params, body: { ...noChange, ...wanted } })
  return 'nqn' in service
    ? client.call('nvme.set', { params, body: { ...noNvmeChange, ...wanted } })
    : client.call('share.set', { params, body: { ...noShareChange, ...wanted } })
}

function setCommand(service: Service): string {
  if ('name' in service) return `shoal service set ${service.name}`
  return `shoal ${'nqn' in service ? 'export' : 'share'} set ${nameOf(service)}`
}

/** Returns the console's action that enables a disabled service, or disables an enabled one. */
export function toggleService(service: Service): Action {
  const volume = nameOf(service)
  const enabled = service.state === 'disabled'
  const label = enabled ? 'Enable' : 'Disable'
  return {
    id: enabled ? 'service.enable' : 'service.disable',
    label,
    title: `${label} ${volume}`,
    role: 'operator',
    isDestructive: !enabled,
    description: enabled
      ? 'One of its peers serves it again.'
      : `It keeps its settings, and ${'name' in service ? 'is stopped' : 'its clients wait'} until it is enabled again.`,
    fields: enabled || 'name' in service ? [] : [forceField],
    command: form =>
      `${setCommand(service)} --${label.toLowerCase()}${form.flags({ force: 'force' })}`,
    run: async (client, form) => {
      await change(client, service, { enabled, force: form.isSet('force') })
      return `${label}d ${volume}`
    },
  }
}

/**
 * Returns the console's action that suspends or resumes the supervision of a service, or null for a
 * disabled service.
 */
export function toggleSupervision({
  name,
  state,
  unsupervised_until,
}: Reply<'service.show'>): Action | null {
  if (state === 'disabled') return null
  const set = (client: ConsoleClient, unsupervised_ms: number) =>
    client.call('service.set', { params: { name }, body: { ...noChange, unsupervised_ms } })
  if (unsupervised_until !== null) {
    return {
      id: 'service.supervise',
      label: 'Supervise',
      title: `Supervise ${name} again`,
      role: 'operator',
      description: 'It is restarted if it does not run.',
      command: () => `shoal service set ${name} --supervised`,
      run: client => set(client, 0).then(() => `${name} is supervised`),
    }
  }
  return {
    id: 'service.unsupervise',
    label: 'Suspend supervision',
    title: `Suspend the supervision of ${name}`,
    role: 'operator',
    description: 'You can then stop and start it by hand. It still moves if its peer fails.',
    fields: [{ name: 'duration', label: 'For', options: ['1h', '4h', '1d'] }],
    command: form => `shoal service set ${name} --unsupervised ${form.word('duration')}`,
    run: async (client, form) => {
      await set(client, parsePositiveDuration(form.text('duration')))
      return `${name} is not supervised for ${form.text('duration')}`
    },
  }
}

/**
 * Returns the console's action for `shoal service rehearse`. It is null unless the service runs,
 * and has a standby.
 */
export function rehearseService({ name, state, peers }: Reply<'service.show'>): Action | null {
  if (state !== 'serving' || !peers.some(one => one.state === 'standby')) return null
  return {
    id: 'service.rehearse',
    label: 'Rehearse',
    title: `Move ${name} to each standby and back`,
    role: 'operator',
    isDestructive: true,
    description: 'Each move stops the service, so its clients must reconnect.',
    command: () => `shoal service rehearse ${name}`,
    run: async client => {
      const { moves } = await client.call('service.rehearse', {
        params: { name },
        body: { to: null },
      })
      const longestMs = Math.max(...moves.map(one => one.pause_ms))
      return `Every peer has run ${name}. The longest pause was ${formatDuration(longestMs)}`
    },
  }
}

/** Returns the console's action that moves a service to `peer`, like `--serve-on`. */
export function moveService(service: Service, peer: string): Action {
  return {
    id: 'service.move',
    label: 'Serve here',
    title: `Move ${nameOf(service)} to ${peer}`,
    submitLabel: 'Move',
    role: 'operator',
    description:
      'name' in service
        ? 'It is stopped, and then started there.'
        : 'The clients pause as in a fail-over.',
    command: () => `${setCommand(service)} --serve-on ${peer}`,
    run: async client => {
      await change(client, service, { serve_on: peer })
      return `${peer} serves ${nameOf(service)}`
    },
  }
}

/**
 * Returns the console's action that adds a peer to a service, or null if the service already has
 * every running peer.
 */
export function addServicePeer(service: Service, { peers }: Reply<'status.show'>): Action | null {
  const options = peers
    .filter(
      one =>
        !['down', 'out'].includes(one.state) &&
        !service.peers.some(({ name }) => name === one.name),
    )
    .map(one => one.name)
  if (options.length === 0) return null
  return {
    id: 'service.add_peer',
    label: 'Add peer',
    title: `Let another peer serve ${nameOf(service)}`,
    role: 'operator',
    fields: [{ name: 'peer', label: 'Peer', options }],
    command: form => `${setCommand(service)} --add-peer ${form.word('peer')}`,
    run: async (client, form) => {
      await change(client, service, { add_peers: [form.text('peer')] })
      return `Added ${form.text('peer')} to ${nameOf(service)}`
    },
  }
}

/** Returns the console's action that removes `peer` from a service. */
export function removeServicePeer(service: Service, peer: string): Action {
  return {
    id: 'service.remove_peer',
    label: 'Remove',
    title: `Remove ${peer} from the peers of ${nameOf(service)}`,
    role: 'operator',
    isDestructive: true,
    description: 'If it serves now, a standby takes over.',
    command: () => `${setCommand(service)} --remove-peer ${peer}`,
    run: async client => {
      await change(client, service, { remove_peers: [peer] })
      return `Removed ${peer} from ${nameOf(service)}`
    },
  }
}
