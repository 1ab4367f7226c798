//! Keeps the lanes of a divided volume in step (rules L4–L6).
//!
//! Every lane receives the same instructions in the same order, interleaved with its own requests. A request
//! that arrives after an instruction is therefore served under it, in whichever lane, and no lane has to
//! acknowledge one.

use shoal_types::mutant;

use super::api::{Directive, Instruction, LaneOrder, PgCounts};
use super::reports::ChainReports;
use super::router::Router;
use crate::head::Head;

/// What the coordinator knows of one lane.
#[derive(Debug)]
struct LaneState {
    pgs: PgCounts,
    /// Whether the lane is ready to cut under the latest instruction.
    is_ready_to_cut: bool,
    /// The lane's head, if it is idle under the latest instruction.
    idle: Option<Box<Head>>,
}

/// The state of one division of a volume.
#[derive(Debug)]
pub(super) struct Coordinator {
    pub(super) router: Router,
    pub(super) reports: ChainReports,
    /// When the attempt to join the lanes is given up, while there is one.
    pub(super) join_until_us: Option<u64>,
    lanes: Vec<LaneState>,
    /// The number of broadcasts so far.
    sent: u64,
}

impl Coordinator {
    pub(super) fn new(front: &Head, lanes: &[Head]) -> Self {
        let state =
            |head| LaneState { pgs: PgCounts::of(head), is_ready_to_cut: false, idle: None };
        Self {
            router: Router::new(&front.cx),
            reports: ChainReports::new(lanes.len()),
            join_until_us: None,
            lanes: lanes.iter().map(state).collect(),
            sent: 0,
        }
    }

    pub(super) fn lanes(&self) -> usize {
        self.lanes.len()
    }

    /// Sends an instruction to every lane, which voids what they have stated so far.
    pub(super) fn broadcast(&mut self, directive: &Directive, orders: &mut Vec<(u8, LaneOrder)>) {
        self.sent += 1;
        for (index, lane) in (0..).zip(&mut self.lanes) {
            lane.is_ready_to_cut = false;
            lane.idle = None;
            orders.push((index, LaneOrder::Instruct(Instruction(directive.clone()))));
        }
    }

    /// Records that a lane has taken over all of its PGs and waits to switch layers. All lanes switch at one
    /// point of the order of requests, once that holds for each (rules S6, L5).
    pub(super) fn on_ready_to_cut(
        &mut self,
        lane: usize,
        seen: u64,
        orders: &mut Vec<(u8, LaneOrder)>,
    ) {
        let switch = |index| (index, LaneOrder::Instruct(Instruction(Directive::Switch)));
        mutant!(LanesCutSeparately => return orders.push(switch(lane as u8)));
        self.lanes[lane].is_ready_to_cut = seen == self.sent;
        if self.lanes.iter().all(|lane| lane.is_ready_to_cut) {
            orders.extend((0..self.lanes.len() as u8).map(switch));
        }
    }

    pub(super) fn on_idle(&mut self, lane: usize, seen: u64, head: Box<Head>) {
        self.lanes[lane].idle = (seen == self.sent).then_some(head);
    }

    /// Removes and returns the heads of the lanes, if all of them are idle.
    pub(super) fn take_idle(&mut self) -> Option<Vec<Head>> {
        let are_idle = self.lanes.iter().all(|lane| lane.idle.is_some());
        are_idle
            .then(|| self.lanes.iter_mut().filter_map(|lane| Some(*lane.idle.take()?)).collect())
    }

    pub(super) fn set_pgs(&mut self, lane: usize, pgs: PgCounts) {
        self.lanes[lane].pgs = pgs;
    }

    pub(super) fn pgs(&self) -> impl Iterator<Item = PgCounts> {
        self.lanes.iter().map(|lane| lane.pgs)
    }
}
