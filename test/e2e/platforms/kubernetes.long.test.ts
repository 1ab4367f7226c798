// Installs the Helm chart, with the driver's real image and the real sidecars, in a real Kubernetes with its
// default timeouts. Pods verify their data on a real cluster through snapshots, clones, growth and failures.
// The nodes n1 and n2 belong to the peers p1 and p2, and n3 to a restricted client.
import { spawnSync } from 'node:child_process'
import { cpSync, readFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { stopPeer } from '../../../src/clients/demo/peer-process.ts'
import type { DemoPeer } from '../../../src/clients/demo/plan.ts'
import { poll } from '../../../src/common/clock.ts'
import { peerPaths } from '../../../src/common/paths.ts'
import { packageRoot } from '../../../src/common/version.ts'
import { before } from '../../helpers/before.ts'
import { apiOf } from '../../helpers/cluster/api.ts'
import { DemoCluster, tool } from '../../helpers/cluster/demo-cluster.ts'
import { buildDeb } from '../../helpers/deb.ts'
import { installedProgram } from '../../helpers/debian.ts'
import { pause, resume } from '../../helpers/faults/pause.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { Kubernetes } from '../../helpers/platforms/kubernetes.ts'
import { LoopHosts } from '../../helpers/platforms/loop-hosts.ts'
import { goModule, goProgram } from '../../helpers/platforms/tools.ts'
import { readExposition } from '../../helpers/prometheus.ts'
import { requireRoot } from '../../helpers/require-root.ts'
import { runShoal } from '../../helpers/run-shoal.ts'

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
let client: DemoPeer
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

/** Returns a StatefulSet whose pod `NAME-0` prefers n2, and has the claim `data-NAME-0` at `/data`. */
function statefulSet(name: string, storageClassName: string) {
  const { nodeName: _, volumes: __, ...spec } = pod(name, '', ['data']).spec
  const preference = { matchFields: [{ key: 'metadata.name', operator: 'In', values: ['n2'] }] }
  const nodeAffinity = {
    preferredDuringSchedulingIgnoredDuringExecution: [{ weight: 100, preference }],
  }
  const labels = { set: name }
  return {
    apiVersion: 'apps/v1',
    kind: 'StatefulSet',
    metadata: { name },
    spec: {
      selector: { matchLabels: labels },
      template: { metadata: { labels }, spec: { ...spec, affinity: { nodeAffinity } } },
      volumeClaimTemplates: [claim('data', '64Mi', { storageClassName })],
    },
  }
}

/** Waits for a condition. It polls rarely, because most conditions start kubectl. */
async function until(what: string, isTrue: () => boolean | Promise<boolean>): Promise<void> {
  const probe = async () => (await isTrue()) || undefined
  assert.ok(await poll(hangGuardMs, 2_000, probe), `timed out waiting for ${what}`)
}

const field = (object: string, path: string) =>
  k8s.kubectl('get', object, `--output=jsonpath={${path}}`)
const patch = (object: string, spec: object) =>
  k8s.kubectl('patch', object, '--patch', JSON.stringify({ spec }))
const volumeOf = async (name: string) =>
  (await api().call('volume.list', { query: { label: [`k8s.claim=${name}`], current: true } }))[0]!
const metricsAt = async (address: string) =>
  readExposition(await (await fetch(`http://${address}/metrics`)).text())
const controllerMetric = async (series: string) => (await metricsAt('10.0.1.1:8451')).get(series)
const processesOfP2 = () => [demo.peer('p2').pid!, demo.peer('p2').data_pid!]

function untilEvent(name: string, reason: string, text: string): Promise<void> {
  const selector = `--field-selector=involvedObject.name=${name},reason=${reason}`
  return until(`${reason} of ${name}`, async () =>
    (await k8s.kubectl('get', 'events', selector)).includes(text),
  )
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
      hostNetwork: true,
    },
    snapshots: { enabled: true, groups: true },
    storageClasses: [
      { name: 'shoal' },
      xfs,
      { name: 'ro', mountOptions: ['ro'] },
      { name: 'wrong', parameters: { polcy: 'x' } },
      { name: 'waiting', volumeBindingMode: 'WaitForFirstConsumer' },
      { name: 'manual', failover: false },
    ],
    attributeClasses: [
      { name: 'fast', parameters: { iopsMax: 5000 } },
      { name: 'slow', parameters: { iopsMax: 500, bandwidthMax: '20Mi' } },
    ],
  }
  await k8s.helm('install', 'shoal', chart, '--set-json', JSON.stringify(values))
  await waitFor('jsonpath={.status.numberReady}=2', 'daemonset/shoal-node')
  await waitFor('jsonpath={.status.readyReplicas}=2', 'deployment/shoal-controller')
}

before(test, async () => {
  await Promise.all([demo.up('--no-volume'), k8s.start()])
  // A new cluster has no policy before its first volume.
  await api().call('policy.delete', { params: { name: 'default' } })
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

test('the first pod of a cluster finds capacity, and one with too large a claim does not', async () => {
  const vast = claim('vast', '100Ti', { storageClassName: 'waiting' })
  await k8s.apply(statefulSet('db', 'waiting'), vast, pod('vast', '', ['vast']))
  await ready('db-0')
  sums.db = await fill('db-0', '/data/file')
  await untilEvent('vast', 'FailedScheduling', 'did not have enough free storage')
  await k8s.kubectl('delete', 'pod/vast', 'pvc/vast')
})

test('a pod without root writes to ext4 and XFS', async () => {
  await k8s.apply(
    claim('a', '64Mi'),
    claim('x', '300Mi', { storageClassName: 'xfs' }),
    pod('writer', 'n2', ['a', 'x']),
    statefulSet('manual', 'manual'),
  )
  await ready('writer', 'manual-0')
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
  await until('the detach', () => hosts.attached().length === 4)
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

test('an attribute class sets and lowers the limits, but a limited token raises none', async () => {
  await k8s.apply(claim('tier', '16Mi', { volumeAttributesClassName: 'fast' }))
  await waitFor('jsonpath={.status.phase}=Bound', 'pvc/tier')
  assert.equal((await volumeOf('tier')).limits, { iops_max: 5000, bandwidth_max: null })
  await patch('pvc/tier', { volumeAttributesClassName: 'slow' })
  await waitFor('jsonpath={.status.currentVolumeAttributesClassName}=slow', 'pvc/tier')
  await patch('pvc/tier', { volumeAttributesClassName: 'fast' })
  await waitFor('jsonpath={.status.modifyVolumeStatus.status}=Infeasible', 'pvc/tier')
  assert.equal((await volumeOf('tier')).limits, { iops_max: 500, bandwidth_max: 20 * 2 ** 20 })
  await k8s.kubectl('delete', 'pvc/tier', '--wait=false')
})

test('the driver and its sidecars pass their probes, and have metrics', async () => {
  const staged = 'shoal_csi_calls_total{method="NodeStageVolume",code="OK"}'
  assert.ok((await metricsAt('10.0.1.2:8450')).get(staged))
  assert.is(await controllerMetric('shoal_csi_failing_tasks{}'), 0)
  for (const port of [8452, 8453, 8454, 8455])
    for (const path of ['metrics', 'healthz/leader-election'])
      assert.is((await fetch(`http://10.0.1.1:${port}/${path}`)).status, 200)
})

test("a StatefulSet's pod leaves a lost node within a minute, and that node's write is refused", async () => {
  const uid = await field('pod/db-0', '.metadata.uid')
  const volume = await field('pvc/data-db-0', '.spec.volumeName')
  const file = k8s.pathOnNode(
    'n2',
    `/var/lib/kubelet/pods/${uid}/volumes/kubernetes.io~csi/${volume}/mount/file`,
  )
  const writeOnN2 = () =>
    tool(
      'dd',
      'if=/dev/urandom',
      `of=${file}`,
      'bs=4k',
      'count=1',
      'oflag=direct',
      'conv=notrunc,nocreat,fsync',
    )
  await writeOnN2()
  const sum = await digest('db-0', '/data/file')
  assert.is.not(sum, sums.db)

  await k8s.setFrozen('n2', true)
  await pause(processesOfP2())
  const faultMs = Date.now()
  const lateWrite = writeOnN2().then(() => 'it succeeded', String)
  try {
    await waitFor('condition=Ready=Unknown', 'node/n2')
    const markedMs = Date.parse(
      await field('node/n2', '.status.conditions[?(@.type=="Ready")].lastTransitionTime'),
    )
    await until(
      'the new pod',
      async () => (await field('pod/db-0', '.spec.nodeName').catch(String)) === 'n1',
    )
    await ready('db-0')
    assert.is(await digest('db-0', '/data/file'), sum)
    const [afterMark, afterFault] = [markedMs, faultMs].map(ms => (Date.now() - ms) / 1000)
    console.log(
      `the pod ran ${afterMark} s after its node became unreachable, and ${afterFault} s after the fault`,
    )
    assert.ok(afterMark! < 60)
    await untilEvent('db-0', 'FailedOver', 'peer p2')
    await untilEvent('manual-0', 'FailoverSkipped', 'storage class manual')
    await untilEvent('writer', 'FailoverSkipped', 'no controller')
    assert.is(await controllerMetric('shoal_csi_failovers_total{}'), 1)
  } finally {
    // The peer returns first, so that no kubelet can prevent the write.
    resume(processesOfP2())
    await lateWrite
    await k8s.setFrozen('n2', false)
  }
  assert.match(await lateWrite, /Input\/output error|Read-only file system/)
  assert.is(await digest('db-0', '/data/file'), sum)
})

test('the node returns: the other pods continue, and the moved one can come back', async () => {
  await waitFor('condition=Ready', 'node/n2')
  await fill('manual-0', '/data/file')
  sums.a = await fill('writer', '/a/file')
  sums.db = await fill('db-0', '/data/file')
  await until('the end of the taints', async () => (await field('node/n2', '.spec.taints')) === '')
  await k8s.kubectl('delete', 'pod/db-0')
  await ready('db-0')
  assert.equal(
    [await field('pod/db-0', '.spec.nodeName'), await digest('db-0', '/data/file')],
    ['n2', sums.db],
  )
})

test('a restricted client gets pods only once it has the grant', async () => {
  for (const name of ['k8s', 'other'])
    await api().call('project.create', { body: { name, prefix: null } })
  client = await demo.startNonMember('c1')
  const socket = peerPaths(client.dir).apiSocket
  const { stdout: input } = await demo.shoal(
    'p1',
    'cluster',
    'token',
    '--restricted',
    '--project',
    'other',
  )
  const joined = await runShoal(['cluster', 'join', '--server', `unix:${socket}`], { input })
  assert.is(joined.code, 0, joined.stderr)
  await k8s.startNode('n3', dirname(socket))
  await waitFor('jsonpath={.spec.drivers[0].nodeID}=c1', 'csinode/n3')
  const { spec, ...placed } = pod('placed', '', ['placed'])
  const nodeSelector = { 'kubernetes.io/hostname': 'n3' }
  await k8s.apply(claim('placed', '16Mi'), { ...placed, spec: { ...spec, nodeSelector } })
  await untilEvent('placed', 'FailedScheduling', "PersistentVolume's node affinity")
  await demo.json('p1', 'peer', 'set', 'c1', '--grant', '--project', 'k8s')
  await k8s.kubectl('delete', 'pods', '--field-selector=spec.nodeName=n3')
  await waitFor('jsonpath={.spec.nodeName}=n3', 'pod/placed')
  await k8s.kubectl('delete', 'pod/placed', 'pvc/placed')
  await until(
    'the detach',
    async () => !(await field('volumeattachments', '..nodeName')).includes('n3'),
  )
})

test('no pod moves while two of three nodes have failed, and the claims report their health', async () => {
  const uid = await field('pod/db-0', '.metadata.uid')
  // The earlier outage has left such events.
  await k8s.kubectl('delete', 'events', '--field-selector=involvedObject.name=data-db-0')
  await k8s.killNode('n3')
  await stopPeer(client)
  await k8s.setFrozen('n2', true)
  await pause(processesOfP2())
  try {
    await untilEvent('n2', 'FailoverHeld', '2 of 3 nodes')
    assert.is(await controllerMetric('shoal_csi_failover_held{}'), 1)
    await untilEvent('data-db-0', 'VolumeDegraded', 'less redundancy')
  } finally {
    resume(processesOfP2())
  }
  // Now only Kubernetes has lost n2.
  await until('one lost node', async () => (await controllerMetric('shoal_csi_lost_nodes{}')) === 1)
  await k8s.kubectl('delete', 'node/n3')
  await until('no lost node', async () => (await controllerMetric('shoal_csi_lost_nodes{}')) === 0)
  await k8s.setFrozen('n2', false)
  await untilEvent('data-db-0', 'VolumeHealthy', 'healthy again')
  await waitFor('condition=Ready', 'node/n2')
  assert.is(await field('pod/db-0', '.metadata.uid'), uid)
  assert.is(await digest('db-0', '/data/file'), sums.db)
  await k8s.kubectl(
    'delete',
    'statefulset/db',
    'statefulset/manual',
    'pvc/data-db-0',
    'pvc/data-manual-0',
  )
})

test('the other volumes of a dead node are fenced after the taint, and move with their data', async () => {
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
