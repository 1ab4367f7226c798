// Conducts the drill of `shoal qualify`. This process is the recorder: it keeps what each writer has had
// acknowledged, and by which disks, so it must run on a machine that keeps its power
// (docs/internals/qualify.md).
import type { ApiClient } from '../../api/client.ts'
import type { Reply } from '../../api/contract.ts'
import { sleep, systemClock } from '../../common/clock.ts'
import { ShoalError, toShoalError } from '../../common/errors.ts'
import { DrillRecord } from './drill-record.ts'
import type { DrillReport, DrillTarget, Fault } from './report.ts'
import { createScratch, listVolumes, type Peer, type Session } from './scratch.ts'

type Disks = Reply<'disk.list'>

/** The size of each writer's scratch volume, in extents. */
const extents = 512
const pollMs = 50
const checkMs = 250
/**
 * The number of writes that each writer must have completed before the operator is asked to cause
 * the fault.
 */
const warmUpWrites = 100
/** How long the operator may take for each step, and the cluster for its recovery. */
const operatorMs = 1_800_000
const recoveryMs = 600_000

const instructions: Record<Fault, (peer: string) => [string, string]> = {
  drive: peer => [
    `Pull a drive of ${peer}.`,
    `On ${peer}, run systemctl stop shoal, put the drive back, and run systemctl start shoal.`,
  ],
  cable: peer => [`Pull the network cables of ${peer}.`, 'Put the cables back.'],
  server: peer => [`Cut the power of ${peer}.`, `Restore the power of ${peer}.`],
  all: () => ['Cut the power of all servers at once.', 'Restore the power.'],
}

/** The choices of the operator. `quick` is a client whose calls time out within seconds. */
export interface DrillRequest {
  fault: Fault
  /** The name of the peer at which the fault is aimed. */
  target: string | undefined
  quick: ApiClient
}

/**
 * Returns the peers at which the fault is aimed.
 * @throws ShoalError `refused` if the drill would endanger other volumes or its own record;
 *   `unsupported` under erasure coding; `not_found` for an unknown target.
 */
export async function chooseTargets(session: Session, request: DrillRequest): Promise<Peer[]> {
  const { api, peers, policy } = session
  if (policy.copies === null) {
    throw new ShoalError('unsupported', `policy ${policy.name} has no replicas to compare`, {
      next: 'name a replicated policy on the same disks with --policy',
    })
  }
  const entry = (await api.call('cluster.show')).peer
  const stored = new Set((await api.call('disk.list')).map(disk => disk.peer))
  const target =
    request.target === undefined
      ? (peers.findLast(one => one.name !== entry && stored.has(one.name)) ?? peers[0])
      : peers.find(one => one.name === request.target)
  if (!target)
    throw new ShoalError('not_found', `${request.target} is no member`, { next: 'shoal peer list' })
  const targets = request.fault === 'all' ? peers : [target]
  if (targets.some(one => one.name === entry) && (api.isLocal || request.fault !== 'all')) {
    throw new ShoalError('refused', `the drill would cut this command off from its peer ${entry}`, {
      why: 'the command keeps the record of the acknowledged writes',
      next: 'run it on another peer, or on another machine with --server and an API token',
    })
  }
  await refuseDanger(session, request.fault, target)
  return targets
}

async function refuseDanger(session: Session, fault: Fault, target: Peer): Promise<void> {
  const { api } = session
  const { others } = await listVolumes(session)
  if (others.length === 0) return
  const refuse = (why: string, next: string) =>
    new ShoalError('refused', 'the drill would endanger other volumes', { why, next })
  if (fault === 'all') {
    throw refuse(
      `all replicas of ${others.length} volumes would lose their power; the recycle bin counts too`,
      'run it before the cluster has volumes, or test one server: shoal qualify --drill server',
    )
  }
  const { ok, reasons } = await api.call('peer.ok_to_stop', { params: { name: target.name } })
  if (!ok) throw refuse(reasons.join('; '), 'move them away, or choose another peer with --target')
  // One of two voters hands over when it is stopped, but not when it loses its power or its cables.
  const { voters, may_fail, safety } = await api.call('cluster.show')
  if (fault !== 'drive' && voters.includes(target.name) && may_fail === 0)
    throw refuse(safety, 'give the cluster a working tie-breaker, or a third peer')
}

/** Runs one drill. It owns the record of the acknowledged writes, and the loops that fill it. */
export class DrillRun {
  readonly #session: Session
  readonly #request: DrillRequest
  readonly #targets: Peer[]
  readonly #volumes = new Map<Peer, string>()
  readonly #records = new Map<Peer, DrillRecord>()
  readonly #ended = new AbortController()

  constructor(session: Session, request: DrillRequest, targets: Peer[]) {
    this.#session = session
    this.#request = request
    this.#targets = targets
  }

  /**
   * Runs the drill and returns its report. The caller must delete the scratch volumes.
   * @throws ShoalError `timeout` if a step does not happen.
   */
  async run(): Promise<DrillReport> {
    const { peers, policy, note } = this.#session
    const size = extents * policy.blocks_per_extent * 4096
    for (const peer of peers)
      this.#volumes.set(peer, await createScratch(peer, 'drill', policy.name, size))
    const volumes = [...this.#volumes.values()]
    const beganMs = systemClock.monotonicMs()
    const uninterrupted = new Set<string>()
    for (const [peer, own] of this.#volumes) {
      await peer.api.call('qualify.start_drill', { body: { volumes, own } })
      this.#records.set(peer, new DrillRecord(beganMs, systemClock.monotonicMs(), uninterrupted))
    }
    const disks = await this.#session.api.call('disk.list')
    const recording = Promise.all(peers.map(peer => this.#record(peer)))
    const isHealthy = await this.#guide(disks).finally(() => this.#ended.abort())
    await recording
    note('checking the replicas')
    const replicas = await this.#checkReplicas()
    const writers = await Promise.all(peers.map(peer => this.#checkVolume(peer, isHealthy)))
    const targets = this.#targets.map(peer => this.#describeTarget(peer, disks))
    const scrub = isHealthy ? await this.#scrub() : null
    return { fault: this.#request.fault, targets, writers, replicas, scrub }
  }

  #describeTarget(peer: Peer, disks: Disks): DrillTarget {
    const record = this.#records.get(peer)!
    const own = disks.filter(disk => disk.peer === peer.name)
    return {
      peer: peer.id,
      has_rebooted: record.hasRebooted,
      was_stopped: record.wasStopped,
      has_lost_drive: own.some(disk => record.hasLostWhileRunning(disk.id)),
    }
  }

  /** Leads the operator through the fault, and returns whether the policy has healed afterwards. */
  async #guide(disks: Disks): Promise<boolean> {
    const { note } = this.#session
    const { quick, fault } = this.#request
    const [inject, restore] = instructions[fault](this.#targets[0]!.name)
    const records = [...this.#records.values()]
    const isWarm = () => records.every(one => one.confirmed >= warmUpWrites)
    await this.#require('the start of the writers', recoveryMs, isWarm)
    if (disks.some(disk => records.some(one => one.hasLost(disk.id)))) {
      throw new ShoalError('unavailable', 'a disk has left the cluster before the fault', {
        next: 'make the cluster healthy, and repeat the drill: shoal status',
      })
    }
    note(`Writers are running on all peers. ${inject}`)
    const isHit = (peer: Peer) => {
      if (this.#records.get(peer)!.isGone(systemClock.monotonicMs())) return true
      // The target itself must report the loss, before the operator is asked to stop its daemon.
      if (fault === 'drive') return this.#describeTarget(peer, disks).has_lost_drive
      return disks.some(
        disk => disk.peer === peer.name && records.some(one => one.hasLost(disk.id)),
      )
    }
    await this.#require('the fault', operatorMs, () => this.#targets.every(isHit))
    const hitMs = systemClock.monotonicMs()
    note(`The fault was seen. ${restore}`)
    // A drive that has lost too much may never serve again, but its peer has read it.
    const isDriveBack = async () =>
      this.#records.get(this.#targets[0]!)!.hasRestarted ||
      (await quick.call('disk.list')).every(disk => disk.state !== 'down' && disk.reason === null)
    const isBack = async () =>
      records.every(one => one.confirmedMs > hitMs) && (fault !== 'drive' || (await isDriveBack()))
    await this.#require('the return of all peers and disks', operatorMs, isBack)
    note('waiting for the resync')
    return this.#await(recoveryMs, () => this.#hasHealed())
  }

  /**
   * Returns whether the policy is healthy and every peer serves its volume again. The policy alone
   * does not suffice: after the loss of all servers nothing was evicted, so it is `ok` before any
   * store serves.
   */
  async #hasHealed(): Promise<boolean> {
    const { quick } = this.#request
    const params = { name: this.#session.policy.name }
    if ((await quick.call('policy.show', { params })).state !== 'ok') return false
    for (const [peer, volume] of this.#volumes) {
      const served = await quick.onPeer(peer.name).call('device.list')
      if (!served.some(one => one.volume === volume && one.state === 'active')) return false
    }
    return true
  }

  async #record(peer: Peer): Promise<void> {
    const api = this.#request.quick.onPeer(peer.name)
    for (let isLast = false; !isLast;) {
      isLast = this.#ended.signal.aborted
      const askedMs = systemClock.monotonicMs()
      // A peer that does not answer is the purpose of the drill.
      const progress = await api.call('qualify.drill').catch(() => null)
      if (progress) this.#records.get(peer)!.add(progress, askedMs)
      await sleep(pollMs)
    }
  }

  async #checkReplicas(): Promise<DrillReport['replicas']> {
    const { api, peers } = this.#session
    const disks = await api.call('disk.list')
    const checks = peers.map(async peer => {
      const required = disks
        .filter(one => one.peer === peer.name)
        .flatMap(({ id: disk }) =>
          [...this.#volumes].map(([writer, volume]) => {
            return { disk, volume, acknowledged: this.#records.get(writer)!.requiredOn(disk) }
          }),
        )
      const found = await peer.api.call('qualify.check_replicas', { body: { required } })
      return found.map(one => ({ ...one, peer: peer.id }))
    })
    return (await Promise.all(checks)).flat()
  }

  /**
   * Reads a writer's volume back, and returns that writer's report. It reads only if `isHealthy`,
   * because the reads of a blocked volume would hang.
   */
  async #checkVolume(peer: Peer, isHealthy: boolean): Promise<DrillReport['writers'][number]> {
    const summary = this.#records.get(peer)!.summary()
    const body = { acknowledged: summary.acknowledged }
    const fail = (thrown: unknown) => {
      const { message, why } = toShoalError(thrown)
      this.#session.note(`warning: on ${peer.name}, ${why ?? message}`)
      return null
    }
    const read_back = isHealthy
      ? await peer.api.call('qualify.check_volume', { body }).catch(fail)
      : null
    return { peer: peer.id, ...summary, read_back }
  }

  /** Verifies the replicas that were never closed, and those that were resynced. */
  async #scrub(): Promise<DrillReport['scrub']> {
    const { api, note } = this.#session
    note('scrubbing all replicas')
    const total = { blocks: 0, bad: 0 }
    for (const name of this.#volumes.values()) {
      let scrub: Reply<'volume.scrubbed'> = await api.call('volume.scrub', { params: { name } })
      const query = { id: scrub.id }
      const isDone = async () => {
        scrub = await api.call('volume.scrubbed', { params: { name }, query })
        return scrub?.is_done === true
      }
      if (!(await this.#await(recoveryMs, isDone))) return null
      for (const { result } of scrub.disks) {
        if (!result) return null
        total.blocks += result.blocks
        total.bad += result.bad
      }
    }
    return total
  }

  async #require(what: string, limitMs: number, isDone: () => boolean | Promise<boolean>) {
    if (await this.#await(limitMs, isDone)) return
    throw new ShoalError('timeout', `the drill has waited in vain for ${what}`, {
      next: 'undo the fault, wait until shoal status is OK, and repeat the drill',
    })
  }

  /** Waits until `isDone` is true. Returns false after `limitMs`. A call that fails means "not yet". */
  async #await(limitMs: number, isDone: () => boolean | Promise<boolean>): Promise<boolean> {
    const { signal } = this.#session
    const endMs = systemClock.monotonicMs() + limitMs
    while (systemClock.monotonicMs() < endMs) {
      signal.throwIfAborted()
      if (await Promise.resolve(isDone()).catch(() => false)) return true
      await sleep(checkMs, signal)
    }
    return false
  }
}
