//! Divides a busy volume among several heads, so that it can use several cores
//! (`docs/internals/lanes.md`).
//!
//! A [`DivisibleHead`] is driven like a [`Head`], and is one until its caller divides it. It then hands its
//! PGs to [`Lane`]s, which the caller runs on any threads, and remains as their *front*: it keeps the
//! volume's limits and life cycle, and every request and every result passes through it.
//!
//! - `division` divides and joins the state of a head.
//! - `router` splits the requests and joins their results.
//! - `coordinator` passes the supervisor's events on, and `reports` combines the lanes' answers.

mod api;
mod coordinator;
mod division;
mod lane;
mod reports;
mod router;

use std::vec::Drain;

use shoal_types::{Backoff, HeadEpoch, checks_invariants, earliest, invariant, mutant};

use super::{ClientError, Head, HeadCommand, HeadConfig, HeadEvent, HeadPhase, HeadStatus};
use crate::cover::cover;
use api::{Directive, LaneId, Note};
use coordinator::Coordinator;

pub use api::{BareRequest, Instruction, LANES_MAX, LaneOrder, LaneReport, Transfer};
pub use lane::Lane;

/// The longest time for which new requests are held in order to divide or to join a head. A full queue
/// must drain within it.
pub const PAUSE_US_MAX: u64 = 100_000;
/// A sweep that waits for the join of its lanes may pause them for the time that it has waited divided by
/// this, up to `SWEEP_PAUSE_US_MAX`. Otherwise it would never end on overloaded disks.
const SWEEP_PAUSE_DIVISOR: u64 = 10;
const SWEEP_PAUSE_US_MAX: u64 = 3_000_000;
/// The time after a pause that has timed out in which no other begins.
const PAUSE_BACKOFF_US: Backoff = Backoff { first: 1_000_000, max: 8_000_000 };

#[derive(Debug)]
enum Stage {
    Whole,
    /// The head holds new requests until it is idle, or until `until_us`.
    Dividing {
        lanes: u8,
        until_us: u64,
    },
    Divided(Box<Coordinator>),
}

/// The head of a volume, which can hand its PGs to lanes on other threads and take them back.
#[derive(Debug)]
pub struct DivisibleHead {
    head: Head,
    stage: Stage,
    /// The number of divisions so far.
    divisions: u32,
    /// The number of consecutive pauses that have timed out, and the earliest start of the next one.
    failed_pauses: u32,
    next_pause_us: u64,
    orders: Vec<(u8, LaneOrder)>,
}

impl DivisibleHead {
    /// Creates a whole head. It panics as [`Head::new`] does.
    pub fn new(config: HeadConfig) -> Self {
        Self {
            head: Head::new(config),
            stage: Stage::Whole,
            divisions: 0,
            failed_pauses: 0,
            next_pause_us: 0,
            orders: Vec::new(),
        }
    }

    /// Processes one event, as [`Head::handle`] does.
    #[inline]
    pub fn handle(&mut self, now_us: u64, event: HeadEvent, commands: &mut Vec<HeadCommand>) {
        if matches!(self.stage, Stage::Whole) && !matches!(event, HeadEvent::ViewRefreshed { .. }) {
            self.head.handle(now_us, event, commands);
        } else {
            self.handle_with_lanes(now_us, event, commands);
        }
    }

    fn handle_with_lanes(
        &mut self,
        now_us: u64,
        event: HeadEvent,
        commands: &mut Vec<HeadCommand>,
    ) {
        if let Stage::Divided(coordinator) = &mut self.stage
            && is_for_lanes(&event)
        {
            if matches!(&event, HeadEvent::Chain { chain, .. } if chain.sweep != self.head.cx.layers.chain().sweep)
            {
                coordinator.reports.on_new_sweep();
            }
            coordinator.broadcast(&Directive::Event(event.clone()), &mut self.orders);
        }
        let event = match event {
            HeadEvent::ViewRefreshed { view, refresh_id } if LaneId::is_marked(refresh_id) => {
                HeadEvent::View(view)
            }
            event => event,
        };
        let bare_lane = match &event {
            HeadEvent::Request { op, .. } if checks_invariants() => {
                Transfer::of(op).and_then(|transfer| self.lane_for_bare(transfer))
            }
            _ => None,
        };
        let first = commands.len();
        let first_order = self.orders.len();
        self.head.handle(now_us, event, commands);
        self.advance(first, commands);
        invariant!(
            bare_lane.is_none_or(|lane| is_one_request(&self.orders[first_order..], lane)),
            "a request that may be routed bare would have gone to its lane at once, and whole"
        );
    }

    /// Routes a read or a write before its data is at hand, so that the thread of its lane can copy that (rule
    /// L10). Returns the index of the lane, to which the caller must deliver the request in order with those of
    /// [`Self::take_orders`].
    ///
    /// Returns `None`, and does nothing, unless one lane can have the whole request now.
    pub fn route_bare(
        &mut self,
        now_us: u64,
        op_id: u64,
        transfer: Transfer,
    ) -> Option<(u8, BareRequest)> {
        let lane = self.lane_for_bare(transfer)?;
        let Stage::Divided(coordinator) = &mut self.stage else { unreachable!("it has a lane") };
        assert!(self.orders.is_empty(), "the request would overtake an order");
        let cx = &mut self.head.cx;
        cx.env.now_us = cx.env.now_us.max(now_us);
        self.head.has_routed_requests = true;
        Some((lane, coordinator.router.submit_bare(op_id, transfer, cx)))
    }

    /// Returns the lane of a transfer that the front would neither refuse, nor hold, nor split.
    fn lane_for_bare(&self, transfer: Transfer) -> Option<u8> {
        let Stage::Divided(coordinator) = &self.stage else { return None };
        let is_open = self.head.phase == HeadPhase::Active
            && coordinator.join_until_us.is_none()
            && self.head.throttle.is_unlimited()
            && !self.head.drain.has_requests();
        if is_open { coordinator.router.sole_lane(transfer, &self.head.cx) } else { None }
    }

    /// Processes a lane's report. Those of an earlier division are ignored.
    pub fn on_report(&mut self, now_us: u64, report: LaneReport, commands: &mut Vec<HeadCommand>) {
        let Stage::Divided(coordinator) = &mut self.stage else { return };
        if report.from.division != self.divisions {
            return;
        }
        let env = &mut self.head.cx.env;
        env.now_us = env.now_us.max(now_us);
        let lane = usize::from(report.from.index);
        match report.note {
            Note::Completed { id, result, trace } => {
                coordinator.router.on_completed(id, result, trace, commands);
            }
            Note::Chain(report) => {
                if let Some(report) = coordinator.reports.add(lane, report, now_us) {
                    let head_epoch = self.head.cx.grant.head_epoch;
                    commands.push(HeadCommand::Report { head_epoch, report });
                }
                // Only a whole head ends a sweep (rule L6).
                if let Some(waited_us) = coordinator.reports.swept_for_us(now_us) {
                    let pause_us = waited_us / SWEEP_PAUSE_DIVISOR;
                    self.try_join(now_us, pause_us.clamp(PAUSE_US_MAX, SWEEP_PAUSE_US_MAX));
                }
            }
            Note::Pgs(pgs) => coordinator.set_pgs(lane, pgs),
            Note::ReadyToCut { seen } => coordinator.on_ready_to_cut(lane, seen, &mut self.orders),
            Note::Idle { seen, head } => coordinator.on_idle(lane, seen, head),
            Note::Fenced { installed } => return self.on_lane_fenced(installed, commands),
        }
        self.advance(commands.len(), commands);
    }

    /// Tries to divide the head into `lanes` lanes, or one for each PG if there are fewer. It does nothing
    /// if the head is divided, or cannot be now. The attempt may take [`PAUSE_US_MAX`], and may fail.
    ///
    /// # Panics
    /// If `lanes` is 0 or exceeds [`LANES_MAX`].
    pub fn divide(&mut self, now_us: u64, lanes: u8, commands: &mut Vec<HeadCommand>) {
        assert!((1..=LANES_MAX).contains(&lanes), "a volume cannot have {lanes} lanes");
        if matches!(self.stage, Stage::Whole)
            && division::is_divisible(&self.head)
            && self.may_pause(now_us, PAUSE_US_MAX)
        {
            self.stage = Stage::Dividing { lanes, until_us: now_us + PAUSE_US_MAX };
            self.head.drive(now_us, commands, division::pause);
            self.advance(commands.len(), commands);
        }
    }

    /// Tries to make the head whole again. As with [`Self::divide`], the attempt may fail.
    pub fn join(&mut self, now_us: u64) {
        self.try_join(now_us, PAUSE_US_MAX);
    }

    /// Ends the lanes of a head that the caller is about to drop.
    pub fn abandon(&mut self) {
        if let Stage::Divided(mut coordinator) = std::mem::replace(&mut self.stage, Stage::Whole) {
            coordinator.broadcast(&Directive::Stop, &mut self.orders);
            self.head.abandon();
        }
    }

    /// Removes and returns the orders for the lanes, each with the index of its lane. Call it after each
    /// of the methods above.
    #[inline]
    pub fn take_orders(&mut self) -> Drain<'_, (u8, LaneOrder)> {
        self.orders.drain(..)
    }

    /// Returns whether [`Self::take_orders`] would return any.
    #[inline]
    pub fn has_orders(&self) -> bool {
        !self.orders.is_empty()
    }

    /// See [`Head::set_own_delay_us`].
    #[inline]
    pub fn set_own_delay_us(&mut self, delay_us: u64) {
        self.head.set_own_delay_us(delay_us);
    }

    /// Returns the number of lanes, which is 0 for a whole head.
    pub fn lanes(&self) -> usize {
        match &self.stage {
            Stage::Divided(coordinator) => coordinator.lanes(),
            Stage::Whole | Stage::Dividing { .. } => 0,
        }
    }

    /// Returns the number of client requests that were admitted and have not completed.
    #[inline]
    pub fn depth(&self) -> usize {
        match &self.stage {
            Stage::Divided(coordinator) => coordinator.router.len(),
            Stage::Whole | Stage::Dividing { .. } => self.head.admission.len(),
        }
    }

    /// Returns the time at which the caller must deliver [`HeadEvent::Tick`], if any.
    #[inline]
    pub fn next_deadline_us(&self) -> Option<u64> {
        match &self.stage {
            Stage::Whole => self.head.next_deadline_us(),
            _ => earliest([self.head.next_deadline_us(), self.pause_until_us()]),
        }
    }

    /// Returns the time at which the current attempt to divide or to join is given up.
    pub fn pause_until_us(&self) -> Option<u64> {
        match &self.stage {
            Stage::Whole => None,
            Stage::Dividing { until_us, .. } => Some(*until_us),
            // A drain holds the requests in any case.
            Stage::Divided(_) if self.head.cx.layers.chain().is_draining => None,
            Stage::Divided(coordinator) => coordinator.join_until_us,
        }
    }

    /// Returns a snapshot for monitoring, which includes the lanes.
    pub fn status(&self) -> HeadStatus {
        let front = self.head.status();
        let Stage::Divided(coordinator) = &self.stage else { return front };
        HeadStatus {
            // After a resize, this has the new PGs before the lanes have reported them.
            pgs: self.head.cx.pgs.count_of_volume(),
            pgs_active: coordinator.pgs().map(|pgs| pgs.active).sum(),
            pgs_below_min: coordinator.pgs().map(|pgs| pgs.below_min).sum(),
            ops_in_flight: coordinator.router.len() as u32,
            sub_requests_in_flight: coordinator.router.parts() as u32,
            oldest_arrived_us: coordinator.router.oldest_arrived_us().unwrap_or(0),
            lanes: coordinator.lanes() as u8,
            ..front
        }
    }

    /// Returns whether a pause is likely to end in time. It would hold the requests of all PGs behind one
    /// that is stuck.
    fn may_pause(&self, now_us: u64, pause_us: u64) -> bool {
        let status = self.status();
        let is_stuck = status.ops_in_flight > 0 && now_us > status.oldest_arrived_us + pause_us;
        now_us >= self.next_pause_us && !is_stuck && status.pgs_active == status.pgs
    }

    fn try_join(&mut self, now_us: u64, pause_us: u64) {
        let is_possible = self.head.phase == HeadPhase::Active && !self.head.cutter.is_running();
        if is_possible && self.may_pause(now_us, pause_us) {
            self.pause_lanes(now_us + pause_us);
        }
    }

    fn pause_lanes(&mut self, until_us: u64) {
        if let Stage::Divided(coordinator) = &mut self.stage
            && coordinator.join_until_us.is_none()
        {
            coordinator.join_until_us = Some(until_us);
            coordinator.broadcast(&Directive::Pause, &mut self.orders);
        }
    }

    fn on_pause_timed_out(&mut self) {
        cover!("lanes: pause timed out");
        self.next_pause_us = self.head.cx.env.now_us + PAUSE_BACKOFF_US.delay(self.failed_pauses);
        self.failed_pauses = self.failed_pauses.saturating_add(1);
    }

    /// Does what the last event has made possible. The front's commands for that event begin at `first`.
    fn advance(&mut self, first: usize, commands: &mut Vec<HeadCommand>) {
        if let Stage::Dividing { lanes, until_us } = self.stage {
            self.advance_division(lanes, until_us, commands);
        }
        if matches!(self.stage, Stage::Divided(_)) && !self.head.is_stopped() {
            self.advance_join(commands);
            self.route(commands);
        }
        match self.head.phase {
            HeadPhase::Released => self.end_lanes(ClientError::Closed, first, commands),
            HeadPhase::Fenced => self.end_lanes(ClientError::Fenced, first, commands),
            _ => {}
        }
    }

    fn advance_division(&mut self, lanes: u8, until_us: u64, commands: &mut Vec<HeadCommand>) {
        let now_us = self.head.cx.env.now_us;
        if division::is_divisible(&self.head) {
            if division::is_idle(&self.head) {
                return self.start_lanes(lanes);
            }
            if now_us < until_us {
                return;
            }
            self.on_pause_timed_out();
        }
        self.stage = Stage::Whole;
        self.head.drive(now_us, commands, division::resume);
    }

    fn start_lanes(&mut self, lanes: u8) {
        cover!("lanes: divided");
        let lanes = u32::from(lanes).min(self.head.cx.pgs.placement(0).pg_count) as u8;
        let heads = division::divide(&mut self.head, lanes);
        self.stage = Stage::Divided(Box::new(Coordinator::new(&self.head, &heads)));
        self.divisions = self.divisions.wrapping_add(1);
        self.failed_pauses = 0;
        for (index, head) in (0..).zip(heads) {
            let lane = Lane::new(LaneId { division: self.divisions, index }, head);
            self.orders.push((index, LaneOrder::Start(Box::new(lane))));
        }
    }

    fn advance_join(&mut self, commands: &mut Vec<HeadCommand>) {
        let now_us = self.head.cx.env.now_us;
        // Only a whole head changes its policy (rule L7).
        let is_draining = self.head.cx.layers.chain().is_draining;
        if is_draining {
            self.pause_lanes(now_us + PAUSE_US_MAX);
        }
        let Stage::Divided(coordinator) = &mut self.stage else { return };
        let Some(until_us) = coordinator.join_until_us else { return };
        let is_cutting = self.head.cutter.is_running();
        if !is_cutting && let Some(lanes) = coordinator.take_idle() {
            cover!("lanes: joined");
            invariant!(coordinator.router.len() == 0, "an idle lane has answered its requests");
            coordinator.broadcast(&Directive::Stop, &mut self.orders);
            self.stage = Stage::Whole;
            self.failed_pauses = 0;
            division::join(&mut self.head, lanes.into_iter());
            self.head.drive(now_us, commands, division::resume);
        } else if !is_draining && (is_cutting || now_us >= until_us) {
            coordinator.join_until_us = None;
            coordinator.broadcast(&Directive::Resume, &mut self.orders);
            if !is_cutting {
                self.on_pause_timed_out();
            }
        }
    }

    /// Passes the requests that the front has let through to the lanes, unless those are being joined.
    fn route(&mut self, commands: &mut Vec<HeadCommand>) {
        let Stage::Divided(coordinator) = &mut self.stage else { return };
        let head = &mut self.head;
        if coordinator.join_until_us.is_none() {
            for request in head.drain.take_gated() {
                coordinator.router.submit(request, &mut head.cx, &mut self.orders, commands);
            }
        }
        head.has_routed_requests = coordinator.router.len() > 0;
        mutant!(ReleasedBeforeLanes => head.has_routed_requests = false);
        if head.phase == HeadPhase::Closing {
            head.drive(head.cx.env.now_us, commands, |_| {});
        }
    }

    fn on_lane_fenced(&mut self, installed: HeadEpoch, commands: &mut Vec<HeadCommand>) {
        cover!("lanes: one lane fenced");
        let is_deleted = installed == self.head.cx.grant.head_epoch;
        let error = if is_deleted { ClientError::Deleted } else { ClientError::Fenced };
        let first = commands.len();
        let fenced = HeadCommand::Fenced { installed };
        let now_us = self.head.cx.env.now_us;
        self.head.drive(now_us, commands, |head| head.stop(HeadPhase::Fenced, error, fenced));
        self.end_lanes(error, first, commands);
    }

    /// Ends the lanes of a front that has stopped, and fails their requests ahead of the commands from
    /// `first` on. No later result of a lane reaches a client, so reads have stopped (rules 28, L8).
    fn end_lanes(&mut self, error: ClientError, first: usize, commands: &mut Vec<HeadCommand>) {
        if let Stage::Divided(mut coordinator) = std::mem::replace(&mut self.stage, Stage::Whole) {
            let is_released = self.head.phase == HeadPhase::Released;
            let last = if is_released { Directive::Release } else { Directive::Stop };
            coordinator.broadcast(&last, &mut self.orders);
            commands.splice(first..first, coordinator.router.fail_all(error));
        }
    }
}

/// Returns whether `orders` consist of one request, for `lane`.
fn is_one_request(orders: &[(u8, LaneOrder)], lane: u8) -> bool {
    matches!(orders, [(to, LaneOrder::Instruct(Instruction(Directive::Request(_))))] if *to == lane)
}

/// Returns whether the lanes need an event that the front has received.
fn is_for_lanes(event: &HeadEvent) -> bool {
    match event {
        HeadEvent::View(_)
        | HeadEvent::ViewRefreshed { .. }
        | HeadEvent::Chain { .. }
        | HeadEvent::Keys(_)
        | HeadEvent::Lease { .. }
        | HeadEvent::AvoidedDisks(_)
        | HeadEvent::Resize { .. }
        | HeadEvent::ConfirmReads
        | HeadEvent::MinInSync { .. } => true,
        // The front handles requests and the life cycle, and a lane has its own thread.
        HeadEvent::Granted { .. }
        | HeadEvent::Request { .. }
        | HeadEvent::Fill { .. }
        | HeadEvent::Expedite { .. }
        | HeadEvent::Abandon { .. }
        | HeadEvent::LiftLimits
        | HeadEvent::Revoked
        | HeadEvent::Close { .. }
        | HeadEvent::Cache(_)
        | HeadEvent::Reply { .. }
        | HeadEvent::Disconnected { .. }
        | HeadEvent::Connected { .. }
        | HeadEvent::Tick => false,
    }
}
