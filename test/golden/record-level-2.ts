// Uses the features of cluster level 2 in the cluster of record-cluster.ts, before it is frozen and in
// the tests of upgrades. No job may become due, however late a version opens the cluster.
import { ApiClient } from '../../src/api/client.ts'
import { apiOf, stopPeer } from '../../src/clients/demo/peer-process.ts'
import type { DemoPeer } from '../../src/clients/demo/plan.ts'
import { blockBytes } from '../helpers/clients/nbd-socket.ts'
import { exportAt } from '../helpers/cluster/api.ts'
import type { ModelledCluster } from '../helpers/cluster/rescue.ts'
import { noise } from '../helpers/cluster/site.ts'
import { hangGuardMs } from '../helpers/hang-guard.ts'
import { until } from '../helpers/until.ts'

/** Runs a command on a peer, and throws if it fails. */
type RunCommand = (line: string) => Promise<string>

const century = '36500d'
const MiB = 2 ** 20

/** Adds the records and the data of level 2, except those of shares and of a restricted client. */
export async function useLevel2(demo: ModelledCluster, run: RunCommand): Promise<void> {
  await useSettings(run)
  await useProject(demo, run)
  await shrink(demo, run)
  await reverseConversion(demo)
  await useBackups(demo, run)
  await useCacheAndVhost(run)
  await run('mirror set sent --auto-yield')
  await run('cluster rotate-authority')
  await run('cluster rotate-authority --finish')
}

async function useSettings(run: RunCommand): Promise<void> {
  await run('peer set p1,p2,p3 --domain zone=east')
  await run('cluster set --scrub-interval 14d --networks 127.0.0.0/8 --preferred-zone east')
  await run('cluster tie-breaker operator')
  await run('volume set plain --snapshot-space-max 32MiB')
  await run('policy set coded --overcommit-max 50 --no-prompt')
}

/** Adds a project with a volume, a named schedule, and tokens. */
async function useProject(demo: ModelledCluster, run: RunCommand): Promise<void> {
  await run('project create web --size-max 1GiB --volumes-max 5 --lock-max 7d --policy three')
  await run('token create web-ci --role operator --project web')
  await run('token renew frozen --ttl 400d')
  const admin = { name: 'parent', role: 'admin', ttl_ms: 86_400_000 } as const
  const { token } = await demo.api.call('token.create', { body: admin })
  const { ca } = await demo.api.call('remote.show')
  const remote = new ApiClient({ url: demo.peer('p1').url, token, ca: ca! })
  await remote.call('token.create', { body: { ...admin, name: 'child', role: 'viewer' } })

  await demo.create('web-db', 8, '--policy three --encrypt --label tier=gold')
  await demo.put('web-db', 2, noise(2, blockBytes))
  const selector = '--label tier=gold --group --project web'
  await run(`schedule add gold ${selector} --every ${century} --keep ${century}`)
  await until('the first snapshot', async () => (await demo.snapshotsOf('web-db')).length > 0)
  await unexport(demo, 'web-db')
}

async function useCacheAndVhost(run: RunCommand): Promise<void> {
  await run('policy set coded --cache --no-prompt')
  await run('volume create guest --size 8MiB --policy three')
  await run('volume set guest --cache')
  await run('export create guest --vhost-user')
}

async function shrink(demo: ModelledCluster, run: RunCommand): Promise<void> {
  await demo.create('shrunk', 16, '--policy three')
  await demo.put('shrunk', 2047, noise(3, 2 * blockBytes))
  await demo.put('shrunk', 2048, blockBytes)
  await unexport(demo, 'shrunk')
  await run('volume resize shrunk 8MiB --shrink --confirm shrunk')
  demo.images.set('shrunk', demo.images.get('shrunk')!.subarray(0, 8 * MiB))
}

/** Starts changes of policy until one is cancelled before it has finished. */
async function reverseConversion({ api }: ModelledCluster): Promise<void> {
  const params = { name: 'shrunk' }
  const show = () => api.call('volume.show', { params })
  await until('a reversed change of policy', async () => {
    const { policy, conversion } = await show()
    if (conversion) return false
    const body = { policy: policy === 'three' ? 'coded' : 'three', dry_run: false }
    await api.call('volume.set_policy', { params, body })
    await api.call('task.cancel', { params: { id: 'convert-shrunk' } })
    await until('the end of the change', async () => !(await show()).conversion)
    return (await show()).policy === policy
  })
}

/** Adds a pinned backup of a group, retention tiers, a periodic verification and a restore in place. */
async function useBackups(demo: ModelledCluster, run: RunCommand): Promise<void> {
  await run('backup create shrunk packed --to nas --wait')
  const input = { params: { name: 'nas' }, query: { volume: 'shrunk' } }
  const { snapshot } = (await demo.api.call('backup.list', input))[0]!
  await run(`backup pin nas/shrunk@${snapshot}`)
  await run(
    `schedule add --volume packed --to nas --every ${century} --keep ${century} --keep-min 5`,
  )
  await run(`backup verify nas --every ${century}`)

  const saved = Buffer.from(demo.images.get('shrunk')!)
  await demo.put('shrunk', 9, noise(9, blockBytes))
  await unexport(demo, 'shrunk')
  await run('backup restore nas/shrunk shrunk --rollback --wait')
  demo.images.set('shrunk', saved)
}

/** Deletes the exports of a volume by force, which reserves its name. */
async function unexport({ api }: ModelledCluster, name: string): Promise<void> {
  await api.call('export.delete_of_volume', { params: { name }, query: { force: true } })
}

/** Joins the restricted client c1 with a grant of the project, and exports "web-db" on it. */
export async function joinClient(demo: ModelledCluster): Promise<{ peer: DemoPeer; uri: string }> {
  const peer = await demo.startNonMember('c1', 'p4')
  const restricted = { projects: ['web'], volumes: [], read_only: false }
  const { token } = await demo.api.call('cluster.token', { body: { ttl_ms: 600_000, restricted } })
  await apiOf(peer).call('cluster.join', { body: { token, witness: false } })
  const access = { projects: [], volumes: ['copy'], access: 'read_only' as const }
  await demo.api.call('peer.set_access', { params: { name: 'c1' }, body: access })
  const { uri } = await exportAt(apiOf(peer), 'web-db', { limitMs: hangGuardMs })
  return { peer, uri }
}

/** Like `joinClient`, but stops the client. Returns what a later version needs to start it. */
export async function recordClient(demo: ModelledCluster) {
  const { peer } = await joinClient(demo)
  await stopPeer(peer)
  return { peer, volume: 'web-db' }
}
