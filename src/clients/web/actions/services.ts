// The actions that shares and NVMe exports have in common: their peers, and whether they are enabled.
import type { Reply } from '../../../api/contract.ts'
import type { Action, Field } from '../data/action.ts'
import type { ConsoleClient } from '../data/client.ts'

/** A share or an NVMe export. */
export type Service = Reply<'share.show'> | Reply<'nvme.show'>

const noChange = {
  add_peers: [] as string[],
  remove_peers: [] as string[],
  serve_on: null as string | null,
  enabled: null as boolean | null,
  force: false,
}

/** The body of `share.set` that changes nothing. */
export const noShareChange = {
  ...{ networks: [], read_only_networks: [], remove_networks: [], root_squash: null },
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

function change(client: ConsoleClient, service: Service, wanted: Partial<typeof noChange>) {
  const params = { name: service.volume }
  return 'nqn' in service
    ? client.call('nvme.set', { params, body: { ...noNvmeChange, ...wanted } })
    : client.call('share.set', { params, body: { ...noShareChange, ...wanted } })
}

function setCommand(service: Service): string {
  return `shoal ${'nqn' in service ? 'export' : 'share'} set ${service.volume}`
}

/** `--enable` or `--disable`, whichever applies. */
export function toggleService(service: Service): Action {
  const { volume } = service
  const enabled = service.state === 'disabled'
  const label = enabled ? 'Enable' : 'Disable'
  return {
    label,
    title: `${label} ${volume}`,
    role: 'operator',
    isDestructive: !enabled,
    description: enabled
      ? 'One of its peers serves it again.'
      : 'It keeps its settings, and its clients wait until it is enabled again.',
    fields: enabled ? [] : [forceField],
    command: form =>
      `${setCommand(service)} --${label.toLowerCase()}${form.flags({ force: 'force' })}`,
    run: async (client, form) => {
      await change(client, service, { enabled, force: form.isSet('force') })
      return `${label}d ${volume}`
    },
  }
}

/** `--serve-on` */
export function moveService(service: Service, peer: string): Action {
  return {
    label: 'Serve here',
    title: `Move ${service.volume} to ${peer}`,
    submitLabel: 'Move',
    role: 'operator',
    description: 'The clients pause as in a fail-over.',
    command: () => `${setCommand(service)} --serve-on ${peer}`,
    run: async client => {
      await change(client, service, { serve_on: peer })
      return `${peer} serves ${service.volume}`
    },
  }
}

/** `--add-peer`. It is null if every running peer is a candidate already. */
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
    label: 'Add peer',
    title: `Let another peer serve ${service.volume}`,
    role: 'operator',
    fields: [{ name: 'peer', label: 'Peer', options }],
    command: form => `${setCommand(service)} --add-peer ${form.word('peer')}`,
    run: async (client, form) => {
      await change(client, service, { add_peers: [form.text('peer')] })
      return `Added ${form.text('peer')} to ${service.volume}`
    },
  }
}

/** `--remove-peer` */
export function removeServicePeer(service: Service, peer: string): Action {
  return {
    label: 'Remove',
    title: `Remove ${peer} from the peers of ${service.volume}`,
    role: 'operator',
    isDestructive: true,
    description: 'If it serves now, a standby takes over.',
    command: () => `${setCommand(service)} --remove-peer ${peer}`,
    run: async client => {
      await change(client, service, { remove_peers: [peer] })
      return `Removed ${peer} from ${service.volume}`
    },
  }
}
