// Moves pods away from the nodes that both Kubernetes and Shoal have lost (docs/internals/drivers.md).
// Every step can be repeated and has a precondition, so all replicas of the controller run it, and any can
// finish the work of another. It asks Kubernetes only while a peer is down.
import { counter, gauge } from '../../../common/text/prometheus.ts'
import type { WatchContext } from './context.ts'
import {
  type FailoverRules,
  findLostNodes,
  type PeerNode,
  type PodPlan,
  planNode,
} from './failover-plan.ts'
import { claimsOf, type ObjectId } from './objects.ts'

const manualStep = 'once the node is off, give it the taint node.kubernetes.io/out-of-service'

/** Moves the pods that use Shoal volumes away from a node that has failed. */
export class PodFailover {
  readonly #context: WatchContext
  readonly #rules: FailoverRules
  /** The UIDs of the pods whose move is under way. */
  readonly #moving = new Set<string>()
  #movedCount = 0
  #lostCount = 0
  #isHeld = false

  constructor(context: WatchContext, rules: FailoverRules) {
    this.#context = context
    this.#rules = rules
  }

  /** Checks the nodes once, and starts the moves that are due. */
  async pass(): Promise<void> {
    const { lost, hold } = await this.#findLost()
    this.#lostCount = lost.length
    this.#isHeld = lost.length > 0 && hold !== null
    for (const one of lost) {
      const { metadata } = one.node
      await this.#context.loops.attempt(`fail over node ${metadata.name}`, () =>
        hold === null
          ? this.#evacuate(one)
          : this.#warn('Node', metadata, 'FailoverHeld', `no pod moves: ${hold}; ${manualStep}`),
      )
    }
  }

  metrics(): string[] {
    return [
      ...gauge('shoal_csi_lost_nodes', 'Nodes that both Kubernetes and Shoal have lost.', [
        [{}, this.#lostCount],
      ]),
      ...gauge('shoal_csi_failover_held', 'Whether pods stay because too many nodes have failed.', [
        [{}, Number(this.#isHeld)],
      ]),
      ...counter('shoal_csi_failovers_total', 'Pods that were removed from lost nodes.', [
        [{}, this.#movedCount],
      ]),
    ]
  }

  async #findLost() {
    const { api, kubernetes } = this.#context
    // This fails on a peer that is cut off, and whose list of peers may therefore be outdated.
    await api.call('volume.list', { query: { current: true, usage: false, limit: 1 } })
    const peers = await api.call('peer.list')
    const down = peers.filter(one => one.state === 'down' || one.is_unreachable)
    if (down.length === 0) return { lost: [], hold: null }
    return findLostNodes(this.#rules, {
      downPeers: new Set(down.map(one => one.name)),
      csiNodes: await kubernetes.list('/apis/storage.k8s.io/v1/csinodes'),
      nodes: await kubernetes.list('/api/v1/nodes'),
    })
  }

  async #evacuate(from: PeerNode): Promise<void> {
    const { kubernetes, loops } = this.#context
    const { driverName } = this.#rules
    const { node } = from
    const { name, resourceVersion } = node.metadata
    const { plans, volumesInUse } = planNode(driverName, {
      node,
      pods: await kubernetes.list('/api/v1/pods', `spec.nodeName=${name}`),
      claims: claimsOf(await kubernetes.list('/api/v1/persistentvolumes'), driverName),
      classes: await kubernetes.list('/apis/storage.k8s.io/v1/storageclasses'),
    })
    for (const plan of plans) {
      const { uid, namespace, name: pod } = plan.pod.metadata
      if (plan.obstacle !== null || this.#moving.has(uid)) continue
      this.#moving.add(uid)
      // The fence of a blocked volume must not delay other pods.
      void loops
        .attempt(`move pod ${namespace}/${pod}`, () => this.#move(plan, from))
        .then(() => this.#moving.delete(uid))
    }
    // Kubernetes would wait six minutes for the kubelet to report these unmounts.
    if (volumesInUse.length < (node.status.volumesInUse?.length ?? 0)) {
      const patch = { metadata: { resourceVersion }, status: { volumesInUse } }
      await kubernetes.change('PATCH', `/api/v1/nodes/${name}/status`, patch)
    }
    for (const { pod, obstacle } of plans.filter(one => one.obstacle !== null)) {
      const message = `the pod stays on the lost node ${name}: ${obstacle}; ${manualStep}`
      await this.#warn('Pod', pod.metadata, 'FailoverSkipped', message)
    }
  }

  async #move({ pod, volumes }: PodPlan, { node, peer }: PeerNode): Promise<void> {
    const { api, kubernetes, log } = this.#context
    const { name, namespace, uid } = pod.metadata
    const remove = (gracePeriodSeconds: number) =>
      kubernetes.change('DELETE', `/api/v1/namespaces/${namespace}/pods/${name}`, {
        gracePeriodSeconds,
        preconditions: { uid },
      })
    // If the node returns halfway, its kubelet then stops the pod, whose volumes may be fenced.
    if (!(await remove(pod.spec.terminationGracePeriodSeconds || 1))) return
    // Without force, this is refused if the peer has returned and uses the volume.
    for (const volume of volumes)
      await api.call('volume.release', { params: { name: volume }, body: { peer, force: false } })
    if (!(await remove(0))) return
    this.#movedCount++
    const message = `node ${node.metadata.name} and its peer ${peer} are lost; fenced ${volumes.join(', ')}, and deleted the pod`
    log.warn({ namespace, pod: name }, message)
    await this.#warn('Pod', pod.metadata, 'FailedOver', message)
  }

  #warn(kind: string, id: ObjectId, reason: string, message: string): Promise<void> {
    return this.#context.events.record(kind, id, { type: 'Warning', reason, message })
  }
}
