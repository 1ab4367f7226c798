//! Tests that a member withholds the blocks in which the replicas differ, and when it stops (rule 63).

use shoal_engine::member::*;
use shoal_types::chain::{Access, ChainQuery, ChainRequest, LayerSet};
use shoal_types::*;

use super::audit::{audit, chunk, differing, in_sync, send_blocks};
use super::harness::*;

const DISPUTED: DisputedChunk = DisputedChunk { pg: PG, layer: LAYER, block: 0, mask: 1 << 8 };

fn read_of(block: u64, blocks: u32) -> Request {
    let (head_epoch, pg_epoch) = (HeadEpoch(3), PgEpoch(5));
    Request::Read { volume: V, pg: PG, layer: LAYER, block, blocks, head_epoch, pg_epoch }
}

fn is_served(harness: &mut Harness, block: u64, blocks: u32) -> bool {
    harness.request(read_of(block, blocks));
    let is_served = harness.ops.pop().is_some();
    if !is_served {
        assert_eq!(harness.replies.pop(), Some(Reply::Refused(Refusal::BadBlock)));
        assert!(harness.member.approve_read(&read_of(block, blocks)).is_none());
    }
    is_served
}

fn reports(harness: &mut Harness) -> Vec<(DisputedChunk, bool)> {
    let report = |output| match output {
        MemberOutput::Dispute { chunk, is_open } => Some((chunk, is_open)),
        _ => None,
    };
    harness.other.drain(..).filter_map(report).collect()
}

fn listed() -> Harness {
    let mut harness = in_sync(&[ME, S]);
    harness.event(MemberEvent::Disputes(vec![DISPUTED]));
    harness
}

#[test]
fn the_member_that_finds_the_difference_withholds_only_that_block() {
    let mut harness = differing(chunk(1, 6));
    send_blocks(&mut harness, chunk(2, 6));
    assert_eq!(reports(&mut harness), [(DISPUTED, true)]);
    assert!(!is_served(&mut harness, 8, 1) && !is_served(&mut harness, 0, 32));
    assert!(is_served(&mut harness, 0, 8) && is_served(&mut harness, 9, 64));
}

#[test]
fn a_listed_block_is_withheld_until_the_list_drops_it() {
    let mut harness = listed();
    assert!(!is_served(&mut harness, 8, 1));
    harness.event(MemberEvent::Disputes(Vec::new()));
    assert!(is_served(&mut harness, 8, 1) && !harness.member.is_comparing());
}

#[test]
fn a_replica_that_lacks_the_block_does_not_read_it_from_a_lower_layer() {
    let mut harness = listed();
    harness.request(Request::Chain(ChainRequest {
        volume: V,
        pg: PG,
        pg_epoch: PgEpoch(5),
        access: Access::Head(HeadEpoch(3)),
        layers: LayerSet::single(LAYER),
        query: ChainQuery::Read { block: 8, blocks: 1 },
    }));
    harness.store(Ok(StoreReply::Resolved(vec![(LayerId(0), Presence::Absent)])));
    assert_eq!(harness.replies, [Reply::Refused(Refusal::BadBlock)]);
}

#[test]
fn a_write_is_readable_at_once_and_is_reported_once_it_is_complete() {
    let mut harness = listed();
    let first = write(3, 5, Role::InSync);
    let later = message::WriteRequest {
        version: Version::new(3, 21),
        watermark: first.version,
        ..first.clone()
    };
    for (write, expected) in [(first, vec![]), (later, vec![(DISPUTED, false)])] {
        harness.request(Request::Write(write));
        harness.store(Ok(StoreReply::Done));
        assert!(is_served(&mut harness, 8, 1));
        harness.event(MemberEvent::RetryComparisons);
        assert_eq!(reports(&mut harness), expected);
    }
}

#[test]
fn a_dispute_ends_when_the_replicas_agree() {
    for (byte, expected) in [(2, vec![]), (1, vec![(DISPUTED, false)])] {
        let mut harness = listed();
        harness.event(MemberEvent::RetryComparisons);
        harness.store(Ok(StoreReply::Versioned(chunk(1, 6))));
        harness.answer(Reply::Digest(audit(&chunk(byte, 6)).1));
        harness.event(MemberEvent::RetryComparisons);
        assert_eq!(is_served(&mut harness, 8, 1), !expected.is_empty());
        assert_eq!(reports(&mut harness), expected);
    }
}

#[test]
fn a_dispute_outlasts_the_absence_of_the_other_member_but_not_its_removal() {
    for (members, is_ended) in [(vec![ME, S], false), (vec![ME], true)] {
        let mut harness = Harness::new(true);
        let (epoch, in_sync) = (PgEpoch(5), vec![ME]);
        let view = PgView { shards: None, pg: PG, epoch, in_sync, joining: None, members };
        harness.event(MemberEvent::View(view));
        harness.event(MemberEvent::Disputes(vec![DISPUTED]));
        harness.event(MemberEvent::RetryComparisons);
        assert_eq!(is_served(&mut harness, 8, 1), is_ended);
    }
}

#[cfg(feature = "mutants")]
#[test]
fn the_mutants_are_detected() {
    use shoal_engine::mutants::{Mutant, enable};
    let cases: [(Mutant, fn()); 4] = [
        (
            Mutant::DisputedBlockServed,
            the_member_that_finds_the_difference_withholds_only_that_block,
        ),
        (Mutant::ListedDisputeIgnored, a_listed_block_is_withheld_until_the_list_drops_it),
        (
            Mutant::DisputeIgnoredInChain,
            a_replica_that_lacks_the_block_does_not_read_it_from_a_lower_layer,
        ),
        (
            Mutant::DisputeEndsWithoutAbsentMember,
            a_dispute_outlasts_the_absence_of_the_other_member_but_not_its_removal,
        ),
    ];
    for (mutant, test) in cases {
        enable(Some(mutant));
        assert!(std::panic::catch_unwind(test).is_err(), "{mutant:?}");
        enable(None);
    }
}
