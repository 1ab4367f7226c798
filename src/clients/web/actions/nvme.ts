// The actions on NVMe exports. services.ts has those that they share with file shares.
import type { Action } from '../data/action.ts'
import { hostsField, reuseNameField } from './iscsi.ts'
import { noNvmeChange } from './services.ts'

const nvmeHostsField = { ...hostsField, placeholder: 'db1,db2', hint: 'Each needs an NQN.' }

/** Returns the console's action for `shoal export create --nvme`. */
export function createNvmeExport(volume: string): Action {
  return {
    id: 'nvme.create',
    label: 'Export over NVMe',
    title: `Export ${volume} over NVMe`,
    submitLabel: 'Export',
    role: 'operator',
    description: 'One of up to three peers serves it to the named Linux hosts, over TCP.',
    fields: [nvmeHostsField, reuseNameField],
    command: form =>
      `shoal export create ${volume} --nvme --host ${form.word('hosts')}${form.flags({ 'reuse-name': 'reuse_name' })}`,
    run: async (client, form) => {
      const paths = { peers: [], transports: ['tcp' as const], port: null }
      const reuse_name = form.isSet('reuse_name')
      const body = { volume, hosts: form.list('hosts'), ...paths, reuse_name }
      await client.call('nvme.create', { body })
      location.assign(`#/exports/${volume}`)
      return `Exported ${volume} over NVMe`
    },
  }
}

/** Returns the console's action for `shoal export set --host`. */
export function allowNvmeHosts(name: string): Action {
  return {
    id: 'nvme.allow',
    label: 'Allow host',
    title: `Give hosts access to ${name}`,
    submitLabel: 'Allow',
    role: 'operator',
    fields: [nvmeHostsField],
    command: form => `shoal export set ${name} --host ${form.word('hosts')}`,
    run: async (client, form) => {
      const body = { ...noNvmeChange, hosts: form.list('hosts') }
      await client.call('nvme.set', { params: { name }, body })
      return `Changed the hosts of ${name}`
    },
  }
}

/** Returns the console's action for `shoal export set --remove-host`. */
export function removeNvmeHost(name: string, host: string): Action {
  return {
    id: 'nvme.revoke',
    label: 'Remove',
    title: `End the access of ${host} to ${name}`,
    role: 'operator',
    isDestructive: true,
    description: 'The other hosts are interrupted until they have reconnected.',
    command: () => `shoal export set ${name} --remove-host ${host}`,
    run: async client => {
      const body = { ...noNvmeChange, remove_hosts: [host] }
      await client.call('nvme.set', { params: { name }, body })
      return `Ended the access of ${host} to ${name}`
    },
  }
}
