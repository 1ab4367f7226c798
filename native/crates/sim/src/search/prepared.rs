//! Start states that random walks would almost never reach. Each one drives the production code
//! through a legal sequence of steps and stops just before a dangerous race.

use shoal_types::DiskId;

use super::explore::deliver_all;
use super::starts::{A, B, C, start};
use super::state::{Budget, Packet, Requester, SearchState, Step};

/// Descriptions of the prepared starts. Their numbers continue after those of
/// [`STARTS`](super::STARTS).
pub const PREPARED: [&str; 8] = [
    "a member joins from a source that holds an unacknowledged write",
    "a head knows only one member, and another member is now the only one in sync",
    "a collect round holds the reply of a member that has since left and rejoined",
    "a member with an old unacknowledged write joins a second time, after live writes",
    "a joiner accepted a write that its source did not, and restarts",
    "a joiner receives a write that belongs to its next resync",
    "one of three members accepted a write, and the other two left in different epochs",
    "a joiner received zeros for a block before its copy, and is now another joiner's source",
];

/// Builds the start `PREPARED[number]`, from which a walk may spend `budget`.
pub fn prepared(number: usize, budget: Budget) -> SearchState {
    let setup_budget =
        Budget { joins: 9, writes: 9, reads: 9, removals: 9, member_crashes: 9, ..budget.clone() };
    let mut state = match number {
        0 => source_has_unacknowledged_write(setup_budget),
        1 => only_unknown_member_in_sync(setup_budget),
        2 => replied_then_rejoined(setup_budget),
        3 => rejoins_with_unsettled_write(setup_budget),
        4 => joiner_ahead_of_source(setup_budget),
        5 => write_of_next_resync(setup_budget),
        6 => acknowledged_two_epochs_ago(setup_budget),
        _ => zeros_before_the_copy(setup_budget),
    };
    state.budget = budget;
    state
}

fn source_has_unacknowledged_write(budget: Budget) -> SearchState {
    let mut state = start(3, false, budget);
    join(&mut state, C);
    send_view(&mut state, C);
    deliver(&mut state, |p| !is_copy(p));
    // The PG continues without A. Nothing has been copied yet.
    state.apply(Step::Remove(A));
    state.take_over();
    deliver(&mut state, |p| !is_copy(p));
    state
}

fn only_unknown_member_in_sync(budget: Budget) -> SearchState {
    let mut state = start(4, false, budget);
    state.take_over();
    deliver_all(&mut state);
    join(&mut state, C);
    state.apply(Step::SendViewToHead(0));
    send_view(&mut state, C);
    deliver(&mut state, |_| true);
    // C is in sync by now and A is evicted, but neither A nor the head has that view.
    state.apply(Step::Remove(A));
    state.take_over();
    deliver(&mut state, |p| !involves_disk(p, A));
    write(&mut state, 1, 0);
    deliver(&mut state, |p| !involves_disk(p, A));
    state.apply(Step::Read { head: 0, block: 0 });
    state
}

fn replied_then_rejoined(budget: Budget) -> SearchState {
    let mut state = start(0, false, budget);
    state.apply(Step::Remove(C));
    state.take_over();
    deliver_all(&mut state);
    write(&mut state, 0, 0);
    deliver(&mut state, |_| true);
    state.take_over();
    deliver(&mut state, |p| involves_disk(p, A));
    // The older head continues without A, which rejoins later.
    state.apply(Step::Remove(A));
    state.apply(Step::SendViewToHead(0));
    for block in [0, 1] {
        write(&mut state, 0, block);
        deliver(&mut state, |p| is_between_b_and_head(p, 2));
    }
    join(&mut state, A);
    send_view(&mut state, A);
    deliver(&mut state, |p| !is_any_head(p));
    state
}

fn rejoins_with_unsettled_write(budget: Budget) -> SearchState {
    let mut state = start(2, false, budget);
    state.take_over();
    deliver_all(&mut state);
    join(&mut state, C);
    state.apply(Step::SendViewToHead(0));
    send_view(&mut state, C);
    // Nothing has been copied yet.
    for _ in 0..2 {
        write(&mut state, 0, 1);
        deliver(&mut state, |p| !is_copy(p));
    }
    state.apply(Step::CrashMember(2));
    state.record.cancel_join(C, None).expect("C is joining");
    join(&mut state, C);
    state
}

fn joiner_ahead_of_source(budget: Budget) -> SearchState {
    let mut state = start(4, false, budget);
    state.take_over();
    deliver_all(&mut state);
    join(&mut state, C);
    state.apply(Step::SendViewToHead(0));
    send_view(&mut state, C);
    deliver(&mut state, |p| !is_copy(p));
    write(&mut state, 0, 0);
    deliver(&mut state, |p| is_any_head(p) && involves_disk(p, C));
    state.apply(Step::CrashMember(2));
    state
}

fn write_of_next_resync(budget: Budget) -> SearchState {
    let mut state = start(4, false, budget);
    state.take_over();
    deliver_all(&mut state);
    join(&mut state, C);
    state.apply(Step::SendViewToHead(0));
    send_view(&mut state, C);
    deliver(&mut state, |p| !is_copy(p));
    let epoch = state.record.epoch;
    state.record.join(C, epoch).expect("a joiner can restart its join");
    state.apply(Step::SendViewToHead(0));
    write(&mut state, 0, 0);
    deliver(&mut state, |p| is_any_head(p) && involves_disk(p, C));
    send_view(&mut state, C);
    state
}

fn acknowledged_two_epochs_ago(budget: Budget) -> SearchState {
    let mut state = start(0, false, budget);
    state.take_over();
    deliver_all(&mut state);
    write(&mut state, 0, 0);
    deliver(&mut state, |p| is_any_head(p) && involves_disk(p, A));
    for disk in [C, B] {
        state.apply(Step::Remove(disk));
        state.apply(Step::SendViewToHead(0));
    }
    join(&mut state, B);
    send_view(&mut state, B);
    deliver(&mut state, |p| !is_any_head(p));
    state
}

fn zeros_before_the_copy(budget: Budget) -> SearchState {
    let mut state = start(0, false, budget);
    state.apply(Step::Remove(B));
    state.take_over();
    deliver_all(&mut state);
    // The second write settles the first at C, which is then evicted.
    for block in [0, 1] {
        write(&mut state, 0, block);
        deliver_all(&mut state);
    }
    state.apply(Step::Remove(C));
    state.apply(Step::SendViewToHead(0));
    join(&mut state, B);
    state.apply(Step::SendViewToHead(0));
    send_view(&mut state, B);
    deliver(&mut state, |p| !is_copy(p));
    state.zero(0, 0);
    deliver_all(&mut state);
    // Only B remains in sync with the zeros.
    state.apply(Step::Remove(A));
    join(&mut state, C);
    state
}

fn join(state: &mut SearchState, disk: DiskId) {
    state.apply(Step::Join(disk));
}

fn send_view(state: &mut SearchState, disk: DiskId) {
    let at = state.members.iter().position(|m| m.disk == disk).expect("the disk is a member");
    state.apply(Step::SendViewToMember(at));
}

fn write(state: &mut SearchState, head: usize, block: u64) {
    state.apply(Step::Write { head, block });
}

/// Delivers the selected packets, including those that the deliveries cause. Others stay in flight.
fn deliver(state: &mut SearchState, chosen: impl Fn(&Packet) -> bool) {
    for _ in 0..200 {
        let Some(at) = state.net.iter().position(|p| chosen(p)) else { return };
        state.apply(Step::Deliver(at));
    }
}

/// Returns whether the packet is a request to the disk, or a reply from it.
fn involves_disk(packet: &Packet, of: DiskId) -> bool {
    matches!(packet, Packet::Request { disk, .. } | Packet::Reply { disk, .. } if *disk == of)
}

fn requester(packet: &Packet) -> Option<Requester> {
    match packet {
        Packet::Request { requester, .. } | Packet::Reply { requester, .. } => Some(*requester),
        _ => None,
    }
}

fn is_any_head(packet: &Packet) -> bool {
    matches!(requester(packet), Some(Requester::Head(_)))
}

fn is_between_b_and_head(packet: &Packet, head: u64) -> bool {
    requester(packet) == Some(Requester::Head(head))
        && !involves_disk(packet, C)
        && involves_disk(packet, B)
}

fn is_copy(packet: &Packet) -> bool {
    use shoal_types::Request;
    let reads = |r: &Request| matches!(r, Request::CopyRead { .. });
    matches!(packet, Packet::Request { request, .. } if reads(request))
}
