//! Moves a volume to another policy (`docs/internals/erasure-coding.md`, rules E16 and E17).
//!
//! The head drains its requests and reports that. The cluster then gives the volume a new root layer
//! under the new policy, with the old layer as its ancestor, and a flatten copies the blocks.

use shoal_types::mutant;

use super::{ChainReport, REPORT_INTERVAL_US};
use crate::cover::cover;
use crate::head::links::Purpose;
use crate::head::pg::PgTable;
use crate::head::{ClientError, ClientOp, Head, HeadCommand};

/// The client requests that may have to start under another policy, each with its ID.
#[derive(Clone, Debug, Default)]
pub(super) struct HeldRequests {
    /// The requests that arrived during a drain.
    waiting: Vec<(u64, ClientOp)>,
    /// The requests that were admitted before the grant. An earlier head may have drained the volume.
    before_grant: Vec<(u64, ClientOp)>,
    report_at_us: u64,
}

impl Head {
    /// Holds a new request during a drain. Otherwise it returns the request, for the caller to admit.
    pub(in crate::head) fn hold_request(&mut self, op_id: u64, op: ClientOp) -> Option<ClientOp> {
        let is_draining = self.layers.chain.is_draining;
        mutant!(WritesDuringDrain => let is_draining = false);
        if is_draining {
            self.layers.held.waiting.push((op_id, op));
            return None;
        }
        if !self.is_granted() {
            self.layers.held.before_grant.push((op_id, op.clone()));
        }
        Some(op)
    }

    pub(in crate::head) fn has_held_requests(&self) -> bool {
        !self.layers.held.waiting.is_empty()
    }

    pub(in crate::head) fn forget_requests_before_grant(&mut self) {
        self.layers.held.before_grant = Vec::new();
    }

    pub(in crate::head) fn fail_held_requests(&mut self, error: ClientError) {
        for (op_id, _) in std::mem::take(&mut self.layers.held).waiting {
            self.refuse(op_id, error);
        }
    }

    /// Reports the end of a drain. The takeover must be complete too, because no later head resolves
    /// the writes in the old PGs.
    pub(super) fn advance_drain(&mut self) {
        let is_due = self.layers.chain.is_draining && self.now_us >= self.layers.held.report_at_us;
        let is_active = self.is_granted() && self.is_active_everywhere();
        mutant!(DrainBeforeTakeover => let is_active = self.is_granted());
        if is_due && is_active && self.ops.len() == 0 {
            self.settle(true);
            self.layers.held.report_at_us = self.now_us + REPORT_INTERVAL_US;
            let report = ChainReport::Drained(self.layers.chain.epoch);
            self.out.push(HeadCommand::Report { head_epoch: self.head_epoch, report });
        }
    }

    /// Adopts the placement of a new chain. A head that has been granted is idle then, because the
    /// cluster changes the policy only on the report of the newest head.
    pub(super) fn follow_placement(&mut self) {
        let Some((placement, min_in_sync)) = self.layers.chain.placement else { return };
        if placement.lineage == self.config.lineage {
            return;
        }
        cover!("policy changed");
        let mut admitted = std::mem::take(&mut self.layers.held.before_grant);
        admitted.retain(|(op_id, _)| self.ops.iter().any(|(_, op)| op.id == *op_id));
        mutant!(WritesDuringDrain => self.fail_all(ClientError::Closed));
        assert!(admitted.len() == self.ops.len(), "the policy changed under a request");
        self.layers.held.waiting.splice(..0, admitted);
        self.forget_sent_where(|sent| !matches!(sent.purpose, Purpose::OpenLayer { .. }));
        self.clear_requests();
        let config = &mut self.config;
        (config.lineage, config.policy, config.pg_count) =
            (placement.lineage, placement.policy, placement.pg_count);
        (config.blocks_per_extent, config.layout) = (placement.blocks_per_extent, placement.layout);
        (config.min_in_sync, config.chain) = (min_in_sync, self.layers.chain.clone());
        (self.pgs, self.extents) = (PgTable::new(&self.config), Default::default());
        self.add_pgs();
    }

    /// Admits the held requests once the drain has ended, by a change of policy or a cancellation.
    pub(super) fn release_held_requests(&mut self) {
        if !self.layers.chain.is_draining {
            self.layers.held.report_at_us = 0;
            for (op_id, op) in std::mem::take(&mut self.layers.held.waiting) {
                self.admit_request(op_id, op);
            }
        }
    }
}
