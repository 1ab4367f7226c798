//! Runs regression seeds, a sample of other seeds, and determinism checks. Use
//! `scripts/sim --seeds A..B` to run more.

use std::ops::Range;
use std::process::Command;

use shoal_sim::report::Report;
use shoal_sim::{
    FIRST_ERASURE_SEED, FIRST_KEY_SEED, FIRST_LIVENESS_SEED, FIRST_OPTIONS_SEED,
    FIRST_PACKING_SEED, FIRST_QOS_SEED, FIRST_RECOVERY_SEED, FIRST_REVERSAL_SEED,
    FIRST_SHARED_SEED, FIRST_SNAPSHOT_SEED, FIRST_SPLIT_SEED, run, run_with_block_status,
};

/// The number of regression seeds that `npm test` runs. The long tier runs all of them.
const NEWEST_REGRESSION_SEEDS: usize = 10;

/// Seeds that once exposed a bug, in the product or in the simulator itself, oldest first.
const REGRESSION_SEEDS: [u64; 116] = [
    0,
    2,
    10,
    16,
    25,
    49,
    53,
    63,
    112,
    153,
    223,
    336,
    352,
    579,
    1000049,
    1000842,
    3004092,
    3101595,
    522134469853500,
    438996075939669,
    545111878475931,
    // A duplicate of a refused write found space, and its data was mistaken for the old content.
    56613602840730,
    // With the metadata service: a fenced device's head was never released; a failed resync was
    // restarted only once; a healthy voter was removed before one that had lost its log; the heads
    // of a peer's previous process stayed assigned to it while the next process ran.
    155,
    267,
    203,
    235,
    603,
    // A peer that was ahead of the voter it followed was sent the whole state in a tight loop.
    116,
    // The last of two voters requested the vote of the other, which had been removed.
    475,
    // A head with a newer view reported a rebuilding member as unfit, which evicted it from its
    // other PGs.
    18123,
    // After a late reply to a take or a lost release, a head's owner did not know that it owned it.
    6740,
    // A disk's return was reported only once, and the report was lost.
    1611,
    // A healthy voter that was down was removed before one that had lost its log.
    9204,
    // A removed learner trusted its last leader forever.
    6484,
    // An older image was trusted after many starts that the cluster had not recorded.
    1524,
    // A second pause ended before the first, which reordered the deferred events.
    387669112454245,
    // A joiner skipped a copy in favour of a live write, became in sync, and then had no space for
    // the write.
    2002970,
    // A head kept re-reading the only replica of a block while that disk was stalled.
    31102812,
    // A source listed a layer just before its volume was deleted, and the joiner received the list
    // much later.
    33007419,
    // The choice of a voter to follow and the search for the leader shared one counter, which
    // always skipped the same voter.
    34141934,
    // I/O submitted to a stalled disk waited for the stall's original end although the cluster was
    // healed.
    36217332,
    // A disk that restarted between purging a volume and the cluster forgetting it never forgot the
    // volume.
    49217110218075,
    // A disk that never had a deleted volume's layer forgot the deletion on restart, and copied the
    // layer from a source that still had it.
    123,
    // An older image held the batch that was in flight, so its log was as long as that of the next
    // run.
    44003743,
    // A joiner received a block as lost, and then ignored the write with its data as a duplicate.
    44039864,
    // After a recovery, a stale replica was reported for lost writes, because the survivor had
    // missed the last heads.
    3076,
    // After a recovery, a member was resynced from a stale replica, and its own newer versions hid
    // that.
    936708,
    // A blank disk that replaced a dead one accepted writes from a partitioned head.
    100429,
    // An eviction committed long after it was decided, and left a PG with only a disk that had
    // since died.
    102057,
    // The same older image as in 44003743, when the model store advanced its position by only one
    // per start.
    56006011,
    // A store started with a full log, appended nothing, and was rejected for announcing a known
    // position.
    57000059,
    // The simulator sent the last views directly to disks, so they kept the data of PGs that they
    // had left.
    57017939,
    // A disk was to be marked unfit after it had been removed.
    58003990,
    // The run ended while a store that had failed late was being reopened.
    60036948,
    // A peer was restored to before its first resync, and was never admitted to that PG again.
    1288,
    // A fenced head wrote to an evicted replica, and a recovery counted that replica as in sync
    // again.
    60045572,
    // A stalled disk was readmitted after the simulator had stopped waiting for it.
    60102660,
    // A member acknowledged a write and was found rolled back before the other member replied.
    60112507,
    // Of two requests to add the same disk, one was answered after the disk had been removed again.
    61009782,
    // A volume that was deleted during the idle period had not been forgotten yet at the final
    // check.
    61068692,
    // A new peer alternated state and lease requests so that it always requested the state from an
    // absent peer.
    61019254,
    // After a recovery, an emptied disk counted as in sync, and a returning replica kept stale
    // blocks that only it had.
    63072740,
    // A recovery trusted a replica that was evicted while one write to it was delayed and a later
    // one was not.
    63102628,
    // The survivor had missed a resize, so the replicas were not compared beyond the volume's old
    // end.
    64027428,
    // Each rejected take of a head was logged, and the state change made its peer retry
    // immediately.
    66013252,
    // A store opened under an old state served in a recovered cluster before it had reported its
    // replicas.
    66022884,
    // A disk had only the last head epoch of a deleted volume, and was never instructed to forget
    // it.
    70002636,
    // The lost voters granted a volume once more before any peer had learned of the recovery.
    71022833,
    // The fault atlas repaired a damaged store that turned out to belong to another disk.
    80035775,
    // A disk was added, removed, and added again by a proposal of a peer that had since crashed.
    80052118,
    // A source declared a block lost under a view from before another replica became in sync.
    80065432,
    // The operator took a disk out just when the only other replica had died undetected.
    82010038,
    // A takeover declared a block lost without its checksum, which overwrote the good replica on
    // its return.
    90075102,
    // A learner with an empty log did not persist the state it followed, and knew only a removed
    // peer after a restart.
    90095222,
    // A restored peer still held a deleted volume, so a good replica concluded that it had lost
    // writes.
    400001580,
    // A recovery did not adopt a missed layer, because an uncommitted command had used up its ID.
    1000300224,
    // A volume grew between the begin and the cut of a snapshot, whose layer then held blocks beyond
    // its size. A diff omitted them.
    1000405504,
    10000500014,
    10000600141,
    11000600020,
    12000700047,
    16000700010,
    16000700027,
    // The checker did not know a split that only the survivor of a recovery had logged.
    18_000_000_306,
    // A lost voter returned after a recovery, and served beside the recovered cluster.
    8_000_100_583,
    // A late disk's report adopted a layer that an earlier one had deleted.
    8_000_100_695,
    // A layer that was adopted under a pending snapshot hid the writes before its cut.
    8_000_202_307,
    // A watermark from before a recovery made a whole store unfit.
    8_000_202_455,
    // A conversion switched the volume between the creation of a head and its grant.
    FIRST_KEY_SEED + 30,
    // A restored store had the shards of the position that it held before a move.
    FIRST_OPTIONS_SEED + 1356,
    // A rekey waited for space on a full pool.
    FIRST_OPTIONS_SEED + 899,
    // A shard that a recovery had blocked was evicted, so no later report could unblock its PG.
    FIRST_OPTIONS_SEED + 15_308,
    // A view from before a recovery made a store repeat a split, and lists then omitted its blocks.
    FIRST_OPTIONS_SEED + 17_943,
    // A resync during the review of a recovery copied a volume that the operator then discarded.
    FIRST_OPTIONS_SEED + 2479,
    // A recovery blocked a PG, because a lost member may have held the newest shards.
    FIRST_OPTIONS_SEED + 16_252,
    // After a recovery, one of the last k shards turned out to be stale.
    FIRST_QOS_SEED + 5,
    // A parent that was purged from the recycle bin never merged its deleted snapshots.
    FIRST_QOS_SEED + 731,
    // A fenced attachment wrote to an evicted replica, and a recovery counted that replica as in sync.
    9700050535,
    // The former voters purged a volume after a second recovery had begun.
    9700051415,
    // The last replica crashed before it had recorded the end of its resync, and a recovery followed.
    9700056738,
    // A flatten wrote zeros to a lost block, in a row that extended beyond the lost range.
    19754000004,
    // The operator deleted a volume with a layer that the unfinished recovery had missed.
    16054000149,
    // The last row of a clone could not be written, because its parent had lost blocks beyond it.
    12054000151,
    // A late disk brought back a layer that had been adopted, merged and purged since a recovery.
    16054000329,
    // The oracle restarted a failed resync without backoff, so no comparison could complete.
    12055000215,
    // A recovery from an old state listed a merged layer again, and the next one did not.
    6055010042,
    // A lost voter returned, found a quorum, and evicted the replica that the recovery had chosen.
    6055010960,
    // The quorum survived a second loss, so the operator never finished the first recovery.
    6055011845,
    // A disk was removed while a repeated command to add it was still in flight.
    1055010650,
    // The former voters dropped a layer after a recovery had missed it.
    16056000155,
    // A recovery missed the end of a conversion, and rows were decoded from a shard that had purged them.
    16056000392,
    // A late disk put a layer between the two of a running merge.
    6056010010,
    // An unfinished recovery purged a deleted volume, whose clone only a newer state knew.
    6056010547,
    // Two learners of an old incarnation polled only each other, and never found the recovery.
    6056010720,
    // A roll-forward was repeated without end, because a full member held its data compressed.
    7056010813,
    // Thick volumes left a flatten no space, in a plan that does not otherwise run full.
    9756011887,
];

/// Returns the seeds of the sampling tests. The range starts at an even seed.
///
/// `npm test` must give the same result for every commit that does not change behaviour, so it runs
/// a fixed range. The long tier runs seeds that no other commit has tested.
fn sampled_seeds() -> Range<u64> {
    if !is_long() {
        return 20_000..20_024;
    }
    let first = fresh_seed();
    first..first + 500
}

fn is_long() -> bool {
    std::env::var_os("SHOAL_SIM_LONG").is_some()
}

fn run_seeds(seeds: impl Iterator<Item = u64>) -> Report {
    let mut report = Report::default();
    for seed in seeds {
        let outcome = run(seed, false);
        assert!(outcome.failure.is_none(), "seed {seed}: {}", outcome.failure.unwrap());
        report.add(&outcome);
    }
    report
}

#[test]
fn regression_seeds_pass() {
    let count = if is_long() { usize::MAX } else { NEWEST_REGRESSION_SEEDS };
    run_seeds(REGRESSION_SEEDS.into_iter().rev().take(count));
}

/// Wide and narrow plans (see `Plan::from_seed`) are separate tests so that they run in parallel.
#[test]
fn sampled_seeds_with_wide_plans_pass() {
    run_sampled_seeds(0);
}

#[test]
fn sampled_seeds_with_narrow_plans_pass() {
    run_sampled_seeds(1);
}

fn run_sampled_seeds(odd: u64) {
    let seeds = sampled_seeds();
    let first = seeds.start + odd;
    let report = run_seeds((first..seeds.end).step_by(2));
    // Runs with few requests or faults would prove nothing.
    println!("every second seed from {first}:\n{report}");
    assert!(report.counted * 2 >= report.seeds, "too few seeds were counted:\n{report}");
    assert!(report.faults() > 10 * report.seeds, "{report}");
}

/// Seed 5 uses the model store, and seed 6 the production store.
#[test]
fn audits_find_no_difference_under_faults_and_restore_an_erased_chunk() {
    for seed in [5, 6] {
        let outcome = shoal_sim::run_with_audits(seed, false);
        assert_eq!(outcome.failure, None, "seed {seed}");
        assert!(outcome.counts.repaired_chunks > 0, "seed {seed}");
    }
}

#[test]
fn seeds_with_snapshots_pass() {
    let (first, count) =
        if is_long() { (fresh_seed() % (FIRST_SNAPSHOT_SEED / 2), 200) } else { (1, 4) };
    let report = run_seeds((first..first + count).map(|seed| FIRST_SNAPSHOT_SEED + seed));
    assert!(report.to_string().contains("snapshot read"), "{report}");
}

/// The long tier adds fresh seeds to those that `mutants.rs` runs.
#[test]
fn seeds_with_shared_volumes_pass() {
    if std::env::var_os("SHOAL_SIM_LONG").is_some() {
        let first = FIRST_SHARED_SEED + fresh_seed() % 500_000_000;
        let report = run_seeds(first..first + 200);
        assert!(report.to_string().contains("lost answers"), "{report}");
    }
}

#[test]
fn seeds_with_reviewed_recoveries_pass() {
    let (first, count) = if is_long() { (fresh_seed() % 500_000_000, 200) } else { (4, 4) };
    let report = run_seeds((first..first + count).map(|seed| FIRST_RECOVERY_SEED + seed));
    assert!(report.to_string().contains("recovered cluster"), "{report}");
}

#[test]
fn seeds_with_splits_pass() {
    let (first, count) = if is_long() { (fresh_seed() % 500_000_000, 200) } else { (1, 4) };
    let report = run_seeds((first..first + count).map(|seed| FIRST_SPLIT_SEED + seed));
    assert!(report.to_string().contains("  split "), "{report}");
}

#[test]
fn seeds_with_keys_pass() {
    let (first, count) = if is_long() { (fresh_seed() % 500_000_000, 200) } else { (1, 4) };
    let report = run_seeds((first..first + count).map(|seed| FIRST_KEY_SEED + seed));
    assert!(report.to_string().contains("key rotation"), "{report}");
}

#[test]
fn seeds_with_all_options_pass() {
    let (first, count) = if is_long() { (fresh_seed() % 200_000_000, 200) } else { (1, 3) };
    let report = run_seeds((first..first + count).map(|seed| FIRST_QOS_SEED + seed));
    assert!(report.reserved_writes > 0, "{report}");
    assert!(report.to_string().contains("queued request"), "{report}");
}

#[test]
fn seeds_with_reversals_pass() {
    let (first, count) = if is_long() { (fresh_seed() % 90_000_000, 200) } else { (0, 2) };
    let report = run_seeds((first..first + count).map(|seed| FIRST_REVERSAL_SEED + seed));
    assert!(report.to_string().contains("reversal"), "{report}");
}

#[test]
fn seeds_with_compression_pass() {
    let (first, count) = if is_long() { (fresh_seed() % 500_000_000, 200) } else { (1, 3) };
    let report = run_seeds((first..first + count).map(|seed| FIRST_PACKING_SEED + seed));
    assert!(report.packing_seeds > count / 2, "{report}");
}

/// The long tier runs fresh seeds of every range instead.
#[test]
fn seeds_with_the_liveness_check_pass() {
    let seeds: Vec<u64> = if is_long() {
        let ranges =
            [0, FIRST_SNAPSHOT_SEED, FIRST_ERASURE_SEED, FIRST_SHARED_SEED, FIRST_RECOVERY_SEED];
        let first = fresh_seed() % 500_000_000;
        ranges.iter().flat_map(|range| (range + first..).take(50)).collect()
    } else {
        vec![11, FIRST_SNAPSHOT_SEED + 1, FIRST_ERASURE_SEED + 1, FIRST_SHARED_SEED + 1]
    };
    let report = run_seeds(seeds.into_iter().map(|seed| FIRST_LIVENESS_SEED + seed));
    assert!(report.to_string().contains("abandoned PG"), "{report}");
}

/// These seeds once exposed bugs. The long tier adds fresh ones.
#[test]
fn seeds_with_erasure_coding_pass() {
    // A sweep began within a row after a resize; a recovery blocked a PG because of a write that was in flight;
    // a table change took the position of a live shard for a dead one; a recovery trusted an evicted shard.
    let mut seeds = vec![31, 424, 1571, 10272];
    if std::env::var_os("SHOAL_SIM_LONG").is_some() {
        seeds.extend((fresh_seed() % (FIRST_SNAPSHOT_SEED / 2)..).take(300));
    }
    run_seeds(seeds.into_iter().map(|seed| FIRST_ERASURE_SEED + seed));
}

/// With the production metadata service, I/O continues while consensus is unavailable.
#[test]
fn requests_succeed_during_a_metadata_outage() {
    let report = run_seeds([11, 20, 27, 43, 52, 59].into_iter());
    assert!(report.ops_in_meta_outage > 100, "{report}");
}

#[test]
fn block_status_reports_only_zeros_as_holes() {
    let mut queries = 0;
    for seed in 0..if is_long() { 32 } else { 12 } {
        let outcome = run_with_block_status(seed);
        assert!(outcome.failure.is_none(), "seed {seed}: {}", outcome.failure.unwrap());
        queries += outcome.counts.op_kinds.get("allocation").unwrap_or(&0);
    }
    assert!(queries > 1_000, "only {queries} queries were sent");
}

/// Returns an even seed derived from the commit hash, so that each commit tests different seeds.
/// Outside a git repository it is constant.
fn fresh_seed() -> u64 {
    let mut git = Command::new("git");
    let output = git.args(["rev-parse", "HEAD"]).output();
    let commit = output.ok().filter(|o| o.status.success()).map(|o| o.stdout).unwrap_or_default();
    let digits = String::from_utf8_lossy(&commit[..commit.len().min(12)]).into_owned();
    u64::from_str_radix(&digits, 16).unwrap_or(10_000) * 2
}

#[test]
fn equal_seeds_give_equal_traces() {
    for seed in [7, 8, 11, 1001] {
        let (first, second) = (run(seed, false), run(seed, false));
        assert_eq!(first.hash, second.hash, "seed {seed}");
        assert_eq!(first.events, second.events, "seed {seed}");
        assert!(first.events > 1_000, "seed {seed} did nothing");
    }
    assert_ne!(run(7, false).hash, run(8, false).hash);
}

/// No per-process state, such as addresses, hash seeds or real time, may affect a trace.
#[test]
fn two_processes_give_the_same_trace() {
    let run_seeds = |seed: &str| {
        let program = env!("CARGO_BIN_EXE_shoal-sim");
        let run = Command::new(program).args(["--seed", seed]).output().expect("it runs");
        assert!(run.status.success());
        run.stdout
    };
    for seed in ["7", "11"] {
        let (first, second) = (run_seeds(seed), run_seeds(seed));
        assert!(first.len() > 100_000, "the trace is too short");
        assert!(first == second, "the traces of seed {seed} differ");
    }
}
