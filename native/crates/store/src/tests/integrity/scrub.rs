//! Tests that a scrub finds every corrupt cell that is in use, and that repairs restore the
//! original content.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use shoal_types::checksum::block_crc;
use shoal_types::rng::SeededRng;
use shoal_types::{LayerId, PgEpoch, PgId, RepairSource, StoreError, StoreOp, Version, VolumeId};

use crate::Budget;
use crate::index::{Entry, Key, Place};
use crate::store::scrub::PAGES_PER_STEP;
use crate::tests::harness::disk::{Disk, Image};
use crate::tests::harness::effort;
use crate::tests::harness::model::{Model, Value, fill};
use crate::tests::harness::rig::{DISK_BYTES, Rig, formatted, recover};
use crate::tests::harness::snapshot::identify;
use crate::tests::harness::workload::{Workload, data, pg_of};
use crate::{BadBlock, Scrub, ScrubStats, ScrubStep};

/// The first token of scrubs, far above those of the rig's reads.
const SCRUB_TOKENS: u64 = 1 << 50;

/// Returns an idle, fully folded store after a random workload.
fn used_store(seed: u64, rng: &mut SeededRng) -> Rig {
    let mut rig = if seed.is_multiple_of(2) { Rig::fresh(rng) } else { Rig::crowded(300, rng) };
    let mut workload = Workload::new();
    for i in 0..250 {
        let op = workload.next(rng);
        rig.submit(op);
        if i % 100 == 60 {
            rig.store.checkpoint();
        }
        while rig.outstanding() > 3 && rig.step(rng) {}
    }
    rig.settle(rng);
    rig.store.fold();
    rig.settle(rng);
    rig.store.checkpoint();
    rig.settle(rng);
    rig
}

fn scrub(rig: &mut Rig, rng: &mut SeededRng) -> (BTreeSet<BadBlock>, ScrubStats) {
    run_scrub(Scrub::new(None, 0, SCRUB_TOKENS), rig, rng)
}

fn run_scrub(
    mut scrub: Scrub,
    rig: &mut Rig,
    rng: &mut SeededRng,
) -> (BTreeSet<BadBlock>, ScrubStats) {
    let bad = run_until(&mut scrub, u64::MAX, rig, rng);
    (bad, scrub.stats())
}

/// Runs a scrub until it finishes or has checked `blocks` blocks.
fn run_until(
    scrub: &mut Scrub,
    blocks: u64,
    rig: &mut Rig,
    rng: &mut SeededRng,
) -> BTreeSet<BadBlock> {
    let mut bad = BTreeSet::new();
    while scrub.stats().blocks_checked < blocks {
        match scrub.step(0, &mut rig.store) {
            ScrubStep::CheckMetadata { token } => rig.store.check_metadata(token),
            ScrubStep::Read { token, op } => rig.store.submit(token, op),
            ScrubStep::Done => break,
            ScrubStep::Wait { .. } => drop(rig.step(rng)),
        }
        rig.drain();
        let done: Vec<u64> = rig.replies.keys().copied().filter(|t| scrub.owns_token(*t)).collect();
        for token in done {
            let result = rig.replies.remove(&token).expect("checked above");
            bad.extend(scrub.on_done(token, &result, &mut rig.store));
        }
    }
    rig.settle(rng);
    bad
}

#[test]
fn resumed_scrub_skips_nothing_and_reports_its_progress() {
    let mut resumed = 0;
    for seed in 0..30 {
        let mut rng = SeededRng::new(seed);
        let mut rig = used_store(seed, &mut rng);
        let total = rig.store.stats().blocks_stored;
        let mut first = Scrub::new(None, 0, SCRUB_TOKENS);
        run_until(&mut first, total * (seed + 1) / 31, &mut rig, &mut rng);
        let Some(cursor) = first.cursor() else { continue };
        let mut second = Scrub::new(None, 0, 2 * SCRUB_TOKENS);
        second.resume(cursor);
        let (_, rest) = run_scrub(second, &mut rig, &mut rng);
        assert!(first.stats().blocks_checked + rest.blocks_checked >= total, "seed {seed}");
        // Progress is counted in whole pages.
        resumed += u64::from(rest.blocks_checked < total && rest.blocks_passed > 0);
    }
    assert!(resumed >= 5, "{resumed}");
}

#[test]
fn scrub_of_absent_layers_scans_the_index_in_steps() {
    let mut rng = SeededRng::new(1);
    let mut rig = Rig::fresh(&mut rng);
    let volume = VolumeId(3);
    let layer = LayerId(99);
    let stamp = PgEpoch(1);
    rig.submit(StoreOp::OpenLayer { volume, layer });
    // Each PG has its own pages.
    for index in 0..40 {
        let pg = PgId::new(9, index);
        let block = u64::from(index) * 32;
        let version = Version::new(1, block + 1);
        let body = data(layer, block, &[block + 1]);
        let watermark = Some(version);
        rig.submit(StoreOp::Write {
            volume,
            pg,
            layer,
            block,
            version,
            stamp,
            watermark,
            body,
            origin: Default::default(),
        });
    }
    rig.settle(&mut rng);
    rig.store.fold();
    rig.settle(&mut rng);
    rig.store.checkpoint();
    rig.settle(&mut rng);
    let pages = rig.store.cx.state.index.page_count();
    assert!(pages > PAGES_PER_STEP, "{pages}");
    let empty = LayerId(100);
    rig.submit(StoreOp::OpenLayer { volume, layer: empty });
    rig.settle(&mut rng);
    let mut scrub = Scrub::new(Some([empty].into()), 1 << 20, SCRUB_TOKENS);
    let mut now_us = 0;
    let mut pauses = 0;
    while let ScrubStep::Wait { until_us: Some(until_us) } = scrub.step(now_us, &mut rig.store) {
        pauses += u64::from(until_us > now_us);
        now_us = until_us;
    }
    assert_eq!(scrub.step(now_us, &mut rig.store), ScrubStep::Done);
    assert!((1..=2).contains(&(pauses / (pages / PAGES_PER_STEP))), "{pauses} pauses");
}

#[test]
fn scrub_that_interrupts_a_check_reports_its_bad_metadata() {
    let mut rng = SeededRng::new(3);
    let mut rig = used_store(3, &mut rng);
    let (_, bad_metadata) = damage(&mut rig, 600, &mut rng);
    assert!(bad_metadata > 0);
    rig.store.check_metadata(SCRUB_TOKENS - 1);
    let (_, stats) = scrub(&mut rig, &mut rng);
    assert!(stats.bad_metadata >= bad_metadata, "{stats:?}");
}

/// What the store uses a cell for.
enum CellUse {
    Block(BadBlock),
    Metadata,
    Nothing,
}

fn cell_use(rig: &Rig, entries: &BTreeMap<Key, Entry>, cell: u64) -> CellUse {
    let tables = &rig.store.cx.state.tables;
    for (key, entry) in entries {
        let Some(bit) = entry.places.iter().position(|p| *p == Place::Cell(cell)) else { continue };
        let live = tables.live_pg(key.pg).zip(tables.layer(key.chunk.layer));
        let block = key.first_block() + bit as u64;
        return match live.filter(|(_, layer)| !layer.deleted) {
            Some((row, layer)) => {
                CellUse::Block(BadBlock { pg: row.pg, layer: layer.layer, block })
            }
            None => CellUse::Nothing,
        };
    }
    let roots = (0..2).map(|copy| {
        rig.store.cx.layout.root_copy(rig.store.background.checkpoints.root().generation, copy)
    });
    let mut metadata = rig.index_cells();
    metadata.extend(roots.map(|region| region.first));
    metadata.extend([0, rig.store.cx.layout.device_cells - 1]);
    if metadata.contains(&cell) { CellUse::Metadata } else { CellUse::Nothing }
}

/// Corrupts up to `count` used cells by lost writes, misdirected writes or bit flips. Returns the
/// affected blocks and the number of metadata cells.
fn damage(rig: &mut Rig, count: usize, rng: &mut SeededRng) -> (BTreeSet<BadBlock>, u64) {
    // A corrupt index page can be rewritten only while it is cached.
    rig.store.set_budget(Budget { memory_bytes: 4 << 20, ..rig.store.cx.budget });
    scrub(rig, rng);
    let layout = rig.store.cx.layout;
    let entries = rig.entries();
    let mut candidates: Vec<u64> = (layout.cells.first..layout.cells.end()).collect();
    candidates.extend([0, layout.device_cells - 1]);
    let root = layout.root_copy(rig.store.background.checkpoints.root().generation, rng.below(2));
    candidates.push(root.first);
    let mut blocks = BTreeSet::new();
    let mut metadata = 0;
    let mut hit = 0;
    let mut seen = BTreeSet::new();
    while hit < count && seen.len() < candidates.len() {
        let cell = match rng.below(8) {
            0 => candidates[candidates.len() - 1 - rng.below(3) as usize],
            _ => candidates[rng.below(candidates.len() as u64) as usize],
        };
        if !seen.insert(cell) {
            continue;
        }
        let held = cell_use(rig, &entries, cell);
        if matches!(held, CellUse::Nothing) {
            continue;
        }
        hit += 1;
        match rng.below(4) {
            0 => rig.disk.misplace(cell, None),
            1 => rig.disk.misplace(
                cell,
                Some(if cell == layout.cells.first { cell + 1 } else { layout.cells.first }),
            ),
            _ => rig.disk.rot(cell * 4096 + rng.below(60), 1 << rng.below(8)),
        }
        match held {
            CellUse::Block(block) => drop(blocks.insert(block)),
            _ => metadata += 1,
        }
    }
    (blocks, metadata)
}

fn expected_data(model: &Model, bad: BadBlock) -> Bytes {
    match model.blocks[&(bad.layer, bad.block)].1.value {
        Value::Data(seed) => Bytes::from(fill(seed)),
        other => panic!("{other:?} is not data"),
    }
}

fn repair_op(bad: BadBlock, data: Bytes) -> StoreOp {
    let BadBlock { pg, layer, block } = bad;
    let crc = block_crc(layer, block, &data);
    StoreOp::Repair { pg, layer, block, data, crc, source: RepairSource::InSync }
}

/// Asserts that the store matches the model, before and after a restart.
fn assert_matches_model(mut rig: Rig, model: &Model, rng: &mut SeededRng) {
    let blank = || Disk::new(Image::blank(0));
    let before = Rig::new(blank(), Rig::fresh(rng).store, model.clone());
    identify(&mut rig, &before, rng).unwrap_or_else(|why| panic!("{why}"));
    let image = std::mem::replace(&mut rig.disk, blank()).settle();
    let (disk, store) = recover(Disk::new(image), rng, |_, _| {});
    let mut again = Rig::new(disk, store.expect("metadata was repaired").0, model.clone());
    identify(&mut again, &before, rng).unwrap_or_else(|why| panic!("after a start: {why}"));
}

#[test]
fn every_corrupt_cell_is_found_and_repaired() {
    for seed in 0..12 * effort() {
        let mut rng = SeededRng::new(seed + 400);
        let mut rig = used_store(seed, &mut rng);
        let model = rig.model_at(rig.ops.len());
        let (bad, stats) = scrub(&mut rig, &mut rng);
        assert!(
            bad.is_empty() && stats.bad_metadata == 0,
            "seed {seed}: intact store, but {stats:?}"
        );
        assert_eq!(stats.blocks_checked, stats.blocks_total);
        let (blocks, metadata) = damage(&mut rig, 12, &mut rng);
        let (mut found, stats) = scrub(&mut rig, &mut rng);
        // The filler data of a crowded store is not in the model.
        let (known, filler) =
            found.iter().partition(|b| model.blocks.contains_key(&(b.layer, b.block)));
        let (_, filler): (BTreeSet<BadBlock>, BTreeSet<BadBlock>) = (known, filler);
        assert_eq!(found, blocks, "seed {seed}");
        assert_eq!(stats.bad_metadata, metadata, "seed {seed}");
        found.retain(|b| !filler.contains(b));
        for bad in &found {
            let wrong = rig.read(repair_op(*bad, Bytes::from(fill(1 << 60))), &mut rng);
            assert_eq!(wrong, Err(StoreError::BadBlock { block: bad.block }), "other bytes");
            let op = repair_op(*bad, expected_data(&model, *bad));
            assert!(rig.read(op, &mut rng).is_ok(), "seed {seed}: {bad:?}");
        }
        rig.store.fold();
        rig.settle(&mut rng);
        let (left, stats) = scrub(&mut rig, &mut rng);
        assert_eq!(left, filler, "seed {seed}: only filler blocks stay corrupt");
        assert_eq!(stats.bad_metadata, 0, "seed {seed}: metadata was rewritten");
        assert_matches_model(rig, &model, &mut rng);
    }
}

/// A direct write is in its cells before a fold adds it to the index.
#[test]
fn unfolded_direct_writes_are_scrubbed() {
    let mut rng = SeededRng::new(5);
    let mut rig = used_store(0, &mut rng);
    let volume = shoal_types::VolumeId(1);
    let layer = shoal_types::LayerId(77);
    rig.submit(StoreOp::OpenLayer { volume, layer });
    let block = 64;
    let stamp = shoal_types::PgEpoch(90);
    let watermark = None;
    let pg = pg_of(block);
    let version = shoal_types::Version::new(900, 1);
    let seeds: Vec<u64> = (1..=32).collect();
    let body = crate::tests::harness::workload::data(layer, block, &seeds);
    rig.submit(StoreOp::Write {
        volume,
        pg,
        layer,
        block,
        version,
        stamp,
        watermark,
        body,
        origin: Default::default(),
    });
    rig.settle(&mut rng);
    let direct = rig.store.cx.state.dirty.from(Key::MIN).flat_map(|(_, chunk)| chunk.iter());
    let cells = direct.filter_map(|(bit, block)| match block.content {
        crate::state::dirty::Content::Direct { cell, .. } => Some((bit as u64, cell)),
        _ => None,
    });
    let cells: Vec<(u64, u64)> = cells.collect();
    assert_eq!(cells.len(), 32, "none is folded");
    rig.disk.rot(cells[7].1 * 4096 + 9, 1);
    let only = Some([layer].into());
    let (bad, stats) = run_scrub(Scrub::new(only, 0, SCRUB_TOKENS), &mut rig, &mut rng);
    assert_eq!(bad, [BadBlock { pg, layer, block: block + cells[7].0 }].into());
    assert_eq!(stats.blocks_checked, stats.blocks_total, "each block is read once");
}

/// The superblock was written by a newer, compatible version.
#[test]
fn repaired_superblock_keeps_unknown_fields() {
    let mut rng = SeededRng::new(31);
    let mut image = formatted(DISK_BYTES);
    let last = DISK_BYTES - 4096;
    let mut newer = image.read(0, 4096).to_vec();
    // Change the minor version, an unknown compatible feature, the generation and an unknown field.
    for at in [14, 33, 88, 300] {
        newer[at] += 4;
    }
    newer[8..12].fill(0);
    let crc = shoal_types::checksum::crc32c(&newer);
    newer[8..12].copy_from_slice(&crc.to_le_bytes());
    image.write(0, &newer);
    image.write(last, &newer);
    let (disk, store) = recover(Disk::new(image), &mut rng, |_, _| {});
    let mut rig = Rig::new(disk, store.expect("compatible").0, Model::default());
    for copy in [0, last] {
        rig.disk.rot(copy + 500, 1);
        assert_eq!(scrub(&mut rig, &mut rng).1.bad_metadata, 1);
    }
    let image = rig.disk.settle();
    for copy in [0, last] {
        assert!(image.read(copy, 4096) == newer, "the copy is identical");
    }
}

/// After a power cut at any point of a repair, the block is either still corrupt or correct.
#[test]
fn crash_during_repair_leaves_the_block_corrupt_or_correct() {
    for seed in 0..20 * effort() {
        let mut rng = SeededRng::new(seed + 900);
        let mut rig = used_store(0, &mut rng);
        let model = rig.model_at(rig.ops.len());
        let (bad, _) = damage(&mut rig, 6, &mut rng);
        for block in &bad {
            rig.submit_read(repair_op(*block, expected_data(&model, *block)));
        }
        rig.store.fold();
        for _ in 0..rng.below(40) {
            rig.step(&mut rng);
        }
        let cut = Disk::new(rig.disk.power_cut(&mut rng));
        let (disk, outcome) = recover(cut, &mut rng, |_, _| {});
        // Recovery correctly fails if metadata was corrupted too.
        let Ok((store, _)) = outcome else { continue };
        let mut rig = Rig::new(disk, store, model.clone());
        scrub(&mut rig, &mut rng);
        if !rig.store.damaged_pgs().is_empty() {
            continue;
        }
        for block in &bad {
            let op = repair_op(*block, expected_data(&model, *block));
            assert!(rig.read(op, &mut rng).is_ok(), "seed {seed}: {block:?}");
        }
        rig.settle(&mut rng);
        assert!(scrub(&mut rig, &mut rng).0.is_empty());
        assert_matches_model(rig, &model, &mut rng);
    }
}

/// A write submitted during a repair wins, in any order of disk completions.
#[test]
fn repair_never_overwrites_a_newer_write() {
    for seed in 0..60 {
        let mut rng = SeededRng::new(seed + 1300);
        let mut rig = used_store(0, &mut rng);
        let model = rig.model_at(rig.ops.len());
        if !model.blocks.values().any(|(_, block)| matches!(block.value, Value::Data(_))) {
            // The workload has ended with deletions, and left no block to damage.
            continue;
        }
        let bad = loop {
            if let Some(bad) = damage(&mut rig, 1, &mut rng).0.pop_first() {
                break bad;
            }
        };
        let repair = rig.submit_read(repair_op(bad, expected_data(&model, bad)));
        for _ in 0..rng.below(4) {
            rig.step(&mut rng);
        }
        let volume = model.layers[&bad.layer];
        let pg = pg_of(bad.block);
        let layer = bad.layer;
        let block = bad.block;
        let version = shoal_types::Version::new(900, 1);
        let body = crate::tests::harness::workload::data(layer, block, &[777_777]);
        let stamp = shoal_types::PgEpoch(90);
        let watermark = None;
        rig.submit(StoreOp::Write {
            volume,
            pg,
            layer,
            block,
            version,
            stamp,
            watermark,
            body,
            origin: Default::default(),
        });
        rig.settle(&mut rng);
        assert!(rig.replies.remove(&repair).is_some(), "a repair is always answered");
        let now = rig.model_at(rig.ops.len());
        assert_eq!(now.blocks[&(layer, block)].1.value, Value::Data(777_777));
        rig.store.fold();
        rig.settle(&mut rng);
        assert!(scrub(&mut rig, &mut rng).0.is_empty());
        let read = StoreOp::Read { pg, layer, block, blocks: 1 };
        let shoal_types::StoreReply::Blocks(blocks) = rig.read(read, &mut rng).expect("intact")
        else {
            panic!("a read is answered with blocks")
        };
        let shoal_types::BlockState::Data { data, .. } = &blocks[0] else { panic!("data") };
        assert_eq!(crate::tests::harness::model::seed_of(data), 777_777, "seed {seed}");
    }
}

/// Losing a checksum page makes all its blocks read as corrupt, until identical replicas confirm
/// them.
#[test]
fn lost_checksum_page_is_rebuilt_from_other_replicas() {
    let mut rng = SeededRng::new(77);
    let mut rig = used_store(0, &mut rng);
    let model = rig.model_at(rig.ops.len());
    let blocks_under = |page| {
        let blocks =
            model.blocks.iter().map(|(&(layer, block), &(pg, _))| BadBlock { pg, layer, block });
        blocks.filter(|block| cell_of(&rig, *block).is_some_and(|c| c / 1024 == page)).count()
    };
    let fullest = rig.store.cx.state.crcs.pages_from(0).max_by_key(|(page, _)| blocks_under(*page));
    let (number, crate::index::Image { cell, .. }) = fullest.expect("a page is stored");
    rig.disk.rot(cell * 4096 + 100, 8);
    // Restart, so that no checksum is cached.
    let image = std::mem::replace(&mut rig.disk, Disk::new(Image::blank(0))).settle();
    let (disk, outcome) = recover(Disk::new(image), &mut rng, |_, _| {});
    let mut rig = Rig::new(disk, outcome.expect("data can still be served").0, model.clone());
    let (bad, stats) = scrub(&mut rig, &mut rng);
    assert_eq!(stats.bad_metadata, 1);
    let under = |b: &BadBlock| matches!(cell_of(&rig, *b), Some(c) if c / 1024 == number);
    assert!(bad.len() > 10 && bad.iter().all(under), "{} blocks lost their checksums", bad.len());
    for block in &bad {
        let wrong = rig.read(repair_op(*block, Bytes::from(fill(1 << 60))), &mut rng);
        assert_eq!(wrong, Err(StoreError::BadBlock { block: block.block }), "other bytes");
        let op = repair_op(*block, expected_data(&model, *block));
        assert!(rig.read(op, &mut rng).is_ok(), "{block:?}");
    }
    rig.store.checkpoint();
    rig.settle(&mut rng);
    assert!(scrub(&mut rig, &mut rng).0.is_empty());
    assert_matches_model(rig, &model, &mut rng);
}

/// Returns the cell that the index records for a block.
fn cell_of(rig: &Rig, at: BadBlock) -> Option<u64> {
    rig.cell_of(at.pg, at.layer, at.block)
}
