//! Runs regression seeds, a sample of other seeds, and determinism checks. Use
//! `scripts/sim --seeds A..B` to run more.

use std::ops::Range;
use std::process::Command;

use shoal_sim::report::Report;
use shoal_sim::{Outcome, run};

/// The number of regression seeds that `npm test` runs. The long tier runs all of them.
const NEWEST_REGRESSION_SEEDS: usize = 12;

/// Seeds that once exposed a bug, in the product or in the simulator itself, oldest first.
const REGRESSION_SEEDS: &[(&str, u64)] = &[
    ("plain", 0),
    ("plain", 2),
    ("plain", 10),
    ("plain", 16),
    ("plain", 25),
    ("plain", 49),
    ("plain", 53),
    ("plain", 63),
    ("plain", 112),
    ("plain", 153),
    ("plain", 223),
    ("plain", 336),
    ("plain", 352),
    ("plain", 579),
    ("plain", 1_000_049),
    ("plain", 1_000_842),
    ("plain", 3_004_092),
    ("plain", 3_101_595),
    ("plain", 522_134_469_853_500),
    ("plain", 438_996_075_939_669),
    ("plain", 545_111_878_475_931),
    // A duplicate of a refused write found space, and its data was mistaken for the old content.
    ("plain", 56_613_602_840_730),
    // With the metadata service: a fenced device's head was never released; a failed resync was
    // restarted only once; a healthy voter was removed before one that had lost its log; the heads
    // of a peer's previous process stayed assigned to it while the next process ran.
    ("plain", 155),
    ("plain", 267),
    ("plain", 203),
    ("plain", 235),
    ("plain", 603),
    // A peer that was ahead of the voter it followed was sent the whole state in a tight loop.
    ("plain", 116),
    // The last of two voters requested the vote of the other, which had been removed.
    ("plain", 475),
    // A head with a newer view reported a rebuilding member as unfit, which evicted it from its
    // other PGs.
    ("plain", 18_123),
    // After a late reply to a take or a lost release, a head's owner did not know that it owned it.
    ("plain", 6740),
    // A disk's return was reported only once, and the report was lost.
    ("plain", 1611),
    // A healthy voter that was down was removed before one that had lost its log.
    ("plain", 9204),
    // A removed learner trusted its last leader forever.
    ("plain", 6484),
    // An older image was trusted after many starts that the cluster had not recorded.
    ("plain", 1524),
    // A second pause ended before the first, which reordered the deferred events.
    ("plain", 387_669_112_454_245),
    // A joiner skipped a copy in favour of a live write, became in sync, and then had no space for
    // the write.
    ("plain", 2_002_970),
    // A head kept re-reading the only replica of a block while that disk was stalled.
    ("plain", 31_102_812),
    // A source listed a layer just before its volume was deleted, and the joiner received the list
    // much later.
    ("plain", 33_007_419),
    // The choice of a voter to follow and the search for the leader shared one counter, which
    // always skipped the same voter.
    ("plain", 34_141_934),
    // I/O submitted to a stalled disk waited for the stall's original end although the cluster was
    // healed.
    ("plain", 36_217_332),
    // A disk that restarted between purging a volume and the cluster forgetting it never forgot the
    // volume.
    ("plain", 49_217_110_218_075),
    // A disk that never had a deleted volume's layer forgot the deletion on restart, and copied the
    // layer from a source that still had it.
    ("plain", 123),
    // An older image held the batch that was in flight, so its log was as long as that of the next
    // run.
    ("plain", 44_003_743),
    // A joiner received a block as lost, and then ignored the write with its data as a duplicate.
    ("plain", 44_039_864),
    // After a recovery, a stale replica was reported for lost writes, because the survivor had
    // missed the last heads.
    ("plain", 3076),
    // After a recovery, a member was resynced from a stale replica, and its own newer versions hid
    // that.
    ("plain", 936_708),
    // A blank disk that replaced a dead one accepted writes from a partitioned head.
    ("plain", 100_429),
    // An eviction committed long after it was decided, and left a PG with only a disk that had
    // since died.
    ("plain", 102_057),
    // The same older image as in 44003743, when the model store advanced its position by only one
    // per start.
    ("plain", 56_006_011),
    // A store started with a full log, appended nothing, and was rejected for announcing a known
    // position.
    ("plain", 57_000_059),
    // The simulator sent the last views directly to disks, so they kept the data of PGs that they
    // had left.
    ("plain", 57_017_939),
    // A disk was to be marked unfit after it had been removed.
    ("plain", 58_003_990),
    // The run ended while a store that had failed late was being reopened.
    ("plain", 60_036_948),
    // A peer was restored to before its first resync, and was never admitted to that PG again.
    ("plain", 1288),
    // A fenced head wrote to an evicted replica, and a recovery counted that replica as in sync
    // again.
    ("plain", 60_045_572),
    // A stalled disk was readmitted after the simulator had stopped waiting for it.
    ("plain", 60_102_660),
    // A member acknowledged a write and was found rolled back before the other member replied.
    ("plain", 60_112_507),
    // Of two requests to add the same disk, one was answered after the disk had been removed again.
    ("plain", 61_009_782),
    // A volume that was deleted during the idle period had not been forgotten yet at the final
    // check.
    ("plain", 61_068_692),
    // A new peer alternated state and lease requests so that it always requested the state from an
    // absent peer.
    ("plain", 61_019_254),
    // After a recovery, an emptied disk counted as in sync, and a returning replica kept stale
    // blocks that only it had.
    ("plain", 63_072_740),
    // A recovery trusted a replica that was evicted while one write to it was delayed and a later
    // one was not.
    ("plain", 63_102_628),
    // The survivor had missed a resize, so the replicas were not compared beyond the volume's old
    // end.
    ("plain", 64_027_428),
    // Each rejected take of a head was logged, and the state change made its peer retry
    // immediately.
    ("plain", 66_013_252),
    // A store opened under an old state served in a recovered cluster before it had reported its
    // replicas.
    ("plain", 66_022_884),
    // A disk had only the last head epoch of a deleted volume, and was never instructed to forget
    // it.
    ("plain", 70_002_636),
    // The lost voters granted a volume once more before any peer had learned of the recovery.
    ("plain", 71_022_833),
    // The fault atlas repaired a damaged store that turned out to belong to another disk.
    ("plain", 80_035_775),
    // A disk was added, removed, and added again by a proposal of a peer that had since crashed.
    ("plain", 80_052_118),
    // A source declared a block lost under a view from before another replica became in sync.
    ("plain", 80_065_432),
    // The operator took a disk out just when the only other replica had died undetected.
    ("plain", 82_010_038),
    // A takeover declared a block lost without its checksum, which overwrote the good replica on
    // its return.
    ("plain", 90_075_102),
    // A learner with an empty log did not persist the state it followed, and knew only a removed
    // peer after a restart.
    ("plain", 90_095_222),
    // A restored peer still held a deleted volume, so a good replica concluded that it had lost
    // writes.
    ("plain", 400_001_580),
    // A recovery did not adopt a missed layer, because an uncommitted command had used up its ID.
    ("snapshots", 300_224),
    // A volume grew between the begin and the cut of a snapshot, whose layer then held blocks beyond
    // its size. A diff omitted them.
    ("snapshots", 405_504),
    ("plain,liveness", 500_014),
    ("plain,liveness", 600_141),
    ("snapshots,liveness", 600_020),
    ("erasure,liveness", 700_047),
    ("recovery,liveness", 700_010),
    ("recovery,liveness", 700_027),
    // The checker did not know a split that only the survivor of a recovery had logged.
    ("splits,liveness", 306),
    // A lost voter returned after a recovery, and served beside the recovered cluster.
    ("splits", 100_583),
    // A late disk's report adopted a layer that an earlier one had deleted.
    ("splits", 100_695),
    // A layer that was adopted under a pending snapshot hid the writes before its cut.
    ("splits", 202_307),
    // A watermark from before a recovery made a whole store unfit.
    ("splits", 202_455),
    // A conversion switched the volume between the creation of a head and its grant.
    ("keys", 30),
    // A restored store had the shards of the position that it held before a move.
    ("thick", 1356),
    // A rekey waited for space on a full pool.
    ("thick", 899),
    // A shard that a recovery had blocked was evicted, so no later report could unblock its PG.
    ("thick", 15_308),
    // A view from before a recovery made a store repeat a split, and lists then omitted its blocks.
    ("thick", 17_943),
    // A resync during the review of a recovery copied a volume that the operator then discarded.
    ("thick", 2479),
    // A recovery blocked a PG, because a lost member may have held the newest shards.
    ("thick", 16_252),
    // After a recovery, one of the last k shards turned out to be stale.
    ("options", 5),
    // A parent that was purged from the recycle bin never merged its deleted snapshots.
    ("options", 731),
    // A fenced attachment wrote to an evicted replica, and a recovery counted that replica as in sync.
    ("options", 50_535),
    // The last replica crashed before it had recorded the end of its resync, and a recovery followed.
    ("options", 56_738),
    // A flatten wrote zeros to a lost block, in a row that extended beyond the lost range.
    ("options,liveness", 54_000_004),
    // The operator deleted a volume with a layer that the unfinished recovery had missed.
    ("recovery,liveness", 54_000_149),
    // The last row of a clone could not be written, because its parent had lost blocks beyond it.
    ("erasure,liveness", 54_000_151),
    // A late disk brought back a layer that had been adopted, merged and purged since a recovery.
    ("recovery,liveness", 54_000_329),
    // The oracle restarted a failed resync without backoff, so no comparison could complete.
    ("erasure,liveness", 55_000_215),
    // A recovery from an old state listed a merged layer again, and the next one did not.
    ("recovery", 55_010_042),
    // A lost voter returned, found a quorum, and evicted the replica that the recovery had chosen.
    ("recovery", 55_010_960),
    // The quorum survived a second loss, so the operator never finished the first recovery.
    ("recovery", 55_011_845),
    // A disk was removed while a repeated command to add it was still in flight.
    ("snapshots", 55_010_650),
    // The former voters dropped a layer after a recovery had missed it.
    ("recovery,liveness", 56_000_155),
    // A recovery missed the end of a conversion, and rows were decoded from a shard that had purged them.
    ("recovery,liveness", 56_000_392),
    // A late disk put a layer between the two of a running merge.
    ("recovery", 56_010_010),
    // An unfinished recovery purged a deleted volume, whose clone only a newer state knew.
    ("recovery", 56_010_547),
    // Two learners of an old incarnation polled only each other, and never found the recovery.
    ("recovery", 56_010_720),
    // A roll-forward was repeated without end, because a full member held its data compressed.
    ("compression", 56_010_813),
    // Thick volumes left a flatten no space, in a plan that does not otherwise run full.
    ("options", 56_011_887),
    // A recovery missed the deletion of a snapshot, which returned with newer data or zeros.
    ("recovery", 3),
    ("options", 51_415),
    // Readers of snapshots kept the operator from deleting the volumes that held late disks closed.
    ("recovery,calm,liveness", 1001),
    // A lost row that extended beyond the end of the volume could not be overwritten.
    ("erasure,calm,liveness,paths", 700_130),
    // A volume entered the recycle bin just after a calm period had begun.
    ("reversals,calm,liveness,paths,lifecycle", 7_100_019),
    // A recovered cluster waited 15 long leases for the disks that stayed closed.
    ("recovery,calm,liveness,paths,lifecycle", 7_100_461),
    // A disk was adopted before the cluster had recorded the return of another peer.
    ("reversals,calm,liveness,paths,lifecycle", 7_200_009),
    // An adoption put two target members of a PG on one peer.
    ("keys,calm,liveness,paths,lifecycle", 7_200_465),
    // A late request on a closed connection displaced those that waited on the new one.
    ("thick,calm,liveness,paths,lifecycle", 7_200_620),
    // Drains left a PG too few members during a calm period.
    ("erasure,calm,liveness,paths,lifecycle", 7_201_801),
    // A joiner forgot the watermark of a copied row in a crash, and a takeover voided that write.
    ("erasure,calm,liveness,paths,lifecycle", 7_201_845),
    // A write waited for an unverified member, and that for an absent one which nothing reported.
    ("thick,calm,liveness,paths,lifecycle", 7_300_060),
    // A PG waited for a late disk that was not its member, and that the operator never wiped.
    ("reversals,calm,liveness,paths,lifecycle", 7_300_065),
    // After a salvage, a takeover voided an acknowledged write, and its block returned older data.
    ("erasure,calm,liveness,paths,lifecycle", 7_400_483),
    // The model of the control plane restarted a join at once, which a takeover had cancelled.
    ("erasure,paths,batches", 7_600_980),
    // A salvage waited for space on full disks, which the operator never added.
    ("erasure,paths,batches", 7_603_136),
];

/// Returns `fixed`, or in the long tier `count` seeds that no other commit has tested.
///
/// `npm test` must give the same result for every commit that does not change behaviour.
fn sample(fixed: Range<u64>, count: u64) -> Range<u64> {
    if !is_long() {
        return fixed;
    }
    let first = fresh_seed();
    first..first + count
}

fn is_long() -> bool {
    std::env::var_os("SHOAL_SIM_LONG").is_some()
}

fn run_one(features: &str, seed: u64) -> Outcome {
    run(features.parse().expect("known features"), seed, false)
}

fn assert_passes(features: &str, seed: u64) -> Outcome {
    let outcome = run_one(features, seed);
    if let Some(failure) = &outcome.failure {
        panic!("{}: {failure}", outcome.replay_options());
    }
    outcome
}

/// Runs seeds that must pass, and that must not use any exemption more often than its bound allows.
fn run_seeds(features: &str, seeds: impl IntoIterator<Item = u64>) -> Report {
    let mut report = Report::default();
    seeds.into_iter().for_each(|seed| report.add(&assert_passes(features, seed)));
    println!("--with {features}:\n{report}");
    assert_eq!(report.excessive_exemptions(), []);
    report
}

#[test]
fn regression_seeds_pass() {
    let count = if is_long() { usize::MAX } else { NEWEST_REGRESSION_SEEDS };
    for (features, seed) in REGRESSION_SEEDS.iter().rev().take(count) {
        assert_passes(features, *seed);
    }
}

/// Even seeds have wide plans, and odd ones narrow plans. The two tests run in parallel.
#[test]
fn sampled_seeds_with_wide_plans_pass() {
    run_sampled_seeds(0);
}

#[test]
fn sampled_seeds_with_narrow_plans_pass() {
    run_sampled_seeds(1);
}

fn run_sampled_seeds(odd: u64) {
    let report = run_seeds("plain", sample(20_000..20_016, 500).filter(|seed| seed % 2 == odd));
    // Runs with few requests or faults would prove nothing.
    assert!(report.counted * 2 >= report.seeds, "too few seeds were counted");
    assert!(report.faults() > 10 * report.seeds);
}

/// Seed 5 uses the model store, and seed 6 the production store.
#[test]
fn audits_find_no_difference_under_faults_and_restore_an_erased_chunk() {
    for seed in [5, 6] {
        assert!(assert_passes("audits", seed).counts.repaired_chunks > 0, "seed {seed}");
    }
}

#[test]
fn seeds_with_path_faults_pass() {
    let report = run_seeds("paths", sample(123..124, 320));
    assert!(report.moves_to_relays > 0 && report.exclusions > 0);
}

#[test]
fn either_of_two_sites_continues_without_the_other() {
    assert!(run_seeds("sites", sample(3..4, 64)).exclusions > 0);
}

#[test]
fn one_of_two_voters_continues_and_never_both() {
    run_seeds("tie-breaker", sample(3..5, 300));
    run_seeds("tie-breaker,sites", sample(0..1, 64));
}

#[test]
fn two_sites_survive_a_second_fault() {
    run_seeds("sites,outages", sample(0..1, 64));
}

#[test]
fn a_connected_majority_serves_in_calm_periods() {
    let report = run_seeds("mixed,calm", sample(0..3, 220));
    assert!(report.calm_periods_with_isolation > 0);
}

#[test]
fn seeds_with_the_full_life_cycle_pass() {
    assert!(run_seeds("lifecycle", sample(9..10, 200)).to_string().contains("idle shutdown"));
}

#[test]
fn failed_stores_are_reopened_without_a_restart() {
    let report = run_seeds("passing-faults", sample(11..12, 320));
    assert!(report.to_string().contains("failed store closed"));
}

#[test]
fn seeds_with_read_leases_and_partial_passes_pass() {
    run_seeds("snapshots,read-leases,partial-passes", sample(1..2, 200));
}

#[test]
fn seeds_with_snapshots_pass() {
    assert!(run_seeds("snapshots", sample(1..4, 200)).to_string().contains("snapshot read"));
}

#[test]
fn seeds_with_batched_installs_pass() {
    run_seeds("mixed,batches", sample(0..1, 220));
}

#[test]
fn seeds_with_shared_volumes_pass() {
    assert!(run_seeds("shared", sample(1..3, 200)).to_string().contains("lost answers"));
}

#[test]
fn seeds_with_a_restricted_client_pass() {
    let report = run_seeds("shared,restricted,calm", sample(1..2, 200));
    assert!(report.to_string().contains("of a restricted client"));
}

#[test]
fn seeds_with_hard_recoveries_pass() {
    assert!(run_seeds("recovery", sample(4..7, 200)).to_string().contains("recovered cluster"));
}

#[test]
fn seeds_with_aimed_losses_pass() {
    let report = run_seeds("recovery,aimed-losses", sample(4..5, 200));
    assert!(report.to_string().contains("loss among learners"));
}

#[test]
fn seeds_with_splits_pass() {
    assert!(run_seeds("splits", sample(1..4, 200)).to_string().contains("  split "));
}

#[test]
fn seeds_with_keys_pass() {
    assert!(run_seeds("keys", sample(1..4, 200)).to_string().contains("key rotation"));
}

#[test]
fn seeds_with_all_options_pass() {
    let report = run_seeds("options", sample(1..4, 200));
    assert!(report.reserved_writes > 0);
    assert!(report.to_string().contains("queued request"));
}

#[test]
fn seeds_with_reversals_pass() {
    assert!(run_seeds("reversals", sample(0..2, 200)).to_string().contains("reversal"));
}

#[test]
fn seeds_with_compression_pass() {
    let report = run_seeds("compression", sample(1..4, 200));
    assert!(report.packing_seeds > report.seeds / 2);
}

#[test]
fn seeds_with_the_liveness_check_pass() {
    let report = if is_long() {
        run_seeds("mixed,liveness", sample(0..0, 250))
    } else {
        let mut report = Report::default();
        for (workload, seed) in [("plain", 11), ("snapshots", 1), ("erasure", 1), ("shared", 1)] {
            report.add(&assert_passes(&format!("{workload},liveness"), seed));
        }
        report
    };
    assert!(report.to_string().contains("abandoned PG"), "{report}");
}

/// These seeds once exposed bugs. The long tier adds fresh ones.
#[test]
fn seeds_with_erasure_coding_pass() {
    // A sweep began within a row after a resize; a recovery blocked a PG because of a write that was in flight;
    // a table change took the position of a live shard for a dead one; a recovery trusted an evicted shard.
    run_seeds("erasure", [31, 424, 1571, 10272].into_iter().chain(sample(0..0, 300)));
}

/// With the production metadata service, I/O continues while consensus is unavailable.
#[test]
fn requests_succeed_during_a_metadata_outage() {
    assert!(run_seeds("plain", [11, 20, 27, 43, 52, 59]).ops_in_meta_outage > 100);
}

#[test]
fn block_status_reports_only_zeros_as_holes() {
    let mut queries = 0;
    for seed in 0..if is_long() { 32 } else { 8 } {
        let outcome = assert_passes("block-status", seed);
        queries += outcome.counts.op_kinds.get("allocation").unwrap_or(&0);
    }
    assert!(queries > 1_000, "only {queries} queries were sent");
}

#[test]
fn reads_from_the_cache_are_linearizable() {
    let count = if is_long() { 110 } else { 2 };
    let hits: u64 =
        (0..count).map(|seed| assert_passes("mixed,cache", seed).counts.cache_hits).sum();
    assert!(hits > 100, "the caches served only {hits} lookups");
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
        let (first, second) = (run_one("plain", seed), run_one("plain", seed));
        assert_eq!(first.hash, second.hash, "seed {seed}");
        assert_eq!(first.events, second.events, "seed {seed}");
        assert!(first.events > 1_000, "seed {seed} did nothing");
    }
    assert_ne!(run_one("plain", 7).hash, run_one("plain", 8).hash);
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

/// Every seed of `compression` has production stores, and some are erasure-coded.
#[test]
fn seeds_with_upgraded_stores_pass() {
    run_seeds("compression,store-upgrade", sample(2..3, 200));
}
