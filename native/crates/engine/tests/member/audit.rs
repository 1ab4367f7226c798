//! Tests the comparison of chunks between replicas, and their repair by version or by majority
//! (rules 36, 51).

use bytes::Bytes;
use shoal_engine::member::*;
use shoal_types::message::CopyBlock;
use shoal_types::*;

use super::harness::*;

type Chunk = Vec<(Version, PgEpoch, BlockState)>;

/// Returns a chunk in which only block 8 has data. The watermark of the harness is 3.7.
pub fn chunk(byte: u8, seq: u64) -> Chunk {
    let data = Bytes::from(vec![byte; 4096]);
    let crc = checksum::block_crc(LAYER, 8, &data);
    let mut blocks = vec![(Version::ZERO, PgEpoch::ZERO, BlockState::Absent); 32];
    blocks[8] = (Version::new(3, seq), PgEpoch(5), BlockState::Data { data: data.into(), crc });
    blocks
}

pub fn in_sync(members: &[DiskId]) -> Harness {
    let mut harness = Harness::new(true);
    let (in_sync, members) = (members.to_vec(), members.to_vec());
    let view = PgView { shards: None, pg: PG, epoch: PgEpoch(5), in_sync, joining: None, members };
    harness.event(MemberEvent::View(view));
    harness
}

/// Starts an audit, and returns the member together with its digest of `own`.
pub fn audit(own: &Chunk) -> (Harness, message::ChunkDigest) {
    audit_among(&[ME, S], own)
}

fn audit_among(members: &[DiskId], own: &Chunk) -> (Harness, message::ChunkDigest) {
    let mut harness = in_sync(members);
    harness.event(MemberEvent::Audit { pg: PG, layer: LAYER, block: 0 });
    let op = harness.store(Ok(StoreReply::Versioned(own.clone())));
    assert!(matches!(op, StoreOp::Checksums { .. }), "{op:?}");
    let MemberOutput::RemoteRequest { request: Request::Digest { digest, .. }, .. } =
        harness.other[0]
    else {
        panic!("no digest was sent")
    };
    (harness, digest)
}

/// Runs an audit until the member has requested the blocks of a replica that is at version 3.6.
pub fn differing(own: Chunk) -> Harness {
    differing_among(&[ME, S], own)
}

fn differing_among(members: &[DiskId], own: Chunk) -> Harness {
    let (mut harness, _) = audit_among(members, &own);
    harness.answer(Reply::Digest(audit(&chunk(2, 6)).1));
    harness.store(Ok(StoreReply::Versioned(own)));
    harness
}

fn blocks_of(chunk: Chunk) -> Reply {
    let block = |(version, stamp, state)| CopyBlock { version, stamp, state };
    Reply::CopyBlocks { blocks: chunk.into_iter().map(block).collect() }
}

pub fn send_blocks(harness: &mut Harness, chunk: Chunk) {
    harness.answer(blocks_of(chunk));
}

/// Runs an audit among three replicas of equal versions, in which the third one has `byte`.
fn vote(byte: u8) -> Harness {
    let disk = DiskId(3);
    let mut harness = differing_among(&[ME, S, disk], chunk(1, 6));
    send_blocks(&mut harness, chunk(2, 6));
    let Some(MemberOutput::RemoteRequest { request_id, .. }) = harness.other.pop() else {
        panic!("the third replica was not asked")
    };
    harness.event(MemberEvent::RemoteReply { disk, request_id, reply: blocks_of(chunk(byte, 6)) });
    harness
}

fn outcome(harness: &mut Harness) -> Option<AuditOutcome> {
    assert!(!harness.member.is_auditing() && harness.ops.is_empty());
    harness.other.retain(|output| !matches!(output, MemberOutput::Dispute { .. }));
    match harness.other.pop()? {
        MemberOutput::ChunkDiffered { other: S, blocks: 1, outcome, .. } => Some(outcome),
        other => panic!("unexpected output: {other:?}"),
    }
}

#[test]
fn no_data_moves_if_the_other_chunk_is_equal_older_or_unsettled() {
    for other in [chunk(1, 6), chunk(2, 4), chunk(2, 8)] {
        let (mut harness, _) = audit(&chunk(1, 5));
        harness.answer(Reply::Digest(audit(&other).1));
        assert_eq!(outcome(&mut harness), None);
    }
}

#[test]
fn an_older_chunk_is_repaired() {
    let mut harness = differing(chunk(1, 5));
    send_blocks(&mut harness, chunk(2, 6));
    let StoreOp::Copy { items, .. } = harness.store(Ok(StoreReply::Done)) else {
        panic!("no copy")
    };
    let (version, stamp, state) = chunk(2, 6).remove(8);
    assert_eq!(items, [CopyItem { block: 8, version, stamp, state }]);
    assert_eq!(outcome(&mut harness), Some(AuditOutcome::Repaired));
}

#[test]
fn an_outvoted_replica_is_repaired_and_serves_no_more() {
    let mut harness = vote(2);
    assert!(matches!(harness.store(Ok(StoreReply::Done)), StoreOp::Copy { .. }));
    assert_eq!(outcome(&mut harness), Some(AuditOutcome::Repaired));
    assert_eq!(harness.refused(read(3, 5)), Refusal::Unfit);
}

#[test]
fn a_replica_stays_unless_a_majority_is_against_it() {
    for (byte, expected) in [(1, None), (3, Some(AuditOutcome::Unresolved))] {
        let mut harness = vote(byte);
        assert_eq!(outcome(&mut harness), expected);
        harness.request(read(3, 5));
        assert_eq!((harness.ops.len(), harness.replies.len()), (1, 0), "the read is served");
    }
}

#[test]
fn an_outvoted_replica_is_still_partial_after_a_restart() {
    let raise = vote(2).history.pop().expect("the loss is durable");
    let ((volume, pg, watermark), (.., newest)) = (raise.watermarks[0], raise.newest[0]);
    let watermarks = vec![(volume, pg, watermark, newest)];
    let recovered = Recovered { watermarks, ..Recovered::default() };
    assert!(recovered.replicas(|_| PgEpoch::ZERO)[0].is_partial);
}

#[test]
fn a_difference_under_equal_versions_changes_no_replica() {
    let mut harness = differing(chunk(1, 6));
    send_blocks(&mut harness, chunk(2, 6));
    assert_eq!(outcome(&mut harness), Some(AuditOutcome::Unresolved));
}

#[test]
fn a_write_during_the_audit_is_not_overwritten() {
    let mut harness = differing(chunk(1, 5));
    harness.request(Request::Write(write(3, 5, Role::InSync)));
    harness.store(Ok(StoreReply::Done));
    send_blocks(&mut harness, chunk(2, 6));
    assert_eq!(outcome(&mut harness), None);
}

#[test]
fn a_write_that_only_the_other_replica_has_yet_is_not_copied() {
    let mut harness = differing(chunk(1, 5));
    send_blocks(&mut harness, chunk(3, 8));
    assert_eq!(outcome(&mut harness), None);
}

/// Ticks the member's timer until it audits again, and answers that audit with the digest of `other`.
fn recheck(harness: &mut Harness, own: &Chunk, other: &Chunk) {
    assert!(harness.member.is_comparing(), "the member asks for its timer");
    (0..16).for_each(|_| harness.event(MemberEvent::RetryComparisons));
    harness.store(Ok(StoreReply::Versioned(own.clone())));
    harness.answer(Reply::Digest(audit(other).1));
}

#[test]
fn an_older_replica_is_audited_until_it_has_repaired_itself() {
    let (own, older) = (chunk(1, 5), chunk(2, 4));
    let (mut harness, _) = audit(&own);
    harness.answer(Reply::Digest(audit(&older).1));
    recheck(&mut harness, &own, &older);
    recheck(&mut harness, &own, &own);
    assert!(!harness.member.is_comparing());
}

#[test]
fn a_repair_that_a_broken_connection_interrupts_is_repeated() {
    let (own, newer) = (chunk(1, 5), chunk(2, 6));
    let mut harness = differing(own.clone());
    harness.take_request();
    harness.event(MemberEvent::Disconnected { disk: S });
    harness.event(MemberEvent::Connected { disk: S });
    recheck(&mut harness, &own, &newer);
    harness.store(Ok(StoreReply::Versioned(own)));
    send_blocks(&mut harness, newer);
    assert!(matches!(harness.store(Ok(StoreReply::Done)), StoreOp::Copy { .. }));
    assert!(!harness.member.has_suspicions());
}

#[cfg(feature = "mutants")]
#[test]
fn the_mutants_are_detected() {
    use shoal_engine::mutants::{Mutant, enable};
    let cases: [(Mutant, fn()); 4] = [
        (Mutant::SuspicionDropped, an_older_replica_is_audited_until_it_has_repaired_itself),
        (Mutant::SuspicionDropped, a_repair_that_a_broken_connection_interrupts_is_repeated),
        (Mutant::AuditOverwritesWrite, a_write_during_the_audit_is_not_overwritten),
        (Mutant::AuditOfUnsettledChunk, a_write_that_only_the_other_replica_has_yet_is_not_copied),
    ];
    for (mutant, test) in cases {
        enable(Some(mutant));
        assert!(std::panic::catch_unwind(test).is_err(), "{mutant:?}");
        enable(None);
    }
}
