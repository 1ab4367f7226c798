// Runs csi-sanity, the conformance suite of the CSI project, against `shoal csi` and a real cluster, with file
// systems and with raw devices. It formats and mounts the volumes; kubernetes.long.test.ts checks their data.
// The last cases stage volumes in situations that neither of the two produces.
import { type ChildProcess, spawn } from 'node:child_process'
import { existsSync } from 'node:fs'
import { readFile, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { NodeService } from '../../../src/drivers/csi/node-service.ts'
import { VolumeService } from '../../../src/drivers/csi/volume-service.ts'
import { before } from '../../helpers/before.ts'
import { qemuIo } from '../../helpers/clients/qemu-io.ts'
import { apiOf, createVolume, exportAt } from '../../helpers/cluster/api.ts'
import { DemoCluster } from '../../helpers/cluster/demo-cluster.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { LoopHosts } from '../../helpers/platforms/loop-hosts.ts'
import { goProgram } from '../../helpers/platforms/tools.ts'
import { requireRoot } from '../../helpers/require-root.ts'
import { runShoal, shoalPath } from '../../helpers/run-shoal.ts'
import { until } from '../../helpers/until.ts'

requireRoot('mounting')
const sanity = goProgram('github.com/kubernetes-csi/csi-test/v5/cmd/csi-sanity')
const test = suite('csi-sanity')
const demo = new DemoCluster()
const hosts = new LoopHosts(demo)
const socket = join(demo.dir, 'csi.sock')
let driver: ChildProcess | undefined
const servers: Record<string, string> = {}

before(test, async () => {
  await demo.up()
  for (const peer of ['p1', 'p2']) servers[peer] = `unix:${await hosts.listen(peer)}`
  driver = spawn(shoalPath, ['csi', '--endpoint', socket, '--server', servers.p1!], {
    stdio: ['ignore', 'ignore', 'inherit'],
  })
  await until('the driver', () => existsSync(socket))
})

test.after(async () => {
  driver?.kill()
  await hosts.close()
  await demo.down()
})

for (const access of ['mount', 'block']) {
  test(`the suite passes with the access type ${access}, and leaves nothing behind`, async () => {
    const args = [
      `--csi.endpoint=${socket}`,
      `--csi.mountdir=${join(demo.dir, 'target')}`,
      `--csi.stagingdir=${join(demo.dir, 'staging')}`,
      `--csi.testvolumeaccesstype=${access}`,
      `--csi.testvolumesize=${64 * 2 ** 20}`,
      '--ginkgo.seed=1',
      '--ginkgo.no-color',
      '--ginkgo.fail-fast',
    ]
    const { code, stdout } = await runShoal(args, { program: sanity, limitMs: 1_800_000 })
    assert.is(code, 0, stdout)
    const passed = Number(/(\d+) Passed/.exec(stdout)?.[1])
    console.log(`${access}: ${/\d+ Passed.*/.exec(stdout)}`)
    assert.ok(passed >= 70, `only ${passed} cases ran`)
    const api = apiOf(demo.peer('p1').server)
    assert.equal(await api.call('volume.list', { query: { prefix: 'k8s-', active: true } }), [])
    assert.equal(await api.call('snapshot.list'), [])
    assert.equal(hosts.attached(), [])
  })
}

const nodeOn = (peer: string) => new NodeService(apiOf(servers[peer]!), console.warn)
const failure = (call: Promise<unknown>) => call.then(() => 'it succeeded', String)

function placeOn(peer: string, volume_id: string) {
  return { volume_id, staging_target_path: join(demo.dir, `staging-${peer}-${volume_id}`) }
}

/** Stages the volume with ext4, and returns the path of a file in it. */
async function stage(peer: string, volume: string): Promise<string> {
  const mount = { fs_type: 'ext4', mount_flags: [] }
  const volume_capability = { block: null, mount, access_mode: { mode: 1 } }
  const place = placeOn(peer, volume)
  await nodeOn(peer).NodeStageVolume({ ...place, volume_capability, volume_context: {} })
  return join(place.staging_target_path, 'file')
}

test('staging does not format a volume whose superblock is damaged', async () => {
  const api = apiOf(demo.peer('p1').server)
  await createVolume(api, 'damaged', 2 ** 24)
  const { id, uri } = await api.call('export.create', { body: { volume: 'damaged', kind: 'nbd' } })
  await qemuIo(uri, 'write -P 7 8M 4k')
  await api.call('export.delete', { params: { id }, query: { force: true } })
  assert.match(await failure(stage('p1', 'damaged')), 'holds data, but no file system')
  assert.equal(hosts.attached(), [])
})

test('a node that was fenced discards its mount, and then sees the newer data', async () => {
  const api = apiOf(servers.p1!)
  const unpublish = (node_id: string) =>
    new VolumeService(api, '').ControllerUnpublishVolume({ volume_id: 'moved', node_id })
  await createVolume(api, 'moved', 2 ** 24)
  await writeFile(await stage('p1', 'moved'), 'old', { flush: true })
  assert.match(await failure(stage('p2', 'moved')), 'still attached on p1')
  await unpublish('p1')
  await writeFile(await stage('p2', 'moved'), 'new', { flush: true })
  await nodeOn('p2').NodeUnstageVolume(placeOn('p2', 'moved'))
  assert.is(await readFile(await stage('p1', 'moved'), 'utf8'), 'new')
  await nodeOn('p1').NodeUnstageVolume(placeOn('p1', 'moved'))
  assert.equal(hosts.attached(), [])
})

test('staging never takes a volume over, even from a dead peer whose lease has expired', async () => {
  const api = apiOf(demo.peer('p1').server)
  await createVolume(api, 'held', 2 ** 24)
  await createVolume(api, 'control', 2 ** 24)
  for (const volume of ['held', 'control'])
    await api.onPeer('p3').call('export.create', { body: { volume, kind: 'nbd' } })
  await demo.killAtOnce('p3')
  // This shows that an ordinary attach would now take the volume over.
  await exportAt(api, 'control', { limitMs: hangGuardMs })
  assert.match(await failure(stage('p1', 'held')), 'still attached on p3')
  const { attached } = await api.call('volume.show', { params: { name: 'held' } })
  assert.is(attached?.peer, 'p3')
})

test.run()
