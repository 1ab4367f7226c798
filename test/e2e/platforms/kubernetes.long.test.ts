// Installs the Helm chart, with the driver's real image and the real sidecars, in a real Kubernetes with two
// nodes. Pods verify their data on a real cluster through snapshots, clones, growth and failures.
import { spawnSync } from 'node:child_process'
import { cpSync, readFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { poll } from '../../../src/common/clock.ts'
import { packageRoot } from '../../../src/common/version.ts'
import { before } from '../../helpers/before.ts'
import { apiOf } from '../../helpers/cluster/api.ts'
import { DemoCluster, tool } from '../../helpers/cluster/demo-cluster.ts'
import { buildDeb } from '../../helpers/deb.ts'
import { installedProgram } from '../../helpers/debian.ts'
import { Kubernetes } from '../../helpers/platforms/kubernetes.ts'
import { LoopHosts } from '../../helpers/platforms/loop-hosts.ts'
import { goModule, goProgram } from '../../helpers/platforms/tools.ts'
import { requireRoot } from '../../helpers/require-root.ts'
import { until } from '../../helpers/until.ts'

requireRoot('running Kubernetes')
const chart = join(packageRoot, 'integrations/kubernetes/chart')
const modules = { provisioner: 'v6', attacher: 'v4', resizer: 'v2', snapshotter: 'v8' }
const sidecar = (name: string, command = `csi-${name}`) =>
  goProgram(
    `github.com/kubernetes-csi/external-${name}/${modules[name as keyof typeof modules]}/cmd/${command}`,
  )

/** Builds everything that needs the network, and then runs this file again in a namespace without one. */
async function prepareAndIsolate(): Promise<never> {
  const dir = (await tool('mktemp', '--directory', '--tmpdir', 'shoal-k8s-XXXXXX')).trim()
  const cluster = new Kubernetes(dir)
  const values = readFileSync(join(chart, 'values.yaml'), 'utf8')
  for (const name of Object.keys(modules))
    await cluster.addImage(new RegExp(`^  ${name}: (.*)`, 'm').exec(values)![1]!, sidecar(name))
  sidecar('snapshotter', 'snapshot-controller')
  await cluster.addImage(
    'localhost/busybox:test',
    installedProgram('busybox-static', '/bin/busybox'),
    'sleep',
    'inf',
  )
  const script = join(packageRoot, 'integrations/kubernetes/build-image')
  await tool(script, buildDeb(dir), join(cluster.imageDir, 'shoal.tar'))
  const client = 'github.com/kubernetes-csi/external-snapshotter/client/v8'
  const source = await tool('go', '-C', goModule, 'list', '-m', '-f', '{{.Dir}}', client)
  cpSync(join(source.trim(), 'config/crd'), join(dir, 'crd'), { recursive: true })
  const isolated = ['--net', 'sh', '-c', 'ip link set lo up && exec "$@"', 'sh', process.execPath]
  const { status } = spawnSync('unshare', [...isolated, import.meta.filename, dir], {
    stdio: 'inherit',
  })
  if (status === 0) await tool('rm', '-rf', dir)
  else console.log(`the logs are in ${dir}`)
  process.exit(status ?? 1)
}

const dir = process.argv[2] ?? (await prepareAndIsolate())
const test = suite('Kubernetes')
const k8s = new Kubernetes(dir)
const demo = new DemoCluster()
const hosts = new LoopHosts(demo)
const api = () => apiOf(demo.peer('p1').server)
/** Kubernetes retries with a backoff of minutes, so the usual hang guard is too short. */
const convergenceMs = 600_000
let isInstalled = false
const snapshotGroup = 'snapshot.storage.k8s.io'

function claim(name: string, storage: string, more: object = {}) {
  const spec = {
    storageClassName: 'shoal',
    accessModes: ['ReadWriteOnce'],
    resources: { requests: { storage } },
    ...more,
  }
  return {
    apiVersion: 'v1',
    kind: 'PersistentVolumeClaim',
    metadata: { name, labels: { claim: name } },
    spec,
  }
}

/** Returns a pod without root that has each claim at `/NAME`. Those named `raw...` are devices. */
function pod(name: string, node: string, claims: string[], readOnly = false) {
  const raw = claims.filter(one => one.startsWith('raw'))
  const container = {
    name: 'main',
    image: 'localhost/busybox:test',
    volumeMounts: claims
      .filter(one => !raw.includes(one))
      .map(one => ({ name: one, mountPath: `/${one}` })),
    volumeDevices: raw.map(one => ({ name: one, devicePath: `/dev/${one}` })),
  }
  const spec = {
    nodeName: node,
    hostNetwork: true,
    terminationGracePeriodSeconds: 1,
    // fsGroup never applies to a device.
    securityContext: raw.length > 0 ? {} : { runAsUser: 1000, fsGroup: 1000 },
    containers: [container],
    volumes: claims.map(claimName => ({
      name: claimName,
      persistentVolumeClaim: { claimName, readOnly },
    })),
  }
  return { apiVersion: 'v1', kind: 'Pod', metadata: { name }, spec }
}

/** Waits for a condition of `kubectl wait`, which would give up at once if the object is still missing. */
async function waitFor(condition: string, ...objects: string[]): Promise<void> {
  const wait = () => k8s.kubectl('wait', `--for=${condition}`, '--timeout=60s', ...objects)
  if (await poll(convergenceMs, 2_000, () => wait().catch(() => undefined))) return
  const state = await k8s.kubectl('get', 'pods,pvc,events')
  throw new Error(`timed out waiting for ${objects} to have ${condition}\n${state}`)
}

const ready = (...pods: string[]) => waitFor('condition=Ready', ...pods.map(one => `pod/${one}`))
const inPod = async (name: string, script: string) =>
  (await k8s.kubectl('exec', name, '--', 'sh', '-ec', script)).trim()
const fill = (name: string, path: string) =>
  inPod(
    name,
    `dd if=/dev/urandom of=${path} bs=1M count=2 conv=fsync status=none; head -c 2097152 ${path} | md5sum`,
  )
const digest = (name: string, path: string) =>
  inPod(name, `dd if=${path} bs=1M count=2 iflag=direct status=none | md5sum`)
const mibOf = async (name: string, path: string) =>
  Number(await inPod(name, `df -m ${path} | awk 'END { print $(NF-4) }'`))

async function installChart(): Promise<void> {
  const limits = ['--role', 'operator', '--prefix', 'k8s-', '--quota', '20GiB']
  const { token } = await demo.json<{ token: string }>('p1', 'token', 'create', 'k8s', ...limits)
  const { url, caFile } = await hosts.listenRemotely('p1')
  await k8s.kubectl(
    'create',
    'secret',
    'generic',
    'shoal-api',
    `--from-literal=token=${token}`,
    `--from-file=ca.pem=${caFile}`,
  )
  const parameters = { 'csi.storage.k8s.io/fstype': 'xfs', compress: true, iopsMax: 1_000_000 }
  const xfs = { name: 'xfs', parameters }
  const values = {
    controller: {
      servers: ['https://127.0.0.1:1', url],
      replicas: 1,
      hostNetwork: true,
      nodeSelector: { 'kubernetes.io/hostname': 'n1' },
    },
    snapshots: { enabled: true, groups: true },
    storageClasses: [
      { name: 'shoal' },
      xfs,
      { name: 'ro', mountOptions: ['ro'] },
      { name: 'wrong', parameters: { polcy: 'x' } },
    ],
  }
  await k8s.helm('install', 'shoal', chart, '--set-json', JSON.stringify(values))
  await waitFor('jsonpath={.status.numberReady}=2', 'daemonset/shoal-node')
  await waitFor('condition=Available', 'deployment/shoal-controller')
}

before(test, async () => {
  await Promise.all([demo.up(), k8s.start()])
  for (const n of [1, 2]) await k8s.startNode(`n${n}`, dirname(await hosts.listen(`p${n}`)))
  await k8s.kubectl('create', '--kustomize', join(dir, 'crd'))
  const gate = '--feature-gates=CSIVolumeGroupSnapshot=true'
  k8s.run(
    'snapshots',
    sidecar('snapshotter', 'snapshot-controller'),
    `--kubeconfig=${k8s.kubeconfig}`,
    gate,
  )
  await waitFor('condition=Ready', 'node/n1', 'node/n2')
  await installChart()
  isInstalled = true
})

test.after.each(({ __test__ }) => console.log(`${Math.round(process.uptime())} s: ${__test__}`))

test.after(async () => {
  await k8s.stop()
  await hosts.close()
  await demo.down()
  // uvu would exit with 0 after a failed setup, and the logs would be removed.
  if (!isInstalled) process.exit(1)
})

const sums: Record<string, string> = {}

test('a pod without root writes to ext4 and XFS', async () => {
  await k8s.apply(
    claim('a', '64Mi'),
    claim('x', '300Mi', { storageClassName: 'xfs' }),
    pod('writer', 'n2', ['a', 'x']),
  )
  await ready('writer')
  for (const name of ['a', 'x']) sums[name] = await fill('writer', `/${name}/file`)
  assert.match(await inPod('writer', 'grep " /x " /proc/mounts'), 'xfs')
  const [x] = await api().call('volume.list', { query: { label: ['k8s.claim=x'], current: true } })
  assert.equal([x!.compressed, x!.limits.iops_max], [true, 1_000_000])
})

// Growing a mounted ext4 needs CAP_SYS_RESOURCE, which a container may lack. vm/csi.long.test.ts does that.
test('a restore and a larger clone have the data of their instant', async () => {
  const source = { persistentVolumeClaimName: 'a' }
  await k8s.apply({
    apiVersion: `${snapshotGroup}/v1`,
    kind: 'VolumeSnapshot',
    metadata: { name: 's' },
    spec: { volumeSnapshotClassName: 'shoal', source },
  })
  await waitFor('jsonpath={.status.readyToUse}=true', 'volumesnapshot/s')
  sums.s = sums.a!
  sums.a = await fill('writer', '/a/file')
  await k8s.apply(
    claim('restored', '64Mi', {
      storageClassName: 'ro',
      dataSource: { apiGroup: snapshotGroup, kind: 'VolumeSnapshot', name: 's' },
    }),
    claim('clone', '500Mi', {
      storageClassName: 'xfs',
      dataSource: { kind: 'PersistentVolumeClaim', name: 'x' },
    }),
    pod('reader', 'n2', ['restored', 'clone'], true),
  )
  await ready('reader')
  assert.equal(
    [await digest('reader', '/restored/file'), await digest('reader', '/clone/file')],
    [sums.s, sums.x],
  )
  assert.ok((await mibOf('reader', '/clone')) > 400)
  await k8s.kubectl('delete', 'pod/reader', 'pvc/restored', 'pvc/clone', '--wait=false')
})

test('a group snapshot takes two volumes at one instant', async () => {
  await k8s.kubectl('label', 'pvc/a', 'pvc/x', 'group=g')
  const selector = { matchLabels: { group: 'g' } }
  const spec = { volumeGroupSnapshotClassName: 'shoal', source: { selector } }
  await k8s.apply({
    apiVersion: `group${snapshotGroup}/v1`,
    kind: 'VolumeGroupSnapshot',
    metadata: { name: 'g' },
    spec,
  })
  await waitFor('jsonpath={.status.readyToUse}=true', 'volumegroupsnapshot/g')
  const members = await api().call('snapshot.list', {
    query: { label: ['csi.group'], current: true },
  })
  assert.equal([members.length, new Set(members.map(one => one.group)).size], [2, 1])
})

test('a volume grows while it is mounted, and the kubelet reports its usage', async () => {
  await k8s.kubectl(
    'patch',
    'pvc/x',
    '--patch',
    '{"spec":{"resources":{"requests":{"storage":"600Mi"}}}}',
  )
  await waitFor('jsonpath={.status.capacity.storage}=600Mi', 'pvc/x')
  assert.ok((await mibOf('writer', '/x')) > 500)
  await until('the statistics', async () => (await k8s.volumeMetric('n2', 'a', 'used_bytes')) > 0)
})

test('I/O continues while the driver is replaced', async () => {
  await k8s.kubectl('delete', 'pods', '--selector', 'app.kubernetes.io/name=shoal-node')
  sums.x = await fill('writer', '/x/file')
  await waitFor('jsonpath={.status.numberReady}=2', 'daemonset/shoal-node')
  assert.is(await digest('writer', '/x/file'), sums.x)
})

test('two nodes share a raw device, which a read-only pod cannot change', async () => {
  const raw = claim('raw', '16Mi', { volumeMode: 'Block', accessModes: ['ReadWriteMany'] })
  await k8s.apply(raw, pod('left', 'n1', ['raw']), pod('right', 'n2', ['raw'], true))
  await ready('left', 'right')
  const sum = await fill('left', '/dev/raw')
  assert.is(await fill('right', '/dev/raw').catch(() => 'refused'), 'refused')
  assert.is(await digest('right', '/dev/raw'), sum)
  await k8s.kubectl('delete', 'pod/left', 'pod/right', 'pvc/raw')
  await until('the detach', () => hosts.attached().length === 2)
})

test('a wrong parameter and an exceeded quota appear as events of their claims', async () => {
  await k8s.apply(claim('typo', '1Mi', { storageClassName: 'wrong' }), claim('huge', '1Ti'))
  const events = () => k8s.kubectl('get', 'events', '--field-selector', 'reason=ProvisioningFailed')
  for (const text of [/InvalidArgument.*unknown parameter polcy/, /ResourceExhausted.*quota/])
    await until(`${text}`, async () => text.test(await events()))
  await k8s.kubectl('delete', 'pvc/typo', 'pvc/huge')
})

test('100 claims are bound', async () => {
  const startMs = performance.now()
  await k8s.apply(
    ...Array.from({ length: 100 }, (_, n) => ({
      ...claim(`many-${n}`, '16Mi'),
      metadata: { name: `many-${n}`, labels: { claim: 'many' } },
    })),
  )
  const phases = () =>
    k8s.kubectl('get', 'pvc', '--selector', 'claim=many', '--output', 'jsonpath={..phase}')
  await until('the claims', async () => !(await phases()).includes('Pending'))
  console.log(`100 claims were bound in ${((performance.now() - startMs) / 1000).toFixed(1)} s`)
  await k8s.kubectl('delete', 'pvc', '--selector', 'claim=many', '--wait=false')
})

test('the volumes of a dead node are fenced, and move with their data', async () => {
  await k8s.killNode('n2')
  await demo.killAtOnce('p2')
  await k8s.apply(pod('successor', 'n1', ['a', 'x']))
  await waitFor('condition=Ready=Unknown', 'node/n2')
  await k8s.kubectl(
    'taint',
    'node',
    'n2',
    'node.kubernetes.io/out-of-service=nodeshutdown:NoExecute',
  )
  await ready('successor')
  assert.equal(
    [await digest('successor', '/a/file'), await digest('successor', '/x/file')],
    [sums.a, sums.x],
  )
})

test('a snapshot outlives its claim, and nothing is left in the end', async () => {
  const volumes = () =>
    api().call('volume.list', { query: { prefix: 'k8s-', active: true, usage: false } })
  await k8s.kubectl('delete', 'volumegroupsnapshot/g', 'pod/successor', 'pvc/a', 'pvc/x')
  await until('the deletion of the volumes', async () => (await volumes()).length === 0)
  const dataSource = { apiGroup: snapshotGroup, kind: 'VolumeSnapshot', name: 's' }
  await k8s.apply(claim('late', '64Mi', { dataSource }), pod('late', 'n1', ['late']))
  await ready('late')
  assert.is(await digest('late', '/late/file'), sums.s)
  await k8s.kubectl('delete', 'pod/late', 'pvc/late', 'volumesnapshot/s')
  await until(
    'the cleanup',
    async () => (await volumes()).length + (await api().call('snapshot.list')).length === 0,
  )
})

test.run()
