// The parts of the `shoal export` commands that concern NVMe over Fabrics.
import { Flags } from '@oclif/core'
import type { ApiClient } from '../api/client.ts'
import type { Contract } from '../api/contract.ts'
import { ShoalError } from '../common/errors.ts'

/** The flags of `shoal export create` for NVMe. */
export const nvmeFlags = {
  nvme: Flags.boolean({
    description: 'export over NVMe, with one active and several passive paths',
    exclusive: [
      'nbd',
      'iscsi',
      'vhost-user',
      'listen',
      'takeover',
      'handover-from',
      'transient',
      'read-only-host',
    ],
  }),
  transport: Flags.string({
    description: 'NVMe transport (default: tcp)',
    options: ['tcp', 'rdma', 'tcp,rdma'],
    dependsOn: ['nvme'],
  }),
  port: Flags.integer({
    description: 'port of the NVMe export (default: the first from 4420 that no other export has)',
    dependsOn: ['nvme'],
  }),
}

/** Creates an NVMe export. */
export function createNvmeExport(
  api: ApiClient,
  body: { volume: string; hosts: string[]; peers: string[]; reuse_name: boolean | undefined },
  { transport = 'tcp', port }: { transport?: string | undefined; port?: number | undefined },
) {
  const transports = transport.split(',') as ('tcp' | 'rdma')[]
  return api.call('nvme.create', { body: { ...body, transports, port: port ?? null } })
}

/** Returns whether the volume is exported over NVMe. */
export async function isNvmeExport(api: ApiClient, volume: string): Promise<boolean> {
  return (await api.call('export.list')).some(one => one.volume === volume && one.kind === 'nvme')
}

/** Changes an NVMe export. @throws ShoalError `usage` for a read-only host. */
export function setNvmeExport(
  api: ApiClient,
  name: string,
  { read_only_hosts, ...body }: Contract['nvme.set']['body'] & { read_only_hosts: string[] },
) {
  if (read_only_hosts.length === 0) return api.call('nvme.set', { params: { name }, body })
  throw new ShoalError('usage', 'an NVMe export has no read-only hosts', {
    next: 'export a clone to them, or use iSCSI',
  })
}
