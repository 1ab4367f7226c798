//! The state transition function. Every command is validated before anything changes, so a rejected
//! one changes nothing except the cached outcome.
//!
//! A command that concerns one table is a method of that table, in `tables`. One that keeps several
//! tables consistent belongs to a handler of this folder, which borrows only those (`handlers`).

mod attachments;
mod authority;
mod batch;
mod claims;
mod clock;
mod gateways;
mod handlers;
mod layers;
mod membership;
mod pgs;
mod policies;
mod recovery;
mod resets;
mod restrictions;
mod sites;
mod tasks;
mod volumes;

pub(crate) use batch::{BatchHandler, BatchRole};
pub use recovery::NewerDisk;
pub(crate) use restrictions::Restrictions;

use crate::{
    ChangeRecorder, ClusterState, Command, ConfChange, Fault, Kind, Outcome, Proposal, Rejection,
    Touched,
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
        let before = ChangeRecorder(self).before_entry();
        self.journal.begin_entry(index, proposal.time_ms, proposal.command.keeps_outline());
        self.timeline.record(proposal);
        if let Some(outcome) = self.outcomes.get(proposal.id) {
            return outcome;
        }
        let voters_down = self.maintenance.count_voters_down(&self.peers);
        let outcome = self.run(&proposal.command);
        self.finish_command(&proposal.command);
        // A leader that is resumed with its memory keeps its term, but misses the voters that were not.
        if self.maintenance.count_voters_down(&self.peers) != voters_down {
            self.timeline.begin_span(index, self.journal.level());
            self.timeline.record(proposal);
        }
        if outcome.is_ok() {
            ChangeRecorder(self).record_entry();
            ChangeRecorder(self).keep_reply(&proposal.command, &before);
        }
        self.outcomes.remember(proposal.id, &outcome);
        outcome
    }

    /// Rejects the committed proposal at log index `index` without running its handler, which has
    /// panicked on this same state.
    pub fn reject_failed(&mut self, index: u64, proposal: &Proposal) -> Outcome {
        self.journal.begin_entry(index, proposal.time_ms, false);
        let outcome = Err(Rejection::Invalid { what: Kind::Cluster, fault: Fault::Internal });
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
        self.journal.begin_entry(index, 0, false);
        self.timeline.begin_span(index, self.journal.level());
    }

    /// Applies a Raft membership change. Returns `false` if the change is not allowed and was
    /// ignored; the result is the same on every peer.
    ///
    /// # Panics
    /// If `index` does not directly follow [`Self::index`].
    pub fn apply_conf_change(&mut self, index: u64, change: ConfChange) -> bool {
        ChangeRecorder(self).before_entry();
        self.journal.begin_entry(index, 0, false);
        let adds = !matches!(change, ConfChange::Remove { .. });
        let allowed = self.peers.voters().allows(change)
            && (!adds || self.maintenance.may_vote(&self.peers, change.peer()));
        if allowed {
            self.peers.change_voters(change);
            self.maintenance.record_voter_change(&mut self.journal, &self.peers, change);
            if let ConfChange::AddVoter { peer } = change {
                self.access.authority.add_voter(peer);
            }
            ChangeRecorder(self).record_entry();
        }
        allowed
    }

    fn run(&mut self, command: &Command) -> Outcome {
        self.journal.check_level(command)?;
        let outcome = command.dispatch(self);
        assert!(
            outcome.is_ok() || !self.journal.has_touched(),
            "a rejected command changed the map: {command:?}"
        );
        outcome
    }

    /// Applies the consequences of a command that are common to all commands, after its handler has
    /// run.
    fn finish_command(&mut self, command: &Command) {
        let touched = self.journal.close_epoch();
        let have_peers_changed = touched.iter().any(|part| matches!(part, Touched::Peer(_)));
        if have_peers_changed || matches!(command, Command::SetExclusions { .. }) {
            self.layer_handler().update_jobs();
        }
        let have_links_changed =
            matches!(command, Command::SetCutOff { .. } | Command::SetExclusions { .. });
        Restrictions(self).assign_proxies(have_peers_changed || have_links_changed);
        if !touched.is_empty() {
            self.integrity.complete_scrubs(&self.placement, &self.volumes);
        }
        for removed in self.volumes.commit(self.journal.index()) {
            self.documents.forget_volume(removed);
        }
        self.exports.commit(self.journal.index());
        self.documents.log.commit(self.journal.index());
    }
}
