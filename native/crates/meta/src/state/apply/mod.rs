//! The state transition function, with one submodule per subject. Every handler validates before it
//! mutates, so a rejected command changes nothing except the cached outcome.

mod alerts;
mod api_access;
mod attachments;
mod claims;
mod clock;
mod compression;
mod disks;
mod events;
mod faults;
mod heads;
mod held_names;
mod in_sync;
mod integrity;
mod io_limits;
mod iscsi;
mod keys;
mod labels;
mod losses;
mod maintenance;
mod peers;
mod placement;
mod policies;
mod quotas;
mod recovery;
mod recycle_bin;
mod reservations;
mod review;
mod services;
mod sharing;
mod sites;
mod snapshots;
mod splits;
mod table;
mod tasks;
mod tls_exports;
mod tokens;
mod volumes;

use shoal_types::MapEpoch;

use crate::level;
use crate::state::{
    Applied, ClusterState, Command, ConfChange, Fault, Kind, Outcome, Proposal, Rejection,
    Severity, Touched,
};

impl ClusterState {
    /// Applies the committed proposal at log index `index`. A proposal whose ID is in the outcome
    /// cache is not applied again and returns its first outcome.
    ///
    /// # Errors
    /// A [`Rejection`] if the command is not valid in the current state.
    ///
    /// # Panics
    /// If `index` does not directly follow [`Self::index`].
    pub fn apply(&mut self, index: u64, proposal: &Proposal) -> Outcome {
        let creations = self.derived.trailing_creations;
        self.step_to(index);
        if matches!(proposal.command, Command::CreateVolume { .. } | Command::RecordRequests { .. })
        {
            self.derived.trailing_creations = creations + 1;
        }
        self.time_ms = self.time_ms.max(proposal.time_ms);
        if let Some(outcome) = self.outcomes.get(proposal.id) {
            return outcome;
        }
        let outcome = self.run(&proposal.command);
        self.close_epoch();
        self.volumes.commit(index);
        self.outcomes.remember(proposal.id, &outcome);
        outcome
    }

    /// Rejects the committed proposal at log index `index` without running its handler, which has
    /// panicked on this same state.
    pub fn reject_failed(&mut self, index: u64, proposal: &Proposal) -> Outcome {
        self.step_to(index);
        self.time_ms = self.time_ms.max(proposal.time_ms);
        // The first level cannot express the true fault.
        let fault = if self.level == level::FIRST { Fault::Unsupported } else { Fault::Internal };
        let outcome = Err(Rejection::Invalid { what: Kind::Cluster, fault });
        self.outcomes.remember(proposal.id, &outcome);
        outcome
    }

    /// Returns the outcome of an applied proposal, unless it has left the bounded cache.
    pub fn cached_outcome(&self, id: crate::hex::ProposalId) -> Option<Outcome> {
        self.outcomes.get(id)
    }

    /// Applies an empty entry, which a new leader appends first.
    ///
    /// # Panics
    /// If `index` does not directly follow [`Self::index`].
    pub fn apply_empty(&mut self, index: u64) {
        self.step_to(index);
    }

    /// Applies a Raft membership change. Returns `false` if the change is not allowed and was
    /// ignored; the result is the same on every peer.
    ///
    /// # Panics
    /// If `index` does not directly follow [`Self::index`].
    pub fn apply_conf_change(&mut self, index: u64, change: ConfChange) -> bool {
        self.step_to(index);
        let adds = !matches!(change, ConfChange::Remove { .. });
        let allowed = self.voters.allows(change) && (!adds || self.may_vote(change.peer()));
        if allowed {
            self.voters.change(change);
            self.record_voter_change(change);
        }
        allowed
    }

    fn step_to(&mut self, index: u64) {
        assert_eq!(index, self.index + 1, "entries are applied in order, each once");
        self.index = index;
        self.derived.trailing_creations = 0;
    }

    /// Checks that the cluster level allows `command`.
    ///
    /// # Errors
    /// [`Rejection::Level`] with the level that the command needs.
    pub fn check_level(&self, command: &Command) -> Result<(), Rejection> {
        // This usual case avoids encoding the command.
        if self.level >= level::supported() {
            return Ok(());
        }
        let needed = command.level();
        if needed > self.level {
            return Err(Rejection::Level { needed, level: self.level });
        }
        Ok(())
    }

    fn run(&mut self, command: &Command) -> Outcome {
        self.check_level(command)?;
        let outcome = command.dispatch(self);
        assert!(
            outcome.is_ok() || self.derived.touched.is_empty(),
            "a rejected command changed the map: {command:?}"
        );
        outcome
    }

    pub(in crate::state) fn set_cluster_level(&mut self, level: u32) -> Outcome {
        if level <= self.level {
            let (expected, current) = (u64::from(level), u64::from(self.level));
            return Err(Rejection::Stale { what: Kind::Cluster, expected, current });
        }
        if level > level::supported() {
            return Err(Rejection::Invalid { what: Kind::Cluster, fault: Fault::Unsupported });
        }
        self.level = level;
        self.touch(Touched::Cluster);
        let message = format!("cluster level is now {level}");
        self.push_event(Severity::Info, "cluster_level_raised", message, "cluster".into());
        Ok(Applied::Done)
    }

    pub(in crate::state) fn raise_incarnation(&mut self, expected: u32) -> Outcome {
        if expected != self.incarnation {
            let (expected, current) = (u64::from(expected), u64::from(self.incarnation));
            return Err(Rejection::Stale { what: Kind::Cluster, expected, current });
        }
        self.incarnation = self.incarnation.checked_add(1).expect("incarnations exhausted");
        self.touch(Touched::Cluster);
        let message = format!("incarnation is now {}", self.incarnation);
        self.push_event(Severity::Warn, "incarnation_raised", message, "cluster".into());
        Ok(Applied::Done)
    }

    /// Marks a part of the map as changed, and returns the map epoch that the current command will
    /// produce.
    pub(super) fn touch(&mut self, touched: Touched) -> MapEpoch {
        self.derived.touched.insert(touched);
        self.map_epoch.next()
    }

    fn close_epoch(&mut self) {
        let touched = std::mem::take(&mut self.derived.touched);
        if touched.is_empty() {
            return;
        }
        self.map_epoch = self.map_epoch.next();
        if touched.iter().any(|t| !matches!(t, Touched::Pg(_))) {
            self.topology_epoch = self.map_epoch;
        }
        if touched.iter().any(|t| matches!(t, Touched::Peer(_))) {
            self.update_jobs();
        }
        self.derived.changes.record(self.map_epoch, touched);
        self.complete_scrubs();
    }
}
