// Decides what a seed simulates. Each seed has one workload and its own subset of the features, so that
// no kind of fault is always there to hide another.
import type { Mutant } from '../../src/common/mutants.ts'
import { Dice } from '../helpers/dice.ts'

/** What the operator does. */
export const workloads = [
  'backups',
  'snapshots',
  'mirrors',
  'shares',
  'services',
  'rebuild',
  'clones',
  'branches',
  'restores',
] as const
/** What else happens. See docs/internals/control-simulator.md. */
export const features = [
  'faults',
  'clocks',
  'hostile',
  'careless',
  'tenant',
  'chores',
  'losses',
] as const

export type WorkloadName = (typeof workloads)[number]
export type Feature = (typeof features)[number]

/** The options of a run. The same options and the same seed give the same trace. */
export interface Options {
  /**
   * Workloads to choose from, features that every seed has, and `no-FEATURE` for those that none has.
   * `only` leaves out all features that are not named, and `all` names every feature.
   */
  with: readonly string[]
  /** The number of rounds. About one interval of the schedules passes in each. */
  rounds: number
  mutant?: Mutant | undefined
}

/** What one seed simulates. */
export interface Plan {
  workload: WorkloadName
  features: ReadonlySet<Feature>
  rounds: number
  /** The interval of the schedules and mirrors; 0 if there are none. */
  periodMs: number
  startMs: number
}

/** The rounds of the seeds that `npm test` runs, and of a seed by default. */
export const rounds = { short: 2, usual: 12 }

const hourMs = 3_600_000
const usualWorkloads = [
  ...workloads.filter(one => !['rebuild', 'clones', 'branches', 'restores'].includes(one)),
  'backups' as const,
]
const rebuildShare = 0.05
/** The part of the seeds of `backups` that run `clones` instead. */
const clonesShare = 0.12
/** The part of the seeds of `snapshots` that run `branches` instead. */
const branchesShare = 0.25
/** The part of the other seeds of `backups` that run `restores` instead. It is too slow for short ones. */
const restoresShare = 0.12
const shares: Record<Feature, number> = {
  faults: 0.8,
  clocks: 0.3,
  hostile: 0.3,
  careless: 0.3,
  tenant: 0.15,
  chores: 0.15,
  losses: 0.3,
}

/** @throws Error for an unknown name in `options.with`. */
export function planOf(seed: number, options: Options): Plan {
  const known: string[] = [
    'all',
    'only',
    ...workloads,
    ...features,
    ...features.map(one => `no-${one}`),
  ]
  const unknown = options.with.find(name => !known.includes(name))
  if (unknown) throw new Error(`unknown name ${unknown}; choose from: ${known.join(', ')}`)
  const dice = new Dice(seed ^ 0x5bd1e995)
  const named = workloads.filter(one => options.with.includes(one))
  const has = (one: Feature) => {
    const isDrawn = dice.chance(shares[one]) && !options.with.includes('only')
    const isNamed = options.with.includes(one) || options.with.includes('all')
    return (isDrawn || isNamed) && !options.with.includes(`no-${one}`)
  }
  const drawn = dice.pick(named.length > 0 ? named : usualWorkloads)
  const periodMs = dice.pick([1, 24, 24, 7 * 24]) * hourMs
  // Newer features and workloads are drawn last, so that the recorded seeds keep their start.
  const first = features.slice(0, 5).filter(has)
  const startMs = Date.UTC(2030, 0, 1) + dice.below(365 * 24 * hourMs)
  const later = features.slice(5, 6).filter(has)
  const workload = named.length === 0 && dice.chance(rebuildShare) ? 'rebuild' : drawn
  const last = features.slice(6).filter(has)
  const isOfClones = named.length === 0 && workload === 'backups' && dice.chance(clonesShare)
  const isOfBranches = named.length === 0 && workload === 'snapshots' && dice.chance(branchesShare)
  const isOfRestores =
    named.length === 0 &&
    options.rounds > rounds.short &&
    workload === 'backups' &&
    dice.chance(restoresShare)
  const instead =
    (isOfClones && 'clones') || (isOfBranches && 'branches') || (isOfRestores && 'restores')
  return {
    workload: instead || workload,
    features: new Set([...first, ...later, ...last]),
    rounds: options.rounds,
    periodMs: ['shares', 'services'].includes(workload) ? 0 : periodMs,
    startMs,
  }
}
