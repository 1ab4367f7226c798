// The seed that detects each mutant of src/common/mutants.ts, and the check that it must break.
import type { Mutant as AnyMutant } from '../../src/common/mutants.ts'
import type { Options } from './plan.ts'
import { runSeed } from './run.ts'

/**
 * The mutants that the simulator detects. The tests of tasks, of gossip and of the evidence of a crash,
 * shown-objects.test.ts and hung-backup.long.test.ts, detect the others.
 */
export type Mutant = Exclude<
  AnyMutant,
  | `Task${string}`
  | `Gossip${string}`
  | `Evidence${string}`
  | 'ShownForgotten'
  | 'ManifestWrittenTwice'
>

interface Recorded {
  seed: number
  /** The value of `--with`, without `only`. */
  names: string
  rounds: number
  check: string
}

function row(seed: number, names: string, rounds: number, check: string): Recorded {
  return { seed, names, rounds, check }
}

/** The type makes a mutant without a seed an error. */
export const recordedSeeds: Record<Mutant, Recorded> = {
  RetentionByAge: row(18, 'backups', 3, 'retention'),
  ChainNamedByClock: row(9, 'backups,clocks', 4, 'order'),
  NewestByTime: row(13, 'backups,clocks', 3, 'order'),
  ChainExpiresWithFull: row(11, 'backups', 6, 'retention'),
  PinIgnored: row(5, 'backups', 7, 'retention'),
  LocksNotExtended: row(6, 'backups', 4, 'backup-unlocked'),
  BaseUnchecked: row(5, 'backups,hostile', 3, 'base-damaged'),
  BackupFailureUnreported: row(78, 'backups,faults', 4, 'backup-owed'),
  DamageOutlivesDeletion: row(5, 'backups,hostile', 2, 'advice'),
  FirstVersionOnly: row(2, 'backups,hostile', 3, 'unrestorable'),
  MarkerTrusted: row(3, 'backups,hostile', 3, 'unrestorable'),
  NewestOfAnyVolume: row(3, 'backups,careless', 3, 'name-reused'),
  LostTermsForgotten: row(21, 'backups,careless', 4, 'backup-owed'),
  FormerNamesForgotten: row(3, 'backups,careless', 5, 'backup-unlocked'),
  ShortensAtOnce: row(34, 'backups', 4, 'retention'),
  StepIgnored: row(22, 'snapshots,faults,clocks,tenant', 14, 'snapshot-owed'),
  RestoreKeepsOldData: row(67, 'backups', 4, 'restore-differs'),
  MirrorResumesLate: row(182, 'mirrors,faults', 3, 'copy-differs'),
  PointsExpireByAge: row(1, 'mirrors', 4, 'point-retention'),
  DivergedDataDeleted: row(4, 'mirrors', 3, 'diverged-lost'),
  ServesUnconfirmed: row(35, 'shares,faults', 3, 'hold-time'),
  DetachesWhileExposed: row(13, 'shares,faults', 3, 'clients-get-errors'),
  StartsAtFence: row(3, 'services,faults', 1, 'at-most-one'),
  RunsAfterFence: row(32, 'services,faults', 2, 'at-most-one'),
  NeverFences: row(7, 'services', 1, 'eventually-one'),
  OutlastsItsClaim: row(1, 'services,faults', 2, 'at-most-one'),
  RetriesAtOnce: row(2, 'services', 1, 'backs-off'),
  NeverRetries: row(2, 'services', 1, 'eventually-one'),
  ReferencesUnchecked: row(20, 'tenant', 3, 'references'),
  ReadsForgotten: row(7, 'snapshots,tenant', 3, 'project-limit'),
  RollbackIgnoresLaterBackups: row(40, 'backups', 6, 'restore-differs'),
  LimitPerVolume: row(1, 'rebuild', 1, 'limit'),
  LimitPerPeer: row(1, 'rebuild', 1, 'limit'),
  RebuildUnreported: row(8, 'rebuild', 1, 'rebuild-owed'),
  RebuildNotResumed: row(27, 'rebuild,faults', 1, 'rebuild-owed'),
  BackupIgnoresLoss: row(8, 'backups,losses', 3, 'backup-differs'),
  MirrorIgnoresLoss: row(2, 'mirrors,losses', 3, 'copy-differs'),
  CopyResumesAfterLoss: row(59, 'mirrors,losses', 3, 'copy-differs'),
  ManualBackupExpires: row(4, 'backups', 12, 'retention'),
  RehearsalTakesOver: row(1, 'rebuild', 3, 'rehearsal'),
  ImageDeleted: row(9, 'clones', 4, 'image-deleted'),
  ImageUnequal: row(5, 'clones', 4, 'backup-differs'),
  ImageLocksEnd: row(6, 'clones', 6, 'backup-unlocked'),
  CloneLosesSnapshots: row(1, 'branches', 8, 'clone-retention'),
  ClonesNeverExpire: row(2, 'branches', 2, 'expiry-owed'),
  ResetRepeats: row(1, 'branches', 2, 'reset-unasked'),
  ResetIgnoresGrant: row(1, 'branches', 8, 'tenant-escapes'),
  ResetLeavesServiceStopped: row(1, 'branches', 1, 'service-owed'),
  FillHandsOverRegion: row(8, 'restores', 3, 'fill-differs'),
  FillHandsOverDamage: row(5, 'restores', 3, 'fill-differs'),
  FillUndoesMember: row(5, 'restores', 3, 'restore-undone'),
}

/** A change of the product shifts the traces, so the seeds that follow a recorded one count too. */
const seedsPerMutantMax = 150

/** Returns the first seed from the recorded one on that breaks the check only with the mutant, or null. */
async function findDetection(mutant: Mutant): Promise<number | null> {
  const { seed: first, names, rounds, check } = recordedSeeds[mutant]
  const options = { with: [...names.split(','), 'only'], rounds }
  const breaks = async (seed: number, active?: Mutant) =>
    (await runSeed(seed, { ...options, mutant: active })).violation?.check === check
  for (let seed = first; seed < first + seedsPerMutantMax; seed++)
    if ((await breaks(seed, mutant)) && !(await breaks(seed))) return seed
  return null
}

/** Fails unless a seed detects the mutant. If that is not the recorded seed, it prints the new one. */
export async function expectDetection(mutant: Mutant): Promise<void> {
  const seed = await findDetection(mutant)
  if (seed === null) throw new Error('see docs/internals/control-simulator.md, "Mutants"')
  if (seed !== recordedSeeds[mutant].seed) console.log(`record the seed ${seed} for ${mutant}`)
}

/** Returns the command that prints the trace of a seed. */
export function commandLine(seed: number, options: Options): string {
  const names = options.with.length > 0 ? ` --with ${options.with.join(',')}` : ''
  return `scripts/control-sim --seed ${seed} --rounds ${options.rounds}${names}`
}
