// Implements `shoal peer replace`. A request records the replacement in a document, and the leader then
// takes the steps of plan.ts until the old peer is gone, so the task survives any restart.

import type { Static } from 'typebox'
import { ShoalError } from '../../../common/errors.ts'
import type { Loops } from '../../../common/loop.ts'
import type { ClusterPort } from '../../../data/cluster-port.ts'
import { type Command, updatePeer } from '../../../data/command.ts'
import { withDocument } from '../../../data/documents.ts'
import type { ClusterState, PeerRecord } from '../../../data/state.ts'
import { peerName } from '../../../data/state.ts'
import type { Decision } from '../../../data/transaction.ts'
import { recordDrain } from '../../../state/documents/drains.ts'
import {
  type Replacement,
  replacements,
  replacementTaskId,
} from '../../../state/documents/replacements.ts'
import { newTaskId, startTask, tasksOfKind } from '../../../state/documents/tasks.ts'
import { type Workload, workloadsOf, workloadWrite } from '../../../state/exports/workloads.ts'
import { countReplicas } from '../../../state/holdings.ts'
import { explainLock } from '../../../state/locks.ts'
import { findPeer, type Peers } from '../membership/peers.ts'
import { undoGrowth } from '../policies/default-policy.ts'
import { awaitRoom, progressOf, serversToMove, volumesToMove } from './plan.ts'
import type { StartedReplacementSchema } from './schemas.ts'

const passMs = 1_000

/** The result of a request. */
type StartedReplacement = Static<typeof StartedReplacementSchema>

/** The data of the task's record: the ID of the old peer. */
export interface PeerReplacement {
  old: number
}

/** The service that starts, advances and cancels the replacements of peers. */
export class Replacements {
  readonly #cluster: ClusterPort
  readonly #peers: Peers

  constructor(cluster: ClusterPort, peers: Peers) {
    this.#cluster = cluster
    this.#peers = peers
  }

  /**
   * Starts to replace the peer `name` by the member `successor`. Repeating it succeeds, and another
   * successor takes the place of the first. A dry run changes nothing.
   * @throws ShoalError `not_found` for an unknown peer; `conflict` if the successor is unsuitable;
   *   `refused` if a lock keeps the default policy from shrinking.
   */
  async begin(name: string, successor: string, isDryRun: boolean): Promise<StartedReplacement> {
    const why = 'a lock protects the replicas that the default policy has gained'
    const explain = explainLock(await this.#cluster.state(), why)
    const start = (state: ClusterState): Decision<StartedReplacement> => {
      const { effects, commands } = planStart(state, name, successor)
      const [task, old] = [replacementTaskId(name), findPeer(state, name).id]
      const reply = (task_id: string | null) => () => ({ task, task_id, effects })
      if (isDryRun) return { writes: [], reply: reply(null) }
      const running = tasksOfKind<PeerReplacement>(state, 'replace').find(
        one => one.data.old === old,
      )
      if (running?.ending) {
        throw new ShoalError('busy', `the last replacement of ${name} is still being cancelled`, {
          next: 'retry in a few seconds',
        })
      }
      if (running) return { writes: commands, reply: reply(running.id) }
      const id = newTaskId(task)
      const title = `the replacement of ${name}`
      const record = {
        id,
        kind: { name: 'replace' },
        destinations: [],
        title,
        data: { old },
        peer: findPeer(state, successor).id,
      }
      return { writes: [...commands, startTask(state, record)], reply: reply(id) }
    }
    return this.#cluster.change(start).catch(explain)
  }

  /**
   * Returns what the cancellation of the task `id` leaves, and the function that performs it.
   * @throws ShoalError `refused` once the old peer is being removed, also from that function.
   */
  async planCancellation(id: string) {
    const state = await this.#cluster.state()
    const old = state.peers.find(peer => replacementTaskId(peer.name) === id)?.id ?? 0
    const run = () =>
      this.#cluster.provided(
        now => this.effectOfCancellation(now, old),
        () => this.abandon(old),
      )
    return { effect: this.effectOfCancellation(state, old), run }
  }

  /**
   * Returns what remains if the replacement of the peer with the ID `old` is cancelled.
   * @throws ShoalError `refused` once that peer is being removed.
   */
  effectOfCancellation(state: ClusterState, old: number): string {
    const peer = state.peers.find(one => one.id === old)
    if (!peer || peer.state === 'out') {
      throw new ShoalError('refused', 'the replacement can no longer be cancelled', {
        why: 'the old peer is empty, and is being removed',
        next: 'to use that machine again, run there: shoal cluster leave, then shoal cluster join',
      })
    }
    const data =
      peer.state === 'down'
        ? 'a rebuild that has begun continues'
        : 'its share of the data moves back'
    return `both peers stay members, ${peer.name} is not removed, and ${data}`
  }

  /** Ends the replacement of the peer with the ID `old`, if it runs, and the drain of that peer. */
  async abandon(old: number): Promise<void> {
    await this.#cluster.change(state => {
      const peer = state.peers.find(one => one.id === old)
      if (!peer || !replacements.get(state, `${old}`)) return []
      const undrain = peer.state === 'draining' ? [updatePeer(old, { state: 'in' })] : []
      const forget = recordDrain(state, { kind: 'peer', id: old }, false)
      return [write(state, old, undefined), ...undrain, ...forget]
    })
  }

  async isMember(peer: number): Promise<boolean> {
    return (await this.#cluster.state()).peers.some(one => one.id === peer)
  }

  /** Starts the loop that advances the replacements while this peer leads. */
  start(loops: Loops): void {
    loops.poll(this.#cluster, {
      task: 'replace a peer',
      on: 'leader',
      everyMs: passMs,
      pass: state => this.pass(state),
    })
  }

  /** Takes one step of each replacement. */
  async pass(state: ClusterState): Promise<void> {
    const cluster = this.#cluster
    for (const { old } of replacements.all(state).values()) {
      const step = nextStep(state, old)
      if (step === 'remove') {
        const check = (now: ClusterState) => {
          if (nextStep(now, old) !== 'remove')
            throw new ShoalError('conflict', 'the replacement has changed')
        }
        const options = { force: false, allow_degraded: false }
        await cluster.provided(check, () => this.#peers.remove(peerName(state, old), options))
      } else if (step.length > 0) {
        await cluster.change(now => {
          const writes = nextStep(now, old)
          return writes === 'remove' ? [] : writes
        })
      }
    }
  }
}

/** Returns the writes that advance the replacement of the peer `old`, or that the peer can be removed. */
function nextStep(state: ClusterState, old: number): Command[] | 'remove' {
  const replacement = replacements.get(state, `${old}`)
  // The task of one that is being cancelled is about to end it.
  if (!replacement || state.unreported || isBeingCancelled(state, old)) return []
  const step = progressOf(state, replacement)?.step
  if (!step) return [write(state, old, undefined)]
  const [inherited] = inheritedWorkloads(state, old, replacement.successor)
  if (inherited) return [addPeer(state, inherited, replacement.successor)]
  if (step.type === 'drain') return [updatePeer(old, { state: 'draining' })]
  if (step.type === 'give_up') return [{ type: 'give_up_disks', disks: step.disks }]
  return step.type === 'remove' ? 'remove' : []
}

function isBeingCancelled(state: ClusterState, old: number): boolean {
  return tasksOfKind<PeerReplacement>(state, 'replace').some(
    one => one.data.old === old && one.ending,
  )
}

function write(state: ClusterState, old: number, value: Replacement | undefined): Command {
  return { type: 'write_documents', writes: [replacements.write(state, `${old}`, value)] }
}

/** Returns the workloads that the old peer may run, and its working successor may not yet. */
function inheritedWorkloads(state: ClusterState, old: number, successor: number): Workload[] {
  if (!state.peers.some(one => one.id === successor && one.state === 'in')) return []
  return workloadsOf(state).filter(({ settings }) => {
    const peers = settings.candidates.map(one => one.peer)
    return peers.includes(old) && !peers.includes(successor)
  })
}

function addPeer(state: ClusterState, old: Workload, peer: number): Command {
  const candidates = [...old.settings.candidates, { peer, portal: null, slot: 0 }]
  const next = { ...old, settings: { ...old.settings, candidates } }
  return { type: 'write_documents', writes: [workloadWrite(state, old, next)] }
}

/**
 * Returns `state` as the replacement of the peer `name` would leave it, for a forecast. If the replacement
 * would wait for disks, the old peer keeps its replicas.
 * @throws ShoalError as `Replacements.begin` does.
 */
export function withReplacement(
  state: ClusterState,
  name: string,
  successor: string,
): ClusterState {
  const { started, isWaiting } = planStart(state, name, successor)
  if (isWaiting) return started
  const old = findPeer(started, name)
  return withPeer(started, { ...old, state: old.state === 'down' ? 'out' : 'draining' })
}

function withPeer(state: ClusterState, peer: PeerRecord): ClusterState {
  return { ...state, peers: state.peers.map(one => (one.id === peer.id ? peer : one)) }
}

/** Returns the commands that start a replacement, the state after them, and the effects of the whole task. */
function planStart(state: ClusterState, name: string, successorName: string) {
  const old = findPeer(state, name)
  const successor = findPeer(state, successorName)
  refuseUnsuitable(state, old, successor)
  const held = countReplicas(state)
  const own = state.disks.filter(disk => disk.peer === old.id)
  const replicas = own.reduce((sum, disk) => sum + held(disk.id).pgs, 0)
  const total = Math.max(replicas, replacements.get(state, `${old.id}`)?.replicas ?? 0)
  const replacement = { old: old.id, successor: successor.id, replicas: total }
  const commands = [write(state, old.id, replacement)]
  let started = withDocument(state, replacements.write(state, `${old.id}`, replacement))
  const effects: string[] = []
  const { rack, zone } = old.domains
  if (successor.domains.zone === '' && successor.domains.rack === '' && (rack || zone)) {
    commands.push(updatePeer(successor.id, { domains: old.domains }))
    started = withPeer(started, { ...successor, domains: old.domains })
    effects.push(`give ${successor.name} the zone and the rack of ${name}`)
  }
  // Only a peer that has joined later can have made the default policy grow.
  const shrink = successor.id > old.id ? undoGrowth(state, old.id, successor.id) : undefined
  if (shrink) {
    // Without the drain, the policy might drop the successor's replicas instead.
    if (old.state === 'in') {
      commands.push(updatePeer(old.id, { state: 'draining' }))
      started = withPeer(started, { ...old, state: 'draining' })
    }
    commands.push(shrink.command)
    const policies = state.policies.map(one => (one.id === shrink.policy.id ? shrink.policy : one))
    started = { ...started, policies }
    effects.push(shrink.effect)
  }
  const obstacle = replicas > 0 ? awaitRoom(started, old, successor) : undefined
  if (obstacle) effects.push(`wait while ${obstacle.why}`)
  const verb = old.state === 'down' ? 'rebuild' : 'move'
  if (replicas > 0) effects.push(`${verb} the ${replicas} replicas or shards of ${name} elsewhere`)
  for (const { settings } of inheritedWorkloads(state, old.id, successor.id))
    effects.push(`make ${successor.name} a peer of the service ${settings.protocol.name}`)
  for (const { title } of serversToMove(state, old))
    effects.push(`wait until you have replaced ${name} in the ${title}`)
  const volumes = volumesToMove(state, old)
  if (volumes !== '') effects.push(`wait until you have moved the clients of ${volumes}`)
  effects.push(`permanently remove ${name}`)
  return { commands, effects, started, isWaiting: obstacle !== undefined }
}

function refuseUnsuitable(state: ClusterState, old: PeerRecord, successor: PeerRecord): void {
  const refuse = (why: string, next: string) => {
    throw new ShoalError('conflict', `${successor.name} cannot replace ${old.name}`, { why, next })
  }
  const join = 'join the new machine first: shoal cluster token'
  if (old.id === successor.id)
    refuse('they are the same peer', `to reinstall it: shoal cluster token --replace ${old.name}`)
  if (old.client) refuse('a client holds no data', `shoal peer remove ${old.name}`)
  if (old.state === 'out') refuse(`${old.name} is already being removed`, 'shoal task list')
  if (successor.state !== 'in') refuse(`${successor.name} is ${successor.state}`, 'shoal status')
  if (replacements.get(state, `${successor.id}`)) refuse('it is being replaced itself', join)
  if (successor.client) refuse('it is a client, which neither stores nor votes', join)
  if (successor.witness && state.disks.some(disk => disk.peer === old.id))
    refuse('it is a witness, which has no disks', join)
}
