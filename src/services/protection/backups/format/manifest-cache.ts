// Remembers the manifests of one target between jobs, so that a backup does not read all earlier ones again
// (docs/internals/backups.md). An entry counts only while the listing shows the same version with the same
// entity tag.
import type { ObjectEntry } from '../../../buckets/bucket.ts'
import type { Manifest } from './layout.ts'

/** The limit on the total length of the cached manifests. Half of it is kept free of lists of parts. */
const lengthMax = 16 * 2 ** 20
/** The assumed length of a manifest without its list of parts. */
const summaryLength = 1024

/** A manifest that has passed its checks. Versions with one `digest` describe the same backup. */
export interface CheckedManifest {
  manifest: Manifest
  isSigned: boolean
  digest: string
}

interface Cached {
  checked: CheckedManifest
  /** Whether the cached manifest includes its list of parts. */
  isWhole: boolean
  length: number
}

/** Returns a manifest without its list of parts, which can be long. */
export function withoutParts<T extends CheckedManifest>(checked: T): T {
  const { parts: _, ...manifest } = checked.manifest
  return { ...checked, manifest }
}

/**
 * The cache of one target. When it is full, it takes no more: every job reads in the same order, so an
 * eviction would remove exactly what is needed next.
 */
export class ManifestCache {
  readonly #entries = new Map<string, Cached>()
  #length = 0

  /** Returns a listed manifest if it is known, and has its list of parts in case that is needed. */
  get(entry: ObjectEntry, needsParts: boolean): CheckedManifest | undefined {
    const found = this.#entries.get(nameOf(entry))
    return found && (found.isWhole || !needsParts) ? found.checked : undefined
  }

  /** Remembers a listed manifest, unless the listing would not show that it has been replaced. */
  add(entry: ObjectEntry, checked: CheckedManifest): void {
    this.forget(entry)
    const isWhole = this.#length + entry.bytes <= lengthMax / 2
    const length = isWhole ? entry.bytes : summaryLength
    if (entry.etag === undefined || this.#length + length > lengthMax) return
    const cached = { checked: isWhole ? checked : withoutParts(checked), isWhole, length }
    this.#entries.set(nameOf(entry), cached)
    this.#length += length
  }

  forget(entry: ObjectEntry): void {
    this.#remove(nameOf(entry))
  }

  /** Forgets the manifests below `prefix` that its listing no longer has. */
  keepOnly(prefix: string, listed: readonly ObjectEntry[]): void {
    const names = new Set(listed.map(nameOf))
    for (const name of this.#entries.keys())
      if (name.startsWith(prefix) && !names.has(name)) this.#remove(name)
  }

  #remove(name: string): void {
    this.#length -= this.#entries.get(name)?.length ?? 0
    this.#entries.delete(name)
  }
}

function nameOf({ key, version, bytes, etag }: ObjectEntry): string {
  return [key, version, bytes, etag].join(' ')
}
