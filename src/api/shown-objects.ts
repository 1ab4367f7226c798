// Binds a prompt or a dialog to the objects that it shows. A person takes seconds or hours to answer, and
// meanwhile a script can give a name to another object. The CLI's prompt and the console's dialog pass all
// their text through here, so that no command and no action has to say which objects it means.
import { ShoalError } from '../common/errors.ts'
import { mutant } from '../common/mutants.ts'
import type { Identity } from '../state/identities.ts'
import { shownHeader } from './endpoints.ts'

/** The most names in one call of `identity.list`. */
export const namesPerRequestMax = 1_000
/** No object has a longer name. */
export const nameLengthMax = 256
/** Servers and proxies limit the size of a header. */
const headerLengthMax = 4_000

/** Calls `identity.list`. */
export type IdentityLookup = (names: string[]) => Promise<Identity[]>

/** The objects that a person has been shown, by kind and name. */
export class ShownObjects {
  readonly #lookUp: IdentityLookup
  readonly #shown = new Map<string, Identity>()
  /** A change may alter what identifies these objects, such as the settings of a schedule. */
  readonly #changed = new Set<Identity>()

  constructor(lookUp: IdentityLookup) {
    this.#lookUp = lookUp
  }

  /**
   * Records the objects whose names occur in `text`, and those called `others`. A name keeps the first
   * object that it had.
   */
  async note(text: string, others: readonly string[] = []): Promise<void> {
    const found = await this.#identify([...namesIn(text), ...others])
    if (mutant('ShownForgotten')) return
    for (const one of found) if (!this.#shown.has(keyOf(one))) this.#shown.set(keyOf(one), one)
  }

  /**
   * Checks that no name has passed to another object. One that is gone is left to the request.
   * @throws ShoalError `conflict`.
   */
  async verify(): Promise<void> {
    const shown = [...this.#shown.values()]
    refuseReplaced(shown, await this.#identify(shown.map(one => one.name)))
    this.#changed.clear()
  }

  /**
   * Returns the header with which the peer repeats `verify` in the commit of a change, for the objects
   * that the request names. Those that do not fit into it are covered by `verify` alone.
   */
  headersOf(request: { params?: unknown; body?: unknown }): Record<string, string> {
    const names = new Set(namesIn(JSON.stringify([request.params, request.body])))
    const entries: string[] = []
    let length = 0
    for (const one of this.#shown.values()) {
      if (!names.has(one.name) || this.#changed.has(one)) continue
      const entry = JSON.stringify(one)
      length += entry.length + 1
      if (length > headerLengthMax) break
      entries.push(entry)
      if (one.kind !== 'volume' && one.kind !== 'snapshot') this.#changed.add(one)
    }
    return entries.length > 0 ? { [shownHeader]: `[${entries.join()}]` } : {}
  }

  async #identify(all: string[]): Promise<Identity[]> {
    const names = [...new Set(all)].filter(name => name !== '' && name.length <= nameLengthMax)
    const found: Identity[] = []
    for (let at = 0; at < names.length; at += namesPerRequestMax)
      found.push(...(await this.#lookUp(names.slice(at, at + namesPerRequestMax))))
    return found
  }
}

/** @throws ShoalError `conflict` if one of the `present` objects has taken the name of one that was `shown`. */
export function refuseReplaced(shown: readonly Identity[], present: readonly Identity[]): void {
  const ids = new Map(shown.map(one => [keyOf(one), one.id]))
  const successor = present.find(one => (ids.get(keyOf(one)) ?? one.id) !== one.id)
  if (!successor) return
  throw new ShoalError('conflict', `${keyOf(successor)} is not the one that you were shown`, {
    why: 'it was replaced while you were asked; nothing was changed',
    next: `look at ${keyOf(successor)} again, and then start over`,
  })
}

function keyOf({ kind, name }: Identity): string {
  return `${kind} ${name}`
}

/** Returns the words of `text` that could be names or paths. `VOLUME@SNAPSHOT` also names the volume. */
function namesIn(text: string): string[] {
  const words = text.match(/\w[\w.:@~+-]*/g) ?? []
  const paths = text.match(/(?<![\w/:])\/[\w/.:@~+-]*\w/g) ?? []
  const names = words.flatMap(word => [word, ...word.split(/[@:]/), word.replace(/[.:]$/, '')])
  return [...names, ...paths]
}
