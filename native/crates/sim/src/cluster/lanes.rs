//! The lanes of divided heads, each a production `Lane` (`docs/internals/lanes.md`).
//!
//! Heads are divided and joined at random. A lane stands for another thread of its peer: it is a requester
//! with connections of its own, and the messages between it and its head are delayed, but keep their order.
//! It outlives its head until the order to end has arrived.

use shoal_engine::head::{Chain, HeadCommand, HeadEvent, Lane, LaneOrder};

use super::Connections;
use super::heads::{Output, drive_head, schedule_tick};
use crate::context::{Context, Event, LaneProcess, Requester};

/// The most lanes into which a head is divided. Few plans have more PGs.
const LANES_MAX: u64 = 4;
/// The longest interval between two attempts to divide or to join a head.
const CHANGE_US_MAX: u64 = 300_000;
/// The longest time for which a thread is stalled.
const STALL_US_MAX: u64 = 40_000;
/// For how long a lane is slow during a snapshot, and the longest delay of its messages then.
const SLOW_US: u64 = 1_000_000;
const SLOW_DELAY_US_MAX: u64 = 300_000;

/// Handles an event that concerns lanes, and returns the commands to execute.
pub(super) fn handle(event: Event, cx: &mut Context) -> Vec<Output> {
    let output = match event {
        Event::ChangeLanes => {
            let wait_us = cx.rng.range(1_000, CHANGE_US_MAX);
            cx.schedule(wait_us, Event::ChangeLanes);
            return change_one_of(cx.heads.keys().copied().collect(), cx);
        }
        Event::ToggleLanes { head } => toggle(head, cx),
        Event::LaneOrder { lane } => deliver_order(lane, cx),
        Event::LaneReport { lane } => deliver_report(lane, cx),
        _ => unreachable!("{event:?} does not concern lanes"),
    };
    output.into_iter().collect()
}

/// Divides or joins a random head. While the cluster heals, the heads stay as they are, so that a divided
/// one must finish its work by itself. All are joined for the final checks.
fn change_one_of(mut heads: Vec<u64>, cx: &mut Context) -> Vec<Output> {
    heads.retain(|id| cx.remaining_pause_us(cx.heads[id].peer).is_none());
    if cx.idling {
        let join = |id| drive_head(id, cx, |head, now_us, _| head.join(now_us));
        return heads.into_iter().filter_map(join).collect();
    }
    let Some(&id) = cx.rng.pick(&heads) else { return Vec::new() };
    let is_changed = cx.heads[&id].head.lanes() == 0 || cx.rng.percent(15);
    if is_changed { toggle(id, cx).into_iter().collect() } else { Vec::new() }
}

/// Divides a head if it is whole, and joins it otherwise.
fn toggle(id: u64, cx: &mut Context) -> Option<Output> {
    let process = cx.heads.get(&id)?;
    if cx.healing || cx.remaining_pause_us(process.peer).is_some() {
        return None;
    }
    if process.head.lanes() > 0 {
        return drive_head(id, cx, |head, now_us, _| head.join(now_us));
    }
    let lanes = if cx.rng.percent(10) { 1 } else { cx.rng.range(2, LANES_MAX + 1) as u8 };
    drive_head(id, cx, |head, now_us, commands| head.divide(now_us, lanes, commands))
}

/// Delivers the oldest order that is on its way to a lane.
fn deliver_order(id: u64, cx: &mut Context) -> Option<Output> {
    if let Some(wait) = cx.remaining_pause_us(cx.lanes.get(&id)?.peer) {
        cx.defer(wait, Event::LaneOrder { lane: id });
        return None;
    }
    let process = cx.lanes.get_mut(&id).expect("found above");
    match process.orders.pop_front().expect("each order has its event") {
        LaneOrder::Start(lane) => {
            process.lane = Some(lane);
            deliver_event(id, HeadEvent::Tick, cx)
        }
        LaneOrder::Instruct(instruction) => {
            drive_lane(id, cx, |lane, now_us, commands| lane.obey(now_us, instruction, commands))
        }
    }
}

/// Delivers the oldest report that is on its way from a lane to its head.
fn deliver_report(id: u64, cx: &mut Context) -> Option<Output> {
    // A lane ends only when its head needs no more reports.
    let LaneProcess { peer, head, .. } = *cx.lanes.get(&id)?;
    if let Some(wait) = cx.remaining_pause_us(peer) {
        cx.defer(wait, Event::LaneReport { lane: id });
        return None;
    }
    let process = cx.lanes.get_mut(&id).expect("found above");
    let report = process.reports.pop_front().expect("each report has its event");
    drive_head(head, cx, |head, now_us, commands| head.on_report(now_us, report, commands))
}

/// Passes an event of its own thread to a lane, unless that is gone.
pub(super) fn deliver_event(id: u64, event: HeadEvent, cx: &mut Context) -> Option<Output> {
    if let Some(wait) = cx.remaining_pause_us(cx.lanes.get(&id)?.peer) {
        cx.defer(wait, Event::HeadInput { head: id, event });
        return None;
    }
    drive_lane(id, cx, |lane, now_us, commands| lane.handle(now_us, event, commands))
}

/// Calls a method of a lane whose peer is running, and sends its reports.
fn drive_lane(
    id: u64,
    cx: &mut Context,
    act: impl FnOnce(&mut Lane, u64, &mut Vec<HeadCommand>),
) -> Option<Output> {
    let LaneProcess { peer, head, .. } = cx.lanes[&id];
    let local_us = cx.local_us(peer);
    let process = cx.lanes.get_mut(&id).expect("the lane exists");
    // The cache of a peer also notifies the lanes that have not started.
    let lane = process.lane.as_mut()?;
    let mut commands = Vec::new();
    act(lane, local_us, &mut commands);
    let reports: Vec<_> = lane.take_reports().collect();
    let has_ended = lane.has_ended();
    if let Some(deadline_us) = lane.next_deadline_us()
        && !std::mem::replace(&mut process.tick_due, true)
    {
        schedule_tick(id, peer, deadline_us, cx);
    }
    for report in reports {
        let at_us = cx.now_us + thread_delay_us(id, cx);
        let process = cx.lanes.get_mut(&id).expect("the lane exists");
        process.reports.push_back(report);
        process.report_at_us = process.report_at_us.max(at_us);
        let wait_us = process.report_at_us - cx.now_us;
        cx.schedule(wait_us, Event::LaneReport { lane: id });
    }
    Some(Output { id, head, peer, commands, has_ended })
}

pub(super) fn drop_lane(id: u64, connections: &mut Connections, cx: &mut Context) {
    cx.lanes.remove(&id);
    connections.forget(Requester::Head(id));
}

/// Returns the IDs of a peer's lanes.
pub(super) fn lanes_on(peer: u64, cx: &Context) -> Vec<u64> {
    cx.lanes.iter().filter(|(_, lane)| lane.peer == peer).map(|(id, _)| *id).collect()
}

/// Sends the orders that a head has issued to its lanes.
pub(super) fn send_orders(head: u64, cx: &mut Context) {
    let process = cx.heads.get_mut(&head).expect("the head exists");
    let peer = process.peer;
    for (index, order) in process.head.take_orders().collect::<Vec<_>>() {
        let lanes = &mut cx.heads.get_mut(&head).expect("the head exists").lanes;
        if matches!(order, LaneOrder::Start(_)) {
            lanes.truncate(index.into());
            lanes.push(cx.next_head);
            cx.lanes.insert(cx.next_head, LaneProcess::new(peer, head));
            cx.next_head += 1;
        }
        let id = lanes[usize::from(index)];
        if index == 0 && matches!(order, LaneOrder::Start(_)) {
            cx.counts.divisions += 1;
        }
        let at_us = cx.now_us + thread_delay_us(id, cx);
        let process = cx.lanes.get_mut(&id).expect("a lane outlives its orders");
        process.orders.push_back(order);
        process.order_at_us = process.order_at_us.max(at_us);
        let wait_us = process.order_at_us - cx.now_us;
        cx.schedule(wait_us, Event::LaneOrder { lane: id });
    }
}

/// Disturbs the work that a new chain orders from a head that has had lanes, which would otherwise be over
/// before a random delay or join meets it. One lane is slow during a snapshot, and a sweep is divided or
/// joined halfway.
pub(super) fn disturb_orders(head: u64, chain: &Chain, cx: &mut Context) {
    let lanes = &cx.heads[&head].lanes;
    let Some(&lane) = (!lanes.is_empty()).then(|| cx.rng.pick(lanes)).flatten() else { return };
    if chain.cut.is_some()
        && cx.rng.percent(40)
        && let Some(process) = cx.lanes.get_mut(&lane)
    {
        process.slow_until_us = cx.now_us + SLOW_US;
    }
    if chain.sweep.is_some() && cx.rng.percent(50) {
        let wait_us = cx.delay() * cx.rng.range(1, 16);
        cx.schedule(wait_us, Event::ToggleLanes { head });
    }
}

/// Draws the time that a message from or to a lane takes.
fn thread_delay_us(lane: u64, cx: &mut Context) -> u64 {
    if cx.is_calm() || cx.is_in_trial {
        return cx.rng.below(50);
    }
    if cx.now_us < cx.lanes[&lane].slow_until_us {
        return cx.rng.below(SLOW_DELAY_US_MAX);
    }
    match cx.rng.below(100) {
        0..3 => cx.rng.below(STALL_US_MAX),
        3..10 => cx.delay(),
        _ => cx.rng.below(50),
    }
}
