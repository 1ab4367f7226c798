// Knows which backups a bucket has, without the product's reader. It follows the objects that a cluster
// writes (docs/internals/formats/backup-target.md), and notices when a backup loses one that it needs.
import { digestOf, type PartContent, plainText } from '../world/backup-object.ts'
import type { Version } from '../world/bucket.ts'
import { type Blocks, contentOf } from '../world/storage.ts'
import type { Referee } from '../world/world.ts'
import type { Capture, Ledger } from './ledger.ts'

/** The fields of a manifest that the checkers read. */
interface Manifest {
  volume: string
  chain: string
  sequence: number
  identity: string
  from: string | null
  image?: { volume: string; chain: string }
  parts: Record<string, string>
}

/** What the intruder has done to a backup. A listing does not show damage that `isSilent`. */
export interface Damage {
  atMs: number
  isSilent: boolean
}

/** A backup whose manifest a cluster has written at some time. */
export interface StoredBackup {
  /** The latest manifest. A job that is repeated may cut the same snapshot into other parts. */
  manifest: Manifest
  readonly capture: Capture
  readonly base: StoredBackup | undefined
  /** Whether the bucket has every object that its restore needs. */
  isIntact: boolean
  damage: Damage | undefined
}

/** Owns the backups of one bucket, in the order of their completion. */
export class StoredBackups {
  readonly all: StoredBackup[] = []
  readonly #referee: Referee
  readonly #ledger: Ledger
  /** The genuine versions that exist, by `nameOf`. */
  readonly #versions = new Map<string, Set<Version>>()
  readonly #names = new Map<Version, string>()
  /** How the last version of each name was lost. A part can be lost just before its manifest is written. */
  readonly #losses = new Map<string, Damage | undefined>()

  constructor(referee: Referee, ledger: Ledger) {
    this.#referee = referee
    this.#ledger = ledger
  }

  /** Returns the backup that `version` completes, if it is a manifest. */
  add(version: Version): StoredBackup | undefined {
    const { key, body, isGenuine } = version
    if (!isGenuine || body === null || !/^(manifests|data)\//.test(key)) return undefined
    const manifest: Manifest | null = key.startsWith('data/') ? null : JSON.parse(plainText(body))
    const [, volume = '', chain = ''] = key.split('/')
    const name = nameOf({ volume, chain }, manifest ? manifest.identity : digestOf(body))
    this.#names.set(version, name)
    this.#losses.delete(name)
    this.#versions.set(name, (this.#versions.get(name) ?? new Set()).add(version))
    return manifest ? this.#complete(manifest) : undefined
  }

  /** Returns the backups that were intact with `version`, and are no longer. */
  remove(version: Version, damage: Damage | undefined): StoredBackup[] {
    const name = this.#names.get(version)
    if (name === undefined) return []
    this.#versions.get(name)!.delete(version)
    if (this.#versions.get(name)!.size > 0) return []
    this.#losses.set(name, damage)
    const hit = this.all.filter(one => this.#namesOf(one).includes(name))
    const lost = hit.filter(one => one.isIntact)
    for (const backup of hit) {
      backup.isIntact = false
      if (damage && (backup.damage?.isSilent ?? true)) backup.damage = damage
    }
    return lost
  }

  /** Returns whether the bucket has the manifest of a backup, and so lists it. */
  isListed({ manifest }: StoredBackup): boolean {
    return Boolean(this.#versions.get(nameOf(manifest, manifest.identity))?.size)
  }

  /** Returns the time until which every object that an intact backup needs is locked. */
  lockEndMs(backup: StoredBackup): number {
    const endOf = (name: string) =>
      Math.max(...[...this.#versions.get(name)!].map(one => one.lockEndMs))
    return Math.min(...this.#namesOf(backup).map(endOf))
  }

  #complete(manifest: Manifest): StoredBackup {
    const find = (name: string) =>
      this.all.find(one => nameOf(one.manifest, one.manifest.identity) === name)
    const [base, capture] = [
      find(baseNameOf(manifest)),
      this.#ledger.captures.get(manifest.identity)!,
    ]
    const known = find(nameOf(manifest, manifest.identity))
    const backup = known ?? { manifest, capture, base, isIntact: false, damage: base?.damage }
    if (known) known.manifest = manifest
    else this.all.push(backup)
    for (const part of partsOf(manifest)) backup.damage ??= this.#losses.get(part)
    backup.isIntact = this.#namesOf(backup).every(name => this.#versions.get(name)?.size)
    // A job that is repeated after the loss of its objects stores them again.
    if (backup.isIntact) backup.damage = undefined
    const content = backup.isIntact ? contentOf(this.#blocksOf(backup)) : capture.content
    if (content !== capture.content) {
      const message = `${capture.name} has ${content}, and its snapshot ${capture.content}`
      this.#referee.fail('backup-differs', message)
    }
    return backup
  }

  #namesOf({ manifest, base }: StoredBackup): string[] {
    const own = [nameOf(manifest, manifest.identity), ...partsOf(manifest)]
    if (manifest.from === null) return own
    return [...own, ...(base ? this.#namesOf(base) : [baseNameOf(manifest)])]
  }

  #blocksOf({ manifest, base }: StoredBackup): Blocks {
    const own = partsOf(manifest).flatMap(part => {
      const [version] = this.#versions.get(part)!
      return (JSON.parse(plainText(version!.body!)) as PartContent).blocks
    })
    return new Map([...(base ? this.#blocksOf(base) : []), ...own])
  }
}

function baseNameOf(manifest: Manifest): string {
  return nameOf((manifest.sequence === 0 && manifest.image) || manifest, manifest.from)
}

function partsOf(manifest: Manifest): string[] {
  return Object.values(manifest.parts).map(digest => nameOf(manifest, digest))
}

/** Names a manifest by its identity, and a part by its digest, each within its chain. */
function nameOf(
  { volume, chain }: Pick<Manifest, 'volume' | 'chain'>,
  identity: string | null,
): string {
  return `${volume}/${chain}/${identity}`
}
