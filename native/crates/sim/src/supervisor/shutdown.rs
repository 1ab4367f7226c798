//! A peer's graceful shutdown and its return, in the same steps as the supervisor.

use shoal_meta::local;
use shoal_meta::state::Command;

use super::{Continuation, Step};
use crate::context::{Context, Service, id_of};

const HEADS_US: u64 = 2_000_000;
const PROPOSE_US: u64 = 1_500_000;
const LINGER_US: u64 = 250_000;
const HAND_OVER_US: u64 = 500_000;
/// Time for which a returning peer waits until all of its disks are open.
const OPEN_US: u64 = 5_000_000;

#[derive(Default)]
pub struct Shutdown {
    started_us: u64,
    closing: Option<Closing>,
    /// A `ReturnPeer` command for this peer is in flight.
    is_returning: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// The heads are being released.
    Heads,
    /// `LeavePeer` was proposed.
    Proposed,
    /// The peer waits so that the change can reach the other peers.
    Linger,
    /// Leadership is being transferred to another voter.
    HandOver,
}

#[derive(Clone, Copy, Debug)]
struct Closing {
    stage: Stage,
    until_us: u64,
}

impl Shutdown {
    pub fn on_started(&mut self, now_us: u64) {
        self.started_us = now_us;
    }

    /// The next tick checks the state, and repeats the command if it did not commit.
    pub fn on_returned(&mut self) {
        self.is_returning = false;
    }

    pub fn is_closing(&self) -> bool {
        self.closing.is_some()
    }

    /// Returns the time for which the heads may drain, in microseconds.
    pub fn begin(&mut self, cx: &Context) -> u64 {
        self.enter(Stage::Heads, HEADS_US, cx);
        HEADS_US / 2
    }

    fn enter(&mut self, stage: Stage, for_us: u64, cx: &Context) {
        self.closing = Some(Closing { stage, until_us: cx.now_us + for_us });
    }

    /// `is_drained` is set once the peer has released all of its heads.
    pub fn advance(&mut self, peer: u64, is_drained: bool, cx: &Context) -> Option<Step> {
        let Closing { stage, until_us } = self.closing?;
        let is_over = until_us <= cx.now_us;
        let is_leading = cx.nodes[peer].service.as_ref().is_some_and(Service::is_leading);
        match stage {
            Stage::Heads if is_over || is_drained => {
                self.enter(Stage::Proposed, PROPOSE_US, cx);
                let command = Command::LeavePeer {
                    peer: id_of(peer),
                    process: cx.nodes[peer].nonce,
                    is_idle: false,
                };
                Some(Step::Propose(command, Continuation::Left))
            }
            Stage::Proposed | Stage::Linger if is_over => {
                self.enter(Stage::HandOver, HAND_OVER_US, cx);
                Some(Step::HandOverLeadership)
            }
            Stage::HandOver if is_over || !is_leading => Some(Step::Exit),
            _ => None,
        }
    }

    pub fn on_left(&mut self, cx: &Context) {
        if self.closing.is_some_and(|closing| closing.stage == Stage::Proposed) {
            self.enter(Stage::Linger, LINGER_US, cx);
        }
    }

    /// Proposes the return of a peer whose previous process left gracefully, once its disks serve.
    pub fn sync_return(&mut self, peer: u64, cx: &Context) -> Option<Step> {
        if self.is_returning || self.closing.is_some() {
            return None;
        }
        let opens = |disk| cx.disks[&disk].member.is_none() && !cx.disks[&disk].failed;
        let waits =
            self.started_us + OPEN_US > cx.now_us && cx.plan.disks_of(peer).into_iter().any(opens);
        let nonce = cx.nodes[peer].nonce;
        self.is_returning =
            !waits && cx.read(peer, |state| local::has_left(state, id_of(peer), nonce))?;
        let command = Command::ReturnPeer { peer: id_of(peer) };
        self.is_returning.then_some(Step::Propose(command, Continuation::Returned))
    }
}
