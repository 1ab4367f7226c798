// Tests that nothing which creates volumes on demand gives out an empty one while data has that name.
// Each driver first shows which volume it creates, and then finds that name taken in every way.
import { execFile } from 'node:child_process'
import { globSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { promisify } from 'node:util'
import { pino } from 'pino'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { parseFile } from '../../../src/clients/apply/file.ts'
import { Planner, readInventory } from '../../../src/clients/apply/plan.ts'
import { importLabel, type Labels } from '../../../src/common/labels.ts'
import { Loops } from '../../../src/common/loop.ts'
import { partialName } from '../../../src/common/unfinished-imports.ts'
import { packageRoot } from '../../../src/common/version.ts'
import { accessModes } from '../../../src/drivers/csi/messages.ts'
import { VolumeService } from '../../../src/drivers/csi/volume-service.ts'
import { VolumeDriver } from '../../../src/drivers/docker/driver.ts'
import { DatastoreScripts } from '../../../src/drivers/hypervisors/opennebula/datastore.ts'
import { Volumes } from '../../../src/drivers/hypervisors/opennebula/volumes.ts'
import { essentialSettings } from '../../../src/services/protection/backups/format/settings.ts'
import { awaitVolumes } from '../../../src/state/documents/awaited-volumes.ts'
import { endTask, startTask, taskRecords } from '../../../src/state/documents/tasks.ts'
import { type ApiFixture, startApi } from '../../helpers/fixtures/api-fixture.ts'
import { threePeers } from '../../helpers/fixtures/cluster-fixture.ts'
import { SteppedClock } from '../../helpers/fixtures/stepped-clock.ts'
import { createVolume, takeSnapshot } from '../../helpers/fixtures/tenant-fixture.ts'

const test = suite('existing data')
const size = 2 ** 25
let fixture: ApiFixture

test.before(async () => {
  fixture = await startApi(data => {
    data.state = threePeers()
    data.selfId = 1
  })
  await createVolume(fixture.api, 'image', { size })
  await takeSnapshot(fixture.api, 'image@v1')
})
test.after(() => fixture.close())

function createWithDocker(name: string): Promise<void> {
  const { api, cluster, dir } = fixture
  const [clock, log] = [new SteppedClock(), pino({ level: 'silent' })]
  const paths = { filePath: join(dir, 'docker.json'), mountDir: join(dir, 'mounts') }
  const peer = {
    readState: () => cluster.state(0),
    catchUp: async () => undefined,
    selfId: () => 1,
  }
  const init = { api, defaultSize: size, clock, log, loops: new Loops(clock, log) }
  return new VolumeDriver({ ...init, ...paths, ...peer }).create(name, {})
}

function createWithCsi(name: string): Promise<unknown> {
  const access_mode = { mode: accessModes.singleNodeWriter }
  return new VolumeService(fixture.api, 'k8s-').CreateVolume({
    name,
    capacity_range: { required_bytes: size, limit_bytes: 0 },
    volume_capabilities: [{ block: {}, mount: null, access_mode }],
    parameters: {},
    mutable_parameters: {},
    volume_content_source: null,
  })
}

function createWithOpenNebula(newVolume: string): Promise<unknown> {
  const image = (field: string) => (field === 'SIZE' ? `${size / 2 ** 20}` : '')
  const action = { policy: null, newVolume, image, datastore: () => '' }
  return new DatastoreScripts(fixture.api, action, '', async () => undefined).run('mkfs')
}

function createWithProxmox(name: string): Promise<unknown> {
  const storage = { 'shoal-prefix': 'pve-', 'shoal-socket': fixture.api.socketPath }
  const args = JSON.stringify(['shoal', storage, 100, 'raw', `vm-100-${name}`, size / 1024])
  const libraries = ['-Iintegrations/proxmox/lib', '-Itest/tools/proxmox/lib']
  const command = ['-T', ...libraries, 'test/tools/proxmox/call', 'alloc_image', args]
  return promisify(execFile)('perl', command, { cwd: packageRoot })
}

/** Sends the driver's request, because the driver itself needs all of Cinder. */
function createAsCinder(id: string): Promise<unknown> {
  const fields = { size, shared: false, labels: { 'cinder.project': 'p' }, if_absent: true }
  return createVolume(fixture.api, `volume-${id}`, fields)
}

async function apply(name: string): Promise<void> {
  const { api } = fixture
  const wanted = parseFile(`[[volume]]\nname = "${name}"\nsize = "${size}B"`)
  const inventories = { wanted, current: await readInventory(api) }
  for (const change of await new Planner(inventories, [], { api, readFile: () => '' }).plan())
    await change.run()
}

/** Asks for a volume, as the platform would. The key is the file that creates it. */
const creators: Record<string, (name: string) => Promise<unknown>> = {
  'integrations/cinder/shoal_cinder/base.py': createAsCinder,
  'integrations/proxmox/lib/PVE/Storage/Custom/ShoalPlugin.pm': createWithProxmox,
  'src/clients/apply/kinds/volumes.ts': apply,
  'src/drivers/csi/volume-service.ts': createWithCsi,
  'src/drivers/docker/driver.ts': createWithDocker,
  'src/drivers/hypervisors/opennebula/datastore.ts': createWithOpenNebula,
  'src/drivers/hypervisors/opennebula/volumes.ts': name =>
    new Volumes(fixture.api).clone('image@v1', name, null),
}

/** The ways in which data gets the name of a driver's volume, which had `labels`. */
const arrivals: Record<string, (name: string, labels: Labels) => Promise<unknown>> = {
  'an import, a stream or a mirror': name => createVolume(fixture.api, name, { size }),
  'a clone': name =>
    fixture.api.call('volume.clone', {
      params: { name: 'image@v1' },
      body: { names: [name], policy: null },
    }),
  'an unfinished import': name =>
    createVolume(fixture.api, partialName(name), { size, labels: { [importLabel]: name } }),
  'a restore that has yet to start': name =>
    fixture.cluster.change(state => {
      const task = { id: 'all', kind: { name: 'all' }, title: 'it', data: {}, peer: 2 }
      return [
        startTask(state, { ...task, destinations: [] }),
        ...awaitVolumes(state, task.id, [name]),
      ]
    }),
  'a restore': async (name, labels) => {
    const origin = { name, source: { target: 'nas', volume: name }, prefix: null }
    const kept = essentialSettings(await fixture.cluster.state(), { labels }, origin).labels
    const own = Object.entries(labels).filter(([key]) => !key.startsWith('shoal.'))
    assert.equal(kept, Object.fromEntries(own), 'the driver finds its labels again')
    await createVolume(fixture.api, name, { size, labels: kept! })
  },
}

const list = () => fixture.api.call('volume.list', { query: { usage: false, active: true } })

async function purgeAll(): Promise<void> {
  await fixture.cluster.change(state =>
    [...taskRecords.all(state).values()].flatMap(one => endTask(state, one, { state: 'done' })),
  )
  for (const { name } of (await list()).slice(1))
    await fixture.api.call('volume.delete', { params: { name }, query: { purge: true } })
}

test('every file that creates volumes for a platform is tested here', () => {
  const creation = /'volume\.(create|clone)|POST\W+\/v1\/volumes['"]/
  const found = globSync(['src/drivers/**', 'src/clients/apply/**', 'integrations/**'], {
    cwd: packageRoot,
    withFileTypes: true,
  })
    .filter(one => one.isFile())
    .map(one => join(one.parentPath, one.name))
    .filter(path => creation.test(readFileSync(path, 'utf8')))
    // That one serves `volume create --copy-from`, and never leaves an empty volume under the name.
    .filter(path => !path.endsWith('/mount/filled-volume.ts'))
  const tested = Object.keys(creators).map(path => join(packageRoot, path))
  assert.equal(found.sort(), tested)
})

for (const [path, create] of Object.entries(creators)) {
  test(`${path} adopts the data of its name, or refuses`, async () => {
    await create('db')
    const { name, labels } = (await list()).at(-1)!
    for (const [way, arrive] of Object.entries(arrivals)) {
      await purgeAll()
      await arrive(name, labels)
      const before = (await list()).map(one => one.id)
      const outcome = await create('db').then(() => 'adopted', String)
      assert.match(
        outcome,
        /^adopted$|exists|has not finished|has yet to restore|Shoal has a volume/,
        outcome,
      )
      assert.equal(
        (await list()).map(one => one.id),
        before,
        `after ${way}`,
      )
    }
    await purgeAll()
  })
}

test('Docker adopts a volume with the command that its refusal names', async () => {
  await createVolume(fixture.api, 'orders', { size })
  const { next } = await createWithDocker('orders').catch(thrown => thrown)
  assert.match(next, 'shoal volume label orders docker.name=orders')
  const body = { labels: { 'docker.name': 'orders' } }
  await fixture.api.call('volume.label', { params: { name: 'orders' }, body })
  await createWithDocker('orders')
  assert.equal(
    (await list()).map(one => one.name),
    ['image', 'orders'],
  )
})

test('a cluster file with any former name of a volume is refused', async () => {
  const { api } = fixture
  await createVolume(api, 'v0')
  for (let count = 0; count < 6; count++)
    await api.call('volume.rename', {
      params: { name: `v${count}` },
      body: { name: `v${count + 1}` },
    })
  await api.call('volume.delete', { params: { name: 'v6' } })
  await api.call('volume.restore', { params: { name: 'v6' }, body: { name: 'last' } })
  for (const name of ['v0', 'v6'])
    assert.match(await apply(name).then(String, String), 'it has been renamed to last')
})

test('the backup of a project does not choose the volume of a container', async () => {
  const saved = { labels: { 'docker.name': 'pgdata', 'csi.name': 'pvc-1', 'in valid.': '' } }
  const origin = { name: 'lab-db', source: { target: 'nas', volume: 'lab-db' }, prefix: 'lab-' }
  const { labels } = essentialSettings(await fixture.cluster.state(), saved, origin)
  assert.equal(labels, { 'csi.name': 'pvc-1' })
})

test.run()
