// Adds the records of cluster level 4 to the cluster that record-cluster.ts freezes. Shares and the own
// schedules of volumes, which are documents at this level, come from the earlier steps.
import { blockBytes } from '../helpers/clients/nbd-socket.ts'
import type { ModelledCluster } from '../helpers/cluster/rescue.ts'
import { noise } from '../helpers/cluster/site.ts'

/** A size in bytes that is no multiple of 4 KiB. */
export const oddVolumeBytes = 8 * 2 ** 20 + 512

/** Adds a hybrid policy with a volume, a volume of an odd size, and a disabled service of two units. */
export async function useLevel4(demo: ModelledCluster): Promise<void> {
  for (const { id, path } of await demo.api.call('disk.list')) {
    const diskClass = path.endsWith('/hdd') ? 'hdd' : 'ssd'
    await demo.run(`disk set ${id} --class ${diskClass}`)
  }
  await demo.run('policy create hybrid --replicas 2 --class flash:1,hdd:1 --groups 1 --label main')
  await demo.create('hybrid', 8, '--policy hybrid')
  await demo.put('hybrid', 4, noise(4, blockBytes))

  await demo.run(`volume create odd --size ${oddVolumeBytes} --policy three`)
  await demo.api.call('service.create', {
    body: {
      name: 'stack',
      kind: 'unit',
      target: 'stack.service',
      extra_units: ['stack-cleanup.timer'],
      volumes: ['odd:/srv/stack'],
      address: '198.51.100.9/32',
      extra_addresses: ['2001:db8::9/64'],
      probe: '8080',
      peers: ['p1', 'p2'],
      hosts: [],
      read_only_hosts: [],
      enabled: false,
    },
  })
}
