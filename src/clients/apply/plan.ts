// Compares a cluster file with the cluster, and returns the changes that make the cluster match
// (docs/internals/commands.md). Planning changes nothing.
import { isDeepStrictEqual } from 'node:util'
import type { Api } from '../../api/client.ts'
import { ShoalError } from '../../common/errors.ts'
import type { Table } from './fields.ts'
import { formatEntry, formatValue, type Inventory, located, nameOf, titleOf } from './file.ts'
import type { Context, Kind, Step } from './kind.ts'
import { kinds } from './kinds/index.ts'

/** A step with its description. `from` and `to` hold the keys that differ, as the file writes them. */
export interface Change extends Step {
  action: 'create' | 'change' | 'delete'
  kind: string
  name: string
  from: Table
  to: Table
  /** The secrets that the step gives to the object. They are never shown. */
  secret?: string | undefined
}

/** How a plan reaches the cluster and the secrets. Without `isSecretNew`, it compares no secret. */
export interface Access extends Pick<Context, 'api' | 'readFile' | 'credentials'> {
  isSecretNew?:
    | ((wanted: { kind: string; name: string; secret: string }) => Promise<boolean>)
    | undefined
}

/**
 * Returns the sections that a plan depends on. A token may not be allowed to read the others.
 * @throws ShoalError `usage` if an empty file would prune, because a failed pipe or template looks like one.
 */
export function neededSections(wanted: Inventory, pruned: readonly string[]): Set<string> {
  const named = sectionsOf(wanted)
  if (named.size === 0 && pruned.length > 0) {
    throw new ShoalError('usage', 'the file has no entries, so --prune would delete everything', {
      next: 'check the file, or the command that writes it',
    })
  }
  // The risks of a volume depend on its current policy, which the file need not name.
  return new Set([...named, ...pruned, 'policy'])
}

/** Returns the sections in which a file has entries, and those to which the entries refer. */
function sectionsOf(wanted: Inventory): Set<string> {
  const ofEntry = (kind: Kind, entry: Table) => [
    kind.section,
    ...(kind.references?.(entry) ?? []).map(([one]) => one),
  ]
  return new Set([...wanted].flatMap(([kind, all]) => all.flatMap(one => ofEntry(kind, one))))
}

/** Reads the objects of all `sections`, including every acknowledged change. */
export async function readInventory(
  api: Api,
  sections = new Set(kinds.map(kind => kind.section)),
): Promise<Inventory> {
  await api.call('volume.list', { query: { current: true, usage: false, limit: 1 } })
  const read = async (kind: Kind) => (sections.has(kind.section) ? kind.read(api) : [])
  return new Map(await Promise.all(kinds.map(async kind => [kind, await read(kind)] as const)))
}

/** Compares a cluster file with the cluster, and plans the changes that make the cluster match. */
export class Planner {
  readonly #wanted: Map<Kind, Map<string, Table>>
  readonly #current: Map<Kind, Map<string, Table>>
  readonly #pruned: readonly string[]
  readonly #context: Context
  readonly #isSecretNew: Access['isSecretNew']
  readonly #standIns: string[] = []

  /**
   * Prepares the comparison of a cluster file (`wanted`) with the cluster (`current`). The objects
   * of the sections `pruned` are deleted unless `wanted` has them.
   */
  constructor(
    { wanted, current }: { wanted: Inventory; current: Inventory },
    pruned: readonly string[],
    { isSecretNew, ...access }: Access,
  ) {
    this.#wanted = byName(wanted)
    this.#current = byName(current)
    this.#pruned = pruned
    this.#isSecretNew = isSecretNew
    const sections = sectionsOf(wanted).union(new Set(pruned))
    this.#context = {
      ...access,
      concerns: section => sections.has(section),
      require: (section, name) => this.#require(section, name),
      isListed: (section, name) => this.#wanted.get(kindOf(section))!.has(name),
    }
  }

  /**
   * Returns the changes in an order in which each object exists while another refers to it.
   * @throws ShoalError for the first entry that cannot be made to match.
   */
  async plan(): Promise<Change[]> {
    const updates: Change[] = []
    for (const kind of kinds) {
      if (kind.standIn) this.#acceptStandIns(kind)
      for (const [name, entry] of this.#wanted.get(kind)!) {
        const update = await this.#update(kind, name, entry).catch(thrown => {
          throw located(titleOf(kind.section, name), thrown)
        })
        if (update) updates.push(this.#withPeerCheck(update, entry))
      }
    }
    const pruned = kinds.filter(kind => this.#pruned.includes(kind.section)).reverse()
    const first = pruned.filter(kind => kind.isRemovedFirst).flatMap(kind => this.#removals(kind))
    const last = pruned.filter(kind => !kind.isRemovedFirst).flatMap(kind => this.#removals(kind))
    return [...first, ...updates, ...last]
  }

  /** Describes what stays although it differs from the file. Call it after `plan`. */
  notes(): string[] {
    return [...this.#standIns, ...this.#describeSpared()]
  }

  /** Replaces each entry for which another object stands in by an entry for that object. */
  #acceptStandIns(kind: Kind): void {
    const wanted = this.#wanted.get(kind)!
    for (const [name, entry] of [...wanted]) {
      if (this.#current.get(kind)!.has(name)) continue
      const unlisted = this.#unlisted(kind).map(([, one]) => one)
      const found = kind.standIn!(entry, unlisted, this.#context)
      if (!found) continue
      wanted.delete(name)
      wanted.set(nameOf(kind, found.entry), found.entry)
      this.#standIns.push(found.note)
    }
  }

  /** Returns the secrets of an entry with the contents of their files, or undefined if it has none. */
  #secretOf({ secrets = [] }: Kind, entry: Table): string | undefined {
    const given = secrets.filter(key => entry[key] !== undefined)
    if (given.length === 0 || !this.#isSecretNew) return undefined
    const contentOf = (key: string) =>
      key.endsWith('_file') ? this.#context.readFile(String(entry[key])) : entry[key]
    return JSON.stringify(given.map(key => [key, contentOf(key)]))
  }

  /** Describes the objects that are not pruned although the file omits them, on one line for each reason. */
  #describeSpared(): string[] {
    return this.#pruned.map(kindOf).flatMap(kind => {
      const byReason = Map.groupBy(this.#unlisted(kind), ([, entry]) => kind.whySpared?.(entry))
      return [...byReason].flatMap(([why, objects]) => {
        if (why === undefined) return []
        const others = objects.length > 1 ? ` and ${objects.length - 1} more` : ''
        return `not pruning ${titleOf(kind.section, objects[0]![0])}${others}: ${why}`
      })
    })
  }

  /** Returns what confirms a risk: the cluster's name, or the prefix of a token that cannot read it. */
  async confirmationName(): Promise<string> {
    const { api } = this.#context
    return (await api.call('token.whoami')).prefix ?? (await api.call('cluster.show')).name
  }

  async #update(kind: Kind, name: string, entry: Table): Promise<Change | undefined> {
    const context = this.#context
    for (const [section, other] of kind.references?.(entry) ?? [])
      if (other !== undefined) this.#require(section, other)
    const current = this.#current.get(kind)!.get(name)
    const secret = this.#secretOf(kind, entry)
    const subject = { kind: kind.section, name, secret }
    if (!current) {
      const step = await kind.create(entry, context)
      kind.verify?.(entry, context)
      const to = pick(formatEntry(kind, entry), key => !kind.id.includes(key))
      return { action: 'create', ...subject, from: {}, to, ...step }
    }
    const wanted = { ...entry, ...kind.adjust?.(entry, current) }
    const isWriteOnly = (key: string) => kind.fields[key]!.isWriteOnly === true
    const differs = (key: string) =>
      wanted[key] !== undefined &&
      !isWriteOnly(key) &&
      !isDeepStrictEqual(wanted[key], current[key])
    const keys = Object.keys(wanted).filter(differs)
    const isHidden = await kind.hasHiddenChange?.(wanted, current, context)
    const isSecretNew = secret !== undefined && (await this.#isSecretNew!({ ...subject, secret }))
    if (keys.length === 0 && !isHidden && !isSecretNew) return undefined
    const from = pick(formatEntry(kind, current), differs)
    const to = pick(formatEntry(kind, wanted), differs)
    if (isSecretNew) to.secret = 'new'
    const fixed = keys.find(key => kind.fixed?.[key])
    if (fixed) {
      const values = `from ${formatValue(from[fixed] ?? 'none')} to ${formatValue(to[fixed])}`
      throw new ShoalError('refused', `${fixed} cannot change ${values}`, {
        next: kind.fixed![fixed]!,
      })
    }
    kind.verify?.({ ...current, ...pick(wanted, differs) }, context)
    const changes = pick(wanted, key => differs(key) || isWriteOnly(key))
    return {
      action: 'change',
      ...subject,
      from,
      to,
      ...(await kind.change(current, changes, context, wanted, isSecretNew)),
    }
  }

  /** Adds to the `check` of a change that the peers which its entry names exist. */
  #withPeerCheck(change: Change, entry: Table): Change {
    const check = async (): Promise<void> => {
      for (const name of [entry.peer ?? entry.peers ?? []].flat())
        await this.#context.api.call('peer.show', { params: { name: `${name}` } })
      await change.check?.()
    }
    return { ...change, check }
  }

  /** Returns the objects that the file omits, with their names. */
  #unlisted(kind: Kind): [string, Table][] {
    return [...this.#current.get(kind)!].filter(([name]) => !this.#wanted.get(kind)!.has(name))
  }

  #removals(kind: Kind): Change[] {
    const unwanted = this.#unlisted(kind).filter(([, entry]) => !kind.whySpared?.(entry))
    return unwanted.map(([name, entry]) => {
      const step = kind.remove(entry, this.#context)
      return { action: 'delete', kind: kind.section, name, from: {}, to: {}, ...step }
    })
  }

  #require(section: string, name: string): Table {
    const kind = kindOf(section)
    const wanted = this.#wanted.get(kind)!.get(name)
    const current = this.#current.get(kind)!.get(name)
    const stays = current && (!this.#pruned.includes(section) || kind.whySpared?.(current))
    if (wanted || stays) return { ...current, ...wanted }
    throw new ShoalError(
      'not_found',
      `${section} ${name} ${current ? 'would be pruned' : 'does not exist'}`,
      {
        next: `check the name, or add it to the file as a [[${section}]]`,
      },
    )
  }
}

function kindOf(section: string): Kind {
  return kinds.find(one => one.section === section)!
}

function byName(inventory: Inventory): Map<Kind, Map<string, Table>> {
  const index = (kind: Kind) => new Map(inventory.get(kind)!.map(one => [nameOf(kind, one), one]))
  return new Map(kinds.map(kind => [kind, index(kind)]))
}

function pick(table: Table, isKept: (key: string) => boolean): Table {
  return Object.fromEntries(Object.entries(table).filter(([key]) => isKept(key)))
}

/** Describes a change on one line, as in `change volume db0: size "1GiB" -> "2GiB"`. */
export function formatChange({ action, kind, name, from, to }: Change): string {
  const keys = Object.entries(to).map(([key, value]) => {
    const previous = key in from ? `${formatValue(from[key])} -> ` : ''
    return `${key} ${previous}${formatValue(value)}`
  })
  return `${action} ${titleOf(kind, name)}${keys.length > 0 ? `: ${keys.join(', ')}` : ''}`
}
