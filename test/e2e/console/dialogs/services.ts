// The cases of the actions on services, shares and NVMe exports.
import { systemRandom } from '../../../../src/common/random.ts'
import { propose } from '../../../helpers/cluster/data-socket.ts'
import { until } from '../../../helpers/until.ts'
import type { CasesOf, DialogCase, Setup } from './case.ts'
import { dayMs, MiB, type Stage } from './stage.ts'

/** Returns a case on the page of a new NBD service that p1 runs, with `change` applied. */
function onService(button: string, change: object = {}, peers = ['p1', 'p2']): DialogCase {
  const prepare: DialogCase['prepare'] = async (stage, name) => {
    await stage.volume(name)
    const address = stage.newAddress()
    await stage.call('service.create', { name, kind: 'nbd', volumes: [name], address, peers })
    await until('the service', async () => {
      const shown = await stage.call('service.show', undefined, name)
      return shown.peers.every(one => ['serving', 'standby'].includes(one.state))
    })
    await stage.call('service.set', { serve_on: 'p1' }, name)
    if (Object.keys(change).length > 0) await stage.call('service.set', change, name)
    const verify = () => stage.call('service.delete', undefined, name)
    return { page: `services/${name}`, button: button.replace('NAME', name), verify }
  }
  return { role: 'operator', prepare }
}

/** Ends a share, so that its server stops. */
async function endShare(stage: Stage, name: string): Promise<void> {
  const { api } = await stage.host()
  await until('the end of the share', async () => {
    const share = (await api.call('share.list')).find(one => one.volume === name)
    if (share) await api.call('share.delete', { params: { name }, query: { force: true } })
    return !share
  })
}

/** Returns a case on the page of a new share. An SMB share has the user bob. */
function onShare(protocol: 'nfs' | 'smb', button: string, more: Partial<Setup> = {}): DialogCase {
  const prepare: DialogCase['prepare'] = async (stage, name) => {
    const host = await stage.host()
    const volume = { size: 32 * MiB, policy: 'one', networks: ['192.0.2.0/24'] }
    await host.api.call('share.create', {
      body: { name, protocol, address: stage.newAddress(), ...volume } as never,
    })
    if (protocol === 'smb') await host.addUser(name, 'bob')
    const verify = () => endShare(stage, name)
    return { page: `shares/${name}`, button: button.replace('NAME', name), verify, ...more }
  }
  return { role: 'operator', on: 'host', prepare }
}

/** Creates a volume, and two hosts that have an NQN. */
async function forNvme(stage: Stage, name: string): Promise<number> {
  for (const host of [`${name}-a`, `${name}-b`])
    await stage.call('host.create', { name: host, initiators: [`nqn.2014-08.org.example:${host}`] })
  return (await stage.volume(name)).id
}

/** This kernel cannot serve NVMe, so the export is recorded directly, and stays disabled. */
async function nvmeExport(stage: Stage, name: string): Promise<string> {
  const volume = await forNvme(stage, name)
  const { id: peer, dir } = stage.near.peer('p1')
  const protocol = {
    type: 'nvme',
    nqn: `nqn.2026-12.dev.shoal:demo:${name}:${volume}`,
    transports: ['tcp'],
    hosts: [],
  }
  const candidates = [{ peer, portal: '192.0.2.1:4420', slot: 0 }]
  const settings = { candidates, is_enabled: false, protocol }
  await propose(dir, { type: 'create_service', volume, identity: systemRandom.hex(16), settings })
  await stage.call('nvme.set', { hosts: [`${name}-a`] }, name)
  return `exports/${name}`
}

export const serviceCases: CasesOf<'service' | 'share' | 'nvme'> = {
  'service.disable': onService('Disable'),
  'service.enable': onService('Enable', { enabled: false }),
  'service.unsupervise': onService('Suspend supervision'),
  'service.supervise': onService('Supervise', { unsupervised_ms: dayMs }),
  'service.rehearse': onService('Rehearse'),
  'service.move': onService('Serve here p2'),
  'service.add_peer': onService('Add peer to NAME', {}, ['p1']),
  'service.remove_peer': onService('Remove p2'),
  'share.create': {
    role: 'admin',
    on: 'host',
    prepare: async (stage, name) => {
      return {
        page: 'shares',
        button: 'Create share',
        required: { name, address: stage.newAddress(), networks: '192.0.2.0/24', size: '32MiB' },
        changed: { size: '48MiB' },
        verify: () => endShare(stage, name),
      }
    },
  },
  'share.delete': { ...onShare('nfs', 'Delete'), role: 'admin' },
  'share.edit': { ...onShare('nfs', 'Edit NAME'), edits: true },
  'share.allow': onShare('nfs', 'Allow network for NAME', {
    required: { networks: '198.51.100.0/24' },
  }),
  'share.revoke': onShare('nfs', 'Remove 192.0.2.0/24'),
  'share.check': onShare('nfs', 'Check NAME'),
  'share.trim': onShare('nfs', 'Trim NAME'),
  'share.set_user': onShare('smb', 'Set user of NAME', { required: { user: 'ada' } }),
  'share.remove_user': onShare('smb', 'Remove bob'),
  'nvme.create': {
    role: 'operator',
    prepare: async (stage, name) => {
      await forNvme(stage, name)
      const place = { page: `volumes/${name}`, button: `Export over NVMe ${name}` }
      return {
        ...place,
        required: { hosts: `${name}-a` },
        refused: { '*': /No peer can serve NVMe/ },
      }
    },
  },
  'nvme.allow': {
    role: 'operator',
    prepare: async (stage, name) => ({
      page: await nvmeExport(stage, name),
      button: `Allow host for ${name}`,
      required: { hosts: `${name}-b` },
    }),
  },
  'nvme.revoke': {
    role: 'operator',
    prepare: async (stage, name) => ({
      page: await nvmeExport(stage, name),
      button: `Remove ${name}-a`,
    }),
  },
}
