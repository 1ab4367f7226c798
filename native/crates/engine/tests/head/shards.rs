//! Tests of the requests that a head sends in an erasure-coded PG (`docs/internals/erasure-coding.md`).

use bytes::Bytes;
use shoal_engine::head::*;
use shoal_types::pg::ShardMap;
use shoal_types::*;

use super::harness::*;

pub const LAYOUT: Layout = Layout { data: 2, parity: 1, blocks_per_extent: 32 };

/// Returns an active head of a 2+1 volume. In the first extent, A and B hold the data and C the parity.
fn head(in_sync: &[DiskId]) -> Harness {
    let mut head = Harness::of(HeadConfig { layout: Some(LAYOUT), ..config() }, ReadMode::Lease);
    head.event(HeadEvent::Lease { valid_until_us: 1_000_000 });
    head.grant(vec![coded_view(in_sync)]);
    head
}

/// Answers the reads of row 0, which holds the bytes 5 and 6. The members in `corrupt` refuse.
fn answer_reads(head: &mut Harness, corrupt: &[DiskId]) {
    head.answer_by_disk(|disk, request| match request {
        Request::Read { .. } if corrupt.contains(&disk) => Some(Reply::Refused(Refusal::BadBlock)),
        Request::Read { .. } => {
            Some(Reply::Blocks { blocks: vec![data(0, [5, 6, 5 ^ 6][disk.0 as usize - 1])] })
        }
        _ => None,
    });
}

/// Returns the shard that each member is sent, or `None` if it is unchanged.
fn sent_shards(head: &Harness) -> Vec<Option<BlockState>> {
    let shard = |(.., request): &(DiskId, u64, Request)| match request {
        Request::WriteShard(write) => write.body.as_ref().map(|body| body.state_at(0)),
        other => panic!("{other:?}"),
    };
    head.sent.iter().map(shard).collect()
}

pub fn coded_view(in_sync: &[DiskId]) -> PgView {
    PgView {
        shards: Some(ShardMap { layout: LAYOUT, positions: vec![0, 1, 2] }),
        ..view(1, in_sync, None)
    }
}

fn read_block_1(head: &mut Harness) {
    head.request(1, ClientOp::Read { offset: 4096, len: 4096 });
}

fn block_of(byte: u8) -> Result<ClientReply, ClientError> {
    Ok(ClientReply::Read(vec![Segment::Data(Bytes::from(vec![byte; 4096]))]))
}

#[test]
fn a_healthy_read_of_one_block_goes_to_one_disk() {
    let mut head = head(&[A, B, C]);
    read_block_1(&mut head);
    assert_eq!(head.sent_to(), [B]);
    answer_reads(&mut head, &[]);
    assert_eq!(head.done, [(1, block_of(6))]);
}

#[test]
fn a_degraded_read_decodes_from_k_shards() {
    let mut head = head(&[A, C]);
    read_block_1(&mut head);
    assert_eq!(head.sent_to(), [A, C]);
    answer_reads(&mut head, &[]);
    assert_eq!(head.done, [(1, block_of(6))]);
}

#[test]
fn a_read_with_fewer_than_k_good_shards_fails() {
    let mut head = head(&[A, B, C]);
    read_block_1(&mut head);
    (0..8).for_each(|_| answer_reads(&mut head, &[B, C]));
    assert_eq!(head.done, [(1, Err(ClientError::BadBlock { offset: 4096 }))]);
}

#[test]
fn a_write_of_a_whole_row_reads_nothing() {
    let mut head = head(&[A, B, C]);
    head.request(
        1,
        ClientOp::Write { offset: 0, data: Bytes::from([[1; 4096], [2; 4096]].concat()) },
    );
    assert_eq!(sent_shards(&head), [Some(data(0, 1)), Some(data(0, 2)), Some(data(0, 3))]);
}

#[test]
fn a_partial_write_reads_the_other_blocks_and_sends_their_members_no_data() {
    let mut head = head(&[A, B, C]);
    head.write(1, 0, 9);
    assert_eq!(head.sent_to(), [B]);
    answer_reads(&mut head, &[]);
    assert_eq!(sent_shards(&head), [Some(data(0, 9)), None, Some(data(0, 9 ^ 6))]);
}

#[test]
fn a_partial_write_fails_if_it_would_leave_its_row_without_parity() {
    let mut head = head(&[A, B, C]);
    head.write(1, 0, 9);
    (0..8).for_each(|_| answer_reads(&mut head, &[B, C]));
    assert_eq!(head.done, [(1, Err(ClientError::BadBlock { offset: 4096 }))]);
}

#[test]
fn a_lost_row_is_writable_although_it_extends_beyond_the_volume() {
    let config = HeadConfig { layout: Some(LAYOUT), size_bytes: 4096, ..config() };
    let mut head = Harness::of(config, ReadMode::Lease);
    head.event(HeadEvent::Lease { valid_until_us: 1_000_000 });
    head.grant(vec![coded_view(&[A, B, C])]);
    head.write(1, 0, 9);
    (0..8).for_each(|_| answer_reads(&mut head, &[B, C]));
    assert_eq!(sent_shards(&head), [Some(data(0, 9)), Some(BlockState::Zero), Some(data(0, 9))]);
}

/// Acknowledges all shards and voids, except that A refuses those with data.
fn answer_shards(head: &mut Harness, refusal: Option<Refusal>) {
    head.answer_by_disk(|disk, request| match (request, &refusal) {
        (Request::WriteShard(write), Some(refusal)) if disk == A && write.body.is_some() => {
            Some(Reply::Refused(refusal.clone()))
        }
        (Request::WriteShard(write), _) => Some(Reply::Written {
            version: write.version,
            pg_epoch: write.pg_epoch,
            free_blocks: 0,
        }),
        _ => Some(Reply::Settled),
    });
}

fn write_row(head: &mut Harness) {
    let data = Bytes::from([[1; 4096], [2; 4096]].concat());
    head.request(1, ClientOp::Write { offset: 0, data });
}

#[test]
fn an_overwrite_that_finds_a_member_busy_is_voided_and_repeated() {
    let mut head = head(&[A, B, C]);
    write_row(&mut head);
    (0..3).for_each(|_| answer_shards(&mut head, Some(Refusal::Busy)));
    assert!(head.done.is_empty());
    head.advance(50_000);
    assert_eq!(sent_shards(&head), [Some(data(0, 1)), Some(data(0, 2)), Some(data(0, 3))]);
    let Request::WriteShard(again) = &head.sent[0].2 else { panic!("it is a write") };
    assert_eq!((again.watermark.seq, again.version.seq), (Seq(2), Seq(3)), "the void is complete");
    answer_shards(&mut head, None);
    assert_eq!(head.done, [(1, Ok(ClientReply::Written))]);
}

#[test]
fn a_write_fails_if_a_member_is_full_or_stays_busy() {
    for (refusal, seconds) in [(Refusal::NoSpace, 1), (Refusal::Busy, 32)] {
        let mut head = head(&[A, B, C]);
        write_row(&mut head);
        for _ in 0..seconds {
            (0..3).for_each(|_| answer_shards(&mut head, Some(refusal.clone())));
            head.advance(1_000_000);
        }
        assert_eq!(head.done, [(1, Err(ClientError::NoSpace))]);
    }
}

#[test]
fn an_extent_is_a_hole_only_if_k_members_do_not_list_it() {
    let mut head = head(&[A, B, C]);
    head.request(1, ClientOp::Allocation { offset: 0, len: 4096 });
    // The first member holds a shard of zeros, for which it has no entry.
    head.answer_all(|request| extents(request, &[]));
    head.answer_all(|request| extents(request, &[0]));
    assert!(head.done.is_empty(), "the head has answered that the extent is a hole");
    assert!(matches!(head.sent[..], [(_, _, Request::Chain(_)), ..]), "{:?}", head.sent);
}

#[test]
fn a_drain_is_reported_only_after_the_takeover() {
    let chain = Chain { is_draining: true, ..Chain::flat(LAYER) };
    let mut head =
        Harness::of(HeadConfig { layout: Some(LAYOUT), chain, ..config() }, ReadMode::Lease);
    let is_reported = |head: &Harness| {
        head.other.iter().any(|command| {
            matches!(command, HeadCommand::Report { report: ChainReport::Drained(_), .. })
        })
    };
    head.event(HeadEvent::Granted {
        head_epoch: HeadEpoch(4),
        reads: ReadMode::Lease,
        views: vec![coded_view(&[A, B, C])],
    });
    head.write(1, 0, 9);
    head.answer_all(|request| {
        matches!(request, Request::OpenLayer { .. }).then_some(Reply::LayerOpened)
    });
    assert!(!is_reported(&head));
    head.answer_all(|request| {
        matches!(request, Request::Install { .. }).then(|| installed(vec![]))
    });
    assert!(is_reported(&head) && head.done.is_empty());
}

#[cfg(feature = "mutants")]
#[test]
fn the_mutants_that_cluster_runs_rarely_expose_are_detected() {
    use shoal_engine::mutants::{Mutant, enable};
    let cases: [(Mutant, fn()); 2] = [
        (Mutant::ExtentsOfOneShard, an_extent_is_a_hole_only_if_k_members_do_not_list_it),
        (Mutant::DrainBeforeTakeover, a_drain_is_reported_only_after_the_takeover),
    ];
    for (mutant, test) in cases {
        enable(Some(mutant));
        assert!(std::panic::catch_unwind(test).is_err(), "{mutant:?}");
        enable(None);
    }
}
