// Answers the requests of a mirror's other side (docs/internals/mirrors.md). That side is not trusted:
// it can create a secondary and append recovery points to it, and nothing else. Any peer can receive,
// because the cluster state has the progress and fences earlier attempts.

import { ShoalError } from '../../../common/errors.ts'
import { invariant } from '../../../common/invariant.ts'
import { mutant } from '../../../common/mutants.ts'
import { checkName, checkNewVolumeName } from '../../../common/names.ts'
import type { CallerWatch } from '../../../common/roles.ts'
import { whileTicking } from '../../../common/ticking.ts'
import type { MirrorSummary } from '../../../data/command.ts'
import { type ClusterState, isEncrypted, type MirrorRecord } from '../../../data/state.ts'
import { type ChannelOffer, type Transfer, unwrap } from '../../../native.ts'
import { interruptsCopy, startCopy } from '../../../state/documents/accepted-loss.ts'
import { canonicalName } from '../../../state/exports/held-names.ts'
import { newKey } from '../../../state/keys.ts'
import { memberIdentity, volumeById } from '../../../state/sites.ts'
import { readIndexUsage, refuseFullIndex } from '../../volume/snapshots/space.ts'
import { checkSize, choosePolicy, refuseTaken } from '../../volume/volumes.ts'
import type { Channels } from '../jobs/channels.ts'
import { jobExport, type SiteContext, whileOpen } from '../jobs/job.ts'
import { acceptLabels } from './labels.ts'
import { defaultRetention } from './mirror-view.ts'
import {
  type BeginReply,
  type BeginRequest,
  type CommitRequest,
  mayLearnFrom,
  type NewReplica,
  type ReplicaReport,
  resetBefore,
  summaryOf,
} from './partner.ts'
import { partnerOf, recordPartner } from './partner-ids.ts'
import { PointQuota } from './point-quota.ts'
import { findByKey, isAltered, pointsOf } from './points.ts'
import { awaitPoint, stepOf } from './sender.ts'

const checkpointMs = 3_000

/** One attempt to receive a point, and one of its volumes. */
interface Receipt {
  key: string
  revision: number
  index: number
}

/** The secondary's side of mirrors. It owns the streams that this peer is receiving. */
export class Receiver {
  readonly #context: SiteContext
  readonly #channels: Channels
  readonly #quota: PointQuota
  readonly #running = new Map<AbortController, Receipt>()

  constructor(context: SiteContext, channels: Channels) {
    this.#context = context
    this.#channels = channels
    this.#quota = new PointQuota(context)
  }

  /** Returns the ID and the name of this cluster. */
  async identify(): Promise<{ id: string; name: string }> {
    await this.#context.cluster.catchUp()
    const { cluster_id: id, name } = await this.#context.cluster.state()
    return { id, name }
  }

  /** Whether a mirror has this key. */
  async has(key: string): Promise<boolean> {
    return (await this.#context.cluster.state()).sites.mirrors.some(one => one.key === key)
  }

  /**
   * Creates a secondary, whose volumes' names start with `prefix`. Idempotent.
   * @throws ShoalError `exists` if the name of the mirror or of a volume is taken.
   */
  async create(wanted: NewReplica, prefix: string): Promise<void> {
    const { cluster } = this.#context
    await cluster.change(async state => {
      const { key, name, every_ms } = wanted
      if (state.sites.mirrors.some(one => one.key === key)) return []
      if (state.sites.mirrors.some(one => one.name === name))
        throw new ShoalError('exists', `mirror ${name} already exists`, {
          next: 'choose another name',
        })
      const policy = choosePolicy(state, wanted.policy, wanted.volumes[0]?.name ?? '').id
      const volumes = []
      for (const { name, size, block_size, encrypt } of wanted.volumes) {
        refuseTaken(state, checkNewVolumeName(`${prefix}${name}`))
        const fields = {
          name: `${prefix}${name}`,
          size_bytes: checkSize(size, block_size),
          block_size,
          policy,
        }
        volumes.push({ ...fields, ...(await newKey(cluster, encrypt)) })
      }
      return {
        type: 'create_mirror',
        name: checkName('mirror', name),
        key,
        partner: wanted.cluster.id,
        partner_name: wanted.cluster.name,
        volumes: { role: 'secondary', volumes },
        settings: { every_ms, limit: null, keep: defaultRetention, is_paused: false },
      }
    })
  }

  /**
   * Updates this side of a mirror from the other side's summary, and returns this side's report.
   */
  async meet(key: string, theirs: MirrorSummary): Promise<ReplicaReport> {
    const { cluster } = this.#context
    await cluster.catchUp()
    if (mayLearnFrom(findByKey(await cluster.state(), key), theirs))
      await cluster.change(state =>
        mayLearnFrom(findByKey(state, key), theirs)
          ? stepOf({ key }, { step: 'meet', theirs })
          : [],
      )
    return reportOf(await cluster.state(), key)
  }

  /**
   * Prepares the secondary for the transfer of a recovery point.
   * @throws ShoalError `busy` while this side is paused; `conflict` if it has changed, or if another cluster
   *   has replaced the sender; `no_space`.
   */
  async begin({ key, successor, ...request }: BeginRequest): Promise<BeginReply> {
    const { cluster } = this.#context
    const state = await cluster.state()
    const mirror = findUnpaused(state, key)
    const refuseAlteredBase = (now: ClusterState) => {
      if (request.from !== null && isAltered(now, mirror, request.from)) throw lossError(now)
    }
    refuseAlteredBase(state)
    const usages = await readIndexUsage(cluster)
    for (const policy of new Set(mirror.volumes.map(id => volumeById(state, id).policy)))
      refuseFullIndex(state, policy, usages)
    // A new point drops the data of an unfinished one, which may be all that exceeds the quota.
    if (!mirror.state.incoming) await this.#quota.check(state, mirror)
    // This comes first, so that every report with the new revision names the successor.
    if (successor) await recordPartner(cluster, mirror, successor)
    const revision = await cluster.change(now => {
      const current = findUnpaused(now, key)
      refuseAlteredBase(now)
      const isInterrupted = interruptsCopy(now, current.volumes)
      const resets = isInterrupted && current.state.incoming ? [resetBefore(request)] : []
      const begins = [...resets, { ...request, revision: request.revision + resets.length }]
      const steps = begins.map(fields => stepOf(current, { step: 'begin', ...fields }))
      return {
        writes: [...(isInterrupted ? [startCopy(now, current.volumes)] : []), ...steps],
        reply: () => request.revision + steps.length,
      }
    })
    const { overwrites, offsets } = incomingOf(findByKey(await cluster.state(), key), revision)
    return { revision, overwrites, offsets }
  }

  /** Offers the channel for the stream of one volume. */
  async open(receipt: Receipt, watch: CallerWatch): Promise<ChannelOffer> {
    const state = await this.#context.cluster.state()
    const mirror = findUnpaused(state, receipt.key)
    incomingOf(mirror, receipt.revision)
    await this.#quota.check(state, mirror)
    return this.#channels.offer(watch, async transfer => {
      const stop = new AbortController()
      this.#running.set(stop, receipt)
      const receive = () => this.#receive(receipt, transfer, stop.signal)
      try {
        await this.#quota.during(receipt.key, stop, () => whileOpen(transfer, stop.signal, receive))
      } finally {
        this.#running.delete(stop)
      }
    })
  }

  /** Makes a point visible whose volumes are all complete, and reports this side. */
  async commit(
    { key, revision, name, labels }: CommitRequest,
    signal: AbortSignal,
  ): Promise<ReplicaReport> {
    const { cluster } = this.#context
    const { mirror, point } = await cluster.change(state => {
      const mirror = findUnpaused(state, key)
      const { point } = incomingOf(mirror, revision)
      if (interruptsCopy(state, mirror.volumes)) throw lossError(state)
      return {
        writes: stepOf(mirror, { step: 'commit', revision, name }),
        reply: () => ({ mirror, point }),
      }
    })
    if (!(await awaitPoint(this.#context, mirror, point.id, signal))) throw supersededError()
    if (labels) await cluster.change(now => acceptLabels(now, findByKey(now, key), labels))
    return reportOf(await cluster.state(), key)
  }

  /** Interrupts the streams that have been fenced or paused. Call it after every change of the state. */
  async interruptObsolete(): Promise<void> {
    const running = [...this.#running]
    if (running.length === 0) return
    const { sites } = await this.#context.cluster.state()
    for (const [stop, { key, revision }] of running) {
      const mirror = sites.mirrors.find(one => one.key === key)
      if (mirror?.state.revision !== revision || mirror.settings.is_paused)
        stop.abort(supersededError())
    }
  }

  async #receive(
    { key, revision, index }: Receipt,
    transfer: Transfer,
    signal: AbortSignal,
  ): Promise<void> {
    const { cluster, sessions, socketPath } = this.#context
    const { origin, size } = unwrap(await transfer.readHeader(null))
    const state = await cluster.state()
    const mirror = findByKey(state, key)
    const { point, from, offsets } = incomingOf(mirror, revision)
    const volume = index < offsets.length ? volumeById(state, mirror.volumes[index]!) : undefined
    const isExpected =
      origin?.to === memberIdentity(point.id, index) &&
      (origin.from ?? null) === (from && memberIdentity(from, index))
    if (!volume || !isExpected || size > volume.size_bytes)
      throw new ShoalError('bad_request', 'the stream does not belong to the announced point')
    invariant(mirror.state.role === 'secondary', 'only a secondary receives a point')
    const advance = (offset: number | null) =>
      cluster.compareAndSet(stepOf(mirror, { step: 'advance', revision, index, offset }))
    let recorded = offsets[index] ?? 0
    const checkpoint = async () => {
      let offset = Math.min(transfer.position(), size)
      if (mutant('MirrorResumesLate')) offset = size
      if (offset > recorded) await advance(offset)
      recorded = Math.max(recorded, offset)
    }
    await sessions.run(signal, async id => {
      await cluster.compareAndSet(
        stepOf(mirror, { step: 'open', revision, index, export: jobExport(this.#context, id) }),
      )
      const receive = async () =>
        unwrap(await transfer.receive({ socket: socketPath, name: canonicalName(volume) }))
      await whileTicking(checkpointMs, checkpoint, receive).catch(async thrown => {
        await checkpoint().catch(() => undefined)
        throw thrown
      })
      await advance(null)
    })
  }
}

function reportOf(state: ClusterState, key: string): ReplicaReport {
  const mirror = findByKey(state, key)
  return {
    summary: summaryOf(mirror),
    revision: mirror.state.revision,
    points: pointsOf(state, mirror),
    ...(mirror.state.base && { base_ms: mirror.state.base.taken_ms }),
    partner: partnerOf(state, mirror),
    encrypted: mirror.volumes.map(id => isEncrypted(volumeById(state, id))),
    takes_labels: true,
  }
}

function findUnpaused(state: ClusterState, key: string): MirrorRecord {
  const mirror = findByKey(state, key)
  if (!mirror.settings.is_paused) return mirror
  throw new ShoalError('busy', `the mirror is paused at cluster ${state.name}`, {
    next: `there: shoal mirror set ${mirror.name} --no-pause`,
  })
}

function incomingOf({ state }: MirrorRecord, revision: number) {
  if (state.revision === revision && state.incoming) return state.incoming
  throw supersededError()
}

function lossError({ name }: ClusterState): ShoalError {
  const message = `cluster ${name} has given up data during the transfer, so that starts again`
  return new ShoalError('conflict', message)
}

function supersededError(): ShoalError {
  return new ShoalError('conflict', 'the transfer was superseded', {
    why: 'the secondary was promoted or paused, or a newer attempt has begun',
  })
}
