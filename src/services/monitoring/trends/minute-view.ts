// Presents a recorded minute to one caller, as `shoal top --at` and the console show it. It decides what a
// token with a prefix may see of the past. It performs no I/O; `Trends` reads the minutes.
import type { Static } from 'typebox'
import { formatDelayCause } from '../../../common/text/delay.ts'
import type { ClusterState } from '../../../data/state.ts'
import { projectKey, projects } from '../../../state/documents/projects.ts'
import { eventsWithin, withNamedSubjects } from '../../cluster/event-subjects.ts'
import { sum } from '../../cluster/stats/activity.ts'
import { type Delay, delayOf } from '../../cluster/stats/delay.ts'
import type { Io, StatsView } from '../../cluster/stats/stats-view.ts'
import { foreignTo, withoutForeign } from './ownership.ts'
import {
  type Details,
  type Figures,
  figuresOf,
  findFigures,
  keyOf,
  mergeFigures,
  minuteMs,
  type Period,
  peakUs,
  projectSubject,
  type Subject,
} from './period.ts'
import type { MinuteSchema, VerdictSchema } from './schemas.ts'
import { verdictOf } from './verdict.ts'
import { type Naming, wordingOf } from './verdict-text.ts'

/** One minute of the past. Its rates are means, and its latencies those of the slowest 10 s. */
export type MinuteView = Static<typeof MinuteSchema>
/** Whether the storage has slowed a volume, and why. */
export type VerdictView = Static<typeof VerdictSchema>

/** The most volumes that are judged if the caller names none. */
const judgedMax = 10
const neighboursShown = 5
const slowestShown = 5

/** A minute as one caller sees it. Objects have their present names, or else their last ones. */
export class MinutePresenter {
  readonly #state: ClusterState
  readonly #minute: Period
  readonly #focus: Subject
  readonly #prefix: string | null
  readonly #isForeign: (figures: Figures) => boolean
  readonly #names: Naming
  /** The volumes that the caller may see. */
  readonly #volumes: Figures[]

  /** `focus` is the cluster, or the volume, peer or disk that the caller asks about. */
  constructor(state: ClusterState, minute: Period, focus: Subject, prefix: string | null) {
    this.#state = state
    this.#minute = minute
    this.#focus = focus
    this.#prefix = prefix
    this.#isForeign = foreignTo(state, prefix)
    this.#names = namingOf(state, minute, prefix, this.#isForeign)
    this.#volumes = this.#ofKind('volume').filter(one => this.#names.volume(one.id) !== undefined)
  }

  /** Returns the IDs of the volumes that get a verdict: the slowest of those that the focus concerns. */
  judged(): number[] {
    const { kind, id } = this.#focus
    if (kind === 'volume') return [Number(id)]
    const hasProblem = (one: Figures) => Number(one.stalled_s + one.errors > 0)
    const worstUs = (one: Figures) => Math.max(peakUs(one), one.longest_us / 8)
    return this.#concerned()
      .sort((a, b) => hasProblem(b) - hasProblem(a) || worstUs(b) - worstUs(a))
      .slice(0, judgedMax)
      .map(one => Number(one.id))
  }

  /** Returns the view. `compared` has the `comparedSubjects` of the judged volumes. */
  view(compared: readonly Period[], requestedTasks: Details['tasks']): MinuteView {
    const { time_ms, seconds, details } = this.#minute
    const readable = compared.map(one => withoutForeign(one, this.#isForeign))
    const verdicts = this.judged().map(id => this.#noVerdict(id) ?? this.#verdict(readable, id))
    const tasks = [...(this.#prefix === null ? (details?.tasks ?? []) : []), ...requestedTasks]
    const events = details?.events ?? []
    const visible = this.#prefix === null ? events : eventsWithin(this.#prefix, this.#state, events)
    return {
      time_ms,
      seconds: Math.round(seconds),
      stats: this.#stats(),
      verdicts,
      slowest: this.#slowest(),
      tasks: [...Map.groupBy(tasks, one => one.id).values()].map(same => same[0]!),
      events: withNamedSubjects(this.#state, visible),
    }
  }

  #concerned(): Figures[] {
    const { kind, id } = this.#focus
    if (kind === 'cluster') return [...this.#volumes]
    if (kind === 'volume') return this.#volumes.filter(one => one.id === id)
    const isInFocus = (disk: Figures) => (kind === 'disk' ? disk.id : disk.peer) === id
    const disks = new Set(this.#ofKind('disk').flatMap(one => (isInFocus(one) ? one.id : [])))
    return this.#volumes.filter(one => disks.has(one.disk) || (kind === 'peer' && one.peer === id))
  }

  /** Returns the answer for a volume that did not exist in this minute, or was not the caller's. */
  #noVerdict(id: number): VerdictView | null {
    const volume = this.#state.volumes.find(one => one.id === id)
    if (!volume) return null
    const own = findFigures(this.#minute, { kind: 'volume', id })
    const isAbsent = own
      ? this.#isForeign(own)
      : volume.created_ms >= this.#minute.time_ms + minuteMs
    if (!isAbsent) return null
    const why = own
      ? `${volume.name} had another owner or name then`
      : `the present ${volume.name} was created later`
    return {
      volume: volume.name,
      cause: 'unknown',
      summary: `The recording cannot tell: ${why}.`,
      next: null,
      mean_us: null,
      usual_us: null,
      delay: null,
      neighbours: [],
      nearby_ms: null,
    }
  }

  #verdict(compared: readonly Period[], id: number): VerdictView {
    const verdict = verdictOf(this.#minute, compared, id)
    const volume = this.#names.volume(id)!
    const { summary, next } = wordingOf(verdict, volume, this.#minute, this.#names)
    const neighbours = verdict.neighbours.flatMap(({ figures, usualIops }) => {
      const name = this.#names.volume(figures.id)
      if (name === undefined) return []
      return {
        name,
        iops: this.#rate(figures.read_ops + figures.write_ops),
        usual_iops: usualIops && Math.round(10 * usualIops) / 10,
        bytes_per_second: Math.round(this.#rate(figures.read_bytes + figures.write_bytes)),
      }
    })
    // The other steps need the rights of an operator of the whole cluster.
    const mayAct = this.#prefix === null || verdict.cause === 'load' || verdict.cause === 'limit'
    return {
      volume,
      cause: verdict.cause,
      summary,
      next: mayAct ? next : null,
      mean_us: verdict.meanUs,
      usual_us: verdict.usualUs,
      delay: verdict.own ? this.#delay(verdict.own) : null,
      neighbours: neighbours.slice(0, neighboursShown),
      nearby_ms: verdict.nearbyMs,
    }
  }

  #stats(): StatsView {
    const isScoped = this.#prefix !== null
    const cluster: Subject = { kind: 'cluster', id: 0 }
    const total = isScoped ? totalOf(this.#volumes) : findFigures(this.#minute, cluster)
    const disks = isScoped ? [] : this.#ofKind('disk')
    const disksByPeer = Map.groupBy(disks, one => one.peer)
    const volumesByPeer = Map.groupBy(this.#volumes, one => one.peer)
    const listed = this.#focus.kind === 'cluster' ? this.#volumes : this.#concerned()
    return {
      total: this.#io(total ?? figuresOf(cluster)),
      volumes: listed.map(one => ({
        name: this.#names.volume(one.id)!,
        peer: this.#names.peer(one.peer),
        ...this.#io(one),
        delay: this.#delay(one),
      })),
      projects: this.#projects(),
      peers: this.#ofKind('peer').map(peer => {
        const id = Number(peer.id)
        const own = isScoped ? totalOf(volumesByPeer.get(id) ?? []) : peer
        const written = sum(disksByPeer.get(id)?.map(one => one.write_bytes) ?? [])
        const disk_write_bytes_per_second = Math.round(this.#rate(written))
        const name = this.#names.peer(id)
        return { name, volumes: own.volumes, ...this.#io(own), disk_write_bytes_per_second }
      }),
      disks: disks.map(one => ({
        id: Number(one.id),
        peer: this.#names.peer(one.peer),
        write_bytes_per_second: Math.round(this.#rate(one.write_bytes)),
        commits_per_second: this.#rate(one.write_ops),
        queued: one.in_flight,
        read_us: one.read_peak_us || null,
        write_us: one.write_peak_us || null,
      })),
      unreported: this.#minute.details?.unreported ?? [],
    }
  }

  #projects(): StatsView['projects'] {
    const all = [...projects.all(this.#state).values()]
    const present = new Map(all.map(one => [projectSubject(projectKey(one)).id, one]))
    return this.#ofKind('project').flatMap(one => {
      const project = present.get(one.id)
      // A prefix within a project must not reveal the rest of that project.
      if (this.#prefix !== null && !project?.prefix.startsWith(this.#prefix)) return []
      const name = project?.name ?? this.#minute.names?.[keyOf(one)] ?? 'unknown'
      return { name, volumes: one.volumes, ...this.#io(one) }
    })
  }

  #slowest(): MinuteView['slowest'] {
    const concerned = new Set(this.#concerned().map(one => one.id))
    const own = this.#minute.details?.slowest.filter(one => concerned.has(one.volume)) ?? []
    return own.slice(0, slowestShown).map(request => {
      const { op, length, total_us, throttled_us, queued_us, waited_disk, waited_us } = request
      const members_us = Math.max(waited_us, total_us - throttled_us - queued_us)
      const awaited_us = waited_disk === null ? {} : { [waited_disk]: waited_us }
      const stages = { ops: 1, throttled_us, queued_us: total_us - throttled_us - members_us }
      const delay = delayOf({ ...stages, members_us, awaited_us }, this.#names.peerOfDisk)!
      const volume = this.#names.volume(request.volume)!
      return { volume, op, length, total_us, waited_for: formatDelayCause(delay) }
    })
  }

  #delay({ limit_us, queue_us, disks_us, disk, disk_percent }: Figures): Delay | null {
    if (limit_us + queue_us + disks_us === 0) return null
    const stages = { ops: 1, throttled_us: limit_us, queued_us: queue_us, members_us: disks_us }
    const awaited_us = { [disk]: (disks_us * disk_percent) / 100 }
    return delayOf({ ...stages, awaited_us }, this.#names.peerOfDisk)
  }

  #io(figures: Figures): Io {
    const rateOf = (kind: 'read' | 'write') => ({
      iops: this.#rate(figures[`${kind}_ops`]),
      bytes_per_second: Math.round(this.#rate(figures[`${kind}_bytes`])),
      mean_us: figures[`${kind}_mean_us`] || null,
      p99_us: figures[`${kind}_peak_us`] || null,
    })
    const errors_per_second = this.#rate(figures.errors)
    return {
      read: rateOf('read'),
      write: rateOf('write'),
      errors_per_second,
      in_flight: figures.in_flight,
    }
  }

  #rate(amount: number): number {
    return Math.round((10 * amount) / this.#minute.seconds) / 10
  }

  #ofKind(kind: Subject['kind']): Figures[] {
    return this.#minute.figures.filter(one => one.kind === kind)
  }
}

/** Adds up volumes. The peak is that of the slowest one, because percentiles cannot be added. */
function totalOf(volumes: readonly Figures[]): Figures {
  const total = volumes.reduce(mergeFigures, figuresOf({ kind: 'cluster', id: 0 }))
  return { ...total, volumes: volumes.length, in_flight: sum(volumes.map(one => one.in_flight)) }
}

/**
 * A token with a prefix sees the volumes that have that prefix now, and were in no other project then. A
 * recorded name proves nothing, because another customer may have had the prefix.
 */
function namingOf(
  state: ClusterState,
  minute: Period,
  prefix: string | null,
  isForeign: (figures: Figures) => boolean,
): Naming {
  const foreign = new Set(minute.figures.filter(isForeign).map(one => one.id))
  const volumes = new Map([...state.volumes, ...state.readers].map(one => [one.id, one.name]))
  const peers = new Map(state.peers.map(one => [one.id, one.name]))
  const owners = new Map<Figures['id'], number>(state.disks.map(one => [one.id, one.peer]))
  for (const one of minute.figures) if (one.kind === 'disk') owners.set(one.id, one.peer)
  const recorded = (subject: Subject) => minute.names?.[keyOf(subject)] ?? keyOf(subject)
  const peer = (id: number) => peers.get(id) ?? recorded({ kind: 'peer', id })
  return {
    volume: id => {
      const name = volumes.get(Number(id))
      if (prefix !== null) return name?.startsWith(prefix) && !foreign.has(id) ? name : undefined
      return name ?? `${recorded({ kind: 'volume', id })}~${id}`
    },
    peer,
    peerOfDisk: id => (owners.has(id) ? peer(owners.get(id)!) : 'an unknown peer'),
  }
}
