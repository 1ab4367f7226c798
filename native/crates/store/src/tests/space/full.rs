//! Tests a full disk, a full log, a full index, full tables and write errors.

use shoal_types::message::Body;
use shoal_types::rng::SeededRng;
use shoal_types::{
    LayerId, PgEpoch, PgId, Raise, StoreError, StoreOp, StoreReply, Version, VolumeId, WriteOrigin,
};

use crate::tests::harness::disk::{Disk, Image};
use crate::tests::harness::model::Model;
use crate::tests::harness::rig::{Rig, recover};
use crate::tests::harness::workload::data;
use crate::{IoError, Output};

const VOLUME: VolumeId = VolumeId(1);
const LAYER: LayerId = LayerId(10);
const PG: PgId = PgId::new(1, 0);

struct Writer {
    rig: Rig,
    rng: SeededRng,
    seq: u64,
}

impl Writer {
    fn new(seed: u64) -> Self {
        let mut rng = SeededRng::new(seed);
        let mut rig = Rig::fresh(&mut rng);
        rig.submit(StoreOp::OpenLayer { volume: VOLUME, layer: LAYER });
        rig.settle(&mut rng);
        Self { rig, rng, seq: 0 }
    }

    fn op(&mut self, layer: LayerId, block: u64, body: Body) -> StoreOp {
        self.seq += 1;
        let version = Version::new(1, self.seq);
        let watermark = Some(Version::new(1, self.seq - 1));
        let stamp = PgEpoch(1);
        StoreOp::Write {
            volume: VOLUME,
            pg: PG,
            layer,
            block,
            version,
            stamp,
            watermark,
            body,
            origin: Default::default(),
        }
    }

    fn write(&mut self, block: u64, blocks: u64, seed: u64) -> Result<(), StoreError> {
        let seeds: Vec<u64> = (seed..seed + blocks).collect();
        let op = self.op(LAYER, block, data(LAYER, block, &seeds));
        self.run(op)
    }

    fn zero(&mut self, block: u64, blocks: u32) -> Result<(), StoreError> {
        let op = self.op(LAYER, block, Body::Zero { blocks });
        self.run(op)
    }

    fn run(&mut self, op: StoreOp) -> Result<(), StoreError> {
        self.rig.submit(op);
        self.rig.settle(&mut self.rng);
        self.rig.ops.last().expect("just submitted").1.expect("the store is idle")
    }

    fn first_word(&mut self, block: u64) -> Option<u64> {
        let op = StoreOp::Read { pg: PG, layer: LAYER, block, blocks: 1 };
        let reply = self.rig.read(op, &mut self.rng).expect("readable");
        let StoreReply::Blocks(blocks) = reply else { panic!("{reply:?}") };
        match &blocks[0] {
            shoal_types::BlockState::Data { data, .. } => {
                Some(crate::tests::harness::model::seed_of(data))
            }
            _ => None,
        }
    }

    fn refusals(&self) -> u64 {
        let refused = |r: &&Option<_>| **r == Some(Err(StoreError::NoSpace));
        self.rig.ops.iter().map(|(_, result)| result).filter(refused).count() as u64
    }

    /// Writes until the store rejects a write, and returns the number of blocks written.
    fn fill(&mut self, step: u64) -> u64 {
        let mut block = 0;
        loop {
            match self.write(block, step, block) {
                Ok(()) => block += step,
                Err(StoreError::NoSpace) => return block,
                Err(other) => panic!("{other:?}"),
            }
            assert!(block < 4096, "the disk does not have that many cells");
        }
    }
}

#[test]
fn the_used_space_does_not_wait_for_a_fold() {
    let mut writer = Writer::new(1);
    let check = |writer: &mut Writer, used: u64| {
        let before = writer.rig.store.stats();
        assert_ne!(before.blocks_stored, used, "the change is not folded");
        writer.rig.store.fold();
        writer.rig.settle(&mut writer.rng);
        assert_eq!((before.blocks_used, writer.rig.store.stats().blocks_stored), (used, used));
    };
    for (block, blocks) in [(0, 1), (0, 2), (32, 32)] {
        writer.write(block, blocks, 1).unwrap();
    }
    check(&mut writer, 34);
    for (block, blocks) in [(1, 2), (32, 32)] {
        writer.write(block, blocks, 100).unwrap();
    }
    writer.zero(32, 8).unwrap();
    check(&mut writer, 27);
}

#[test]
fn full_disk_rejects_new_blocks_but_accepts_other_ops() {
    for step in [1, 7, 32] {
        let mut w = Writer::new(step);
        let cells = w.rig.store.stats().cells_total;
        let filled = w.fill(step);
        assert!(filled * 10 > cells * 8, "{filled} of {cells} cells are usable");
        assert!(w.rig.store.free_blocks_soft() < step, "the shortage was reported in advance");
        // An overwrite already has its cells.
        assert_eq!(w.write(3, 4.min(step), 7777), Ok(()));
        assert_eq!(w.first_word(3), Some(7777));
        // A discard needs no cells and frees those of its blocks.
        let used = w.rig.store.layer_usage(LAYER);
        assert_eq!(w.zero(64, 100), Ok(()));
        w.rig.store.fold();
        w.rig.settle(&mut w.rng);
        assert_eq!(w.rig.store.layer_usage(LAYER), used - 100);
        assert_eq!(w.write(70, 20, 5555), Ok(()));
        assert_eq!(w.first_word(70), Some(5555));
        assert_eq!(w.first_word(64), None);
        for block in (200..filled).step_by(50) {
            assert_eq!(w.first_word(block), Some(block), "block {block} is untouched");
        }
        assert_eq!(w.run(StoreOp::DeleteLayer { layer: LAYER }), Ok(()));
        w.rig.store.fold();
        w.rig.settle(&mut w.rng);
        let stats = w.rig.store.stats();
        assert!(stats.cells_free * 10 > cells * 9, "{} of {cells} were freed", stats.cells_free);
        assert_eq!(w.write(0, 1, 1), Err(StoreError::NoLayer));
    }
}

/// Discards of unwritten blocks leave no entries, but still make the newest version durable.
#[test]
fn flood_of_clears_on_a_full_disk_uses_no_space() {
    let mut w = Writer::new(8);
    let filled = w.fill(32);
    w.rig.store.fold();
    w.rig.store.checkpoint();
    w.rig.settle(&mut w.rng);
    let before = w.rig.store.stats();
    w.rig.ops.clear();
    for chunk in 0..20_000 {
        let clear = w.op(LAYER, 10_000 + chunk * 32, Body::Clear { blocks: 32 });
        w.rig.submit(clear);
        while w.rig.outstanding() > 50 && w.rig.step(&mut w.rng) {}
        if w.rig.ops.len() > 1000 {
            w.rig.settle(&mut w.rng);
            let failed = w.rig.ops.iter().find(|op| op.1 != Some(Ok(())));
            assert_eq!(failed.map(|op| op.1), None);
            w.rig.ops.clear();
        }
    }
    w.rig.store.fold();
    w.rig.store.checkpoint();
    w.rig.settle(&mut w.rng);
    let after = w.rig.store.stats();
    assert_eq!((after.memory.index, after.cells_free), (before.memory.index, before.cells_free));
    assert_eq!(w.rig.store.newest_version(VOLUME, PG), Version::new(1, w.seq));
    // On existing blocks, a clear acts like zeros.
    let used = w.rig.store.layer_usage(LAYER);
    let clear = w.op(LAYER, filled - 20, Body::Clear { blocks: 40 });
    assert_eq!(w.run(clear), Ok(()));
    assert_eq!((w.first_word(filled - 20), w.first_word(filled - 21)), (None, Some(filled - 21)));
    w.rig.store.fold();
    w.rig.settle(&mut w.rng);
    assert_eq!(w.rig.store.layer_usage(LAYER), used - 20);
}

/// A write waits for space that a discard is about to free, instead of being rejected.
#[test]
fn write_after_a_discard_waits_for_its_space() {
    let mut w = Writer::new(5);
    w.fill(32);
    let zero = w.op(LAYER, 0, Body::Zero { blocks: 200 });
    let seeds: Vec<u64> = (0..64).collect();
    let write = w.op(LAYER, 8192, data(LAYER, 8192, &seeds));
    w.rig.submit(zero);
    w.rig.submit(write);
    w.rig.settle(&mut w.rng);
    let results: Vec<_> = w.rig.ops.iter().rev().take(2).map(|op| op.1).collect();
    assert_eq!(results, [Some(Ok(())), Some(Ok(()))]);
}

/// Large overwrites allocate new cells before the old ones are freed. The free space reported to
/// heads must include those, so that a half-empty disk rejects nothing.
#[test]
fn overwrites_do_not_make_a_disk_look_full() {
    let mut w = Writer::new(7);
    let cells = w.rig.store.stats().cells_total;
    let filled = cells / 64 * 32;
    for block in (0..filled).step_by(32) {
        assert_eq!(w.write(block, 32, block), Ok(()));
    }
    w.rig.store.fold();
    w.rig.store.checkpoint();
    w.rig.settle(&mut w.rng);
    let free = w.rig.store.free_blocks_soft();
    let mut min_free = cells;
    for round in 0..3 {
        for block in (0..filled).step_by(32) {
            assert_eq!(w.write(block, 32, round), Ok(()));
            min_free = min_free.min(w.rig.store.stats().cells_free);
            let reported = w.rig.store.free_blocks_soft();
            // Pages and dirty chunks temporarily use a little of the space.
            assert!(
                reported > free - cells / 16,
                "{reported} of {free} blocks, {min_free} cells free"
            );
        }
    }
    assert!(min_free < free / 2, "{min_free} of {free}: space was never scarce");
}

/// Ops that exceed the log and the dirty budget wait and are not rejected.
#[test]
fn full_log_applies_backpressure() {
    let mut w = Writer::new(6);
    for round in 0..1500 {
        let block = round * 13 % 600;
        let op = w.op(LAYER, block, data(LAYER, block, &[round]));
        w.rig.submit(op);
    }
    let stats = w.rig.store.stats();
    assert!(stats.queued_ops > 1000 && stats.data_log_used <= stats.data_log_bytes);
    let mut peak = 0;
    while w.rig.step(&mut w.rng) {
        peak = peak.max(w.rig.store.stats().memory.dirty);
    }
    assert!(w.rig.ops.iter().all(|(_, result)| *result == Some(Ok(()))));
    assert!(peak <= (1 << 20) + (64 << 10), "{peak} bytes of dirty blocks");
    assert!(w.rig.store.stats().folds > 3);
    for block in 0..600 {
        let last = (0..1500u64).rev().find(|r| r * 13 % 600 == block);
        assert_eq!(w.first_word(block), last);
    }
}

#[test]
fn one_write_error_fences_the_store_permanently() {
    for nth in 1..60 {
        let mut w = Writer::new(nth);
        let mut acked = Vec::new();
        let mut left = nth;
        for i in 0..40 {
            let op = w.op(LAYER, i * 4, data(LAYER, i * 4, &[i]));
            w.rig.store.submit(i, op);
        }
        w.rig.store.fold();
        let mut results = 0;
        loop {
            while let Some(output) = w.rig.store.poll() {
                match output {
                    Output::Io(io) => w.rig.disk.issue(io),
                    Output::Done { result, .. } => {
                        results += 1;
                        acked.push(result.is_ok());
                    }
                    Output::More => {}
                }
            }
            let Some((id, bytes)) = w.rig.disk.complete_one(&mut w.rng) else { break };
            left -= 1;
            let answer = if left == 0 { Err(IoError { code: 5 }) } else { Ok(bytes) };
            let fails = answer.is_err();
            w.rig.store.on_io(id, answer);
            assert_eq!(w.rig.store.is_fenced(), fails);
            if fails {
                break;
            }
        }
        if left > 0 {
            break;
        }
        while let Some(output) = w.rig.store.poll() {
            let Output::Done { result, .. } = output else { panic!("a fenced store issued I/O") };
            results += 1;
            acked.push(result.is_ok());
        }
        assert_eq!(results, 40, "every op is answered");
        assert!(acked.is_sorted_by(|a, b| a >= b), "the failed ops are a suffix");
        w.rig.store.submit(99, StoreOp::DeleteLayer { layer: LAYER });
        let fenced = Output::Done { token: 99, result: Err(StoreError::Fenced) };
        assert_eq!(w.rig.store.poll(), Some(fenced));
        assert_eq!(w.rig.store.poll(), None);
    }
}

/// A write duplicated by the network changes nothing, so it succeeds however full the disk is.
#[test]
fn duplicate_of_an_accepted_write_is_not_rejected() {
    let mut w = Writer::new(10);
    let large = |w: &mut Writer, block: u64| {
        let seeds: Vec<u64> = (block..block + 32).collect();
        w.op(LAYER, block, data(LAYER, block, &seeds))
    };
    let mut taken = large(&mut w, 0);
    for block in (0..).step_by(32) {
        let op = large(&mut w, block);
        match w.run(op.clone()) {
            Ok(()) => taken = op,
            Err(error) => {
                assert_eq!(error, StoreError::NoSpace);
                break;
            }
        }
    }
    assert_eq!(w.run(taken.clone()), Ok(()), "a duplicate is accepted");
    let StoreOp::Write { block, .. } = taken else { unreachable!("a write") };
    let newer = large(&mut w, block);
    assert_eq!(w.run(newer), Err(StoreError::NoSpace), "a new write is rejected");
}

/// Zeroes unwritten blocks on a full disk. Clears always succeed and leave no entries; tombstones
/// are accepted only while the index has room.
#[test]
fn flood_of_zeros_on_a_full_disk_is_bounded() {
    let mut w = Writer::new(8);
    let filled = w.fill(32);
    assert!(flood(&mut w, |blocks| Body::Zero { blocks }) > 10_000, "the index has a bound");
    assert_eq!(flood(&mut w, |blocks| Body::Clear { blocks }), 0, "clears are always accepted");
    // Overwrites and discards of existing data still work.
    assert_eq!(w.write(0, 15, 9), Ok(()));
    for block in (64..filled - 64).step_by(64) {
        let discard = w.op(LAYER, block, Body::Clear { blocks: 40 });
        assert_eq!(w.run(discard), Ok(()), "block {block} holds data");
        assert_eq!(w.first_word(block), None);
    }
    assert_eq!(w.first_word(1), Some(10));
    assert_eq!(w.zero(0, 15), Ok(()), "an undo");
}

/// The disk has room for far more tombstones than the root can list pages for.
#[test]
fn zeros_stay_within_the_root() {
    let mut w = Writer::new(11);
    w.rig.fill_root(40, &mut w.rng);
    assert_eq!(w.write(0, 15, 9), Ok(()));
    assert!(flood(&mut w, |blocks| Body::Zero { blocks }) > 1000, "zeros are eventually rejected");
    let stats = w.rig.store.stats();
    assert!(stats.root_bytes < stats.root_bytes_max / 24 * 27, "{stats:?}");
    assert_eq!(w.write(20_000_000, 1, 1), Err(StoreError::NoSpace), "data is rejected too");
    w.rig.ops.clear();
    assert_eq!(flood(&mut w, |blocks| Body::Clear { blocks }), 0, "clears are always accepted");
    assert_eq!(w.zero(0, 15), Ok(()), "these blocks exist");
    let image = std::mem::replace(&mut w.rig.disk, Disk::new(Image::blank(0))).settle();
    let (disk, store) = recover(Disk::new(image), &mut w.rng, |_, _| {});
    w.rig = Rig::new(disk, store.expect("intact").0, Model::default());
    assert_eq!(w.run(StoreOp::DeleteLayer { layer: LAYER }), Ok(()));
    w.rig.store.checkpoint();
    w.rig.settle(&mut w.rng);
    assert_eq!(w.run(StoreOp::OpenLayer { volume: VOLUME, layer: LayerId(11) }), Ok(()));
}

/// Deleting a layer also frees its space in the index.
#[test]
fn full_index_accepts_new_blocks_after_a_delete() {
    let mut w = Writer::new(13);
    w.rig.fill_root(14, &mut w.rng);
    let others = LayerId(11);
    assert_eq!(w.run(StoreOp::OpenLayer { volume: VOLUME, layer: others }), Ok(()));
    // Every page holds chunks of both layers.
    let mut chunks = 0;
    while w.write(chunks * 32, 1, chunks) == Ok(()) {
        let op = w.op(others, chunks * 32, data(others, chunks * 32, &[chunks]));
        let _may_be_rejected = w.run(op);
        chunks += 1;
        if chunks % 20 == 0 {
            w.rig.store.fold();
            w.rig.settle(&mut w.rng);
        }
    }
    assert!(w.rig.store.stats().tables_full && chunks > 300, "{chunks} chunks");
    assert_eq!(w.run(StoreOp::DeleteLayer { layer: others }), Ok(()));
    let more = chunks + chunks / 4;
    for chunk in chunks..more {
        assert_eq!(w.write(chunk * 32, 1, chunk), Ok(()), "chunk {chunk} after {chunks}");
    }
    for chunk in 0..more {
        assert_eq!(w.first_word(chunk * 32), Some(chunk));
    }
}

/// Admission control should keep the root within its region, but an overflow must not crash the
/// process or lose data.
#[test]
fn root_overflow_fences_the_store_without_losing_data() {
    let mut w = Writer::new(12);
    let filled = w.fill(32);
    let roots = w.rig.store.cx.layout.roots;
    w.rig.store.cx.layout.roots.cells = 4;
    w.rig.store.checkpoint();
    w.rig.settle(&mut w.rng);
    assert_eq!(w.write(filled + 100, 1, 1), Err(StoreError::NoSpace));
    assert_eq!(w.first_word(filled - 1), Some(filled - 1));
    // Overwrites succeed while the log has room; then the store is fenced.
    let mut fenced = false;
    for i in 0..4000 {
        match w.write(i % filled, 1, 7) {
            Ok(()) => {}
            Err(StoreError::Fenced) => fenced = true,
            Err(other) => panic!("{other:?}"),
        }
        if fenced {
            break;
        }
    }
    assert!(fenced, "writes must not hang");
    let image = std::mem::replace(&mut w.rig.disk, Disk::new(Image::blank(0))).settle();
    let (disk, store) = recover(Disk::new(image), &mut w.rng, |_, _| {});
    w.rig = Rig::new(disk, store.expect("the store is intact").0, Model::default());
    assert_eq!(w.rig.store.cx.layout.roots, roots);
    assert_eq!(w.first_word(filled - 1), Some(filled - 1));
    assert_eq!(w.first_word(0), Some(7));
}

/// Zeroes 20,000 unwritten chunks and returns the number of rejected ops.
fn flood(w: &mut Writer, body: impl Fn(u32) -> Body) -> u64 {
    let mut refused = 0;
    for chunk in 0..20_000 {
        let zeros = w.op(LAYER, 10_000 + chunk * 32, body(32));
        w.rig.submit(zeros);
        while w.rig.outstanding() > 50 && w.rig.step(&mut w.rng) {}
        if w.rig.ops.len() > 1000 {
            w.rig.settle(&mut w.rng);
            refused += w.refusals();
            w.rig.ops.clear();
        }
    }
    w.rig.settle(&mut w.rng);
    refused += w.refusals();
    w.rig.ops.clear();
    w.rig.store.fold();
    w.rig.store.checkpoint();
    w.rig.settle(&mut w.rng);
    for chunk in (0..20_000).step_by(500) {
        assert_eq!(w.first_word(10_000 + chunk * 32), None);
    }
    refused
}

/// When the tables are full, the first write of a volume to a PG is rejected, while existing pairs
/// continue to work.
/// Writes one block to the `i`th pair of a volume and a PG, with eight PGs per volume.
fn write_pair(w: &mut Writer, i: u64, body: Body) -> Result<(), StoreError> {
    let version = Version::new(1, 1);
    let volume = VolumeId(10 + i / 8);
    let layer = LayerId(100 + i / 8);
    w.run(StoreOp::OpenLayer { volume, layer })?;
    let pg = PgId::new(1, (i % 8) as u32);
    let stamp = PgEpoch(1);
    let watermark = None;
    w.run(StoreOp::Write {
        volume,
        pg,
        layer,
        block: i,
        version,
        stamp,
        watermark,
        body,
        origin: Default::default(),
    })
}

#[test]
fn full_tables_reject_only_new_pairs() {
    let mut w = Writer::new(9);
    assert_eq!(w.write(0, 1, 1), Ok(()));
    let mut pairs = 0;
    let mut refused = 0;
    for i in 0..20_000 {
        let layer = LayerId(100 + i / 8);
        let body = match i % 4 {
            0 => Body::Zero { blocks: 1 },
            1 => Body::Clear { blocks: 1 },
            _ => data(layer, i, &[i]),
        };
        match write_pair(&mut w, i, body) {
            Ok(()) => pairs += 1,
            Err(StoreError::NoSpace) => refused += 1,
            Err(other) => panic!("{other:?}"),
        }
        if i % 1000 == 999 {
            w.rig.store.fold();
            w.rig.store.checkpoint();
            w.rig.settle(&mut w.rng);
            w.rig.ops.clear();
        }
    }
    assert!(pairs > 1000 && refused > 10_000, "{pairs} pairs, {refused} refused");
    let stats = w.rig.store.stats();
    assert!(stats.tables_full, "{stats:?}");
    // A join that adds more watermarks than fit is rejected, but epochs are always accepted.
    let watermarks = (0..3000).map(|i| (VolumeId(50_000 + i), PG, Version::new(1, 1)));
    let raise = |watermarks| {
        StoreOp::Raise(Raise {
            volumes: vec![(VOLUME, shoal_types::HeadEpoch(7))],
            pgs: vec![(PG, PgEpoch(3))],
            watermarks,
            ..Raise::default()
        })
    };
    assert!(w.run(raise(watermarks.take(400).collect())).is_err());
    assert_eq!(w.run(raise(Vec::new())), Ok(()));
    assert_eq!(w.first_word(0), Some(1));
    assert_eq!(w.write(0, 1, 2), Ok(()));
    // Forgetting volumes frees their rows.
    let others: Vec<_> =
        w.rig.store.layers().into_iter().filter(|(_, v, _)| *v != VOLUME).collect();
    for (layer, ..) in others {
        assert_eq!(w.run(StoreOp::ForgetLayer { layer }), Ok(()));
    }
    w.rig.store.fold();
    w.rig.store.checkpoint();
    w.rig.settle(&mut w.rng);
    assert_eq!(w.first_word(0), Some(2));
    assert_eq!(write_pair(&mut w, 30_002, data(LayerId(100 + 30_002 / 8), 30_002, &[1])), Ok(()));
    assert!(!w.rig.store.stats().tables_full);
    let known: Vec<VolumeId> = w.rig.store.volumes().into_iter().map(|(v, _)| v).collect();
    assert_eq!(known, [VOLUME, VolumeId(10 + 30_002 / 8)]);
}

#[test]
fn a_flatten_stops_before_clients_and_a_merge_after_them() {
    let mut writer = Writer::new(3);
    let mut block = 0;
    let mut fill = |writer: &mut Writer, wanted: WriteOrigin| {
        let first = block;
        loop {
            let mut op = writer.op(LAYER, block, data(LAYER, block, &[block]));
            let StoreOp::Write { origin, .. } = &mut op else { unreachable!("built above") };
            *origin = wanted;
            if writer.run(op).is_err() {
                return block - first;
            }
            block += 1;
        }
    };
    let flattened = fill(&mut writer, WriteOrigin::Flatten);
    let written = fill(&mut writer, WriteOrigin::Client);
    assert!(written * 12 > flattened && written * 6 < flattened, "{written} after {flattened}");
    assert!(fill(&mut writer, WriteOrigin::Merge) > 0);
    assert_eq!(writer.write(0, 1, 7), Ok(()), "an overwrite still succeeds");
}
