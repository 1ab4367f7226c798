// Selects one sorted page of the volumes with their used space and current I/O, for the console. It
// owns the cached usage, because measuring thousands of volumes takes longer than a request may.

import type { Clock } from '../../common/clock.ts'
import { stateAgeMsMax } from '../../common/loop.ts'
import type { ClusterPort } from '../../data/cluster-port.ts'
import {
  type ClusterState,
  hasData,
  peerName,
  policyName,
  type VolumeRecord,
} from '../../data/state.ts'
import { fullName, parentOf } from '../../state/lookups.ts'
import type { Used } from '../cluster/capacity/used-space.ts'
import type { StatsView } from '../cluster/stats/stats-view.ts'
import type { PresenceOf } from '../cluster/views.ts'
import type { MeasureVolumes } from './usage.ts'
import { type ReadFills, type StateOf, type VolumeView, volumeStates } from './volume-view.ts'

/** The columns by which the volumes can be sorted. */
export const sortKeys = [
  'name',
  'state',
  'size',
  'used',
  'iops',
  'throughput',
  'p99_us',
  'deleted',
] as const

/** Selects `limit` volumes after the first `offset`. */
export interface SearchQuery {
  /** Words that must all occur in the name, policy, state, peers, parent or `KEY=VALUE` labels. */
  match: string
  /** Search the recycle bin instead of the other volumes. */
  deleted: boolean
  /** Selects only the clones of this `VOLUME@SNAPSHOT`. */
  parent?: string
  sort: (typeof sortKeys)[number]
  descending: boolean
  offset: number
  limit: number
}

/** One line of the result. Sizes are bytes, and the I/O is null unless the volume is in use. */
export interface VolumeRow
  extends Pick<
    VolumeView,
    'name' | 'state' | 'size' | 'used' | 'used_is_estimate' | 'fill' | 'policy'
  > {
  id: number
  protected: boolean
  peers: string[]
  iops: number | null
  throughput: number | null
  /** The 99th percentile of the latency of reads or of writes, whichever is higher. */
  p99_us: number | null
  deleted_ms: number | null
  expires_ms: number | null
}

/** Dependencies of `VolumeSearch`. */
export interface VolumeSearchInit {
  clock: Clock
  presenceOf: PresenceOf
  measure: MeasureVolumes
  readFills: ReadFills
  recentIo: () => Promise<StatsView>
}

/** How long the usage of a volume on the page counts as current. */
const usageMs = 10_000
/** How long a request waits for measurements. Later ones appear in the next reply. */
const waitMs = 300
const batchLength = 64
/** The pause after measuring all volumes, as a multiple of the time that this took. */
const passPauseFactor = 20
/** The place of each state in a sorted list, worst first. Its type makes a new state get one. */
const stateRanks: Record<VolumeView['state'], number> = {
  blocked: 0,
  empty: 1,
  incomplete: 2,
  degraded: 3,
  unknown: 4,
  ok: 5,
  deleted: 6,
  deleting: 7,
  retained: 8,
}
const collator = new Intl.Collator('en', { numeric: true })

/** The service that searches, sorts and pages the volumes for the web console. */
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
    const stateOf = volumeStates(state, this.#init.presenceOf)
    const matches = this.#matches(state, stateOf, query)
    const isInUse = matches.some(one => one.attachments.length > 0)
    const [stats] = await Promise.all([
      isInUse ? this.#init.recentIo() : null,
      query.sort === 'used' && this.#briefly(this.#measureAll(state)),
    ])
    const io = new Map(stats?.volumes.map(one => [one.name, one]))
    const rowOf = (record: VolumeRecord) => this.#rowOf(state, record, stateOf(record), io)
    const page = inOrder(matches, query, rowOf).slice(query.offset, query.offset + query.limit)
    await this.#briefly(this.#measure(state, page))
    const fillOf = this.#init.readFills()
    return {
      matches: matches.length,
      unmeasured: matches.filter(one => hasData(one) && !this.#usage.has(one.id)).length,
      volumes: page.map((one): VolumeRow => ({ ...rowOf(one), fill: fillOf(one) })),
    }
  }

  /** Returns the matching volumes by name. It builds no `VolumeView`, which takes 0.1 s for 10,000. */
  #matches(state: ClusterState, stateOf: StateOf, { match, deleted, parent }: SearchQuery) {
    if (this.#sorted?.volumes !== state.volumes) {
      const byName = state.volumes.toSorted((a, b) => collator.compare(a.name, b.name))
      this.#sorted = { volumes: state.volumes, byName }
    }
    const words = match.toLowerCase().split(/\s+/).filter(Boolean)
    const hasWords = (record: VolumeRecord) => {
      const text = searchText(state, record, stateOf(record))
      return words.every(word => text.includes(word))
    }
    return this.#sorted.byName.filter(
      one =>
        (one.recycled !== null) === deleted &&
        (parent === undefined || parentName(state, one) === parent) &&
        (words.length === 0 || hasWords(one)),
    )
  }

  #rowOf(
    cluster: ClusterState,
    record: VolumeRecord,
    state: VolumeView['state'],
    io: Map<string, StatsView['volumes'][number]>,
  ): VolumeRow {
    const rates = io.get(record.name)
    const latencies = [rates?.read.p99_us, rates?.write.p99_us].flatMap(one => one ?? [])
    const used = this.#usage.get(record.id)?.used
    return {
      id: record.id,
      name: record.name,
      state,
      size: record.size_bytes,
      used: used?.bytes ?? null,
      used_is_estimate: used?.isEstimate ?? false,
      policy: policyName(cluster, record.policy),
      protected: record.protected,
      peers: peersOf(cluster, record),
      iops: rates ? Math.round(rates.read.iops + rates.write.iops) : null,
      throughput: rates ? rates.read.bytes_per_second + rates.write.bytes_per_second : null,
      p99_us: latencies.length > 0 ? Math.max(...latencies) : null,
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

function peersOf(cluster: ClusterState, { attachments }: VolumeRecord): string[] {
  return attachments.map(one => peerName(cluster, one.peer))
}

function parentName(cluster: ClusterState, record: VolumeRecord): string | null {
  const parent = parentOf(cluster, record)
  return parent && fullName(parent)
}

function searchText(cluster: ClusterState, record: VolumeRecord, state: string): string {
  const words = [
    record.name,
    policyName(cluster, record.policy),
    state,
    parentName(cluster, record),
    ...peersOf(cluster, record),
    ...Object.entries(record.labels).map(pair => pair.join('=')),
  ]
  return words.join(' ').toLowerCase()
}

/** Sorts volumes that are in the order of their names, which then breaks the ties. */
function inOrder(
  byName: VolumeRecord[],
  { sort, descending }: SearchQuery,
  rowOf: (record: VolumeRecord) => VolumeRow,
): VolumeRecord[] {
  if (sort === 'name') return descending ? byName.toReversed() : byName
  const sign = descending ? -1 : 1
  const keyed = byName.map(record => ({ record, key: sign * keyOf(rowOf(record), sort) }))
  return keyed.sort((a, b) => a.key - b.key).map(one => one.record)
}

/** Returns the number by which a row is sorted. An unknown value sorts below zero. */
function keyOf(row: VolumeRow, sort: Exclude<SearchQuery['sort'], 'name'>): number {
  if (sort === 'state') return stateRanks[row.state]
  return (sort === 'deleted' ? row.deleted_ms : row[sort]) ?? -1
}
