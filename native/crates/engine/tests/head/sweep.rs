//! Tests of merges and flattens (rules S17 to S19), and of ranges that were lost with a PG (rule 41).

use bytes::Bytes;
use shoal_engine::head::*;
use shoal_types::chain::ChainQuery;
use shoal_types::erasure::ShardWrite;
use shoal_types::message::WriteRequest;
use shoal_types::*;

use super::harness::{A, B, C, Harness, LAYER, config, installed, view, written};
use super::shards::{LAYOUT, coded_view};

const UPPER: LayerId = LayerId(11);
const TOP: LayerId = LayerId(12);
const PARENT: LayerId = LayerId(5);
const MERGE: SweepTask = SweepTask::Merge { upper: UPPER, lower: LAYER };
const FLATTEN: SweepTask = SweepTask::Flatten { root: LAYER };
const SIZE_BYTES: u64 = 64 * 4096;

/// A head whose members hold the same blocks and answer at once.
struct Volume {
    head: Harness,
    /// The layer and the numbers of the only blocks that exist.
    stored: (LayerId, Vec<u64>),
    /// One of them that is corrupt on every member.
    corrupt: Option<u64>,
    /// The writes that member A has acknowledged.
    writes: Vec<WriteRequest>,
    /// The writes of shards that any member has acknowledged.
    shards: Vec<ShardWrite>,
}

impl Volume {
    fn new(chain: Chain, layer: LayerId, blocks: &[u64]) -> Self {
        let config = HeadConfig { chain, ..config() };
        Self::of(config, view(1, &[A, B, C], None), (layer, blocks.to_vec()))
    }

    /// Returns an empty 2+1 volume of so many blocks, whose ancestors have the same layout.
    fn erasure_coded(mut chain: Chain, blocks: u64) -> Self {
        let layout = Some(LAYOUT);
        let size_bytes = blocks * 4096;
        chain.ancestors.iter_mut().for_each(|ancestor| ancestor.placement.layout = layout);
        let config = HeadConfig { chain, layout, size_bytes, ..config() };
        Self::of(config, coded_view(&[A, B, C]), (LAYER, Vec::new()))
    }

    fn of(config: HeadConfig, view: PgView, stored: (LayerId, Vec<u64>)) -> Self {
        let mut head = Harness::of(config, ReadMode::Lease);
        head.event(HeadEvent::Lease { valid_until_us: 1 << 40 });
        head.grant(vec![view]);
        Self { head, stored, corrupt: None, writes: Vec::new(), shards: Vec::new() }
    }

    fn order(&mut self, chain: Chain) {
        self.head.event(HeadEvent::Chain { chain: Box::new(chain), views: vec![] });
    }

    fn run(&mut self, seconds: u64) {
        for _ in 0..seconds * 10 {
            self.answer_until(|_| false);
            self.head.advance(100_000);
        }
    }

    /// Answers requests in order, until none is left or `is_done`.
    fn answer_until(&mut self, is_done: impl Fn(&Self) -> bool) {
        while !self.head.sent.is_empty() && !is_done(self) {
            let (disk, request_id, request) = self.head.sent.remove(0);
            let reply = self.reply_to(&request);
            match request {
                Request::Write(write) if disk == A => self.writes.push(write),
                Request::WriteShard(write) => self.shards.push(write),
                _ => {}
            }
            self.head.event(HeadEvent::Reply { disk, request_id, reply });
        }
    }

    fn reply_to(&self, request: &Request) -> Reply {
        let layer = self.stored.0;
        let refusal = Reply::Refused(Refusal::BadBlock);
        match request {
            Request::OpenLayer { .. } => Reply::LayerOpened,
            Request::Install { .. } => installed(vec![]),
            Request::Settle { .. } => Reply::Settled,
            Request::Write(_) => written(request).unwrap(),
            Request::WriteShard(ShardWrite { version, pg_epoch, .. }) => {
                Reply::Written { version: *version, pg_epoch: *pg_epoch, free_blocks: 1000 }
            }
            Request::Extents { .. } => self.extents(),
            Request::Read { layer: wanted, block, blocks, .. } => self
                .read(*wanted == layer, *block, *blocks)
                .map_or(refusal, |blocks| Reply::Blocks { blocks }),
            Request::Chain(chain) => match chain.query {
                ChainQuery::Read { block, blocks } => {
                    let states = self.read(chain.layers.contains(layer), block, blocks);
                    states.map_or(refusal, |states| Reply::ChainBlocks {
                        blocks: states.into_iter().map(|state| (layer, state)).collect(),
                    })
                }
                _ => self.extents(),
            },
            other => panic!("unexpected request {other:?}"),
        }
    }

    fn extents(&self) -> Reply {
        let extents = self.stored.1.iter().map(|block| block / 32).collect();
        Reply::Extents { extents, after: None }
    }

    /// Returns `None` if the range has a corrupt block.
    fn read(&self, has_layer: bool, first: u64, count: u32) -> Option<Vec<BlockState>> {
        let state = |block| {
            if !has_layer || !self.stored.1.contains(&block) {
                return Some(BlockState::Absent);
            }
            let data = Bytes::from(vec![7; 4096]);
            let crc = checksum::block_crc(self.stored.0, block, &data);
            (self.corrupt != Some(block)).then_some(BlockState::Data { data: data.into(), crc })
        };
        (first..first + u64::from(count)).map(state).collect()
    }

    /// Returns the blocks that were written as lost.
    fn lost_blocks(&self) -> Vec<u64> {
        let lost = self.writes.iter().filter(|write| matches!(write.body, Body::Lost { .. }));
        lost.map(|write| write.block).collect()
    }

    fn has_finished(&self, task: SweepTask) -> bool {
        self.head.other.iter().any(|command| {
            matches!(command, HeadCommand::Report { report, .. } if *report == ChainReport::Swept(task))
        })
    }
}

fn three_layers(sweep: Option<SweepTask>) -> Chain {
    Chain {
        readable: LayerSet::select([(LAYER, true), (UPPER, true), (TOP, true)]),
        live: vec![LAYER, UPPER, TOP],
        sweep,
        ..Chain::flat(LAYER)
    }
}

fn flattening(lost: LostPgs) -> Chain {
    let placement = Placement {
        volume: VolumeId(2),
        lineage: LineageId(2),
        policy: PolicyId(1),
        pg_count: 1,
        blocks_per_extent: 32,
        layout: None,
    };
    let layers = LayerSet::single(PARENT);
    let parent = Ancestor {
        key: Default::default(),
        volume: VolumeId(2),
        epoch: ChainEpoch::ZERO,
        layers,
        lost,
        placement,
    };
    Chain { ancestors: vec![parent], sweep: Some(FLATTEN), ..Chain::flat(LAYER) }
}

#[cfg(feature = "mutants")]
#[test]
fn a_flatten_copies_what_only_a_snapshot_of_the_clone_still_shows() {
    use shoal_engine::mutants::{Mutant, enable};
    let copies = || {
        let clone = Chain { ancestors: flattening(lost(0)).ancestors, ..three_layers(None) };
        let mut volume = Volume::new(clone.clone(), PARENT, &[3]);
        volume.head.request(1, ClientOp::Zero { offset: 0, len: SIZE_BYTES });
        volume.run(1);
        volume.order(Chain { sweep: Some(FLATTEN), ..clone });
        volume.run(1);
        assert!(volume.has_finished(FLATTEN));
        volume.writes.iter().any(|write| (write.layer, write.block) == (LAYER, 3))
    };
    assert!(copies());
    enable(Some(Mutant::FlattenSkipsDiscardedExtent));
    assert!(!copies());
    enable(None);
}

/// Returns the losses of a volume whose only PG has restarted so many times.
fn lost(restarts: usize) -> LostPgs {
    std::iter::repeat_n((0, SIZE_BYTES), restarts).collect()
}

#[test]
fn a_paused_merge_starts_no_further_step() {
    let blocks: Vec<u64> = (0..64).map(|extent| extent * 32).collect();
    let mut volume = Volume::new(three_layers(None), UPPER, &blocks);
    volume.head.event(HeadEvent::Resize { size_bytes: 64 * 32 * 4096 });
    volume.order(three_layers(Some(MERGE)));
    volume.answer_until(|volume| !volume.writes.is_empty());
    volume.order(three_layers(None));
    volume.run(5);
    assert!((2..=8).contains(&volume.writes.len()), "only the four running steps end");
    volume.order(three_layers(Some(MERGE)));
    volume.run(5);
    assert!(volume.has_finished(MERGE));
}

#[test]
fn a_copy_names_its_origin() {
    let mut merged = Volume::new(three_layers(Some(MERGE)), UPPER, &[3]);
    merged.run(1);
    assert_eq!((merged.writes[0].layer, merged.writes[0].origin), (LAYER, WriteOrigin::Merge));
    let mut flattened = Volume::new(flattening(lost(0)), PARENT, &[3]);
    flattened.run(1);
    assert_eq!((flattened.writes[0].block, flattened.writes[0].origin), (3, WriteOrigin::Flatten));
}

/// Reads a block of the old layer, and ends the reversal before the top layer has answered.
#[cfg(feature = "mutants")]
fn read_across_the_end_of_a_reversal() -> Result<ClientReply, ClientError> {
    let ended = Chain {
        readable: LayerSet::select([(LAYER, true), (UPPER, false), (TOP, true)]),
        live: vec![LAYER, TOP],
        ..Chain::flat(LAYER)
    };
    let parent = flattening(lost(0)).ancestors.remove(0);
    let ancestor = |layer| Ancestor { layers: LayerSet::single(layer), ..parent.clone() };
    let ancestors = vec![ancestor(UPPER), ancestor(LAYER)];
    let reversing = Chain { readable: LayerSet::single(TOP), ancestors, ..ended.clone() };
    let mut volume = Volume::new(reversing, LAYER, &[3]);
    volume.run(1);
    volume.head.request(1, ClientOp::Read { offset: 3 * 4096, len: 4096 });
    volume.order(ended);
    volume.run(1);
    volume.head.done.remove(0).1
}

#[cfg(feature = "mutants")]
#[test]
fn a_read_in_flight_finds_the_old_layer_after_a_reversal() {
    let has_data = || {
        let reply = read_across_the_end_of_a_reversal();
        matches!(&reply, Ok(ClientReply::Read(parts)) if matches!(parts[..], [Segment::Data(_)]))
    };
    assert!(has_data());
    shoal_engine::mutants::enable(Some(shoal_engine::mutants::Mutant::ReadMissesNewBottom));
    assert!(!has_data());
    shoal_engine::mutants::enable(None);
}

#[test]
fn a_merge_carries_a_block_that_stays_corrupt_as_lost() {
    let mut volume = Volume::new(three_layers(Some(MERGE)), UPPER, &[3]);
    volume.corrupt = Some(3);
    volume.run(9);
    assert_eq!(volume.writes, [], "the error may be transient");
    volume.run(30);
    assert_eq!(volume.lost_blocks(), [3]);
    assert!(volume.has_finished(MERGE));
}

#[test]
fn a_merge_waits_for_a_member_that_may_have_a_corrupt_block() {
    let mut volume = Volume::new(three_layers(Some(MERGE)), UPPER, &[3]);
    volume.corrupt = Some(3);
    volume.head.event(HeadEvent::View(view(2, &[A, B], None)));
    volume.run(40);
    assert_eq!(volume.writes, []);
    assert!(!volume.has_finished(MERGE));
}

fn disputed(chain: Chain) -> Chain {
    Chain { has_disputes: true, ..chain }
}

#[test]
fn a_sweep_copies_all_but_a_disputed_block_and_ends_after_the_dispute() {
    for (chain, layer) in [(three_layers(Some(MERGE)), UPPER), (flattening(lost(0)), PARENT)] {
        let task = chain.sweep.unwrap();
        let mut volume = Volume::new(disputed(chain.clone()), layer, &[3, 40]);
        volume.corrupt = Some(3);
        volume.run(40);
        assert!(!volume.writes.is_empty() && volume.writes.iter().all(|write| write.block == 40));
        assert!(!volume.has_finished(task));
        volume.corrupt = None;
        volume.order(chain);
        volume.run(10);
        assert!(volume.has_finished(task) && volume.lost_blocks().is_empty());
    }
}

#[test]
fn a_merge_that_waits_for_a_disputed_block_yields_to_another_merge() {
    let mut volume = Volume::new(disputed(three_layers(Some(MERGE))), UPPER, &[3]);
    volume.corrupt = Some(3);
    volume.run(5);
    let other = SweepTask::Merge { upper: TOP, lower: UPPER };
    volume.order(disputed(three_layers(Some(other))));
    volume.run(10);
    assert!(volume.has_finished(other) && !volume.has_finished(MERGE));
}

#[test]
fn a_flatten_carries_the_lost_range_of_an_ancestor_as_lost() {
    let mut volume = Volume::new(flattening(lost(1)), LAYER, &[3]);
    volume.run(40);
    let mut lost = volume.lost_blocks();
    lost.sort_unstable();
    assert_eq!(lost, (0..64).filter(|block| *block != 3).collect::<Vec<_>>());
    assert!(volume.has_finished(FLATTEN));
}

/// The clone had five blocks when it was lost, so the row of blocks 4 and 5 is lost in part.
#[test]
fn a_flatten_writes_no_zeros_to_a_partly_lost_row() {
    let chain = Chain { lost: [(0, 5 * 4096)].into_iter().collect(), ..flattening(lost(1)) };
    let mut volume = Volume::erasure_coded(chain, 8);
    volume.run(40);
    assert!(volume.has_finished(FLATTEN));
    let row = volume.shards.iter().filter(|write| write.row == 2);
    let are_lost: Vec<_> = row.map(|write| matches!(write.body, Some(Body::Lost { .. }))).collect();
    assert_eq!(are_lost, [true; 3]);
}

#[test]
fn the_last_row_is_writable_although_a_larger_parent_is_lost() {
    let mut volume = Volume::erasure_coded(Chain { sweep: None, ..flattening(lost(1)) }, 5);
    volume.head.write(1, 4, 7);
    volume.run(1);
    assert!(matches!(volume.head.done[..], [(1, Ok(_))]), "{:?}", volume.head.done);
}

#[test]
fn a_lost_range_reads_only_where_it_was_written_since() {
    let mut volume = Volume::new(Chain { lost: lost(1), ..Chain::flat(LAYER) }, LAYER, &[3]);
    for block in [3, 4] {
        volume.head.request(block, ClientOp::Read { offset: block * 4096, len: 4096 });
    }
    volume.run(1);
    assert!(matches!(volume.head.done[0], (3, Ok(_))));
    assert_eq!(volume.head.done[1], (4, Err(ClientError::BadBlock { offset: 4 * 4096 })));
}

/// A member that receives a watermark for writes which it never had appears to have lost them.
#[test]
fn each_restart_of_a_pg_resets_its_watermark() {
    let mut volume = Volume::new(Chain::flat(LAYER), LAYER, &[]);
    volume.head.write(0, 0, 7);
    for restarts in 1..=2 {
        volume.run(1);
        volume.order(Chain { lost: lost(restarts), ..Chain::flat(LAYER) });
        volume.head.write(restarts as u64, 0, 7);
        volume.run(1);
        assert_eq!(volume.writes[restarts].watermark, Version::ZERO, "restart {restarts}");
    }
}

#[cfg(feature = "mutants")]
#[test]
fn these_tests_detect_the_mutants() {
    use shoal_engine::mutants::{Mutant, enable};
    let tests: [(Mutant, fn()); 11] = [
        (
            Mutant::DisputedBlockGivenUp,
            a_sweep_copies_all_but_a_disputed_block_and_ends_after_the_dispute,
        ),
        (
            Mutant::StuckMergeKeepsTurn,
            a_merge_that_waits_for_a_disputed_block_yields_to_another_merge,
        ),
        (Mutant::PausedSweepContinues, a_paused_merge_starts_no_further_step),
        (Mutant::SweepWritesAsClient, a_copy_names_its_origin),
        (Mutant::LostBlockSkipped, a_merge_carries_a_block_that_stays_corrupt_as_lost),
        (Mutant::BlockGivenUpAtOnce, a_merge_carries_a_block_that_stays_corrupt_as_lost),
        (
            Mutant::BlockGivenUpWhileDegraded,
            a_merge_waits_for_a_member_that_may_have_a_corrupt_block,
        ),
        (Mutant::LostRangeReadsZeros, a_lost_range_reads_only_where_it_was_written_since),
        (Mutant::PartlyLostRowZeroed, a_flatten_writes_no_zeros_to_a_partly_lost_row),
        (Mutant::LostBeyondEnd, the_last_row_is_writable_although_a_larger_parent_is_lost),
        (Mutant::WatermarkOutlivesLoss, each_restart_of_a_pg_resets_its_watermark),
    ];
    for (mutant, test) in tests {
        enable(Some(mutant));
        let result = std::panic::catch_unwind(test);
        enable(None);
        assert!(result.is_err(), "{mutant:?} is not detected");
    }
}

/// Tests of a clone whose holes are in the read cache (`docs/internals/read-cache.md`).
#[cfg(feature = "mutants")]
mod cached {
    use shoal_engine::cache::{CacheCommand, CacheEvent, CacheIndex, Fill};
    use shoal_engine::mutants::{Mutant, enable};

    use super::*;

    fn clone_of(epoch: u32, sweep: Option<SweepTask>) -> Chain {
        let mut chain = Chain { is_cached: true, sweep, ..flattening(lost(0)) };
        chain.ancestors[0].epoch = ChainEpoch(epoch);
        chain
    }

    fn start(chain: Chain, parent_blocks: &[u64]) -> Volume {
        let mut volume = Volume::new(chain, PARENT, parent_blocks);
        volume.head.event(HeadEvent::Cache(CacheEvent::Available(true)));
        volume
    }

    /// Reads block 3, and returns whether it has data. No write to the device ends, so only holes are found.
    fn has_data(volume: &mut Volume, index: &mut CacheIndex) -> bool {
        volume.head.request(1, ClientOp::Read { offset: 3 * 4096, len: 4096 });
        while !volume.head.other.is_empty() {
            let HeadCommand::Cache(command) = volume.head.other.remove(0) else { continue };
            match command {
                CacheCommand::Lookup { lookup_id, source, blocks } => {
                    let hit = index.lookup(source, &blocks);
                    let blocks = hit.and_then(|hit| hit.verify(Bytes::new()));
                    volume.head.event(HeadEvent::Cache(CacheEvent::LookedUp { lookup_id, blocks }));
                    volume.answer_until(|_| false);
                }
                CacheCommand::Insert { source, blocks } => {
                    _ = index.insert(source, Fill::new(blocks))
                }
                CacheCommand::Invalidate { source, blocks } => index.invalidate(source, blocks),
                CacheCommand::Forget(source) => index.forget(source),
            }
        }
        let Ok(ClientReply::Read(parts)) = volume.head.done.remove(0).1 else {
            panic!("it failed")
        };
        matches!(parts[..], [Segment::Data(_)])
    }

    fn assert_detects(mutant: Mutant, is_correct: impl Fn() -> bool) {
        assert!(is_correct());
        enable(Some(mutant));
        assert!(!is_correct());
        enable(None);
    }

    #[test]
    fn a_hole_that_a_flatten_has_filled_is_not_read_as_zeros() {
        assert_detects(Mutant::CacheOutlivesFlatten, || {
            let mut volume = start(clone_of(0, None), &[3]);
            let mut index = CacheIndex::new(16);
            assert!(has_data(&mut volume, &mut index));
            volume.order(clone_of(0, Some(FLATTEN)));
            volume.run(1);
            assert!(volume.has_finished(FLATTEN));
            volume.stored.0 = LAYER;
            volume.order(Chain { is_cached: true, ..Chain::flat(LAYER) });
            has_data(&mut volume, &mut index)
        });
    }

    #[test]
    fn a_snapshot_does_not_inherit_the_entries_of_the_layer_into_which_it_was_merged() {
        assert_detects(Mutant::CacheOutlivesMerge, || {
            let mut index = CacheIndex::new(16);
            assert!(!has_data(&mut start(clone_of(0, None), &[]), &mut index));
            has_data(&mut start(clone_of(2, None), &[3]), &mut index)
        });
    }
}

/// The volume ends after one sector of block 32, which is the only block of its last extent.
fn with_partial_last_block(chain: Chain, stored: (LayerId, Vec<u64>)) -> Volume {
    let config = HeadConfig { chain, size_bytes: 32 * 4096 + 512, ..config() };
    Volume::of(config, view(1, &[A, B, C], None), stored)
}

#[test]
fn a_merge_and_a_flatten_copy_a_partial_last_block() {
    for (chain, layer) in [(three_layers(Some(MERGE)), UPPER), (flattening(lost(0)), PARENT)] {
        let mut volume = with_partial_last_block(chain, (layer, vec![32]));
        volume.run(1);
        let copy = &volume.writes[0];
        assert_eq!((copy.layer, copy.block, copy.body.data_blocks()), (LAYER, 32, 1));
    }
}

#[test]
fn a_lost_partial_last_block_fails_until_all_of_its_sectors_are_written() {
    let offset = 32 * 4096;
    let abandoned = Chain { lost: [(0, offset + 512)].into_iter().collect(), ..Chain::flat(LAYER) };
    let mut corrupt = with_partial_last_block(Chain::flat(LAYER), (LAYER, vec![32]));
    corrupt.corrupt = Some(32);
    for mut volume in [with_partial_last_block(abandoned, (LAYER, vec![])), corrupt] {
        volume.head.request(1, ClientOp::Read { offset, len: 512 });
        volume.head.request(2, ClientOp::Write { offset, data: Bytes::from(vec![1; 511]) });
        volume.head.request(3, ClientOp::Write { offset, data: Bytes::from(vec![1; 512]) });
        volume.run(1);
        let failed = || Err(ClientError::BadBlock { offset });
        assert_eq!(volume.head.done, [(1, failed()), (2, failed()), (3, Ok(ClientReply::Written))]);
    }
}
