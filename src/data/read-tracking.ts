// Records which parts of the cluster state a transaction reads, by the names under which the state machine
// records their changes (native/crates/state/src/recent_changes.rs). Any access is recorded, so no reader
// can forget it. A scan depends on its whole table; `lookUp` lets an index depend on one key only.
import type { ClusterState, VolumeRecord } from './state.ts'

/** A transaction that reads a field of more volumes than this depends on that field of all volumes. */
const rowsMax = 64
/** The parts of the state whose fields change independently of each other. */
const dividedParts = new Set(['iscsi', 'sites', 'alerts'])
/** The lists whose rows change independently of each other. */
const rowLists = new Set(['volumes', 'readers', 'documents', 'exports'])

/** A list of the state, as a transaction sees it. */
interface TrackedList {
  reads: Reads
  name: string
  rows: readonly unknown[]
}

const trackedLists = new WeakMap<readonly unknown[], TrackedList>()

/** What one attempt of a transaction has read. */
export class Reads {
  /** A view of the state that records each access. It is not a plain object, and cannot be cloned. */
  readonly state: ClusterState
  readonly #names = new Set<string>()
  /** The IDs of the rows that were read, by table and field. */
  readonly #rows = new Map<string, Map<string, Set<number>>>()
  readonly #views = new Map<object, object>()

  constructor(state: ClusterState) {
    this.state = new Proxy(state, {
      get: (_, key) => (typeof key === 'string' ? this.#part(state, key) : undefined),
    })
  }

  /** Returns the names of all parts that were read. */
  names(): string[] {
    const names = new Set(this.#names)
    for (const [table, fields] of this.#rows) {
      for (const [field, ids] of fields) {
        if (ids.size > rowsMax) names.add(table).add(`${table}.${field}`)
        else for (const id of ids) names.add(`${table}/${id}`).add(`${table}/${id}.${field}`)
      }
    }
    return [...names]
  }

  /** Records that the part with this name was read. */
  add(name: string): void {
    this.#names.add(name)
  }

  /** Returns a view of the list `name` of the state. */
  list<T>(name: string, rows: T[]): T[] {
    return this.#view(rows, () => {
      const view = new Proxy(rows, {
        get: (_, key) => {
          this.add(name)
          return this.row(name, Reflect.get(rows, key))
        },
      })
      trackedLists.set(view, { reads: this, name, rows })
      return view
    })
  }

  /** Returns a view of a row of the list `table`. Only the fields of volumes are recorded singly. */
  row<T>(table: string, row: T): T {
    if (typeof row !== 'object' || (table !== 'volumes' && table !== 'readers')) return row
    const volume = row as VolumeRecord
    const fields = this.#rows.get(table) ?? new Map<string, Set<number>>()
    this.#rows.set(table, fields)
    const get = (_: object, field: string | symbol) => {
      if (typeof field === 'string' && field in volume) {
        const ids = fields.get(field) ?? new Set()
        fields.set(field, ids.add(volume.id))
      }
      return Reflect.get(volume, field)
    }
    return this.#view(volume, () => new Proxy(volume, { get })) as T
  }

  #part(state: ClusterState, name: string): unknown {
    const part = state[name as keyof ClusterState]
    if (rowLists.has(name)) return this.list(name, part as unknown[])
    if (!dividedParts.has(name)) {
      if (name in state || name === 'preferred_zone') this.add(name)
      return part
    }
    const get = (fields: object, field: string | symbol) => {
      this.add(`${name}.${String(field)}`)
      return Reflect.get(fields, field)
    }
    return this.#view(part as object, () => new Proxy(part as object, { get }))
  }

  /** Keeps one view for each object, because readers compare records by identity. */
  #view<T extends object>(plain: T, create: () => T): T {
    if (!this.#views.has(plain)) this.#views.set(plain, create())
    return this.#views.get(plain) as T
  }
}

/**
 * Returns the plain rows of a list of the state, for an index. A transaction then depends only on the
 * part `name`, such as `documents/project/`, so the caller must use no row outside that part.
 */
export function rowsOf<T>(list: T[], name: string): T[] {
  const tracked = trackedLists.get(list)
  tracked?.reads.add(name)
  return tracked ? (tracked.rows as T[]) : list
}

/** Finds a volume in the plain rows of `list`, by the key that the part `name` stands for. */
export function lookUp(
  list: VolumeRecord[],
  name: string,
  find: (rows: VolumeRecord[]) => VolumeRecord | undefined,
): VolumeRecord | undefined {
  const tracked = trackedLists.get(list)
  const found = find(rowsOf(list, name))
  return tracked && found ? tracked.reads.row(tracked.name, found) : found
}

/** Returns a changed copy of a list of the state, for a dry run. Making it does not count as a read. */
export function changedCopy<T>(list: T[], change: (rows: T[]) => T[]): T[] {
  const tracked = trackedLists.get(list)
  return tracked ? tracked.reads.list(tracked.name, change(tracked.rows as T[])) : change(list)
}

/** Returns the state with one part replaced. Unlike a spread, it does not read all the other parts. */
export function withPart<K extends keyof ClusterState>(
  state: ClusterState,
  name: K,
  part: ClusterState[K],
): ClusterState {
  return new Proxy(state, { get: (_, key) => (key === name ? part : Reflect.get(state, key)) })
}
