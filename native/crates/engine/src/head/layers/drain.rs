//! Prepares the move of a volume to another policy (`docs/internals/erasure-coding.md`, rules E16 and
//! E17).
//!
//! The head drains its requests and reports that. The cluster then gives the volume a new root layer
//! under the new policy, with the old layer as its ancestor, and a flatten copies the blocks.
//!
//! The same queue holds the requests of a head that is being divided, and passes them to its lanes afterwards.

use shoal_types::mutant;

use super::REPORT_INTERVAL_US;
use crate::head::api::{ClientError, ClientOp};
use crate::head::chain::ChainReport;
use crate::head::context::{Context, Env};
use crate::head::write::Watermarks;

/// Holds the client requests that may have to start under another policy, each with its ID.
#[derive(Clone, Debug, Default)]
pub(in crate::head) struct Drain {
    /// The requests that arrived during a drain, or behind the gate.
    waiting: Vec<Gated>,
    /// Whether all requests wait here, because the head is divided or about to be.
    is_gated: bool,
    /// The requests that were admitted before the grant. An earlier head may have drained the volume.
    before_grant: Vec<(u64, ClientOp)>,
    report_at_us: u64,
}

/// A client request that has passed the volume's limits, and has yet to be admitted.
#[derive(Clone, Debug)]
pub(in crate::head) struct Gated {
    pub(in crate::head) op_id: u64,
    pub(in crate::head) op: ClientOp,
    pub(in crate::head) throttled_us: u64,
}

impl Drain {
    /// Holds a new request during a drain. Otherwise it returns the request, for the caller to admit.
    pub(in crate::head) fn hold(
        &mut self,
        op_id: u64,
        op: ClientOp,
        throttled_us: u64,
        cx: &Context,
    ) -> Option<ClientOp> {
        let is_draining = cx.layers.chain().is_draining;
        mutant!(WritesDuringDrain => let is_draining = false);
        if is_draining || self.is_gated {
            self.waiting.push(Gated { op_id, op, throttled_us });
            return None;
        }
        if !cx.grant.is_granted() {
            self.before_grant.push((op_id, op.clone()));
        }
        Some(op)
    }

    pub(in crate::head) fn has_requests(&self) -> bool {
        !self.waiting.is_empty()
    }

    pub(in crate::head) fn set_gated(&mut self, is_gated: bool) {
        self.is_gated = is_gated;
    }

    /// Removes and returns the requests behind the gate, for the lanes.
    pub(in crate::head) fn take_gated(&mut self) -> impl Iterator<Item = Gated> {
        self.waiting.drain(..)
    }

    pub(in crate::head) fn on_granted(&mut self) {
        self.before_grant = Vec::new();
    }

    /// Reports to the cluster that the volume is drained and can change its policy, once no request
    /// is in flight. The takeover must be complete too, because no later head resolves the writes
    /// in the old PGs.
    pub(in crate::head) fn advance(&mut self, watermarks: &mut Watermarks, cx: &mut Context) {
        if !cx.layers.chain().is_draining || cx.env.now_us < self.report_at_us {
            return;
        }
        let is_ready = cx.has_taken_over();
        mutant!(DrainBeforeTakeover => let is_ready = cx.grant.is_granted());
        if is_ready {
            watermarks.send_all(cx);
            self.report_at_us = cx.env.now_us + REPORT_INTERVAL_US;
            cx.report_chain(ChainReport::Drained(cx.layers.chain().epoch));
        }
    }

    /// Returns the requests that were admitted before the grant and are still in flight.
    pub(in crate::head) fn take_admitted(
        &mut self,
        is_in_flight: impl Fn(u64) -> bool,
    ) -> Vec<(u64, ClientOp)> {
        let mut admitted = std::mem::take(&mut self.before_grant);
        admitted.retain(|(op_id, _)| is_in_flight(*op_id));
        admitted
    }

    /// Holds requests that must be admitted again, ahead of those that arrived later.
    pub(in crate::head) fn hold_again(&mut self, admitted: Vec<(u64, ClientOp)>) {
        let hold = |(op_id, op)| Gated { op_id, op, throttled_us: 0 };
        self.waiting.splice(..0, admitted.into_iter().map(hold));
    }

    /// Returns the held requests once the drain has ended, by a change of policy or a cancellation.
    pub(in crate::head) fn release(&mut self, cx: &Context) -> Vec<Gated> {
        if cx.layers.chain().is_draining || self.is_gated {
            return Vec::new();
        }
        self.report_at_us = 0;
        std::mem::take(&mut self.waiting)
    }

    pub(in crate::head) fn fail_all(&mut self, error: ClientError, env: &mut Env) {
        for held in std::mem::take(self).waiting {
            env.refuse(held.op_id, error);
        }
    }
}
