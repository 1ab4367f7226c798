//! The end of a head, when it is released or fenced.

use shoal_types::{HeadEpoch, invariant};

use super::Head;
use super::api::{ClientError, HeadCommand, HeadEvent, HeadPhase};
use super::layers::{Cutter, Sweeper};
use super::read::Reader;
use crate::cover::cover;

impl Head {
    pub(super) fn is_stopped(&self) -> bool {
        matches!(self.phase, HeadPhase::Released | HeadPhase::Fenced)
    }

    /// Handles an event after the head has stopped. Client requests fail, and other events are
    /// ignored.
    pub(super) fn handle_after_stop(&mut self, event: HeadEvent) {
        match event {
            HeadEvent::Request { op_id, .. } if self.phase == HeadPhase::Released => {
                self.cx.env.refuse(op_id, ClientError::Closed);
            }
            HeadEvent::Request { op_id, .. } | HeadEvent::Fill { op_id, .. } => {
                self.cx.env.refuse(op_id, ClientError::Fenced);
            }
            _ => {}
        }
    }

    /// Completes an orderly release once no request is in flight or the deadline has passed (rule
    /// 28).
    ///
    /// Reads must stop before `Released` is emitted, because the cluster may then start the next
    /// head without waiting for the lease to expire.
    pub(super) fn finish_closing(&mut self) {
        if self.phase != HeadPhase::Closing {
            return;
        }
        invariant!(!self.throttle.has_requests(), "a closing head has admitted every request");
        let has_requests = self.admission.len() + self.gate.waiting_count() > 0
            || self.drain.has_requests()
            || self.has_routed_requests;
        if has_requests && self.cx.env.now_us < self.close_deadline_us {
            return;
        }
        if self.cx.grant.is_granted() {
            self.writer.watermarks.send_all(&mut self.cx);
        }
        self.stop(HeadPhase::Released, ClientError::Closed, HeadCommand::Released);
    }

    /// Stops the head because a newer one exists. No request in flight can complete any more.
    pub(super) fn fence(&mut self, installed: HeadEpoch) {
        cover!("fenced by a newer head");
        self.stop(HeadPhase::Fenced, ClientError::Fenced, HeadCommand::Fenced { installed });
    }

    /// Stops a head whose commands have no recipient any more.
    pub(super) fn abandon(&mut self) {
        self.stop(HeadPhase::Released, ClientError::Closed, HeadCommand::Released);
    }

    pub(super) fn stop(&mut self, phase: HeadPhase, error: ClientError, last_command: HeadCommand) {
        assert!(!self.is_stopped(), "a head stops once");
        self.phase = phase;
        self.fail_all(error);
        self.cx.env.emit(last_command);
    }

    /// Fails all client requests with `error` in arrival order, and drops all work in progress.
    pub(super) fn fail_all(&mut self, error: ClientError) {
        self.admission.fail_all(error, &mut self.cx.env);
        self.drain.fail_all(error, &mut self.cx.env);
        self.throttle.fail_all(error, &mut self.cx.env);
        self.gate.fail_all(error, &mut self.cx.env);
        self.cx.links.forget_all();
        self.cx.layers.drop_orders();
        self.cutter = Cutter::default();
        self.sweeper = Sweeper::default();
        self.clear_requests();
    }

    /// Drops all client requests and sub-requests, without completing them.
    pub(super) fn clear_requests(&mut self) {
        self.admission.clear();
        self.subs.clear();
        self.cx.ready.clear();
        self.cx.keys.take_waiting();
        self.writer.clear();
        self.reader = Reader::default();
    }
}
