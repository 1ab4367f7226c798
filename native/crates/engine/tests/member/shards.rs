//! Tests of resyncs in a 2+1 PG. The member's shard of row 0 is the parity (rules E10, E11 and E14).

use shoal_engine::insync::PgRecord;
use shoal_engine::member::*;
use shoal_types::erasure::{PendingShard, ShardRow, ShardWrite};
use shoal_types::message::{CopyBlock, CopyEntry};
use shoal_types::*;

use super::harness::*;
use crate::head::harness::data;

const T: DiskId = DiskId(3);
const OLD: Version = Version::new(3, 7);

/// Returns the record at the epoch 8, in which this member is out of sync.
fn record() -> PgRecord {
    let layout = Layout { data: 2, parity: 1, blocks_per_extent: 32 };
    let mut record =
        PgRecord { epoch: PgEpoch(7), ..PgRecord::new(PG, &[S, T, ME]).with_layout(Some(layout)) };
    record.remove(ME, None).unwrap();
    record
}

/// A joiner whose store is empty, and whose sources list row 0.
struct Joiner {
    harness: Harness,
    join_at: PgEpoch,
    /// The shards that the resync has stored.
    copied: Vec<BlockState>,
    /// The last watermark that it has stored.
    watermark: Version,
}

impl Joiner {
    /// Runs the resync until it reads the row.
    fn start(record: &PgRecord) -> Self {
        let mut joiner = Self {
            harness: Harness::new(true),
            join_at: record.epoch,
            copied: Vec::new(),
            watermark: Version::ZERO,
        };
        joiner.harness.event(MemberEvent::View(record.view()));
        joiner.run();
        joiner
    }

    /// Completes all store operations, and all requests but the reads of shards.
    fn run(&mut self) {
        while self.complete_store_op() || self.answer(|_, request| answer_list(request)) {}
    }

    fn complete_store_op(&mut self) -> bool {
        let Some((_, op)) = self.harness.ops.first() else { return false };
        let is_raise = matches!(op, StoreOp::Raise(raise) if !raise.watermarks.is_empty());
        assert!(!is_raise || !self.is_done(), "a watermark is durable before the resync ends");
        let reply = match op {
            StoreOp::ListAreas { .. } | StoreOp::Changed { .. } => {
                StoreReply::Changed { entries: vec![], more: false }
            }
            _ => StoreReply::Done,
        };
        match self.harness.store(Ok(reply)) {
            StoreOp::Copy { items, .. } => {
                self.copied.extend(items.into_iter().map(|item| item.state))
            }
            StoreOp::Raise(raise) if !raise.watermarks.is_empty() => {
                self.watermark = raise.watermarks[0].2;
            }
            _ => {}
        }
        true
    }

    fn is_done(&self) -> bool {
        self.harness.other.iter().any(|output| matches!(output, MemberOutput::JoinDone { .. }))
    }

    /// Answers the outstanding requests for which there is a reply, and returns whether there was one.
    fn answer(&mut self, reply_to: impl Fn(DiskId, &Request) -> Option<Reply>) -> bool {
        let mut replies = Vec::new();
        self.harness.other.retain(|output| {
            let MemberOutput::RemoteRequest { disk, request_id, request } = output else {
                return true;
            };
            let Some(reply) = reply_to(*disk, request) else { return true };
            replies.push(MemberEvent::RemoteReply { disk: *disk, request_id: *request_id, reply });
            false
        });
        let has_replied = !replies.is_empty();
        replies.into_iter().for_each(|reply| self.harness.event(reply));
        has_replied
    }

    fn answer_reads(&mut self, pending: Option<PendingShard>) {
        self.reply_to_reads(pending);
        self.run();
    }

    /// Returns the committed bytes 5 and 6. `pending` is a write that only the first source has.
    fn reply_to_reads(&mut self, pending: Option<PendingShard>) {
        self.answer(|disk, _| {
            let committed = CopyBlock {
                version: OLD,
                stamp: PgEpoch(8),
                state: data(0, if disk == S { 5 } else { 6 }),
            };
            let pending = if disk == S { pending.clone() } else { None };
            let rows = vec![ShardRow { committed, pending }];
            Some(Reply::Shards { watermark: OLD, rows })
        });
    }

    /// Sends a void of row 0 under the version 3.9, and then a write elsewhere that commits it.
    fn void_row(&mut self) {
        for (row, seq, watermark) in [(0, 9, OLD), (5, 10, Version::new(3, 9))] {
            self.harness.request(Request::WriteShard(ShardWrite {
                volume: V,
                pg: PG,
                layer: LAYER,
                row,
                rows: 1,
                head_epoch: HeadEpoch(3),
                version: Version::new(3, seq),
                pg_epoch: self.join_at,
                watermark,
                chain_epoch: ChainEpoch::ZERO,
                role: Role::Joining { join_at: self.join_at },
                body: None,
                origin: Default::default(),
            }));
            self.run();
        }
    }
}

fn answer_list(request: &Request) -> Option<Reply> {
    let entry = CopyEntry { volume: V, layer: LAYER, block: 0, mask: 1, stamp: PgEpoch(8) };
    Some(match request {
        Request::JoinOpen { .. } => Reply::JoinOpened {
            heads: vec![(V, HeadEpoch(3))],
            layers: vec![],
            marks: vec![(V, OLD, OLD)],
            more: false,
        },
        Request::CopyList { .. } => Reply::CopyList { entries: vec![entry], more: false },
        Request::CopyRecent { .. } => Reply::CopyList { entries: vec![], more: false },
        _ => return None,
    })
}

fn joining() -> PgRecord {
    let mut record = record();
    record.join(ME, record.epoch).unwrap();
    record
}

#[test]
fn a_void_does_not_replace_the_copy_of_its_row() {
    let mut joiner = Joiner::start(&joining());
    joiner.void_row();
    joiner.answer_reads(None);
    assert_eq!(joiner.copied, [data(0, 5 ^ 6)]);
}

#[test]
fn a_row_is_read_again_if_a_source_may_have_replied_before_a_void() {
    let mut joiner = Joiner::start(&joining());
    joiner.void_row();
    joiner.answer_reads(Some(PendingShard {
        version: Version::new(3, 8),
        stamp: joiner.join_at,
        state: Some(data(0, 9)),
    }));
    joiner.answer_reads(None);
    assert_eq!(joiner.copied, [data(0, 5 ^ 6)]);
}

/// Only the second source has committed the write. If it fails, a takeover has no other evidence.
#[test]
fn a_resync_stores_the_watermark_under_which_it_has_copied_a_row() {
    let mut joiner = Joiner::start(&joining());
    let version = Version::new(3, 8);
    let stamp = PgEpoch(8);
    let committed = |byte| CopyBlock { version: OLD, stamp, state: data(0, byte) };
    while joiner.answer(|disk, request| {
        let pending = PendingShard { version, stamp, state: Some(data(0, 9)) };
        let (watermark, row) = match disk {
            S => (OLD, ShardRow { committed: committed(5), pending: Some(pending) }),
            _ => (version, ShardRow { committed: committed(6), pending: None }),
        };
        let is_read = matches!(request, Request::ReadShards { .. });
        is_read.then(|| Reply::Shards { watermark, rows: vec![row] })
    }) {
        joiner.run();
    }
    assert_eq!(joiner.copied, [data(0, 9 ^ 6)]);
    assert!(joiner.is_done());
    assert_eq!(joiner.watermark, version);
}

#[test]
fn a_salvage_stores_the_rows_that_changed_as_lost() {
    let mut record = record();
    record.salvage(ME, |disk| disk == T, record.epoch).unwrap();
    let mut joiner = Joiner::start(&record);
    joiner.answer_reads(None);
    assert_eq!(joiner.copied, [BlockState::Lost { crc: 0 }]);
    assert!(matches!(joiner.harness.other[..], [MemberOutput::JoinDone { .. }]));
}

/// The write may have been acknowledged. A takeover would void it if only the source had it.
#[test]
fn a_salvage_stages_a_pending_write_as_lost() {
    let mut record = record();
    record.salvage(ME, |disk| disk == T, record.epoch).unwrap();
    let mut joiner = Joiner::start(&record);
    let version = Version::new(3, 8);
    joiner.reply_to_reads(Some(PendingShard {
        version,
        stamp: PgEpoch(8),
        state: Some(data(0, 9)),
    }));
    let is_staged = |(_, op): &(u64, StoreOp)| matches!(op, StoreOp::Assign(op) if op.version == version && matches!(op.writes[..], [(_, Body::Lost { .. })]));
    assert!(joiner.harness.ops.iter().any(is_staged), "{:?}", joiner.harness.ops);
}

#[test]
fn a_resync_to_another_position_is_full() {
    let mut joiner = Joiner::start(&joining());
    let layout = record().layout;
    let mut moved =
        PgRecord { epoch: PgEpoch(20), ..PgRecord::new(PG, &[S, ME, T]).with_layout(layout) };
    moved.remove(ME, None).unwrap();
    moved.join(ME, moved.epoch).unwrap();
    joiner.harness.other.clear();
    joiner.harness.event(MemberEvent::View(moved.view()));
    while !joiner.harness.ops.iter().any(|(_, op)| matches!(op, StoreOp::DropPg { .. })) {
        let continues = joiner.complete_store_op() || joiner.answer(|_, one| answer_list(one));
        assert!(continues, "the resync keeps the old shards");
    }
}

#[test]
fn a_change_of_the_pg_ends_the_resync() {
    let mut record = joining();
    let join_at = record.epoch;
    record.distrust(T).unwrap();
    assert!(record.mark_in_sync(ME, join_at, S).is_err(), "one of its sources has lost writes");
}

#[test]
fn a_source_lists_a_pending_write_that_the_list_of_its_store_has_missed() {
    let layout = record().layout;
    let record =
        PgRecord { epoch: PgEpoch(8), ..PgRecord::new(PG, &[S, T, ME]).with_layout(layout) };
    let mut source = Joiner::start(&record);
    let version = Version::new(3, 10);
    let pg_epoch = record.epoch;
    let body = Some(Body::Zero { blocks: 1 });
    source.harness.request(Request::WriteShard(ShardWrite {
        volume: V,
        pg: PG,
        layer: LAYER,
        row: 4,
        rows: 1,
        head_epoch: HeadEpoch(3),
        version,
        pg_epoch,
        watermark: OLD,
        chain_epoch: ChainEpoch::ZERO,
        role: Role::InSync,
        body,
        origin: Default::default(),
    }));
    source.harness.request(Request::CopyList {
        pg: PG,
        join_at: pg_epoch,
        since: PgEpoch(1),
        after: None,
    });
    source.run();
    let Some(Reply::CopyList { entries, .. }) = source.harness.replies.pop() else {
        panic!("no list")
    };
    assert_eq!(entries.iter().map(|entry| (entry.block, entry.mask)).collect::<Vec<_>>(), [(4, 1)]);
}

/// A commit frees the pending shard of its row, so it must not follow the next write of that row.
#[test]
fn a_write_that_is_still_being_staged_is_committed_before_the_next_one() {
    let layout = record().layout;
    let record =
        PgRecord { epoch: PgEpoch(8), ..PgRecord::new(PG, &[S, T, ME]).with_layout(layout) };
    let Joiner { mut harness, .. } = Joiner::start(&record);
    let first = Version::new(3, 10);
    let second = Version::new(3, 11);
    for (version, watermark) in [(first, OLD), (second, first)] {
        harness.request(Request::WriteShard(ShardWrite {
            volume: V,
            pg: PG,
            layer: LAYER,
            row: 4,
            rows: 1,
            head_epoch: HeadEpoch(3),
            version,
            pg_epoch: record.epoch,
            watermark,
            chain_epoch: ChainEpoch::ZERO,
            role: Role::InSync,
            body: Some(Body::Zero { blocks: 1 }),
            origin: Default::default(),
        }));
    }
    let mut assigned = Vec::new();
    while !harness.ops.is_empty() {
        if let StoreOp::Assign(op) = harness.store(Ok(StoreReply::Done)) {
            assigned.push(op.version);
        }
    }
    assert_eq!(assigned, [first, first, second]);
}

/// Returns the source that a repair of row 0 names to the store, if the first member has `pending`.
fn repair_source(pending: Option<PendingShard>) -> RepairSource {
    let layout = record().layout;
    let record =
        PgRecord { epoch: PgEpoch(8), ..PgRecord::new(PG, &[S, T, ME]).with_layout(layout) };
    let mut member = Joiner::start(&record);
    member.harness.event(MemberEvent::Repair { pg: PG, layer: LAYER, block: 0 });
    member.reply_to_reads(pending);
    let StoreOp::Repair { source, .. } = member.harness.store(Ok(StoreReply::Done)) else {
        panic!("no repair")
    };
    source
}

#[test]
fn only_a_row_at_rest_replaces_a_shard_without_a_checksum() {
    assert_eq!(repair_source(None), RepairSource::Decoded(OLD));
    let pending = PendingShard { version: OLD, stamp: PgEpoch(8), state: Some(data(0, 7)) };
    assert_eq!(repair_source(Some(pending)), RepairSource::InSync);
}

/// Another member may delete the layer later, so a parity check must not take the shards for absent.
#[test]
fn the_shards_of_a_deleted_layer_are_refused() {
    let layout = record().layout;
    let record =
        PgRecord { epoch: PgEpoch(8), ..PgRecord::new(PG, &[S, T, ME]).with_layout(layout) };
    let mut harness = Joiner::start(&record).harness;
    let read =
        |layer| Request::ReadShards { pg: PG, join_at: PgEpoch::ZERO, layer, row: 0, rows: 1 };
    assert_eq!(harness.refused(read(LayerId(99))), Refusal::NotFound);
    harness.request(read(LAYER));
    assert_eq!(harness.ops.len(), 1, "a live layer is read");
}

#[cfg(feature = "mutants")]
#[test]
fn the_mutants_that_cluster_runs_rarely_expose_are_detected() {
    use shoal_engine::mutants::{Mutant, enable};
    let cases: [(Mutant, fn()); 10] = [
        (Mutant::DeletedShardsReturned, the_shards_of_a_deleted_layer_are_refused),
        (Mutant::SalvageDropsPending, a_salvage_stages_a_pending_write_as_lost),
        (Mutant::PositionNotCompared, a_resync_to_another_position_is_full),
        (
            Mutant::JoinerForgetsWatermark,
            a_resync_stores_the_watermark_under_which_it_has_copied_a_row,
        ),
        (Mutant::RepairFromChangingRow, only_a_row_at_rest_replaces_a_shard_without_a_checksum),
        (
            Mutant::CommitAfterNextWrite,
            a_write_that_is_still_being_staged_is_committed_before_the_next_one,
        ),
        (
            Mutant::PendingNotListed,
            a_source_lists_a_pending_write_that_the_list_of_its_store_has_missed,
        ),
        (Mutant::VoidCountsAsLive, a_void_does_not_replace_the_copy_of_its_row),
        (
            Mutant::CopiedUnderOtherWatermark,
            a_row_is_read_again_if_a_source_may_have_replied_before_a_void,
        ),
        (Mutant::RebuildOutlivesEpoch, a_change_of_the_pg_ends_the_resync),
    ];
    for (mutant, test) in cases {
        enable(Some(mutant));
        assert!(std::panic::catch_unwind(test).is_err(), "{mutant:?}");
        enable(None);
    }
}

/// Returns whether a read of row 0 may bypass an in-sync member: before a write of that row, while
/// its shard is pending, and after its commit.
fn direct_reads_around_a_write() -> [bool; 3] {
    let layout = Layout { data: 2, parity: 1, blocks_per_extent: 32 };
    let record = PgRecord::new(PG, &[ME, S, T]).with_layout(Some(layout));
    let record = PgRecord { epoch: PgEpoch(7), ..record };
    let mut member = Joiner::start(&record);
    let mut is_direct_after = |write: Option<(u64, u64)>| {
        if let Some((row, seq)) = write {
            member.harness.request(Request::WriteShard(ShardWrite {
                volume: V,
                pg: PG,
                layer: LAYER,
                row,
                rows: 1,
                head_epoch: HeadEpoch(3),
                version: Version::new(3, seq),
                pg_epoch: record.epoch,
                watermark: Version::new(3, seq - 1),
                chain_epoch: ChainEpoch::ZERO,
                role: Role::InSync,
                body: Some(Body::Zero { blocks: 1 }),
                origin: Default::default(),
            }));
            member.run();
        }
        member.harness.member.approve_read(&read(3, 7)).is_some()
    };
    [None, Some((0, 20)), Some((5, 21))].map(&mut is_direct_after)
}

#[test]
fn a_read_bypasses_the_member_unless_its_row_has_a_pending_shard() {
    assert_eq!(direct_reads_around_a_write(), [true, false, true]);
}

#[cfg(feature = "mutants")]
#[test]
fn a_direct_read_of_a_pending_row_is_detected() {
    use shoal_engine::mutants::{Mutant, enable};
    enable(Some(Mutant::DirectReadSkipsPending));
    let mutated = direct_reads_around_a_write();
    enable(None);
    assert_eq!(mutated, [true; 3]);
}
