//! Divides the state of an idle head among lanes, and joins it again (rules L2, L3).
//!
//! Every lane begins as a copy of the head, and the head itself remains as the *front*, without PGs. All of
//! them receive the same changes of the chain and of the size, so a `PgRef` names the same PG in each.

use shoal_types::{invariant, mutant};

use crate::head::context::Share;
use crate::head::{Head, HeadPhase};

/// Returns whether nothing in the head's life cycle or its chain needs it to be whole.
pub(super) fn is_divisible(head: &Head) -> bool {
    head.phase == HeadPhase::Active
        && head.gate.is_open(&head.cx)
        && !head.cutter.is_running()
        && !head.sweeper.is_done()
        && !head.cx.layers.chain().is_draining
}

/// Returns whether the head has nothing in flight, except for messages that it can do without.
pub(super) fn is_idle(head: &Head) -> bool {
    head.admission.len() == 0
        && head.subs.len() == 0
        && !head.cx.links.is_opening_layers()
        && head.cx.has_taken_over()
}

/// Makes the head hold new requests and start no step of a sweep.
pub(super) fn pause(head: &mut Head) {
    head.drain.set_gated(true);
    head.sweeper.set_paused(true);
}

/// Lets a whole head continue after [`pause`].
pub(super) fn resume(head: &mut Head) {
    head.drain.set_gated(false);
    head.sweeper.set_paused(false);
    head.admit_held();
}

/// Turns an idle head into the front of `lanes` lanes, and returns their heads.
pub(super) fn divide(head: &mut Head, lanes: u8) -> Vec<Head> {
    assert!(is_idle(head), "a head is divided only while it is idle");
    let share = Share { lane: None, lanes, pg_count: head.cx.pgs.placement(0).pg_count };
    head.cx.cache.begin_division();
    // The requests that wait for the limits or behind the pause stay in the front.
    let waiting = (std::mem::take(&mut head.throttle), std::mem::take(&mut head.drain));
    let copies = (0..lanes).map(|lane| lane_of(head, lane, share)).collect();
    (head.throttle, head.drain) = waiting;
    head.cx.pgs.set_share(share);
    head.writer.watermarks.clear();
    head.sweeper = Default::default();
    head.cx.extents.retain_listings(|pg_ref| !head.cx.pgs.is_foreign(pg_ref));
    copies
}

fn lane_of(whole: &Head, lane: u8, share: Share) -> Head {
    let share = Share { lane: Some(lane), ..share };
    let mut head = whole.clone();
    head.alarm = Default::default();
    head.reader = Default::default();
    head.cx.links = whole.cx.links.for_lane(share.lanes);
    head.cx.pgs.set_share(share);
    head.cx.extents.retain_listings(|pg_ref| !head.cx.pgs.is_foreign(pg_ref));
    head.writer.watermarks.interleave(lane, share.lanes);
    head.sweeper.keep_own_units(&head.cx.pgs);
    head.sweeper.set_paused(false);
    send_watermarks_again(&mut head);
    head
}

/// Makes the front whole again. `lanes` are the heads of all its lanes, in the state of the same
/// instructions as the front.
pub(super) fn join(front: &mut Head, lanes: impl Iterator<Item = Head>) {
    let mut sweepers = Vec::new();
    for lane in lanes {
        invariant!(is_idle(&lane), "a lane is joined only while it is idle");
        let cx = &mut front.cx;
        cx.env.now_us = cx.env.now_us.max(lane.cx.env.now_us);
        cx.extents.absorb(&lane.cx.extents, |pg_ref| lane.cx.pgs[pg_ref].level == 0);
        cx.open_layers.absorb(&lane.cx.open_layers);
        cx.absorb_cache(&lane.cx.cache);
        cx.pgs.absorb(&lane.cx.pgs);
        sweepers.push(lane.sweeper);
        mutant!(SequenceNotRaised => continue);
        front.writer.watermarks.raise_to(&lane.writer.watermarks);
    }
    front.cx.pgs.end_share();
    front.sweeper = sweepers.into_iter().reduce(|one, other| one.join(other)).unwrap_or_default();
    front.has_routed_requests = false;
    send_watermarks_again(front);
}

/// Queues the watermarks of a head that has received its PGs from another. Only that one would have
/// learnt of a lost `Settle`.
fn send_watermarks_again(head: &mut Head) {
    head.writer.watermarks.clear();
    for pg_ref in head.cx.pgs.refs() {
        head.cx.pgs[pg_ref].settle.is_queued = false;
        head.writer.watermarks.send_again(pg_ref, &mut head.cx.pgs);
    }
}
