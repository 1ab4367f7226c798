// Runs the CSI node service under a real kubelet, with volumes that the test provisions itself. It needs
// neither the sidecars nor the driver's image, which take most of the time of kubernetes.long.test.ts.
import { spawnSync } from 'node:child_process'
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { dirname, join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { apiOf, createPolicy, createVolume } from '../../helpers/cluster/api.ts'
import { DemoCluster } from '../../helpers/cluster/demo-cluster.ts'
import { installedProgram } from '../../helpers/debian.ts'
import { Kubernetes } from '../../helpers/platforms/kubernetes.ts'
import { LoopHosts } from '../../helpers/platforms/loop-hosts.ts'
import { requireRoot } from '../../helpers/require-root.ts'
import { shoalPath } from '../../helpers/run-shoal.ts'
import { until } from '../../helpers/until.ts'

requireRoot('running Kubernetes')

/** Installs everything that needs the network, and then runs this file again in a namespace without one. */
async function prepareAndIsolate(): Promise<never> {
  const dir = mkdtempSync(join(tmpdir(), 'shoal-k8s-'))
  const busybox = installedProgram('busybox-static', '/bin/busybox')
  await new Kubernetes(dir).addImage('localhost/busybox:test', busybox, 'sleep', 'inf')
  const isolated = ['--net', 'sh', '-c', 'ip link set lo up && exec "$@"', 'sh', process.execPath]
  const { status } = spawnSync('unshare', [...isolated, import.meta.filename, dir], {
    stdio: 'inherit',
  })
  if (status === 0) rmSync(dir, { recursive: true })
  else console.log(`the logs are in ${dir}`)
  process.exit(status ?? 1)
}

const dir = process.argv[2] ?? (await prepareAndIsolate())
const test = suite('kubelet')
const k8s = new Kubernetes(dir)
const demo = new DemoCluster()
const hosts = new LoopHosts(demo)
const api = () => apiOf(demo.peer('p1').server)
const mib = 2 ** 20
let isReady = false

before(test, async () => {
  await Promise.all([demo.up('--peers', '1', '--no-volume'), k8s.start()])
  await createPolicy(api(), 'one', { copies: 1, pg_count: 4 })
  const socket = await hosts.listen('p1')
  await k8s.startNode('n1', dirname(socket))
  await until('the node', async () => / Ready/.test(await k8s.kubectl('get', 'node/n1')))
  const kubeletDir = '/var/lib/kubelet'
  const flags = [`--kubelet-dir=${kubeletDir}`, `--endpoint=${kubeletDir}/plugins/shoal/csi.sock`]
  k8s.runOnNode(
    'n1',
    'driver',
    shoalPath,
    'csi',
    '--service=node',
    `--server=unix:${socket}`,
    ...flags,
  )
  const driver = { metadata: { name: 'csi.shoal' }, spec: { attachRequired: false } }
  await k8s.apply({ apiVersion: 'storage.k8s.io/v1', kind: 'CSIDriver', ...driver })
  await until('the driver', async () =>
    (await k8s.kubectl('get', 'csinode/n1', '--output=json')).includes('csi.shoal'),
  )
  isReady = true
})

test.after(async () => {
  await k8s.stop()
  await hosts.close()
  await demo.down()
  // uvu would exit with 0 after a failed setup, and the logs would be removed.
  if (!isReady) process.exit(1)
})

/** Starts a pod that has the volume `name` at /data, through a claim. All three have that name. */
async function startPod(name: string, fsType: string, mountOptions: string[] = []): Promise<void> {
  const [v1, size] = [{ apiVersion: 'v1', metadata: { name } }, { storage: '300Mi' }]
  const access = { accessModes: ['ReadWriteOnce'], storageClassName: '' }
  const csi = { driver: 'csi.shoal', volumeHandle: name, fsType }
  const volumeMounts = [{ name, mountPath: '/data' }]
  const pod = {
    nodeName: 'n1',
    hostNetwork: true,
    automountServiceAccountToken: false,
    containers: [{ name: 'main', image: 'localhost/busybox:test', volumeMounts }],
    volumes: [{ name, persistentVolumeClaim: { claimName: name } }],
  }
  const claim = { ...access, volumeName: name, resources: { requests: size } }
  await k8s.apply(
    { ...v1, kind: 'PersistentVolume', spec: { ...access, capacity: size, csi, mountOptions } },
    { ...v1, kind: 'PersistentVolumeClaim', spec: claim },
    { ...v1, kind: 'Pod', spec: pod },
  )
  await until(`pod ${name}`, async () => (await inPod(name, 'echo up')) === 'up')
}

const inPod = async (name: string, script: string) =>
  (await k8s.kubectl('exec', name, '--', 'sh', '-ec', script)).trim()
const metric = (claim: string, name: string) => k8s.volumeMetric('n1', claim, name)

for (const type of ['ext4', 'xfs']) {
  test(`the kubelet reports the usage of ${type}`, async () => {
    await createVolume(api(), type, 300 * mib, 'one')
    await startPod(type, type)
    await until('the statistics', async () => (await metric(type, 'used_bytes')) >= 0)
    const empty = await metric(type, 'used_bytes')
    await inPod(type, 'dd if=/dev/urandom of=/data/file bs=1M count=2 conv=fsync status=none')
    await until('the usage', async () => (await metric(type, 'used_bytes')) >= empty + 2 * mib)
    assert.ok((await metric(type, 'capacity_bytes')) > 200 * mib)
    assert.is(await metric(type, 'health_status_abnormal'), 0)
  })

  test(`a copy of a mounted ${type} is mounted read-only, with what only its journal has`, async () => {
    const name = `${type}-copy`
    await inPod(type, 'echo recent | dd of=/data/recent conv=fsync status=none')
    await api().call('volume.clone_current', {
      params: { name: type },
      body: { names: [name], policy: null },
    })
    await startPod(name, type, ['ro'])
    assert.is(await inPod(name, 'cat /data/recent'), 'recent')
    assert.match(await inPod(name, 'touch /data/new').catch(String), 'Read-only')
    await until('the statistics', async () => (await metric(name, 'health_status_abnormal')) === 0)
  })
}

async function untilAbnormal(name: string, message: string): Promise<void> {
  await until('the metric', async () => (await metric(name, 'health_status_abnormal')) === 1)
  const selector = `reason=VolumeConditionAbnormal,involvedObject.name=${name}`
  const events = () => k8s.kubectl('get', 'events', '--field-selector', selector)
  await until('the event', async () => (await events()).includes(message))
}

test('a file system that has stopped becomes a metric, and an event of its pod', async () => {
  const source = join(hosts.linkDir('p1'), 'xfs')
  const shutDown = `xfs_io -x -c shutdown "$(findmnt -nfo TARGET --source $(realpath ${source}))"`
  k8s.runOnNode('n1', 'shutdown', 'sh', '-c', shutDown)
  await untilAbnormal('xfs', 'has stopped writing')
})

test('so does a volume that was fenced', async () => {
  const request = { params: { name: 'ext4' }, body: { peer: 'p1', force: true } }
  await api().call('volume.release', request)
  await untilAbnormal('ext4', 'another node has taken ext4 over')
})

test.run()
