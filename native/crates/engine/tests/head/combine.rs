//! Tests of partial writes that share one read-modify-write (rule 9).

use bytes::Bytes;
use shoal_engine::head::*;
use shoal_engine::mutants::{Mutant, enable};
use shoal_types::*;

use super::harness::*;
use super::shards::{LAYOUT, coded_view};

const OLD: u8 = 0xEE;

/// Writes `len` bytes with the value `op_id`.
fn write(head: &mut Harness, op_id: u64, offset: u64, len: usize) {
    head.request(op_id, ClientOp::Write { offset, data: Bytes::from(vec![op_id as u8; len]) });
}

fn old_block(request: &Request) -> Option<Reply> {
    let Request::Read { block, .. } = request else { return None };
    Some(Reply::Blocks { blocks: vec![data(*block, OLD)] })
}

/// Answers all requests. Returns the number of reads, and the first block and the first byte of each
/// sector of every write to A.
fn serve(head: &mut Harness) -> (usize, Vec<(u64, Vec<u8>)>) {
    let (mut reads, mut writes) = (0, Vec::new());
    while !head.sent.is_empty() {
        for (disk, _, request) in &head.sent {
            match request {
                Request::Read { .. } => reads += 1,
                Request::Write(write) if *disk == A => {
                    let Body::Data { data, .. } = &write.body else { panic!("{write:?}") };
                    writes.push((write.block, data.iter().step_by(512).copied().collect()));
                }
                _ => {}
            }
        }
        head.answer_all(|request| old_block(request).or_else(|| written(request)));
    }
    assert!(head.done.iter().all(|(_, result)| result.is_ok()), "{:?}", head.done);
    (reads, writes)
}

#[test]
fn sequential_sectors_cost_one_read_and_one_write_per_block() {
    let mut head = Harness::active(ReadMode::Lease);
    (0..32).for_each(|sector| write(&mut head, sector + 1, sector * 512, 512));
    head.request(99, ClientOp::Flush);
    let blocks = (0..4u8).map(|block| (block.into(), (1..=8).map(|at| block * 8 + at).collect()));
    assert_eq!(serve(&mut head), (4, blocks.collect()));
    let order: Vec<u64> = head.done.iter().map(|(op_id, _)| *op_id).collect();
    assert_eq!(order, (1..=32).chain([99]).collect::<Vec<_>>());
}

#[test]
fn adjacent_unaligned_writes_share_the_block_between_them() {
    let mut head = Harness::active(ReadMode::Lease);
    write(&mut head, 1, 512, 65_536);
    write(&mut head, 2, 512 + 65_536, 65_536);
    let (reads, writes) = serve(&mut head);
    assert_eq!((reads, writes.len(), head.done.len()), (3, 5, 2));
    assert!(writes.contains(&(16, vec![1, 2, 2, 2, 2, 2, 2, 2])), "{writes:?}");
}

#[test]
fn a_write_does_not_pass_a_read_or_join_one_that_it_overlaps() {
    let sectors = |first: &[u8]| (0, [first, &[OLD; 8][first.len()..]].concat());
    let mut head = Harness::active(ReadMode::Lease);
    write(&mut head, 1, 0, 512);
    head.request(2, ClientOp::Read { offset: 0, len: 4096 });
    write(&mut head, 3, 512, 512);
    assert_eq!(serve(&mut head), (3, vec![sectors(&[1]), sectors(&[OLD, 3])]));

    write(&mut head, 4, 0, 512);
    write(&mut head, 5, 512, 1024);
    write(&mut head, 6, 1024, 512);
    assert_eq!(serve(&mut head), (2, vec![sectors(&[4, 5, 5]), sectors(&[OLD, OLD, 6])]));
}

#[test]
fn combined_writes_fail_together() {
    let both_fail = || {
        let mut head = Harness::active(ReadMode::Lease);
        write(&mut head, 1, 0, 512);
        write(&mut head, 2, 512, 512);
        head.answer_all(old_block);
        head.answer_all(|_| Some(Reply::Refused(Refusal::NoSpace)));
        head.answer_all(old_block);
        head.answer_all(written);
        head.done == [1, 2].map(|op_id| (op_id, Err(ClientError::NoSpace)))
    };
    assert!(both_fail());
    enable(Some(Mutant::CombinedWriteIgnoresError));
    assert!(!both_fail());
    enable(None);
}

#[test]
fn a_write_that_replaces_a_corrupt_block_is_not_failed_by_the_one_before_it() {
    let mut head = Harness::of(HeadConfig { layout: Some(LAYOUT), ..config() }, ReadMode::Lease);
    head.event(HeadEvent::Lease { valid_until_us: 1_000_000 });
    head.grant(vec![coded_view(&[A, B, C])]);
    head.write(1, 0, 1);
    head.write(2, 1, 2);
    for _ in 0..8 {
        head.answer_by_disk(|disk, request| match request {
            Request::Read { .. } if disk != A => Some(Reply::Refused(Refusal::BadBlock)),
            _ => old_block(request),
        });
    }
    assert_eq!(head.done, [(1, Err(ClientError::BadBlock { offset: 4096 }))]);
    assert!(matches!(head.sent[..], [(.., Request::WriteShard(_)), _, _]), "{:?}", head.sent);
}

#[test]
fn the_blocks_of_an_erasure_coded_row_are_written_together() {
    let mut head = Harness::of(HeadConfig { layout: Some(LAYOUT), ..config() }, ReadMode::Lease);
    head.event(HeadEvent::Lease { valid_until_us: 1_000_000 });
    head.grant(vec![coded_view(&[A, B, C])]);
    head.write(1, 0, 1);
    head.write(2, 1, 2);
    head.answer_all(old_block);
    let shard = |(.., request): &(DiskId, u64, Request)| match request {
        Request::WriteShard(write) => write.body.as_ref().map(|body| body.state_at(0)),
        other => panic!("{other:?}"),
    };
    let shards: Vec<_> = head.sent.iter().map(shard).collect();
    assert_eq!(shards, [1, 2, 3].map(|byte| Some(data(0, byte))));
}
