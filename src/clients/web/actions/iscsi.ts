// The actions on iSCSI hosts, portals and targets.
import type { Reply } from '../../../api/contract.ts'
import { checkName } from '../../../common/names.ts'
import type { Action, Field, Form } from '../data/action.ts'
import { peerField } from './volumes.tsx'

const suggestHosts: Field['suggest'] = async client =>
  (await client.call('host.list')).map(host => [host.name, host.initiators[0] ?? ''])

/** The input for the names of hosts. */
export const hostsField: Field = {
  name: 'hosts',
  label: 'Hosts',
  placeholder: 'esx1,esx2',
  suggest: suggestHosts,
}

/** The checkbox for `--reuse-name`. */
export const reuseNameField: Field = {
  name: 'reuse_name',
  label: 'The clients of an earlier export are stopped, so reuse its name',
  type: 'checkbox',
}

const noChange = {
  hosts: [],
  read_only_hosts: [],
  remove_hosts: [],
  add_peers: [],
  remove_peers: [],
  enabled: null,
  force: false,
}

/** Returns the console's action for `shoal host create`. */
export function createHost(): Action {
  const hint = 'Any machine can claim any initiator name, so a host without networks gets a secret.'
  return {
    id: 'host.create',
    label: 'Add host',
    title: 'Add an iSCSI or NVMe host',
    submitLabel: 'Add',
    role: 'admin',
    description: 'A host can use only the exports that list it.',
    fields: [
      { name: 'name', label: 'Name', placeholder: 'esx1' },
      { name: 'initiators', label: 'Initiators', placeholder: 'iqn.1998-01.com.vmware:esx1' },
      { name: 'networks', label: 'Networks', placeholder: '10.0.0.0/24', hint, isOptional: true },
      { name: 'chap', label: "Require CHAP, with the host's name as the user", type: 'checkbox' },
      { name: 'no_chap', label: 'Admit any machine that states the name', type: 'checkbox' },
    ],
    command: form =>
      `shoal host create ${form.word('name')}${form.flags({ initiator: 'initiators', network: 'networks', chap: 'chap', 'no-chap': 'no_chap' })}`,
    run: async (client, form) => {
      const otherwise = form.isSet('no_chap') ? ('none' as const) : null
      const body = {
        name: form.parse('name', text => checkName('host', text)),
        initiators: form.list('initiators'),
        networks: form.list('networks'),
        chap: form.isSet('chap') ? ('one_way' as const) : otherwise,
        secret: null,
      }
      const { name, credentials } = await client.call('host.create', { body })
      const notice = `Added host ${name}`
      if (!credentials) return notice
      const hasIscsiName = body.initiators.some(one => !one.startsWith('nqn.'))
      const secrets = [hasIscsiName && credentials.secret, credentials.nvme_key]
      return { notice, secret: secrets.filter(Boolean).join('\n') }
    },
  }
}

/** Returns the console's action for `shoal host delete`. */
export function deleteHost(name: string): Action {
  return {
    id: 'host.delete',
    label: 'Delete',
    title: `Delete host ${name}`,
    submitLabel: 'Delete host',
    role: 'admin',
    isDestructive: true,
    command: () => `shoal host delete ${name}`,
    run: async client => {
      await client.call('host.delete', { params: { name } })
      return `Deleted host ${name}`
    },
  }
}

/** Returns the console's action for `shoal peer set --iscsi-portal`. */
export function setPortal(status: Reply<'status.show'>): Action {
  return {
    id: 'portal.set',
    label: 'Set portal',
    title: 'Set the iSCSI portal of a peer',
    role: 'admin',
    description: 'The peer accepts initiators at this address, and can then be a gateway.',
    fields: [
      peerField(status),
      { name: 'address', label: 'Address', placeholder: '10.0.0.1:3260' },
    ],
    command: form => `shoal peer set ${form.word('peer')} --iscsi-portal ${form.word('address')}`,
    run: async (client, form) => {
      const request = {
        params: { name: form.text('peer') },
        body: { address: form.text('address') },
      }
      const { peer, address } = await client.call('portal.set', request)
      return `The portal of ${peer} is ${address}`
    },
  }
}

/** Returns the console's action for `shoal export create --iscsi`. */
export function createTarget(volume: string): Action {
  return {
    id: 'iscsi.create',
    label: 'Export over iSCSI',
    title: `Export ${volume} over iSCSI`,
    submitLabel: 'Export',
    role: 'operator',
    description: 'Up to three peers that have a portal serve it at once, to the named hosts only.',
    fields: [hostsField, reuseNameField],
    command: form =>
      `shoal export create ${volume} --iscsi --host ${form.word('hosts')}${form.flags({ 'reuse-name': 'reuse_name' })}`,
    run: async (client, form) => {
      const access = { hosts: form.list('hosts'), read_only_hosts: [] }
      const reuse_name = form.isSet('reuse_name')
      const body = { volume, ...access, peers: [], target: null, reuse_name }
      await client.call('iscsi.create', { body })
      return `Exported ${volume} over iSCSI`
    },
  }
}

/** Returns the console's action for `shoal export set --host` or `--read-only-host`. */
export function grantAccess(name: string): Action {
  const isReadOnly = (form: Form) => form.isSet('read_only')
  return {
    id: 'iscsi.allow',
    label: 'Allow host',
    title: `Give hosts access to ${name}`,
    submitLabel: 'Allow',
    role: 'operator',
    fields: [hostsField, { name: 'read_only', label: 'Read-only', type: 'checkbox' }],
    command: form =>
      `shoal export set ${name} --${isReadOnly(form) ? 'read-only-host' : 'host'} ${form.word('hosts')}`,
    run: async (client, form) => {
      const granted = { [isReadOnly(form) ? 'read_only_hosts' : 'hosts']: form.list('hosts') }
      await client.call('iscsi.set', { params: { name }, body: { ...noChange, ...granted } })
      return `Changed the hosts of ${name}`
    },
  }
}

/** Returns the console's action for `shoal export set --remove-host`. */
export function revokeAccess({ volume: name, hosts }: Reply<'iscsi.show'>): Action | null {
  if (hosts.length === 0) return null
  return {
    id: 'iscsi.revoke',
    label: 'Remove host',
    title: `End the access of a host to ${name}`,
    role: 'operator',
    isDestructive: true,
    description: 'Its sessions are closed, and its I/O fails.',
    fields: [{ name: 'host', label: 'Host', options: hosts.map(one => one.name) }],
    command: form => `shoal export set ${name} --remove-host ${form.word('host')}`,
    run: async (client, form) => {
      const body = { ...noChange, remove_hosts: [form.text('host')] }
      await client.call('iscsi.set', { params: { name }, body })
      return `Ended the access of ${form.text('host')} to ${name}`
    },
  }
}
