// Adds the records of cluster level 5 to the cluster that record-cluster.ts freezes. Transactions, the
// timeline, the outcomes of tasks and hosts that guard their discovery come from the earlier steps.
import * as assert from 'uvu/assert'
import { blockBytes } from '../helpers/clients/nbd-socket.ts'
import type { FrozenContents } from '../helpers/cluster/frozen-cluster.ts'
import type { ModelledCluster } from '../helpers/cluster/rescue.ts'
import { noise } from '../helpers/cluster/site.ts'

/** Adds the I/O limits of a project, a suspended project, and the backup of a clone, which it returns. */
export async function useLevel5(demo: ModelledCluster): Promise<FrozenContents['cloneBackup']> {
  await demo.run('project set web --iops-max 4000 --write-bandwidth-max 80MiB --burst 10s')
  await demo.run('project create idle --default-policy three')
  await demo.run('project suspend idle --confirm idle')

  await demo.create('image', 8, '--policy three')
  await demo.put('image', 4, noise(5, 4 * blockBytes))
  await demo.snapshot('image', 'base')
  await demo.backUp('image', 'nas')
  await demo.clone('image@base', 'machine', '--policy three')
  await demo.put('machine', 6, noise(6, 4 * blockBytes))
  const snapshot = await demo.backUp('machine', 'nas')
  const input = { params: { name: 'nas' }, query: { volume: 'machine' } }
  assert.ok((await demo.api.call('backup.list', input))[0]!.builds_on, 'it builds on its image')
  return { volume: 'machine', snapshot }
}
