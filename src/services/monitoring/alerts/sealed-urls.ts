// Seals and opens the URLs of alert targets, and gives new senders their copies. The boxes open only with a
// peer's own key, so they work without a quorum and survive a cluster recovery. `Alerts` and the
// dispatcher deliver through it.
import { isDeepStrictEqual } from 'node:util'
import { ShoalError } from '../../../common/errors.ts'
import { type Loops, stateAgeMsMax } from '../../../common/loop.ts'
import type { Random } from '../../../common/random.ts'
import type { ClusterPort } from '../../../data/cluster-port.ts'
import type { DocumentWrite } from '../../../data/command.ts'
import { isOnlyOpened } from '../../../data/level.ts'
import type { AlertChannel, ClusterState } from '../../../data/state.ts'
import {
  alertSenders,
  referenceOf,
  type SealedUrl,
  sealedUrls,
  sealingKeys,
  withReference,
} from '../../../state/documents/alert-urls.ts'
import type { Deliver } from './channels.ts'

/** Dependencies of `SealedUrls`. */
export interface SealedUrlsInit {
  selfId: () => number | null
  random: Random
  deliver: Deliver
}

const passMs = 2_000
/**
 * The age at which a stored URL that belongs to no alert target is taken for the remains of a
 * failed request.
 */
const orphanAgeMs = 60_000

/**
 * Keeps the URLs of alert targets, which are secrets, encrypted in the cluster state for the peers
 * that may send alerts.
 */
export class SealedUrls {
  readonly #cluster: ClusterPort
  readonly #init: SealedUrlsInit
  #own: { member: string; key: string } | undefined

  constructor(cluster: ClusterPort, init: SealedUrlsInit) {
    this.#cluster = cluster
    this.#init = init
  }

  /**
   * Stores the URL of an alert target in encrypted form, and returns the channel that is recorded
   * in its place.
   */
  async seal(channel: AlertChannel): Promise<AlertChannel> {
    const state = await this.#cluster.state()
    // This peer passes the URL on to the senders that have not published their keys yet.
    const keys = [...keysOfSenders(state), await this.#ownKey()]
    const copies = await this.#copiesFor(keys, channel.url, {})
    const id = this.#init.random.hex(16)
    const sealed = { copies, created_ms: await this.#cluster.nowMs() }
    await this.#cluster.change(sealedUrls.edit(id, () => sealed))
    return withReference(channel, id)
  }

  /** Reverses `seal`. @throws ShoalError `conflict` if this peer has no copy. */
  async open(channel: AlertChannel): Promise<AlertChannel> {
    const id = referenceOf(channel)
    if (id === null) return channel
    const url = await this.#openCopy(sealedUrls.get(await this.#cluster.state(), id))
    if (url !== null) return { ...channel, url }
    throw new ShoalError('conflict', 'this peer has no copy of the sealed URL', {
      why: 'the voters and the oldest other peers receive one, from any running peer that has it',
      next: 'retry with --peer VOTER; if all such peers are lost, add the target again with --replace',
    })
  }

  /** Deletes the document of a target that has been removed. */
  async forget(channel: AlertChannel): Promise<void> {
    const id = referenceOf(channel)
    if (id !== null) await this.#cluster.change(sealedUrls.edit(id, () => undefined))
  }

  /** Sends an alert to a target as the cluster state records it, after decrypting its URL. */
  readonly deliver: Deliver = (channel, message) =>
    this.open(channel).then(
      opened => this.#init.deliver(opened, message),
      (thrown: Error) => [{ why: thrown.message, isRefusal: false }],
    )

  start(loops: Loops): void {
    loops.poll(this.#cluster, {
      task: 'share the URLs of alert targets',
      on: 'member',
      everyMs: passMs,
      pass: state => this.pass(state),
    })
  }

  /**
   * Publishes this peer's public key if it may send alerts, and brings the encrypted copies of the
   * URLs up to date.
   */
  async pass(state: ClusterState): Promise<void> {
    if (this.#init.selfId() === null) return
    if (!state.reachable || state.removed || state.duplicate) return
    const decide = async (now: ClusterState) => {
      const writes = await this.#keyWrites(now)
      for (const [id, sealed] of sealedUrls.all(now)) {
        const next = await this.#revise(now, id, sealed)
        if (next !== sealed) writes.push(sealedUrls.write(now, id, next))
      }
      return writes
    }
    if ((await decide(state)).length > 0) await this.#cluster.change(decide)
    if (state.is_leader && !isOnlyOpened(state)) await this.#sealOldUrl(state)
  }

  /** Seals a URL that release 1.0 has stored in the clear. Replacing its target would drop waiting alerts. */
  async #sealOldUrl(state: ClusterState): Promise<void> {
    const findOld = ({ alerts }: ClusterState) =>
      alerts.targets.find(
        ({ name, channel }) =>
          referenceOf(channel) === null &&
          alerts.notifications.every(one => !one.pending.includes(name)),
      )
    const old = findOld(state)
    if (!old) return
    const channel = await this.seal(old.channel)
    await this.#cluster.change(now => {
      if (!isDeepStrictEqual(findOld(now), old)) return []
      return [
        { type: 'remove_alert_target', name: old.name },
        { type: 'add_alert_target', target: { ...old, channel } },
      ]
    })
  }

  async #keyWrites(state: ClusterState): Promise<DocumentWrite[]> {
    const self = this.#init.selfId()
    if (alertSenders(state).every(peer => peer.id !== self)) return []
    const key = await this.#ownKey()
    if (sealingKeys.get(state, `${self}`) === key) return []
    const members = new Set(state.peers.map(peer => `${peer.id}`))
    const gone = [...sealingKeys.all(state).keys()].filter(id => !members.has(id))
    return [
      sealingKeys.write(state, `${self}`, key),
      ...gone.map(id => sealingKeys.write(state, id, undefined)),
    ]
  }

  /**
   * Returns the record of one encrypted URL with the copies that it should have now. That is
   * `sealed` itself if this peer has nothing to change.
   */
  async #revise(state: ClusterState, id: string, sealed: SealedUrl) {
    if (state.alerts.targets.every(target => referenceOf(target.channel) !== id)) {
      const ageMs = Math.abs((await this.#cluster.nowMs()) - sealed.created_ms)
      return state.is_leader && ageMs > orphanAgeMs ? undefined : sealed
    }
    const keys = keysOfSenders(state)
    const held = Object.keys(sealed.copies)
    // The copy of a peer that is no sender stays until every sender has one.
    const isComplete = keys.length === alertSenders(state).length && keys.length > 0
    const wanted = isComplete ? keys : [...new Set([...keys, await this.#ownKey()])]
    const isMissing = keys.some(key => !held.includes(key))
    const hasSurplus = isComplete && held.some(key => !keys.includes(key))
    const url = isMissing || hasSurplus ? await this.#openCopy(sealed) : null
    if (url === null) return sealed
    return { ...sealed, copies: await this.#copiesFor(wanted, url, sealed.copies) }
  }

  async #copiesFor(keys: readonly string[], secret: string, old: SealedUrl['copies']) {
    const copies: SealedUrl['copies'] = {}
    for (const sealing_key of keys) {
      copies[sealing_key] =
        old[sealing_key] ??
        (await this.#cluster.data.request('secret.seal', { sealing_key, secret }))
    }
    return copies
  }

  async #openCopy(sealed: SealedUrl | undefined): Promise<string | null> {
    const box = sealed?.copies[await this.#ownKey()]
    if (box === undefined) return null
    const { secrets } = await this.#cluster.data.request('secret.open', { sealed: [box] })
    return secrets[0] ?? null
  }

  /**
   * Returns this peer's key for sealed secrets. It is cached for each membership, because a peer
   * that leaves and joins again has another key.
   */
  async #ownKey(): Promise<string> {
    const peer = this.#init.selfId()
    const { cluster_id } = await this.#cluster.state(stateAgeMsMax)
    const member = `${cluster_id}/${peer}`
    if (this.#own?.member === member) return this.#own.key
    const { sealing_key: key } = await this.#cluster.data.request('secret.open', { sealed: [] })
    this.#own = { member, key }
    return key
  }
}

function keysOfSenders(state: ClusterState): string[] {
  return alertSenders(state).flatMap(peer => sealingKeys.get(state, `${peer.id}`) ?? [])
}
