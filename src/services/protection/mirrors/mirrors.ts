// The operator's commands for mirrors (docs/operating/mirrors.md). They check each request in order to
// explain a refusal, and change the cluster state. `Sender` does the work that follows.

import { createHash } from 'node:crypto'
import { ShoalError } from '../../../common/errors.ts'
import { checkName } from '../../../common/names.ts'
import { refuseIncomplete } from '../../../common/unfinished-imports.ts'
import type { Command, MirrorStep } from '../../../data/command.ts'
import { writeCommands } from '../../../data/documents.ts'
import type { ClusterState, MirrorRecord, VolumeRecord } from '../../../data/state.ts'
import { isEncrypted } from '../../../data/state.ts'
import type { Commit, Decide, Writes } from '../../../data/transaction.ts'
import { refuseIfAttached } from '../../../state/exports/held-elsewhere.ts'
import { refuseIfReceiving } from '../../../state/exports/transfer-exports.ts'
import { findVolume } from '../../../state/lookups.ts'
import { continueRetention } from '../../../state/schedules/promoted-points.ts'
import { reservedVolumes, volumeById } from '../../../state/sites.ts'
import { refuseRepeated } from '../../volume/snapshots/guards.ts'
import type { SiteContext } from '../jobs/job.ts'
import { defaultRetention, type MirrorView, mirrorView } from './mirror-view.ts'
import { forgetSuccessor } from './partner-ids.ts'
import { setDecrypt } from './plain-copies.ts'
import { recordRemotePolicy } from './remote-policies.ts'
import { findRemote, type Remotes } from './remotes.ts'
import { stepOf } from './sender.ts'

/** A mirror to create. `limit` is in bytes per second, and `policy` names one of the remote. */
export interface NewMirror {
  name: string
  volumes: string[]
  remote: string
  every_ms: number
  limit: number | null
  policy: string | null
  /** Leave the copies of encrypted volumes unencrypted. Otherwise the remote needs a cluster key. */
  decrypt?: boolean | undefined
}

/** The settings to change. A limit of 0 removes the limit. */
export interface MirrorChanges {
  every_ms?: number
  limit?: number
  keep?: MirrorView['keep']
  paused?: boolean
  auto_yield?: boolean
  /** Whether encrypted volumes may have unencrypted copies. */
  decrypt?: boolean
}

/** The mirror service. Every method that takes a name throws `not_found` for an unknown one. */
export class Mirrors {
  readonly #context: SiteContext
  readonly #remotes: Remotes

  constructor(context: SiteContext, remotes: Remotes) {
    this.#context = context
    this.#remotes = remotes
  }

  /**
   * Creates the secondary, and then the primary. The key follows from the request, so a repeated one
   * finds the secondary that an interrupted one has left.
   * @throws ShoalError `exists` for a name that is taken on either side; `busy`; `unavailable`.
   */
  async create({ name, every_ms, limit, policy, ...wanted }: NewMirror): Promise<MirrorView> {
    const { cluster, secrets } = this.#context
    const state = await cluster.state()
    refuseRepeated(wanted.volumes)
    const volumes = wanted.volumes.map(one => findVolume(state, one))
    const remote = findRemote(state, wanted.remote)
    refuseUnavailable(state, checkName('mirror', name), volumes)
    const ids = volumes.map(one => one.id)
    const request = createHash('sha256')
      .update([name, remote.cluster, ...ids].join())
      .digest('hex')
    const key = (await secrets.derive(`mirror ${request}`)).toString('hex', 0, 16)
    const partner = await this.#remotes.connect(remote)
    const copies = volumes.map(one => ({
      name: one.name,
      size: one.size_bytes,
      block_size: one.block_size as 512 | 4096,
      ...(isEncrypted(one) && !wanted.decrypt && { encrypt: true }),
    }))
    const own = { id: state.cluster_id, name: state.name }
    const { name: partner_name } = await partner.identify()
    await partner
      .create({ key, name, cluster: own, volumes: copies, policy, every_ms })
      .catch(thrown => {
        if (!(thrown instanceof ShoalError)) throw thrown
        const { code, message, why, next } = thrown
        throw new ShoalError(code, `at remote ${remote.name}: ${message}`, {
          why,
          next: next && `there: ${next}`,
        })
      })

    const creation: Command = {
      type: 'create_mirror',
      name,
      key,
      partner: remote.cluster,
      partner_name,
      volumes: { role: 'primary', volumes: ids },
      settings: { every_ms, limit, keep: defaultRetention, is_paused: false },
    }
    return this.#change(name, now => {
      for (const one of wanted.volumes) findVolume(now, one)
      findRemote(now, wanted.remote)
      refuseUnavailable(
        now,
        name,
        ids.map(id => volumeById(now, id)),
      )
      return [
        forgetSuccessor(now, ids[0]!),
        setDecrypt(now, ids, wanted.decrypt === true),
        ...writeCommands([recordRemotePolicy(now, ids, policy)]),
        creation,
      ]
    })
  }

  async list(): Promise<MirrorView[]> {
    const { cluster } = this.#context
    const [state, nowMs] = await Promise.all([cluster.state(), cluster.nowMs()])
    return state.sites.mirrors.map(mirror => mirrorView(state, mirror, nowMs))
  }

  async show(name: string): Promise<MirrorView> {
    const { state, mirror } = await this.#find(name)
    return mirrorView(state, mirror, await this.#context.cluster.nowMs())
  }

  async set(name: string, changes: MirrorChanges): Promise<MirrorView> {
    const keep = changes.keep?.map((tier): [number, number] => [tier.period_ms, tier.count])
    return this.#change(name, async () => {
      const { state, mirror } = await this.#find(name)
      const old = mirror.settings
      const settings = {
        every_ms: changes.every_ms ?? old.every_ms,
        limit: (changes.limit ?? old.limit) || null,
        keep: keep ?? old.keep,
        is_paused: changes.paused ?? old.is_paused,
        auto_yield: changes.auto_yield ?? old.auto_yield ?? false,
      }
      const { decrypt } = changes
      const acceptance = decrypt === undefined ? [] : [setDecrypt(state, mirror.volumes, decrypt)]
      return [stepOf(mirror, { step: 'configure', settings }), ...acceptance]
    })
  }

  /**
   * Asks a mirror to send a recovery point now.
   * @throws ShoalError `conflict` on a secondary, or while it is paused.
   */
  async sync(name: string): Promise<MirrorView> {
    return this.#apply(name, pointRequest)
  }

  /**
   * Gives up the point that is being sent, if any, and asks for a new one, which is sent as the changes since
   * the last complete one.
   * @throws ShoalError `conflict` unless this side is the only primary.
   */
  async restartPoint(name: string): Promise<MirrorView> {
    return this.#apply(name, mirror => {
      const { role, current, is_diverged } = mirror.state
      if (role === 'demoting') {
        throw new ShoalError('conflict', `mirror ${name} is sending its last point`, {
          next: `to write to its volumes again: shoal mirror promote ${name} --force`,
        })
      }
      const request = pointRequest(mirror)
      const isSending = role === 'primary' && current && !is_diverged
      return isSending ? [{ step: 'abandon', drops_base: false }, request] : request
    })
  }

  /**
   * Starts to hand the role of primary over to the other side. Idempotent.
   * @throws ShoalError `busy` while a volume is attached; `conflict`.
   */
  async demote(name: string): Promise<MirrorView> {
    return this.#apply(name, (mirror, state) => {
      if (!['primary', 'demoting'].includes(mirror.state.role)) return null
      refusePaused(mirror)
      if (mirror.state.role === 'demoting') return { step: 'request' }
      if (mirror.state.is_diverged) {
        throw new ShoalError('conflict', `cluster ${mirror.partner_name} is a primary too`, {
          next: `to let this side yield: shoal mirror demote ${name} --force`,
        })
      }
      for (const id of mirror.volumes) refuseIfAttached(state, volumeById(state, id))
      return { step: 'demote' }
    })
  }

  /**
   * Makes this side the primary. Idempotent.
   * @throws ShoalError `would_lose_data` unless it was handed over or `force` is set.
   */
  async promote(name: string, force: boolean): Promise<MirrorView> {
    return this.#change(name, async () => {
      const { state, mirror } = await this.#find(name)
      const { role, base, is_handed_over } = mirror.state
      if (role === 'primary') return []
      if (role === 'secondary' && !base) {
        throw new ShoalError('conflict', `mirror ${name} has no complete recovery point yet`, {
          next: `wait for the first copy, or discard it: shoal mirror delete ${name}`,
        })
      }
      if (!is_handed_over && !force) {
        throw new ShoalError(
          'would_lose_data',
          `cluster ${mirror.partner_name} has not handed over`,
          {
            why: 'it may be a primary, with writes that have not arrived here',
            next: `there: shoal mirror demote ${name}; or if it is lost, here: shoal mirror promote ${name} --force`,
          },
        )
      }
      return [
        ...continueRetention(state, mirror, await this.#context.cluster.nowMs()),
        stepOf(mirror, { step: 'promote', force }),
        stepOf(mirror, { step: 'request' }),
      ]
    })
  }

  /**
   * Makes this side the secondary after both have become primaries. Idempotent.
   * @throws ShoalError `conflict` unless both sides are primaries; `busy`.
   */
  async resync(name: string): Promise<MirrorView> {
    return this.#apply(name, (mirror, state) => {
      const { role, base, is_diverged } = mirror.state
      if (role === 'yielding' || role === 'secondary') return null
      if (!is_diverged) {
        throw new ShoalError('conflict', `mirror ${name} has not met another primary`, {
          next: `let the sides meet: shoal mirror sync ${name} --wait; for a planned switch-over: shoal mirror demote ${name}`,
        })
      }
      if (!base) {
        throw new ShoalError('conflict', `the sides of mirror ${name} have no common point`, {
          next: `let the other side yield, or start again: shoal mirror delete ${name}`,
        })
      }
      for (const id of mirror.volumes) refuseIfAttached(state, volumeById(state, id))
      return { step: 'resync' }
    })
  }

  /** Removes this side. The other one keeps its data. */
  async delete(name: string): Promise<void> {
    const { cluster } = this.#context
    await cluster.change(async () => {
      const { state, mirror } = await this.#find(name)
      const retention = continueRetention(state, mirror, await cluster.nowMs())
      return [...retention, stepOf(mirror, { step: 'delete' })]
    })
  }

  async #apply(
    name: string,
    decide: (mirror: MirrorRecord, state: ClusterState) => MirrorStep | MirrorStep[] | null,
  ): Promise<MirrorView> {
    return this.#change(name, async () => {
      const { state, mirror } = await this.#find(name)
      return [decide(mirror, state) ?? []].flat().map(step => stepOf(mirror, step))
    })
  }

  /** Commits a change, and returns the mirror as that has left it. */
  async #change(name: string, decide: Decide<Writes>): Promise<MirrorView> {
    const { cluster } = this.#context
    const state = await cluster.change(async now => ({
      writes: await decide(now),
      reply: (commit: Commit) => commit.state,
    }))
    const mirror = state.sites.mirrors.find(one => one.name === name)!
    return mirrorView(state, mirror, await cluster.nowMs())
  }

  async #find(name: string) {
    const state = await this.#context.cluster.state()
    const mirror = state.sites.mirrors.find(one => one.name === name)
    if (mirror) return { state, mirror }
    throw new ShoalError('not_found', `mirror ${name} does not exist`, {
      next: 'list the mirrors: shoal mirror list',
    })
  }
}

function pointRequest(mirror: MirrorRecord): MirrorStep {
  if (mirror.state.role === 'secondary') {
    throw new ShoalError('conflict', `this is the secondary of mirror ${mirror.name}`, {
      next: `run the command at cluster ${mirror.partner_name}`,
    })
  }
  refusePaused(mirror)
  return { step: 'request' }
}

function refusePaused({ name, settings }: MirrorRecord): void {
  if (!settings.is_paused) return
  throw new ShoalError('conflict', `mirror ${name} is paused`, {
    next: `shoal mirror set ${name} --no-pause`,
  })
}

/**
 * Checks that a new mirror can have this name and these volumes.
 * @throws ShoalError `exists` if the name is taken; `busy` if one of the volumes cannot get a mirror now.
 */
export function refuseUnavailable(
  state: ClusterState,
  name: string,
  volumes: VolumeRecord[],
): void {
  const { mirrors } = state.sites
  if (mirrors.some(one => one.name === name))
    throw new ShoalError('exists', `mirror ${name} already exists`, { next: 'choose another name' })
  const reserved = reservedVolumes(state)
  for (const volume of volumes) {
    refuseIfReceiving(state, volume)
    refuseIncomplete(volume)
    const other = mirrors.find(one => one.volumes.includes(volume.id))
    if (!other && !reserved.has(volume.id)) continue
    throw new ShoalError(
      'busy',
      `${volume.name} ${other ? `belongs to mirror ${other.name}` : 'is being restored'}`,
      {
        next: other
          ? 'a volume can have one mirror; for a further copy: shoal backup --help'
          : 'wait for the restore: shoal backup status',
      },
    )
  }
}
