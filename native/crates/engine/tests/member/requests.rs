//! Tests of the member's request handling: what it refuses, when it replies, and how it treats
//! malformed input.

use shoal_engine::member::*;

use shoal_types::*;

use super::harness::*;

#[test]
fn older_epochs_are_refused_with_the_newer_one() {
    let mut harness = Harness::new(true);
    let installed = HeadEpoch(3);
    let seen = PgEpoch(5);
    let in_sync = Role::InSync;
    let stale_head = Refusal::StaleHead { installed };
    assert_eq!(harness.refused(Request::Write(write(2, 5, in_sync))), stale_head);
    assert_eq!(harness.refused(Request::Write(write(3, 4, in_sync))), Refusal::StalePg { seen });
    assert_eq!(harness.refused(install(2, 5)), stale_head);
    assert_eq!(harness.refused(read(4, 5)), Refusal::NotInstalled { installed });
    assert_eq!(harness.refused(read(3, 4)), Refusal::StalePg { seen });
    let joining = Role::Joining { join_at: PgEpoch(5) };
    assert_eq!(harness.refused(Request::Write(write(3, 5, joining))), Refusal::NoResync);
}

#[test]
fn replies_and_lists_only_after_durability() {
    let mut harness = Harness::new(true);
    harness.request(Request::Write(write(3, 5, Role::InSync)));
    harness.request(install(4, 6));
    assert!(harness.replies.is_empty());
    // The new epochs apply at once, before they are durable.
    harness.request(Request::Write(write(3, 6, Role::InSync)));
    assert_eq!(
        harness.replies.pop(),
        Some(Reply::Refused(Refusal::StaleHead { installed: HeadEpoch(4) }))
    );
    let StoreOp::Write { watermark, .. } = harness.store(Ok(StoreReply::Done)) else { panic!() };
    assert_eq!(watermark, Some(Version::new(3, 19)));
    assert_eq!(harness.replies.len(), 1);
    assert!(matches!(harness.ops[..], [(_, StoreOp::Raise(_))]), "nothing is listed yet");
    harness.store(Ok(StoreReply::Done));
    assert!(matches!(harness.ops[..], [(_, StoreOp::Unsettled { .. })]));
    harness.store(Ok(StoreReply::Unsettled { entries: vec![], more: false }));
    let Some(Reply::Installed { newest, .. }) = harness.replies.pop() else { panic!() };
    assert_eq!(newest, Version::new(3, 20));
}

#[test]
fn wrong_checksums_and_sizes_never_reach_the_store() {
    let mut harness = Harness::new(true);
    let mut bad = write(3, 5, Role::InSync);
    bad.block = 9;
    assert_eq!(harness.refused(Request::Write(bad)), Refusal::BadBlock);
    let mut bad = write(3, 5, Role::InSync);
    bad.body = Body::Zero { blocks: 0 };
    assert_eq!(harness.refused(Request::Write(bad.clone())), Refusal::BadBlock);
    bad.body = Body::Zero { blocks: 1 };
    bad.block = u64::MAX;
    assert_eq!(harness.refused(Request::Write(bad)), Refusal::BadBlock);
    let mut bad = write(3, 5, Role::InSync);
    bad.layer = LayerId(99);
    assert_eq!(harness.refused(Request::Write(bad)), Refusal::Deleted);
    let volume = V;
    let layer = LayerId(99);
    let head_epoch = HeadEpoch(3);
    let open = Request::OpenLayer { volume, layer, head_epoch };
    assert_eq!(harness.refused(open), Refusal::Deleted, "a deleted layer is never reopened");
}

#[test]
fn a_write_refused_for_space_still_installs_its_epochs() {
    let mut harness = Harness::new(true);
    harness.request(Request::Write(write(6, 8, Role::InSync)));
    harness.store(Err(StoreError::NoSpace));
    assert!(harness.replies.is_empty());
    let StoreOp::Raise(raise) = harness.store(Ok(StoreReply::Done)) else { panic!() };
    assert_eq!((raise.volumes, raise.pgs), (vec![(V, HeadEpoch(6))], vec![(PG, PgEpoch(8))]));
    assert_eq!(harness.replies, [Reply::Refused(Refusal::NoSpace)]);
}

/// A duplicate arrives when there is space again. The head may already have failed the request.
#[test]
fn a_version_that_was_refused_for_space_is_never_accepted() {
    let mut harness = Harness::new(true);
    harness.request(Request::Write(write(6, 8, Role::InSync)));
    harness.store(Err(StoreError::NoSpace));
    harness.store(Ok(StoreReply::Done));
    harness.request(Request::Write(write(6, 8, Role::InSync)));
    let op = harness.store(Ok(StoreReply::Done));
    assert!(matches!(op, StoreOp::Raise(_)), "the write does not reach the store: {op:?}");
    assert_eq!(harness.replies, vec![Reply::Refused(Refusal::NoSpace); 2]);
    harness.request(Request::Write(write(6, 9, Role::InSync)));
    let op = harness.store(Ok(StoreReply::Done));
    assert!(matches!(op, StoreOp::Write { .. }), "a newer stamp is a new decision: {op:?}");
}

/// The write that carried the newer watermark was refused too, so the store does not know that the
/// older write is resolved.
#[test]
fn a_refused_version_stays_refused_below_the_watermark_of_another_refused_write() {
    let mut harness = Harness::new(true);
    let late = write(6, 8, Role::InSync);
    let mut newer = late.clone();
    newer.version = Version::new(6, 50);
    newer.watermark = Version::new(6, 40);
    for write in [late.clone(), newer] {
        harness.request(Request::Write(write));
        harness.store(Err(StoreError::NoSpace));
        harness.store(Ok(StoreReply::Done));
    }
    harness.request(Request::Write(late));
    let op = harness.store(Ok(StoreReply::Done));
    assert!(matches!(op, StoreOp::Raise(_)), "{op:?}");
}

/// The blocks were absent anyway, and a head retries such an undo until it is accepted.
#[test]
fn a_refused_pass_may_be_accepted_later() {
    let mut harness = Harness::new(true);
    let mut pass = write(6, 8, Role::InSync);
    pass.body = Body::Pass { blocks: 1 };
    for result in [Err(StoreError::NoSpace), Ok(StoreReply::Done)] {
        harness.request(Request::Write(pass.clone()));
        let refused = result.is_err();
        let op = harness.store(result);
        assert!(matches!(op, StoreOp::Write { .. }), "{op:?}");
        if refused {
            harness.store(Ok(StoreReply::Done));
        }
    }
    assert!(matches!(
        harness.replies[..],
        [Reply::Refused(Refusal::NoSpace), Reply::Written { .. }]
    ));
}

/// Both duplicates are in the store when the first is refused, so the second determines the result.
#[test]
fn a_refusal_defers_to_a_duplicate_in_flight() {
    let mut harness = Harness::new(true);
    harness.request(Request::Write(write(6, 8, Role::InSync)));
    harness.request(Request::Write(write(6, 8, Role::InSync)));
    harness.store(Err(StoreError::NoSpace));
    assert_eq!(harness.replies, [Reply::Refused(Refusal::NoResync)], "the head must retry");
    harness.store(Ok(StoreReply::Done));
    assert!(matches!(harness.replies[1], Reply::Written { .. }));
    harness.request(Request::Write(write(6, 8, Role::InSync)));
    let op = harness.store(Ok(StoreReply::Done));
    assert!(matches!(op, StoreOp::Write { .. }), "{op:?}");
}

#[test]
fn a_fenced_store_refuses_everything() {
    let mut harness = Harness::new(true);
    harness.request(Request::Write(write(3, 5, Role::InSync)));
    harness.store(Err(StoreError::Fenced));
    assert_eq!(harness.replies.pop(), Some(Reply::Refused(Refusal::Fenced)));
    assert!(matches!(harness.other[..], [MemberOutput::StoreLost { .. }]));
    assert_eq!(harness.refused(install(9, 9)), Refusal::Fenced);
}

/// A head collects under the epoch in which this member joined, but the member is already in sync.
/// It may hold live writes from its resync that no other member has.
#[test]
fn a_late_round_of_the_joining_epoch_is_refused_as_stale() {
    let mut harness = Harness::new(true);
    harness.join(8, false);
    let joining = Role::Joining { join_at: PgEpoch(8) };
    let in_sync = vec![ME, S];
    let members = vec![ME, S];
    harness.event(MemberEvent::View(PgView {
        shards: None,
        pg: PG,
        epoch: PgEpoch(9),
        in_sync,
        joining: None,
        members,
    }));
    let volume = V;
    let head_epoch = HeadEpoch(6);
    let pg_epoch = PgEpoch(8);
    let install =
        Request::Install { volume, pg: PG, head_epoch, pg_epoch, role: joining, after: None };
    harness.request(install);
    harness.store(Ok(StoreReply::Done));
    let stale = Refusal::StalePg { seen: PgEpoch(9) };
    assert_eq!(harness.replies.pop(), Some(Reply::Refused(stale)));
}

/// As above, but after a restart and before the member has received the view that makes it in sync.
#[test]
fn a_restarted_joiner_does_not_claim_to_hold_nothing() {
    let round = |join_at| Request::Install {
        volume: V,
        pg: PG,
        head_epoch: HeadEpoch(6),
        pg_epoch: PgEpoch(8),
        role: Role::Joining { join_at: PgEpoch(join_at) },
        after: None,
    };
    let mut harness = Harness::new(true);
    harness.request(round(5));
    harness.store(Ok(StoreReply::Done));
    assert_eq!(harness.replies.pop(), Some(Reply::Refused(Refusal::NoResync)));
    // A resync that never started has accepted no writes.
    harness.request(round(7));
    harness.store(Ok(StoreReply::Done));
    let nothing =
        |reply: &Reply| matches!(reply, Reply::Installed { entries, .. } if entries.is_empty());
    assert!(harness.replies.pop().as_ref().is_some_and(nothing));
}

/// A takeover declared the block lost because no reachable member could read it. This disk may have
/// been unreachable.
#[test]
fn a_lost_write_keeps_local_data_that_matches_the_checksum() {
    let data = bytes::Bytes::from(vec![1u8; 4096]);
    let crc = checksum::block_crc(LAYER, 8, &data);
    let older = BlockState::Data { data: data.clone().into(), crc: crc ^ 1 };
    for (own, kept) in [(BlockState::Data { data: data.into(), crc }, true), (older, false)] {
        let mut harness = Harness::new(true);
        let intact = write(6, 8, Role::InSync);
        let lost = message::WriteRequest { body: Body::Lost { crc }, ..intact.clone() };
        harness.request(Request::Write(lost.clone()));
        let own = Ok(StoreReply::Versioned(vec![(Version::new(2, 2), PgEpoch(2), own)]));
        let described = harness.store(own);
        assert_eq!(described, StoreOp::Describe { pg: PG, layer: LAYER, block: 8 });
        let StoreOp::Write { version, stamp, body, .. } = harness.store(Ok(StoreReply::Done))
        else {
            panic!("expected a write")
        };
        assert_eq!((version, stamp), (lost.version, lost.pg_epoch));
        assert_eq!(body, if kept { intact.body } else { lost.body });
        assert!(matches!(harness.replies[..], [Reply::Written { .. }]));
    }
}

/// The epochs are checked when the local read completes, not when it starts.
#[test]
fn a_lost_write_of_a_deposed_head_is_refused_after_the_local_read() {
    let mut harness = Harness::new(true);
    let lost = message::WriteRequest { body: Body::Lost { crc: 5 }, ..write(6, 8, Role::InSync) };
    harness.request(Request::Write(lost));
    let describe = harness.ops.remove(0);
    harness.request(install(7, 8));
    harness.ops.insert(0, describe);
    harness.store(Ok(StoreReply::Versioned(vec![(
        Version::ZERO,
        PgEpoch::ZERO,
        BlockState::Absent,
    )])));
    let installed = HeadEpoch(7);
    assert_eq!(harness.replies, [Reply::Refused(Refusal::StaleHead { installed })]);
}

/// The link between the joiner and the only in-sync replica is down. Heads reach both, so every
/// write also goes to the joiner.
#[test]
fn a_joiner_without_a_reachable_source_blocks_no_write() {
    let mut harness = Harness::new(true);
    harness.join(8, false);
    harness.take_request();
    harness.request(Request::Write(write(5, 8, Role::Joining { join_at: PgEpoch(8) })));
    assert!(harness.replies.is_empty(), "the write waits for the resync to open");
    harness.event(MemberEvent::Disconnected { disk: S });
    assert_eq!(harness.replies, [Reply::Refused(Refusal::NoResync)]);
    let failed = harness.other.pop().unwrap();
    assert!(matches!(failed, MemberOutput::JoinFailed { reason, .. } if reason.is_persistent()));
}

#[test]
fn extents_are_checked_like_reads_and_cover_one_layer() {
    let mut harness = Harness::new(true);
    let extents = |he, pe, after| Request::Extents {
        volume: V,
        pg: PG,
        layer: LAYER,
        blocks_per_extent: 16,
        head_epoch: HeadEpoch(he),
        pg_epoch: PgEpoch(pe),
        after,
    };
    let installed = HeadEpoch(3);
    assert_eq!(harness.refused(extents(2, 5, None)), Refusal::StaleHead { installed });
    assert_eq!(harness.refused(extents(4, 5, None)), Refusal::NotInstalled { installed });
    assert_eq!(harness.refused(extents(3, 4, None)), Refusal::StalePg { seen: PgEpoch(5) });
    let chunk = |layer, block, mask| {
        let layer = LayerId(layer);
        let stamp = PgEpoch(1);
        message::CopyEntry { volume: V, layer, block, mask, stamp }
    };
    harness.request(extents(3, 5, None));
    let entries = vec![chunk(10, 0, 1 << 16 | 1 << 31), chunk(10, 64, 1)];
    let op = harness.store(Ok(StoreReply::Changed { entries, more: true }));
    let StoreOp::Changed { after: before_all, since: PgEpoch::ZERO, .. } = op else { panic!() };
    assert_eq!(before_all, Some((LayerId(9), u64::MAX)));
    let after = Some((LAYER, 64));
    assert_eq!(harness.replies.pop(), Some(Reply::Extents { extents: vec![1, 4], after }));
    harness.request(extents(3, 5, after));
    let entries = vec![chunk(10, 96, 1), chunk(11, 0, 1)];
    harness.store(Ok(StoreReply::Changed { entries, more: true }));
    assert_eq!(harness.replies.pop(), Some(Reply::Extents { extents: vec![6], after: None }));
}

/// Returns whether a member that joins at the epoch 8 stores the watermark of a head at `pg_epoch`.
fn joiner_settles_at(pg_epoch: u32) -> bool {
    let mut harness = Harness::new(true);
    harness.join(8, false);
    let watermark = Version::new(3, 20);
    let pgs = vec![(PG, PgEpoch(pg_epoch), watermark)];
    harness.request(Request::Settle { volume: V, head_epoch: HeadEpoch(3), pgs });
    harness.ops.iter().any(
        |(_, op)| matches!(op, StoreOp::Raise(raise) if raise.watermarks == [(V, PG, watermark)]),
    )
}

#[test]
fn a_later_epoch_lets_a_joiner_settle_before_its_view_arrives() {
    assert_eq!([8, 9].map(joiner_settles_at), [false, true]);
}

#[cfg(feature = "mutants")]
#[test]
fn a_joiner_that_settles_only_after_its_view_is_detected() {
    shoal_engine::mutants::enable(Some(shoal_engine::mutants::Mutant::SettleAwaitsView));
    assert!(!joiner_settles_at(9));
}
