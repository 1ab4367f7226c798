// The four test tiers and the rules that assign tests to them. long-catalog.ts lists the tests
// of the last two.

const tiers = ['fast', 'standard', 'gate', 'long'] as const

/** `npm run test:fast`, `npm test`, `npm run test:gate` or the full run, `npm run test:long`. */
export type Tier = (typeof tiers)[number]

/** Whether a run of tier `running` includes the tests of tier `other`. */
export function includesTier(running: Tier, other: Tier): boolean {
  return tiers.indexOf(running) >= tiers.indexOf(other)
}

/** Whether this test file is too slow for `npm test`. */
export function isLongFile(path: string): boolean {
  return /\.(long|timed)\.test\.ts$/.test(path)
}

/** Crates that the fast tier builds and lints, but does not test. */
const slowCrates = ['sim']

/** Crates whose tests take long and read no real clock, so that their speed cannot affect them. */
const simulatedCrates = ['meta', 'sim', 'state', 'store']

/** Whether a crate's tests run beside the later stages of `npm test`. */
export function runsInBackground(crate: string): boolean {
  return simulatedCrates.includes(crate)
}

/**
 * The Rust tests that are too slow for the fast tier, by crate. Each key is a substring of test
 * paths, and its value is the shortest tier that runs those tests.
 */
const slowRustTests: Record<string, Record<string, Tier>> = {
  meta: {
    'raft::tests::chaos': 'standard',
    chaos_never_lets_two_heads_serve_reads: 'standard',
    random_restarts_and_lost_logs: 'standard',
    mixed_versions: 'standard',
    'raft::tests::churn': 'gate',
    'service::tests::transitions': 'gate',
    each_mutant_of_the_levels_is_detected: 'gate',
    with_500_peers: 'long',
    among_1000_peers: 'long',
  },
  nbd: { a_hundred_thousand_hostile_streams: 'long' },
  runtime: {
    a_connection_stays_usable_after_a_multi_frame_reply: 'standard',
    an_oversized_reply_becomes_an_error: 'gate',
    long_messages_are_split_into_frames: 'gate',
    no_hole_zeros_are_written_in_pieces: 'gate',
  },
  sim: {
    the_other_mutants_are_detected: 'gate',
    each_mutant_is_detected_within_a_thousand_seeds: 'long',
    the_same_seeds_pass_without_mutants: 'gate',
    // The seeds with the liveness check have these workloads too.
    seeds_with_snapshots_pass: 'gate',
    seeds_with_shared_volumes_pass: 'gate',
    seeds_with_erasure_coding_pass: 'gate',
    volumes_are_linearizable_while_they_are_restored: 'gate',
  },
  state: { 'properties::': 'standard', 'random_sequences::': 'standard' },
  store: {
    random_crashes: 'standard',
    'random_crashes::catches_recovery_without_sync': 'gate',
    'random_crashes::catches_packing_under_an_overwrite': 'gate',
    'random_crashes::every_crash_state_of_packing': 'gate',
    near_full: 'standard',
    random_ops: 'standard',
  },
}

/**
 * Returns the arguments that restrict a crate's test programs to `tier`, or null if the tier has
 * none of the crate's tests.
 */
export function rustTestArgs(tier: Tier, crate: string): string[] | null {
  if (tier === 'fast' && slowCrates.includes(crate)) return null
  return Object.entries(slowRustTests[crate] ?? {})
    .filter(([, shortest]) => !includesTier(tier, shortest))
    .flatMap(([pattern]) => ['--skip', pattern])
}
