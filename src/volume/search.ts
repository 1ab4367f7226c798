// Selects one sorted page of the volumes with their used space and current I/O, for the console. It
// owns the cached usage, because measuring thousands of volumes takes longer than a request may.
import type { Used } from '../cluster/capacity/used-space.ts'
import type { StatsView } from '../cluster/stats/stats-view.ts'
import type { PresenceOf } from '../cluster/views.ts'
import type { Clock } from '../common/clock.ts'
import type { ClusterPort } from '../data/cluster-port.ts'
import { type ClusterState, hasData, type VolumeRecord } from '../data/state.ts'
import type { MeasureVolumes } from './usage.ts'
import { type VolumeView, volumeViews } from './volume-view.ts'

/** The columns by which the volumes can be sorted. */
export const sortKeys = ['name', 'state', 'size', 'used', 'iops', 'throughput', 'deleted'] as const

/** Selects `limit` volumes after the first `offset`. */
export interface SearchQuery {
  /** Words that must all occur in the name, policy, state, peers, parent or `KEY=VALUE` labels. */
  match: string
  /** Search the recycle bin instead of the other volumes. */
  deleted: boolean
  /** Only the clones of this `VOLUME@SNAPSHOT`. */
  parent?: string
  sort: (typeof sortKeys)[number]
  descending: boolean
  offset: number
  limit: number
}

/** One line of the result. Sizes are bytes, and the I/O is null unless the volume is in use. */
export interface VolumeRow extends Pick<VolumeView, 'name' | 'state' | 'size' | 'used' | 'policy'> {
  protected: boolean
  peers: string[]
  iops: number | null
  throughput: number | null
  deleted_ms: number | null
  expires_ms: number | null
}

/** Dependencies of `VolumeSearch`. */
export interface VolumeSearchInit {
  clock: Clock
  presenceOf: PresenceOf
  measure: MeasureVolumes
  recentIo: () => Promise<StatsView>
}

type Entry = { record: VolumeRecord; view: VolumeView }

/** How long the usage of a volume on the page counts as current. */
const usageMs = 10_000
/** How long a request waits for measurements. Later ones appear in the next reply. */
const waitMs = 300
/** Events invalidate the cached state earlier on any change. */
const stateAgeMsMax = 60_000
const batchLength = 64
/** A pass over all volumes is followed by a pause this many times as long. */
const passPauseFactor = 20
const statesWorstFirst = ['blocked', 'empty', 'degraded', 'ok']
const collator = new Intl.Collator('en', { numeric: true })

/** The search service. */
export class VolumeSearch {
  readonly #cluster: ClusterPort
  readonly #init: VolumeSearchInit
  readonly #usage = new Map<number, { used: Used | undefined; atMs: number }>()
  /** The volumes in the order of their names. */
  #sorted: { volumes: readonly VolumeRecord[]; byName: VolumeRecord[] } | undefined
  #pass: Promise<void> | undefined
  #nextPassMs = 0

  constructor(cluster: ClusterPort, init: VolumeSearchInit) {
    this.#cluster = cluster
    this.#init = init
  }

  /** Returns the page, the number of matches, and how many of them have never been measured. */
  async find(query: SearchQuery) {
    const state = await this.#cluster.state(stateAgeMsMax)
    const matches = this.#matches(state, query)
    const isInUse = matches.some(({ record }) => record.attachments.length > 0)
    const [stats] = await Promise.all([
      isInUse ? this.#init.recentIo() : null,
      query.sort === 'used' && this.#briefly(this.#measureAll(state)),
    ])
    const io = new Map(stats?.volumes.map(one => [one.name, one]))
    const rows = matches.map(entry => ({ entry, row: this.#rowOf(entry, io) }))
    const sign = query.descending ? -1 : 1
    if (query.sort !== 'name')
      rows.sort((a, b) => sign * (keyOf(a.row, query) - keyOf(b.row, query)))
    else if (query.descending) rows.reverse()
    const page = rows.slice(query.offset, query.offset + query.limit).map(one => one.entry)
    const records = page.map(one => one.record)
    await this.#briefly(this.#measure(state, records))
    const isUnmeasured = ({ record }: Entry) => hasData(record) && !this.#usage.has(record.id)
    return {
      matches: matches.length,
      unmeasured: matches.filter(isUnmeasured).length,
      volumes: page.map(entry => this.#rowOf(entry, io)),
    }
  }

  #matches(state: ClusterState, { match, deleted, parent }: SearchQuery): Entry[] {
    if (this.#sorted?.volumes !== state.volumes) {
      const byName = state.volumes.toSorted((a, b) => collator.compare(a.name, b.name))
      this.#sorted = { volumes: state.volumes, byName }
    }
    const records = this.#sorted.byName.filter(one => (one.recycled !== null) === deleted)
    const views = volumeViews(state, this.#init.presenceOf, new Map(), records)
    const words = match.toLowerCase().split(/\s+/).filter(Boolean)
    const isMatch = ({ view }: Entry) =>
      (parent === undefined || view.parent?.snapshot === parent) &&
      words.every(word => searchText(view).includes(word))
    return records.map((record, i) => ({ record, view: views[i]! })).filter(isMatch)
  }

  #rowOf({ record, view }: Entry, io: Map<string, StatsView['volumes'][number]>): VolumeRow {
    const rates = io.get(view.name)
    return {
      name: view.name,
      state: view.state,
      size: view.size,
      used: this.#usage.get(view.id)?.used?.bytes ?? null,
      policy: view.policy,
      protected: view.protected,
      peers: view.attachments.map(one => one.peer),
      iops: rates ? Math.round(rates.read.iops + rates.write.iops) : null,
      throughput: rates ? rates.read.bytes_per_second + rates.write.bytes_per_second : null,
      deleted_ms: record.recycled?.deleted_ms ?? null,
      expires_ms: record.recycled?.expires_ms ?? null,
    }
  }

  /** Measures those of `volumes` whose usage is not current. */
  async #measure(state: ClusterState, volumes: readonly VolumeRecord[]): Promise<void> {
    const { clock, measure } = this.#init
    const atMs = clock.monotonicMs()
    const isDue = ({ id }: VolumeRecord) =>
      atMs - (this.#usage.get(id)?.atMs ?? -Infinity) > usageMs
    const due = volumes.filter(one => hasData(one) && isDue(one))
    // Concurrent requests must not repeat the measurement.
    for (const { id } of due) this.#usage.set(id, { used: this.#usage.get(id)?.used, atMs })
    for (const [id, used] of await measure(state, due)) this.#usage.set(id, { used, atMs })
  }

  #measureAll(state: ClusterState): Promise<void> {
    const { clock } = this.#init
    const startMs = clock.monotonicMs()
    const run = async () => {
      const ids = new Set(state.volumes.map(one => one.id))
      for (const id of this.#usage.keys()) if (!ids.has(id)) this.#usage.delete(id)
      for (let first = 0; first < state.volumes.length; first += batchLength)
        await this.#measure(state, state.volumes.slice(first, first + batchLength))
    }
    if (this.#pass || startMs < this.#nextPassMs) return Promise.resolve()
    this.#pass = run().finally(() => {
      this.#pass = undefined
      this.#nextPassMs = clock.monotonicMs() + passPauseFactor * (clock.monotonicMs() - startMs)
    })
    return this.#pass
  }

  #briefly(work: Promise<void>): Promise<void> {
    return new Promise((resolve, reject) => {
      const cancel = this.#init.clock.after(waitMs, resolve)
      work.then(resolve, reject).finally(cancel)
    })
  }
}

function searchText({ name, policy, state, attachments, parent, labels }: VolumeView): string {
  const pairs = Object.entries(labels).map(pair => pair.join('='))
  const words = [
    name,
    policy,
    state,
    parent?.snapshot,
    ...attachments.map(one => one.peer),
    ...pairs,
  ]
  return words.join(' ').toLowerCase()
}

/** An unknown value sorts below zero. */
function keyOf(row: VolumeRow, { sort }: SearchQuery): number {
  if (sort === 'state') return statesWorstFirst.indexOf(row.state) >>> 0
  if (sort === 'deleted') return row.deleted_ms ?? -1
  return sort === 'name' ? 0 : (row[sort] ?? -1)
}
