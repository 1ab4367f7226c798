// Removes projects in the simulated world: beside their tasks, with obstacles, and with entries that fail.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { activateMutant } from '../../../src/common/mutants.ts'
import { backupExports } from '../../../src/state/documents/backup-exports.ts'
import { backupUsages } from '../../../src/state/documents/backup-records.ts'
import { taskOutcomes, taskRecords } from '../../../src/state/documents/tasks.ts'
import { setUp } from '../../sim/group-site.ts'
import { type Site, simulate } from '../../sim/site.ts'

const test = suite('removals of projects')
const params = { name: 'lab' }

async function createLab({ stage, cluster }: Site, ...volumes: string[]): Promise<void> {
  await stage.require(cluster, 'project.create', { body: params })
  for (const name of volumes) await stage.createVolume(cluster, name)
}

test('a removal cancels a restore into the project, but none that also writes elsewhere', () =>
  simulate(async site => {
    const { stage, cluster, world } = site
    await setUp(site, 24)
    await stage.require(cluster, 'named_schedule.remove', { params: { name: 'shop' } })
    for (const name of ['data', 'log', 'wal'])
      await stage.require(cluster, 'project.create', { body: { name, prefix: `${name}-` } })
    cluster.ioMsMax = 60_000
    const body = { target: 'vault', volume: 'log', suffix: '-again' }
    const [first] = await stage.require(cluster, 'backup.restore_group', { body })
    const removal = { params: { name: 'log' }, body: { confirm: 'log' } }
    const refusal = await stage.require(cluster, 'project.remove', removal).catch(String)
    assert.match(String(refusal), 'writes into the project and elsewhere')
    await stage.require(cluster, 'task.cancel', { params: { id: first!.task! } })
    const single = { target: 'vault', volume: 'log', name: 'log-new' }
    const restore = await stage.require(cluster, 'backup.restore', { body: single })
    const { task } = await stage.require(cluster, 'project.remove', removal)
    await world.pass(600_000)
    const ends = [restore.task!, task!].map(id => taskOutcomes.get(cluster.state, id)?.state)
    assert.equal(ends, ['cancelled', 'done'])
  }))

test('no project is deleted while a task writes into it', async () => {
  const script = async (site: Site) => {
    const { stage, cluster, world } = site
    await site.setUp(null)
    await createLab(site)
    await stage.require(cluster, 'backup.create', { body: { volume: 'db', target: 'vault' } })
    await world.settle()
    cluster.ioMsMax = 60_000
    const body = { volume: 'db', target: 'vault', name: 'lab-db' }
    await stage.require(cluster, 'backup.restore', { body })
    await stage.call(cluster, 'project.delete', { params })
  }
  await simulate(script)
  activateMutant('TaskOutlivesProject')
  const isDetected = await simulate(script).then(() => false, Boolean)
  activateMutant(null)
  assert.ok(isDetected, 'the mutant was not detected')
})

test('a removal with the backups deletes nothing while one of them is exported', () =>
  simulate(async site => {
    const { stage, cluster } = site
    await site.setUp(null)
    await createLab(site, 'lab-a')
    const source = { target: 'vault', volume: 'lab-a', chain: 'c', sequence: 0, snapshot: 's' }
    // A running peer would start a real process to serve the export.
    cluster.peer(3)!.setPowered(false)
    await site.world.outside.sleep(30_000)
    const exported = { source, peer: 3, size: 4096, block_size: 512 }
    const writes = [backupExports.write(cluster.state, 'e', exported)]
    cluster.commit({ type: 'write_documents', writes }, 'client')
    for (const dry_run of [true, false]) {
      const body = { confirm: 'lab', with_backups: true, dry_run }
      const refusal = await stage.require(cluster, 'project.remove', { params, body }).catch(String)
      assert.match(String(refusal), 'backup vault/lab-a@s is exported or mounted')
    }
    assert.is(taskRecords.all(cluster.state).size, 0)
  }))

test('a removal continues past a volume that it cannot delete, and says what is left', () =>
  simulate(async site => {
    const { stage, cluster, world } = site
    await createLab(site, 'lab-a', 'lab-b', 'lab-c')
    const { task } = await stage.require(cluster, 'project.remove', {
      params,
      body: { confirm: 'lab' },
    })
    const volume = cluster.state.volumes.find(one => one.name === 'lab-b')!.id
    cluster.commit({ type: 'set_protected', volume, protected: true }, 'client')
    await world.pass(60_000)
    const { state, error, result } = taskOutcomes.get(cluster.state, task!)!
    assert.equal([state, error?.message], ['failed', 'lab-b is protected from deletion'])
    assert.equal(
      [result!.deleted, result!.left],
      [['volume lab-a', 'volume lab-c'], ['volume lab-b']],
    )
  }))

test('the documents of a backup target end with it, and a new one inherits none', () =>
  simulate(async site => {
    const { stage, cluster } = site
    const noteUsage = () => {
      const usage = { bytes: { 1: 4096 }, measured_ms: cluster.state.time_ms, progress: 0 }
      const writes = [backupUsages.write(cluster.state, 'vault', usage)]
      cluster.commit({ type: 'write_documents', writes }, 'client')
    }
    const left = () => cluster.state.documents.filter(one => one.key.includes('/vault'))
    await site.setUp(null)
    noteUsage()
    await stage.require(cluster, 'backup_target.remove', { params: { name: 'vault' } })
    assert.equal(left(), [])
    noteUsage()
    await site.setUp(null)
    assert.not(backupUsages.get(cluster.state, 'vault')?.bytes[1])
  }))

test.run()
