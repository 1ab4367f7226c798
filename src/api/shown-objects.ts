// Binds a prompt or a dialog to the objects that it shows. A person takes seconds or hours to answer, and
// meanwhile a script can give a name to another object, or add to what would be lost. The CLI's prompt and
// the console's dialog pass all their text and their requests through here, so that no command and no
// action has to say which objects it means.
import { ShoalError } from '../common/errors.ts'
import { mutant } from '../common/mutants.ts'
import type { Identity } from '../state/identities.ts'
import type { Reply } from './contract.ts'
import { type EndpointName, endpoint, shownHeader } from './endpoints.ts'

/** The most names in one call of `identity.list`. */
export const namesPerRequestMax = 1_000
/** No object has a longer name. */
export const nameLengthMax = 256
/** Servers and proxies limit the size of a header. */
const headerLengthMax = 4_000

/** Calls `identity.list`. */
export type IdentityLookup = (names: string[]) => Promise<Identity[]>

/** One of the things that a change would harm: what identifies it, and how an error names it. */
type Loss = [key: unknown, text: string]

const risksOf = ({ risks }: Pick<Reply<'placement.plan'>, 'risks'>) =>
  // The messages about space have figures that change all the time.
  risks.map(({ code, policy, message }): Loss => {
    return [code === 'less_redundancy' ? message : `${code} ${policy}`, `would ${message}`]
  })
const affects = (kind: string, name: string, key: unknown = name): Loss => [
  key,
  `affects ${kind} ${name}`,
]
const onlyCopiesOf = ({ only_copies }: { only_copies: number }): Loss[] =>
  only_copies > 0 ? [[true, 'affects data that cannot be read from elsewhere']] : []

/** The replies from which prompts and dialogs list what a change would harm. */
const lossesOf: { [K in EndpointName]?: (reply: Reply<K>) => Loss[] } = {
  'disk.replace': plan => risksOf(plan.forecast),
  'disk.show': onlyCopiesOf,
  'named_schedule.set': plan => plan.shortens.map(name => affects('volume', name)),
  'peer.show': onlyCopiesOf,
  'placement.plan': risksOf,
  'project.contents': contents => contents.in_use.map(name => affects('volume', name)),
  'reservation.show': reply => reply.registrations.map(one => affects('the key', one.key)),
  'snapshot.list': all => all.map(one => affects('snapshot', one.name, one.id)),
  'token.revoke_user': plan => plan.lasting.map(name => affects('token', name)),
}

/** The objects that a person has been shown, by kind and name, and the lists of what would be lost. */
export class ShownObjects {
  readonly #lookUp: IdentityLookup
  readonly #shown = new Map<string, Identity>()
  /** A change may alter what identifies these objects, such as the settings of a schedule. */
  readonly #changed = new Set<Identity>()
  #lists: { shown: Map<unknown, string>; read: () => Promise<Loss[]> }[] = []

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

  /** Returns the reply of `send`. If that is a read or a dry run that lists losses, `verify` repeats it. */
  async watch<R>(name: EndpointName, body: unknown, send: () => Promise<R>): Promise<R> {
    const reply = await send()
    const list = lossesOf[name] as ((reply: R) => Loss[]) | undefined
    const isDryRun = name === 'placement.plan' || (body as { dry_run?: boolean })?.dry_run
    if (list && (isDryRun || endpoint(name).method === 'GET'))
      this.#lists.push({ shown: new Map(list(reply)), read: () => send().then(list) })
    return reply
  }

  /** Forgets the lists, because a dialog replaces its preview. */
  forgetLists(): void {
    this.#lists = []
  }

  /**
   * Checks that no name has passed to another object, and that no list of losses has a new entry. An
   * object that is gone is left to the request.
   * @throws ShoalError `conflict`.
   */
  async verify(): Promise<void> {
    const shown = [...this.#shown.values()]
    refuseReplaced(shown, await this.#identify(shown.map(one => one.name)))
    for (const { shown, read } of this.#lists) {
      const present = await read().catch(thrown => {
        if (thrown instanceof ShoalError && thrown.code === 'not_found') return []
        throw thrown
      })
      const added = present.find(([key]) => !shown.has(key))
      if (!added) continue
      throw new ShoalError('conflict', `this also ${added[1]}, which you were not shown`, {
        why: 'the cluster has changed while you were asked; nothing was changed by this request',
        next: 'start over, to see what it affects now',
      })
    }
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
