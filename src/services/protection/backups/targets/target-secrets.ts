// Keeps the key and the credentials of each backup target from the witnesses (docs/internals/backups.md).
// `Secrets` encrypts them for all voters, so they are first encrypted with a key of their own, of which only
// peers that may store data have a copy.
import { isDeepStrictEqual } from 'node:util'
import { ShoalError } from '../../../../common/errors.ts'
import type { Loops } from '../../../../common/loop.ts'
import { systemRandom } from '../../../../common/random.ts'
import type { Command } from '../../../../data/command.ts'
import { Collection } from '../../../../data/documents.ts'
import { isOnlyOpened } from '../../../../data/level.ts'
import type { BackupTargetRecord, ClusterState } from '../../../../data/state.ts'
import { alertSenders, sealingKeys } from '../../../../state/documents/alert-urls.ts'
import { urlOf } from '../../../../state/sites.ts'
import type { S3Access } from '../../../buckets/s3/s3.ts'
import { decrypt, encrypt } from '../../../credentials/secrets.ts'
import type { SiteContext } from '../../jobs/job.ts'

/** The secrets of a target. The key is in hex. */
export interface TargetSecrets {
  s3: S3Access | null
  key: string | null
}

/** The content of a record's `sealed`. Below cluster level 5, that is the secrets themselves. */
type Sealed = { inner: string } | TargetSecrets

/** The key of a target's `inner` text, in one sealed box for each holder, by the holder's public key. */
export type KeyCopies = Record<string, string>

/** The copies of each target's inner key, by the target's name. */
const innerKeys = new Collection<KeyCopies>('backup-inner-key').ownedBy('backup target')

const passGapMs = 1_000

/** Returns the command that stores or deletes the copies of a target, in the batch of its record. */
export function storeCopies(state: ClusterState, target: string, copies?: KeyCopies): Command {
  return { type: 'write_documents', writes: [innerKeys.write(state, target, copies)] }
}

/** Returns the copies of a target's inner key, unless an earlier release has stored its secrets. */
export function copiesOf(state: ClusterState, target: string): KeyCopies | undefined {
  return innerKeys.get(state, target)
}

/** Stores and opens the secrets of targets, and gives new peers their copies. */
export class TargetSecretStore {
  readonly #context: SiteContext

  constructor(context: SiteContext) {
    this.#context = context
  }

  /** Encrypts `own`, and calls `save` as `Secrets.store` does. */
  async store(
    own: TargetSecrets,
    save: (sealed: string, copies: KeyCopies) => Promise<unknown>,
  ): Promise<void> {
    const { cluster, secrets } = this.#context
    const state = await cluster.state()
    const key = systemRandom.hex(32)
    const copies = await this.#copiesFor(state, key, {})
    if (Object.keys(copies).length === 0) throw noCopyError('add the target on another voter')
    const inner = encrypt(Buffer.from(key, 'hex'), Buffer.from(JSON.stringify(own)))
    return secrets.store({ inner }, sealed => save(sealed, copies))
  }

  /**
   * Reverses `store` for a target of `state`.
   * @throws ShoalError `unavailable` if this peer has no copy; the errors of `Secrets.open`.
   */
  async open(state: ClusterState, target: BackupTargetRecord): Promise<TargetSecrets> {
    const renewal = `shoal backup target add ${target.name} ${urlOf(target.place)} --replace`
    const sealed = await this.#context.secrets.open<Sealed>(target.sealed, renewal)
    if (!('inner' in sealed)) return sealed
    const key = await this.#openCopy(copiesOf(state, target.name) ?? {})
    const plain = key !== null && decrypt(Buffer.from(key, 'hex'), sealed.inner)
    if (plain) return JSON.parse(plain.toString())
    throw noCopyError(`retry on another voter; if all that had them are lost: ${renewal}`)
  }

  start(loops: Loops): void {
    loops.follow(this.#context.cluster, {
      task: 'share the secrets of backup targets',
      on: 'member',
      pass: state => this.pass(state).then(() => Infinity),
      retryMs: passGapMs,
      gapMs: passGapMs,
    })
  }

  /** Publishes a holder's public key, updates the copies, and converts the targets of earlier releases. */
  async pass(state: ClusterState): Promise<void> {
    const { cluster, selfId } = this.#context
    const self = selfId()
    if (self === null) return
    const isMember = state.reachable && !state.removed && !state.duplicate
    if (!isMember || state.sites.targets.length === 0 || !holdersOf(state).includes(self)) return
    if (!sealingKeys.get(state, `${self}`)) {
      const key = await this.#ownKey()
      await cluster.change(sealingKeys.edit(`${self}`, () => key))
    }
    for (const target of state.sites.targets) {
      const copies = copiesOf(state, target.name)
      if (copies) await this.#share(state, target.name, copies)
      else if (!isOnlyOpened(state) && state.voters.includes(self))
        await this.#convert(state, target)
    }
  }

  async #share(state: ClusterState, target: string, old: KeyCopies): Promise<void> {
    if (isDeepStrictEqual(Object.keys(old).sort(), publishedKeys(state).sort())) return
    const key = await this.#openCopy(old)
    if (key === null) return
    const copies = await this.#copiesFor(state, key, old)
    // Another holder may have been faster, or the target may have been replaced.
    const change = (now: KeyCopies | undefined) => (isDeepStrictEqual(now, old) ? copies : now)
    await this.#context.cluster.change(innerKeys.edit(target, change))
  }

  async #convert(state: ClusterState, target: BackupTargetRecord): Promise<void> {
    const own = await this.open(state, target).catch(thrown => {
      // A recovery has replaced the authority. The jobs report that.
      if (thrown instanceof ShoalError && thrown.code === 'config_invalid') return null
      throw thrown
    })
    if (!own) return
    const expected = [target.sealed]
    await this.store(own, async (sealed, copies) => {
      await this.#context.cluster.change(now => {
        const found = now.sites.targets.find(one => one.name === target.name)
        if (!found || !expected.includes(found.sealed)) return []
        const replacement: Command = { type: 'set_backup_target', target: { ...found, sealed } }
        return [replacement, storeCopies(now, target.name, copies)]
      })
      expected.push(sealed)
    })
  }

  /** Returns a copy of `secret` for each holder that has published its key, and for this peer if it is one. */
  async #copiesFor(state: ClusterState, secret: string, old: KeyCopies): Promise<KeyCopies> {
    const { cluster, selfId } = this.#context
    const own = holdersOf(state).includes(selfId()!) ? [await this.#ownKey()] : []
    const copies: KeyCopies = {}
    for (const sealing_key of new Set([...publishedKeys(state), ...own].sort())) {
      copies[sealing_key] =
        old[sealing_key] ?? (await cluster.data.request('secret.seal', { sealing_key, secret }))
    }
    return copies
  }

  async #openCopy(copies: KeyCopies): Promise<string | null> {
    const sealed = Object.values(copies)
    const { secrets } = await this.#context.cluster.data.request('secret.open', { sealed })
    return secrets.find(one => one !== null) ?? null
  }

  async #ownKey(): Promise<string> {
    return (await this.#context.cluster.data.request('secret.open', { sealed: [] })).sealing_key
  }
}

/**
 * Returns the peers that get a copy: the voters, and some others, so that the copies outlive the voters. A
 * peer that has never voted cannot use its copy, because it lacks the key of `Secrets`.
 */
function holdersOf(state: ClusterState): number[] {
  return alertSenders(state).flatMap(peer => (peer.witness ? [] : peer.id))
}

function publishedKeys(state: ClusterState): string[] {
  return holdersOf(state).flatMap(peer => sealingKeys.get(state, `${peer}`) ?? [])
}

function noCopyError(next: string): ShoalError {
  return new ShoalError('unavailable', 'this peer does not have the secrets of the backup target', {
    why: 'a witness never gets them, and a new voter gets them from a running peer that has them',
    next,
  })
}
