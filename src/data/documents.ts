// Typed records that the state machine does not interpret (docs/internals/cluster-state.md). A
// feature declares a `Collection`, and keeps the rules of its records beside their users. Each write is a
// compare-and-set.

import type { Command, DocumentWrite } from './command.ts'
import { changedCopy, rowsOf, withPart } from './read-tracking.ts'
import type { Reference, Referent } from './references.ts'
import type { ClusterState, DocumentRecord } from './state.ts'

/** The number of documents that a loop writes with one command. */
export const writesPerCommandMax = 64

/** Returns what a document depends on. */
type References<T> = (value: T, name: string, state: ClusterState) => Reference[]

/** The collections that declare references, by the prefix of their keys. */
const referring = new Map<
  string,
  { collection: Collection<unknown>; references: References<never> }
>()

/** Returns the key of the object to which the document `name` belongs, as text. */
type OwnerKey = (name: string, state: ClusterState) => string | undefined

/** The collections that declare an owner. */
const owned: { collection: Collection<unknown>; kind: Referent['kind']; keyOf: OwnerKey }[] = []

/**
 * The documents of one kind, by name. A value is JSON of at most 64 KiB, and every role can read it.
 * Peers of several versions share it, so a new field must be optional. Do not modify a returned value.
 */
export class Collection<T> {
  readonly #prefix: string

  /**
   * Declares a collection of documents in the cluster state.
   * @param kind The permanent name of the collection, such as `schedule`.
   * @param references What each document depends on. No transaction can then delete any of that.
   */
  constructor(kind: string, references?: References<T>) {
    this.#prefix = `${kind}/`
    if (references)
      referring.set(this.#prefix, { collection: this as Collection<unknown>, references })
  }

  /**
   * Declares that each document belongs to an object of this kind, and is deleted with it. By default, its
   * name is the object's key, or begins with that key and a slash. For a volume, see `write`.
   */
  ownedBy(
    kind: Exclude<Referent['kind'], 'volume'>,
    keyOf: OwnerKey = name => name.split('/')[0],
  ): this {
    owned.push({ collection: this as Collection<unknown>, kind, keyOf })
    return this
  }

  /** Returns the name in the key of a document, or undefined if that is of another collection. */
  nameIn(key: string): string | undefined {
    return key.startsWith(this.#prefix) ? key.slice(this.#prefix.length) : undefined
  }

  /** Returns all values by name, in the order of their names. */
  all(state: ClusterState): Map<string, T> {
    const own = this.source(state).filter(({ key }) => key.startsWith(this.#prefix))
    return new Map(own.map(({ key, body }) => [key.slice(this.#prefix.length), JSON.parse(body)]))
  }

  /** Returns the value of `name`, or undefined. */
  get(state: ClusterState, name: string): T | undefined {
    const found = this.#find(state, name)
    return found && JSON.parse(found.body)
  }

  /**
   * Returns the list that holds the documents, as the key of a cache for something that is derived from
   * `all`. It is replaced when a document changes.
   */
  source(state: ClusterState): DocumentRecord[] {
    return rowsOf(state.documents, `documents/${this.#prefix}`)
  }

  /**
   * Returns the write that replaces the document as `state` has it, or deletes it if
   * `value` is undefined. A document with a `volume` ID is deleted when that volume has been purged.
   */
  write(state: ClusterState, name: string, value: T | undefined, volume?: number): DocumentWrite {
    return {
      key: this.#prefix + name,
      expected: this.#find(state, name)?.version ?? 0,
      volume: volume ?? null,
      body: value === undefined ? null : JSON.stringify(value),
    }
  }

  /**
   * Returns the command that sets some fields of a document, and keeps the others. Null removes a field,
   * and a document without fields is deleted. `volume` is as for `write`.
   */
  patch(
    state: ClusterState,
    name: string,
    fields: { [K in keyof T]?: T[K] | null },
    volume?: number,
  ): Command {
    const all = Object.entries({ ...this.get(state, name), ...fields })
    const kept = all.filter(([, value]) => value !== null)
    const value = kept.length > 0 ? (Object.fromEntries(kept) as T) : undefined
    return { type: 'write_documents', writes: [this.write(state, name, value, volume)] }
  }

  /**
   * Returns the transaction that changes one document. `change` returns the new value, or undefined to
   * delete it. `volume` is as for `write`.
   */
  edit(
    name: string,
    change: (old: T | undefined, state: ClusterState) => T | undefined,
    volume?: number,
  ): (state: ClusterState) => DocumentWrite {
    return state => this.write(state, name, change(this.get(state, name), state), volume)
  }

  #find(state: ClusterState, name: string): DocumentRecord | undefined {
    return findDocument(state, this.#prefix + name)
  }
}

/**
 * A cache that maps each list of documents to an index by name. Each volume can have documents, so
 * a search for each volume would take quadratic time.
 */
const indexes = new WeakMap<DocumentRecord[], Map<string, DocumentRecord>>()

function findDocument(state: ClusterState, key: string): DocumentRecord | undefined {
  const documents = rowsOf(state.documents, `documents/${key}`)
  if (indexes.get(documents)?.size !== documents.length)
    indexes.set(documents, new Map(documents.map(one => [one.key, one])))
  return indexes.get(documents)!.get(key)
}

/** Returns whether a write would change the content of its document. */
export function changesDocument(state: ClusterState, { key, body }: DocumentWrite): boolean {
  return body !== (findDocument(state, key)?.body ?? null)
}

/** Returns the writes that delete all documents of an object. */
export function documentsOwnedBy(state: ClusterState, owner: Referent): DocumentWrite[] {
  return owned
    .filter(({ kind }) => kind === owner.kind)
    .flatMap(({ collection, keyOf }) =>
      [...collection.all(state).keys()]
        .filter(name => keyOf(name, state) === String(owner.key))
        .map(name => collection.write(state, name, undefined)),
    )
}

/** Returns the references of all documents. */
export function documentReferences(state: ClusterState): Reference[] {
  return [...referring.values()].flatMap(({ collection, references }) =>
    [...collection.all(state)].flatMap(([name, value]) => references(value as never, name, state)),
  )
}

/**
 * Returns the lookup of a document's references before and after a write, or undefined if its collection
 * declares none.
 */
export function referencesOf({ key, body }: DocumentWrite) {
  const declared = referring.get(key.slice(0, key.indexOf('/') + 1))
  if (!declared) return undefined
  const name = declared.collection.nameIn(key)!
  return (state: ClusterState) => {
    const inBody = (text: string | null | undefined) =>
      text ? declared.references(JSON.parse(text) as never, name, state) : []
    return { old: inBody(findDocument(state, key)?.body), next: inBody(body) }
  }
}

/** Returns the command that performs `writes` as a part of a batch, or none if there are no writes. */
export function writeCommands(writes: DocumentWrite[]): Command[] {
  return writes.length > 0 ? [{ type: 'write_documents', writes }] : []
}

/** Returns `state` as it would be after `write`, for a dry run. */
export function withDocument(state: ClusterState, write: DocumentWrite): ClusterState {
  const { key, body, volume } = write
  const written = body === null ? [] : [{ key, body, version: state.index, volume }]
  const replace = (all: DocumentRecord[]) => [...all.filter(one => one.key !== key), ...written]
  return withPart(state, 'documents', changedCopy(state.documents, replace))
}
