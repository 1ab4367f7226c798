// Which nodes count as lost, and which pods leave them. kubernetes.long.test.ts carries such plans out.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { findLostNodes, planNode } from '../../../src/drivers/csi/kubernetes/failover-plan.ts'
import { claimsOf, type KubeNode, type Pod } from '../../../src/drivers/csi/kubernetes/objects.ts'

const test = suite('the failover of pods')
const driverName = 'csi.shoal'

function node(name: string, status: string, volumesInUse: string[] = []): KubeNode {
  const conditions = [{ type: 'Ready', status }]
  return {
    metadata: { name, uid: name, resourceVersion: '1' },
    status: { conditions, volumesInUse },
  }
}

/** Each argument is a node, as `READY:PEER_STATE`. The state `none` stands for another driver. */
function judge(...states: string[]) {
  const all = states.map((text, at) => [`${at}`, ...text.split(':')] as [string, string, string])
  const { lost, hold } = findLostNodes(
    { driverName, failoverPercent: 50 },
    {
      nodes: all.map(([id, ready]) => node(`n${id}`, ready)),
      csiNodes: all.map(([id, , state]) => ({
        metadata: { name: `n${id}` },
        spec: { drivers: [{ name: state === 'none' ? 'other' : driverName, nodeID: `p${id}` }] },
      })),
      downPeers: new Set(all.filter(([, , state]) => state !== 'up').map(([id]) => `p${id}`)),
    },
  )
  return hold === null ? lost.map(one => one.peer) : 'held'
}

function pod(name: string, claims: string[], spec: Pod['spec'] = {}, metadata = {}): Pod {
  const volumes = claims.map(claimName => ({
    name: claimName,
    persistentVolumeClaim: { claimName },
  }))
  return {
    metadata: {
      name,
      namespace: 'web',
      uid: name,
      ownerReferences: [{ controller: true }],
      ...metadata,
    },
    spec: { ...spec, volumes: [...volumes, ...(spec.volumes ?? [])] },
    status: { phase: 'Running' },
  }
}

/** Each volume has the name of its claim and of its class, and is in use on the node. */
function plan(...pods: Pod[]) {
  const volumes = ['a', 'b', 'p-scratch', 'manual', 'foreign'].map(name => ({
    spec: {
      csi: { driver: name === 'foreign' ? 'other' : driverName, volumeHandle: name },
      claimRef: { name, namespace: 'web', uid: name },
      storageClassName: name,
    },
    status: { phase: 'Bound' },
  }))
  const inUse = volumes.map(
    ({ spec: { csi } }) => `kubernetes.io/csi/${csi.driver}^${csi.volumeHandle}`,
  )
  const { plans, volumesInUse } = planNode(driverName, {
    node: node('n', 'Unknown', inUse),
    pods,
    claims: claimsOf(volumes, driverName),
    classes: [{ metadata: { name: 'manual', annotations: { 'csi.shoal/failover': 'false' } } }],
  })
  return {
    outcomes: plans.map(one => one.obstacle ?? `fence ${one.volumes}`),
    kept: volumesInUse.map(one => one.split('^')[1]),
  }
}

test('a node is lost only if both Kubernetes and Shoal have lost it', () => {
  assert.equal(judge('True:up', 'Unknown:down'), ['p1'])
  for (const state of ['Unknown:up', 'True:down', 'False:down', 'Unknown:none'])
    assert.equal(judge('True:up', state), [], state)
})

test('many failures hold the first node back, before both systems have seen them all', () => {
  for (const state of ['Unknown:down', 'True:down', 'Unknown:up'])
    assert.is(judge('True:up', 'Unknown:down', state, 'True:none'), 'held', state)
  assert.equal(judge('True:up', 'True:up', 'Unknown:down', 'Unknown:down'), ['p2', 'p3'])
})

test('a pod moves with all its volumes, and pods without any are ignored', () => {
  const volumes = [
    { name: 'scratch', ephemeral: {} },
    { name: 'token', projected: {} },
  ]
  const tolerations = [{ key: 'node.kubernetes.io/unreachable', tolerationSeconds: 300 }]
  const others = [pod('q', ['foreign']), pod('r', ['b'], {}, { namespace: 'shop' })]
  assert.equal(plan(pod('p', ['a'], { volumes, tolerations }), ...others).outcomes, [
    'fence a,p-scratch',
  ])
})

test('a pod stays if its move is unwanted, unsafe or useless', () => {
  const outcome = (one: Pod) => plan(one).outcomes[0]!
  assert.match(outcome(pod('p', ['a', 'manual'])), 'switched off')
  assert.match(outcome(pod('p', ['a', 'foreign'])), 'cannot fence')
  assert.match(outcome(pod('p', ['a'], { volumes: [{ name: 'n', nfs: {} }] })), 'cannot fence')
  assert.match(outcome(pod('p', ['a'], { tolerations: [{}] })), 'tolerates')
  assert.match(outcome(pod('p', ['a'], {}, { ownerReferences: [] })), 'no controller')
  assert.is(
    outcome(pod('p', ['a'], {}, { ownerReferences: [], deletionTimestamp: 't' })),
    'fence a',
  )
})

test('no volume of a pod that stays is fenced, unless that pod has finished', () => {
  const [sharers, staying] = [[pod('p', ['a']), pod('q', ['a', 'b'])], pod('r', ['b', 'manual'])]
  assert.match(plan(...sharers, staying).outcomes.join(), /pod q, which stays.*pod r, which stays/)
  const finished = { ...staying, status: { phase: 'Succeeded' } }
  assert.equal(plan(...sharers, finished).outcomes, ['fence a', 'fence a,b'])
})

test('a volume is reported as unmounted only after its last pod has gone', () => {
  assert.equal(plan(pod('p', ['a'])).kept, ['a', 'manual', 'foreign'])
  assert.equal(plan().kept, ['manual', 'foreign'])
})

test.run()
