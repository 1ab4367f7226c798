// The actions on NFS and SMB shares. services.ts has those that they share with NVMe exports.
import type { Reply } from '../../../api/contract.ts'
import { checkName, checkNewVolumeName } from '../../../common/names.ts'
import { parseSize } from '../../../common/units.ts'
import type { Action, Field, Form } from '../data/action.ts'
import type { Choices } from '../data/choices.ts'
import { editAction, switchField } from '../data/edit.ts'
import { forceField, noShareChange } from './services.ts'

type Share = Reply<'share.show'>

const networksField: Field = { name: 'networks', label: 'Networks', placeholder: '10.0.0.0/24' }
const readOnlyField: Field = { name: 'read_only', label: 'Read-only', type: 'checkbox' }

/** Returns the console's action for `shoal share create`. */
export function createShare({ policies }: Choices): Action {
  const addressHint = "An unused address in the peers' network, with its prefix length."
  const sizeHint = 'Without a size, the existing volume of that name is shared.'
  const volumeFlags = (form: Form) =>
    form.isSet('size') ? form.flags({ size: 'size', policy: 'policy' }) : ''
  return {
    id: 'share.create',
    label: 'Create share',
    title: 'Create a share',
    submitLabel: 'Create',
    role: 'admin',
    fields: [
      { name: 'name', label: 'Name', placeholder: 'docs' },
      { name: 'protocol', label: 'Protocol', options: ['nfs', 'smb'] },
      { name: 'address', label: 'Address', placeholder: '10.0.0.50/24', hint: addressHint },
      { ...networksField, hint: 'Their clients may read and write.' },
      { name: 'size', label: 'Size', initial: '100GiB', hint: sizeHint, isOptional: true },
      { name: 'policy', label: 'Policy', options: policies },
    ],
    command: form =>
      `shoal share create ${form.word('name')} --${form.text('protocol')} --address ${form.word('address')} --allow ${form.word('networks')}${volumeFlags(form)}`,
    run: async (client, form) => {
      const body = {
        name: form.parse('name', checkNewVolumeName),
        protocol: form.text('protocol') as Share['protocol'],
        address: form.text('address'),
        size: form.optional('size', parseSize),
        policy: form.isSet('size') ? form.text('policy') : null,
        networks: form.list('networks'),
        read_only_networks: [],
        root_squash: true,
        peers: [],
      }
      await client.call('share.create', { body: { ...body, file_system: 'ext4' } })
      location.assign(`#/shares/${body.name}`)
      return `Created share ${body.name}`
    },
  }
}

/** Returns the console's action for `shoal share delete`. */
export function deleteShare(name: string): Action {
  return {
    id: 'share.delete',
    label: 'Delete',
    title: `Delete share ${name}`,
    submitLabel: 'Delete share',
    role: 'admin',
    isDestructive: true,
    description: 'Its networks and users are deleted. The volume and its files remain.',
    fields: [forceField],
    command: form => `shoal share delete ${name}${form.flags({ force: 'force' })}`,
    run: async (client, form) => {
      await client.call('share.delete', { params: { name }, query: { force: form.isSet('force') } })
      location.replace('#/shares')
      return `Deleted share ${name}`
    },
  }
}

/** Returns the console's action for `shoal share set --allow` or `--allow-read-only`. */
export function allowNetworks({ volume: name, protocol }: Share): Action {
  const isReadOnly = (form: Form) => form.isSet('read_only')
  return {
    id: 'share.allow',
    label: 'Allow network',
    title: `Give networks access to ${name}`,
    submitLabel: 'Allow',
    role: 'operator',
    fields: protocol === 'nfs' ? [networksField, readOnlyField] : [networksField],
    command: form =>
      `shoal share set ${name} --allow${isReadOnly(form) ? '-read-only' : ''} ${form.word('networks')}`,
    run: async (client, form) => {
      const added = {
        [isReadOnly(form) ? 'read_only_networks' : 'networks']: form.list('networks'),
      }
      await client.call('share.set', { params: { name }, body: { ...noShareChange, ...added } })
      return `Changed the networks of ${name}`
    },
  }
}

/** Returns the console's action for `shoal share set --remove-network`. */
export function removeNetwork(name: string, network: string): Action {
  return {
    id: 'share.revoke',
    label: 'Remove',
    title: `End the access of ${network} to ${name}`,
    role: 'operator',
    isDestructive: true,
    command: () => `shoal share set ${name} --remove-network ${network}`,
    run: async client => {
      const body = { ...noShareChange, remove_networks: [network] }
      await client.call('share.set', { params: { name }, body })
      return `Ended the access of ${network} to ${name}`
    },
  }
}

/** Returns the console's action for `shoal share set --root-squash --privileged-ports`. */
export function editNfsOptions({ volume: name, root_squash, privileged_ports }: Share): Action {
  return editAction<{ root_squash?: boolean; privileged_ports?: boolean }>({
    id: 'share.edit',
    label: 'Edit',
    title: `Change the options of ${name}`,
    role: 'operator',
    fields: {
      root_squash: switchField(
        'Treat the root user of a client as nobody',
        'root-squash',
        root_squash,
      ),
      privileged_ports: switchField(
        'Refuse source ports that need no root',
        'privileged-ports',
        privileged_ports,
      ),
    },
    command: flags => `shoal share set ${name}${flags}`,
    save: async (client, changes) => {
      await client.call('share.set', { params: { name }, body: { ...noShareChange, ...changes } })
      return `Changed the options of ${name}`
    },
  })
}

/** Returns the console's action for `shoal share user set`. */
export function setUser(name: string): Action {
  return {
    id: 'share.set_user',
    label: 'Set user',
    title: `Add a user to ${name}, or replace one`,
    role: 'operator',
    description: 'The user gets a new password, which is shown once.',
    fields: [{ name: 'user', label: 'User', placeholder: 'alice' }, readOnlyField],
    command: form =>
      `shoal share user set ${name} ${form.word('user')}${form.flags({ 'read-only': 'read_only' })}`,
    run: async (client, form) => {
      const params = { name, user: form.parse('user', text => checkName('user', text)) }
      const body = { password: null, read_only: form.isSet('read_only') }
      const { password } = await client.call('share.set_user', { params, body })
      return { notice: `Set user ${params.user}`, secret: password! }
    },
  }
}

/** Returns the console's action for `shoal share user remove`. */
export function removeUser(name: string, user: string): Action {
  return {
    id: 'share.remove_user',
    label: 'Remove',
    title: `Remove user ${user} from ${name}`,
    role: 'operator',
    isDestructive: true,
    description: 'The server restarts, and the other clients reconnect.',
    command: () => `shoal share user remove ${name} ${user}`,
    run: async client => {
      await client.call('share.remove_user', { params: { name, user } })
      return `Removed user ${user}`
    },
  }
}

/** Returns the console's action for `shoal share check`. */
export function checkShare(name: string): Action {
  return {
    id: 'share.check',
    label: 'Check',
    title: `Check the file system of ${name}`,
    role: 'operator',
    description: 'The share is unreachable until the check has ended.',
    fields: [
      { name: 'repair', label: 'Take a snapshot, and repair the errors', type: 'checkbox' },
      forceField,
    ],
    command: form => `shoal share check ${name}${form.flags({ repair: 'repair', force: 'force' })}`,
    run: async (client, form) => {
      const body = {
        repair: form.isSet('repair'),
        force: form.isSet('force'),
        discard_journal: false,
      }
      const { kind } = await client.call('share.check', { params: { name }, body })
      return `Started the ${kind} of ${name}`
    },
  }
}

/** Returns the console's action for `shoal share trim`. */
export function trimShare(name: string): Action {
  return {
    id: 'share.trim',
    label: 'Trim',
    title: `Trim ${name}`,
    role: 'operator',
    description: 'This returns the space of deleted files to the pool, while the clients continue.',
    command: () => `shoal share trim ${name}`,
    run: async client => {
      await client.call('share.trim', { params: { name } })
      return `Started the trim of ${name}`
    },
  }
}
