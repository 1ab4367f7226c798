//! Crashes the store at random points of random workloads, keeping an arbitrary part of the
//! unstable writes.
//!
//! Recovery, which is sometimes interrupted too, must yield a prefix of the ops that includes every
//! acknowledged one. `SHOAL_STORE_SEED` selects a single seed.

use shoal_types::rng::SeededRng;

use crate::mutants::{Mutant, enable};
use crate::tests::harness::disk::{Disk, Image};
use crate::tests::harness::effort;
use crate::tests::harness::rig::{DISK_BYTES, Rig, recover};
use crate::tests::harness::snapshot::identify;
use crate::tests::harness::workload::Workload;

/// Maximum nesting of crashes during recovery.
const DEPTH: u32 = 3;
/// The seeds from this one on stage and commit shards, and all but every third upgrade the store.
const FIRST_SHARD_SEED: u64 = 1_000_000;
/// The seeds from this one on have a log device, and the odd ones also discard their free space.
const FIRST_DEVICE_SEED: u64 = 500_000;
/// A seed of any kind plus this one also packs its data.
const PACKING: u64 = 30_000_000;

#[derive(Default)]
pub struct Crashes {
    pub states: u64,
    /// The number of steps after which the store held packed pieces.
    with_pieces: u64,
    pub failure: Option<String>,
}

impl Crashes {
    /// Recovers from `disk` and compares the result with the ops of `before`. Returns a rig on the
    /// recovered store.
    pub fn check(
        &mut self,
        disk: Disk,
        before: &Rig,
        rng: &mut SeededRng,
        depth: u32,
    ) -> Option<Rig> {
        self.states += 1;
        let mut cuts: Vec<Disk> = Vec::new();
        let (disk, outcome) = recover(disk, rng, |disk, rng| {
            if depth > 0 && rng.one_in(10) {
                cuts.push(Disk::new(disk.power_cut(rng)));
            }
        });
        for cut in cuts {
            self.check(cut, before, rng, depth - 1);
        }
        let store = match outcome {
            Ok((store, _)) => store,
            Err(error) => {
                self.failure.get_or_insert(format!("recovery failed: {error:?}"));
                return None;
            }
        };
        let mut rig = Rig::new(disk, store, before.base.clone());
        match rig.owners().and_then(|_| identify(&mut rig, before, rng)) {
            Ok(mut model) => {
                // After a restart the member rejoins, so missing data arrives with a newer stamp.
                model.lost_blocks.clear();
                rig.base = model;
                Some(rig)
            }
            Err(why) => {
                self.failure.get_or_insert(why);
                None
            }
        }
    }
}

/// Runs one seed, stopping at the first failure.
fn run(seed: u64, steps: u64, crashes: &mut Crashes) {
    let mut rng = SeededRng::new(seed);
    let packs = seed >= PACKING;
    let seed = seed % PACKING;
    let mut rig = match seed % 3 {
        _ if seed >= FIRST_SHARD_SEED => Rig::fresh(&mut rng),
        _ if seed >= FIRST_DEVICE_SEED => Rig::with_log(&mut rng),
        0 => Rig::fresh(&mut rng),
        kind => Rig::crowded(150 * kind, &mut rng),
    };
    let mut workload = match seed % 5 {
        _ if seed >= FIRST_SHARD_SEED => Workload::shards(),
        2 => Workload::far(),
        _ => Workload::new(),
    };
    workload.with_lost_blocks = seed % 4 == 3;
    workload.is_compressible = packs;
    let busy = 1 + rng.below(10) as usize;
    let folds = 4 + rng.below(60);
    for _ in 0..steps {
        rig.disk.lags = seed % 4 == 1;
        if seed >= FIRST_DEVICE_SEED && seed % 2 == 1 {
            rig.store.cx.budget.discard_rate = u64::MAX;
        }
        if seed >= FIRST_SHARD_SEED && seed % 3 != 2 {
            rig.store.upgrade();
        }
        if rig.outstanding() < busy {
            let op = workload.next(&mut rng);
            rig.submit(op);
        }
        if rng.one_in(folds) {
            rig.store.fold();
        }
        if rng.one_in(folds * 2) {
            rig.store.checkpoint();
        }
        if packs {
            rig.pack_at_random(&mut rng);
        }
        // A batch of the pack job takes many completions, during which its chunks must stay untouched.
        for _ in 0..rng.below(if packs { 12 } else { 4 }) {
            rig.step(&mut rng);
        }
        crashes.with_pieces += u64::from(!rig.store.cx.state.layer_savings.is_empty());
        if rng.one_in(12) {
            let cut = Disk::new(rig.disk.power_cut(&mut rng));
            crashes.check(cut, &rig, &mut rng, DEPTH);
        }
        if rng.one_in(80) {
            let blank = Disk::new(Image::blank(DISK_BYTES));
            let disk = std::mem::replace(&mut rig.disk, blank);
            let killed = rng.one_in(2);
            let disk =
                if killed { disk.process_kill() } else { Disk::new(disk.power_cut(&mut rng)) };
            match crashes.check(disk, &rig, &mut rng, DEPTH) {
                Some(next) => rig = next,
                None => return,
            }
        }
        if crashes.failure.is_some() {
            return;
        }
    }
}

#[test]
fn every_crash_state_keeps_acknowledged_writes() {
    let mut crashes = Crashes::default();
    let only = std::env::var("SHOAL_STORE_SEED").ok().and_then(|s| s.parse::<u64>().ok());
    // The long tier raises the effort. `npm test` has time for a sample only.
    let seeds = if effort() > 1 { 60 * effort() } else { 6 };
    let all = (0..seeds).chain(FIRST_SHARD_SEED..FIRST_SHARD_SEED + seeds / 3);
    let all = all.chain(FIRST_DEVICE_SEED..FIRST_DEVICE_SEED + seeds / 3);
    for seed in only.map_or(all.collect(), |seed| vec![seed]) {
        run(seed, 400, &mut crashes);
        if let Some(why) = &crashes.failure {
            panic!("seed {seed}: {why}");
        }
    }
    eprintln!("{} crash states", crashes.states);
    let enough = only.is_some() || crashes.states > 1000 * effort();
    assert!(enough, "{} crash states are too few", crashes.states);
}

#[test]
fn every_crash_state_of_packing_keeps_acknowledged_writes() {
    let mut crashes = Crashes::default();
    let seeds = if effort() > 1 { 20 * effort() } else { 3 };
    let others = (0..seeds / 3).flat_map(|n| [FIRST_SHARD_SEED + n, FIRST_DEVICE_SEED + 1 + n]);
    for seed in (1..=seeds).chain(others).map(|seed| PACKING + seed) {
        run(seed, 400, &mut crashes);
        if let Some(why) = &crashes.failure {
            panic!("seed {seed}: {why}");
        }
    }
    eprintln!("{} crash states, {} steps with pieces", crashes.states, crashes.with_pieces);
    assert!(crashes.with_pieces > 200 * seeds, "too little was packed");
}

/// Asserts that one of `seeds` catches the mutant.
fn assert_caught(mutant: Mutant, seeds: impl Iterator<Item = u64>) {
    enable(Some(mutant));
    let mut found = None;
    for seed in seeds {
        let result = std::panic::catch_unwind(|| {
            let mut crashes = Crashes::default();
            run(seed, 400, &mut crashes);
            crashes.failure
        });
        if !matches!(result, Ok(None)) {
            found = Some(seed);
            break;
        }
    }
    enable(None);
    eprintln!("{mutant:?}: seed {found:?}");
    assert!(found.is_some(), "{mutant:?} was not caught");
}

macro_rules! catch_mutants {
    ($($name:ident: $mutant:ident $seeds:expr,)*) => {$(
        #[test]
        fn $name() {
            assert_caught(Mutant::$mutant, $seeds);
        }
    )*};
}

// A range begins at or just before a seed that catches its mutant, because each miss takes seconds.
catch_mutants! {
    catches_pinned_cells_freed_early: FreeNamed 1043..1400,
    catches_entries_logged_before_their_data: NoSyncBeforeSet 1000..1200,
    catches_tail_logged_before_the_entries: TailEarly 1000..1200,
    catches_page_images_overwritten_in_place: PageInPlace 1000..1200,
    catches_root_written_before_its_pages: RootBeforePages 1000..1200,
    catches_direct_data_that_is_not_durable: DirectNotDurable 1000..1200,
    catches_torn_batches_accepted: NoDataCrc 1000..1200,
    catches_tail_advanced_without_tables: NoTables 1000..1200,
    catches_early_acknowledgements: AckEarly 1000..1200,
    catches_replayed_cells_owned_twice: ReplayOwned 1000..1200,
    catches_tail_beyond_the_cut: TailTooFar 1000..1200,
    catches_recovery_without_sync: NoSyncAtStart 1000..1200,
    catches_unsettled_versions_lost_in_a_fold: FoldAboveWatermark 1000..1200,
    catches_a_freed_cell_kept_in_the_stored_map: FreedCellNotLogged 1000..1200,
    catches_a_sync_of_the_wrong_device: SyncOnWrongDevice FIRST_DEVICE_SEED..FIRST_DEVICE_SEED + 200,
    catches_a_moved_cell_released: MovedCellReleased FIRST_SHARD_SEED..FIRST_SHARD_SEED + 200,
    catches_packing_under_an_overwrite: PackIgnoresOverwrite PACKING + 3..PACKING + 60,
    catches_packed_blocks_counted_as_cells: PackedCountsAsCell PACKING + 1..PACKING + 60,
    catches_a_cell_moved_under_a_fold: FoldedCellMoved FIRST_SHARD_SEED..FIRST_SHARD_SEED + 200,
}
