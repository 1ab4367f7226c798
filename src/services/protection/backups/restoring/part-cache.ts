// Keeps the parts that a restore has fetched, while it may need them again. A part of an incremental backup
// can span much of the volume, and so serves the requests for many ranges.
import type { BackupPart } from '../../../../native.ts'
import type { Content } from '../format/parts.ts'
import type { PlannedStep } from '../format/steps.ts'

/** The most data that is kept in parts which nothing is using. */
const idleBytesMax = 128 * 2 ** 20

interface Entry {
  step: PlannedStep
  loading: Promise<Content | null>
  content?: Content | null
  users: number
}

/** Owns the fetched parts of one restore. Only one user at a time may write from them. */
export class PartCache {
  readonly #load: (step: PlannedStep) => Promise<Content | null>
  /** By the key of the object, the most recently used last. */
  readonly #entries = new Map<string, Entry>()

  constructor(load: (step: PlannedStep) => Promise<Content | null>) {
    this.#load = load
  }

  /**
   * Returns the content of a step, or null if that is missing or damaged. Closing its `part` returns it.
   * When `signal` aborts, this throws at once, and the download continues for the next caller.
   */
  async borrow(step: PlannedStep, signal: AbortSignal): Promise<Content | null> {
    signal.throwIfAborted()
    if (!step.part) return null
    const { key } = step.part
    const entry = this.#entries.get(key) ?? this.#fetch(step)
    this.#entries.delete(key)
    this.#entries.set(key, entry)
    entry.users++
    const content = await unlessAborted(entry.loading, signal).catch(thrown => {
      this.#giveBack(entry)
      throw thrown
    })
    if (content) return { ...content, part: this.#loan(entry, content.part) }
    this.#giveBack(entry)
    return null
  }

  /** Frees the parts for which `isObsolete` holds, as soon as nothing uses them. */
  drop(isObsolete: (step: PlannedStep) => boolean): void {
    for (const entry of this.#entries.values()) if (isObsolete(entry.step)) this.#forget(entry)
  }

  #fetch(step: PlannedStep): Entry {
    const entry: Entry = { step, loading: this.#load(step), users: 0 }
    const settle = (content: Content | null) => {
      entry.content = content
      if (content) this.#tidy(entry)
      else this.#forget(entry)
    }
    entry.loading.then(settle, () => settle(null))
    return entry
  }

  #loan(entry: Entry, part: BackupPart): BackupPart {
    let state: 'idle' | 'writing' | 'returned' = 'idle'
    return {
      write: (target, within) => {
        state = 'writing'
        return part.write(target, within).finally(() => {
          if (state === 'writing') state = 'idle'
        })
      },
      close: () => {
        if (state === 'writing') {
          // Only closing the part interrupts its write.
          this.#forget(entry)
          part.close()
        }
        if (state !== 'returned') this.#giveBack(entry)
        state = 'returned'
      },
    }
  }

  #giveBack(entry: Entry): void {
    entry.users--
    this.#tidy(entry)
  }

  /** Frees `changed` if it has been forgotten, and otherwise the oldest parts beyond the limit. */
  #tidy(changed: Entry): void {
    if (!this.#has(changed)) this.#forget(changed)
    let room = idleBytesMax
    for (const entry of [...this.#entries.values()].reverse()) {
      if (entry.users > 0 || !entry.content) continue
      room -= entry.content.dataBytes
      if (room < 0) this.#forget(entry)
    }
  }

  #forget(entry: Entry): void {
    if (this.#has(entry)) this.#entries.delete(entry.step.part!.key)
    if (entry.users === 0) entry.content?.part.close()
  }

  #has(entry: Entry): boolean {
    return this.#entries.get(entry.step.part!.key) === entry
  }
}

function unlessAborted<T>(work: Promise<T>, signal: AbortSignal): Promise<T> {
  return new Promise((resolve, reject) => {
    const abort = () => reject(signal.reason)
    signal.addEventListener('abort', abort)
    work.then(resolve, reject).finally(() => signal.removeEventListener('abort', abort))
  })
}
