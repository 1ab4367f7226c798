// Health findings that compare what the volumes are owed with their schedules and their copies. The failures
// and delays of the backup jobs themselves are in `backups/health.ts`.

import type { Finding } from '../../../common/finding.ts'
import type { ClusterState } from '../../../data/state.ts'
import { projectLookup } from '../../../state/documents/projects.ts'
import { volumeWithId } from '../../../state/lookups.ts'
import { coverageOf } from '../../../state/schedules/coverage.ts'
import {
  copiesOf,
  type Obligation,
  obligationsAt,
  volumeNameOf,
} from '../../../state/schedules/obligations.ts'
import {
  concernedVolumes,
  type NamedSchedule,
  namedSchedules,
  scheduleKey,
  scheduleProgress,
  schedulesOf,
  selects,
  skippedVolumes,
} from '../../../state/schedules/records.ts'
import type { HealthSource } from '../../cluster/health-source.ts'
import { snapshotBudgetFindings } from './snapshot-budget.ts'

/** The health check that reports problems of schedules. */
export const scheduleHealth: HealthSource = ({ state, nowMs }) => [
  ...scheduleFindings(state, nowMs),
  ...snapshotBudgetFindings(state),
  ...skipFindings(state),
]

/**
 * Returns the health findings about schedules at the cluster time `nowMs`. All affected volumes
 * share one finding for each code.
 */
export function scheduleFindings(state: ClusterState, nowMs: number): Finding[] {
  const owed = obligationsAt(state, nowMs)
  const concerned = concernedVolumes(state, new Set(owed.keys()))
  const all = coverageOf(state, nowMs, owed, concerned).flatMap(({ volume, protections }) =>
    protections.filter(one => !one.isJobFailure).map(one => ({ ...one, volume: volume.name })),
  )
  const problems = 'shoal schedule list --problems'
  const finding = (
    { code }: { code: string },
    [first, ...others]: typeof all,
    next = problems,
  ): Finding[] => {
    if (!first) return []
    const message = `the schedule "${first.name}" of ${first.volume} is ${first.state}: ${first.why}`
    return [{ health: 'warn', code, message: message + andMore(others), next }]
  }
  const inState = (wanted: string) => all.filter(one => one.state === wanted)
  const late = (kind: string) => inState('overdue').filter(one => one.kind === kind)
  const lost = inState('lost')
  const repair =
    lost[0]?.kind === 'mirror'
      ? 'mirror it as often as before'
      : 'give it its label or its schedule back'
  const release = `${repair}; or, to accept the loss: shoal schedule release ${lost[0]?.volume}`
  return [
    ...finding({ code: 'protection_lost' }, lost, release),
    ...shorteningFindings(state, owed),
    ...namedSchedules(state).flatMap(one => selectorFindings(state, one)),
    ...finding({ code: 'schedule_failed' }, inState('failing')),
    ...unfrozenFindings(state),
    ...finding({ code: 'snapshot_late' }, late('snapshot')),
    ...finding({ code: 'backup_late' }, late('backup')),
    ...finding({ code: 'mirror_late' }, late('mirror')),
  ]
}

function andMore(others: readonly unknown[]): string {
  return others.length > 0 ? `; and ${others.length} more` : ''
}

/** Reports the schedules whose latest snapshots are only crash-consistent, although they should freeze. */
function unfrozenFindings(state: ClusterState): Finding[] {
  const freezing = namedSchedules(state).filter(one => one.freeze)
  const [first, ...others] = freezing.flatMap(schedule =>
    (scheduleProgress.get(state, scheduleKey(schedule))?.unfrozen ?? []).flatMap(one => {
      const volume = one.volume === null ? null : volumeWithId(state, one.volume)
      if (volume !== null && !(volume && selects(state, schedule, volume))) return []
      return `the schedule "${schedule.name}" could not freeze ${volume?.name ?? 'its group'}: ${one.message}`
    }),
  )
  if (first === undefined) return []
  const next = 'remove the cause, or add the schedule again without --freeze'
  return [{ health: 'warn', code: 'schedule_not_frozen', message: first + andMore(others), next }]
}

function shorteningFindings(state: ClusterState, owed: Map<number, Obligation>): Finding[] {
  const all = [...owed].flatMap(([id, obligation]) =>
    obligation.terms
      .filter(one => one.state === 'shortened')
      .map(term => ({ name: volumeNameOf(state, id, obligation), term })),
  )
  const [first, ...others] = all.sort((one, other) => one.term.until_ms! - other.term.until_ms!)
  if (!first) return []
  const { name, term } = first
  const time = new Date(term.until_ms!).toISOString().replace(/\.\d+Z$/, 'Z')
  const isRemoved =
    term.target !== null && state.sites.targets.every(one => one.name !== term.target)
  if (isRemoved && term.lock_ms !== null) {
    const message = `backup target ${term.target} was removed, so nothing extends the locks of the backups of ${name}`
    const next = `if that is not intended, check "shoal history" and add the target again; otherwise this warning ends at ${time}`
    return [
      { health: 'warn', code: 'protection_shortened', message: message + andMore(others), next },
    ]
  }
  const message = `from ${time} on, the ${copiesOf(term)} of ${name} are kept or locked for a shorter time`
  const accept =
    term.lock_ms === null
      ? `to apply it now: shoal schedule release ${name}`
      : 'otherwise wait, because a lock protects them'
  const next = `if that is not intended, check "shoal history" and set the earlier values again; ${accept}`
  return [
    { health: 'warn', code: 'protection_shortened', message: message + andMore(others), next },
  ]
}

/**
 * Reports a schedule whose policy or labels match nothing. No other finding shows that, because no
 * volume is affected.
 */
function selectorFindings(state: ClusterState, schedule: NamedSchedule): Finding[] {
  const { name, policy, labels } = schedule
  const lacksPolicy = policy !== null && !state.policies.some(one => one.name === policy)
  // A schedule of all volumes, or of a policy, cannot be misspelled.
  const isEmpty = labels.length > 0 && !state.volumes.some(one => selects(state, schedule, one))
  if (!lacksPolicy && !isEmpty) return []
  const what = lacksPolicy ? `policy ${policy}, which does not exist` : 'no volume'
  const message = `the schedule "${name}" selects ${what}`
  const next = `correct its selector or the labels of the volumes, or remove it: shoal schedule remove ${name}`
  return [{ health: 'warn', code: 'schedule_failed', message, next }]
}

/**
 * Reports a volume without any backup schedule that one passes over, because it belongs to a tenant. The
 * operator ends the warning by saying whether that schedule is meant for the projects.
 */
function skipFindings(state: ClusterState): Finding[] {
  const undecided = namedSchedules(state).filter(
    one => one.target !== null && one.all_projects === undefined,
  )
  const [first, ...others] = undecided.flatMap(schedule =>
    skippedVolumes(state, schedule)
      .filter(volume => schedulesOf(state, volume).every(one => one.target === null))
      .map(volume => ({ schedule, volume: volume.name })),
  )
  if (!first) return []
  const { schedule, volume } = first
  const project = projectLookup(state)(volume)?.name
  const owner = project ? `project ${project}` : 'a token with a prefix'
  const remedy = schedule.group
    ? `add such a schedule with --project ${project ?? 'NAME'}`
    : 'add the schedule again with --all-projects'
  return [
    {
      health: 'warn',
      code: 'schedule_skips_volume',
      message: `${volume} is not backed up: the schedule "${schedule.name}" skips it, because it belongs to ${owner}${andMore(others)}`,
      next: `${remedy}; or, to accept that, add it again with --no-all-projects`,
    },
  ]
}
