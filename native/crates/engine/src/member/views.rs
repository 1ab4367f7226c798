//! The member's reaction to new PG views and to connection changes.
//!
//! Views start and end resyncs. They do not raise the epochs that the member enforces: those come
//! from requests and resyncs, which make them durable.

use shoal_types::pg::Joining;
use shoal_types::{DiskId, PgEpoch, PgId, PgView, Raise, Refusal, StoreOp, mutant};

use super::api::JoinFailure;
use super::history::History;
use super::job::Job;
use super::resync::Resync;
use super::shards::{PgShards, Rebuild};
use super::verify::Trust;
use super::{Member, MemberOutput};
use crate::cover::cover;

impl Member {
    pub(super) fn on_view(&mut self, view: PgView) {
        let (pg, epoch) = (view.pg, view.epoch);
        let state = self.pgs.entry(pg).or_default();
        if state.view.as_ref().is_some_and(|known| known.epoch >= view.epoch) {
            return;
        }
        let joining = view.joining.filter(|j| j.disk == self.config.disk);
        let is_in_sync = view.is_in_sync(self.config.disk);
        if is_in_sync {
            state.failures = 0;
        }
        let targets: Vec<DiskId> = view.targets().collect();
        if state.view.is_none() && self.config.verify_replicas {
            // A restored store has forgotten its last run: the epochs that it saw, and possibly
            // that it had any data in this PG (rule 34).
            let known = epoch;
            mutant!(RestoredJoinResumed => let known = PgEpoch::ZERO);
            state.seen_at_start = state.seen_at_start.max(known);
            self.reopened.insert(pg);
        }
        let is_erasure_coded = view.shards.is_some();
        state.view = Some(view);
        if is_erasure_coded {
            self.load_shards(pg);
        }
        match joining {
            Some(joining) => self.start_or_continue_join(pg, joining),
            None => self.end_resync(pg),
        }
        if is_in_sync && self.is_verified(pg) {
            self.record_resync_end(pg, epoch);
        }
        self.start_comparison(pg);
        self.cancel_audits(|at, _| at.pg == pg);
        // An evicted member may never reply.
        self.redirect_repairs(|call| call.pg == pg && !targets.contains(&call.disk));
        self.abandon_gathers(|of, disk| of == pg && !targets.contains(&disk));
    }

    fn start_or_continue_join(&mut self, pg: PgId, joining: Joining) {
        if self.resyncs.get(&pg).is_some_and(|s| s.join_at == joining.join_at) {
            return self.check_source_left(pg);
        }
        self.end_resync(pg);
        let may_have_run = joining.join_at <= self.pgs[&pg].seen_at_start;
        mutant!(H9ResyncOutlivesRestart => let may_have_run = false);
        if may_have_run {
            // A joining epoch allows only one resync, which may have run before the restart (rule
            // 25).
            cover!("join failed: restarted");
            let (join_at, reason) = (joining.join_at, JoinFailure::Restarted);
            return self.out.push(MemberOutput::JoinFailed { pg, join_at, reason });
        }
        let Some(source) = self.choose_source(pg) else {
            let (join_at, reason) = (joining.join_at, JoinFailure::NoSource);
            return self.out.push(MemberOutput::JoinFailed { pg, join_at, reason });
        };
        let mut resync = Resync::new(pg, joining, source);
        self.choose_shard_sources(&mut resync);
        if self.config.verify_replicas {
            resync.complete_until = self.pgs[&pg].history.complete_until(joining.out_at);
            // The store may be an image from before its first resync, and then copies everything.
            self.admit(pg, joining.join_at);
        }
        self.resyncs.insert(pg, resync);
        self.set_verified(pg, joining.join_at, Trust::Current);
        if self.shards.get(&pg).is_none_or(PgShards::is_loaded) {
            self.open_resync(pg);
        }
    }

    /// Chooses the sources of a resync in an erasure-coded PG. Each failure rotates the choice.
    fn choose_shard_sources(&self, resync: &mut Resync) {
        let state = &self.pgs[&resync.pg];
        let Some(view) = state.view.as_ref().filter(|view| view.shards.is_some()) else { return };
        let mut candidates = view.in_sync.clone();
        candidates.rotate_left(
            resync.pg.index.wrapping_add(state.failures) as usize % view.in_sync.len(),
        );
        let rebuild = Rebuild::new(view, self.config.disk, &candidates, |disk| {
            !self.disconnected.contains(&disk)
        });
        // The watermarks of a diverged history would commit writes that are not complete.
        resync.full |= resync.follows_recovery() && !rebuild.is_salvage;
        (resync.source, resync.shards) = (rebuild.sources()[0], Some(Box::new(rebuild)));
    }

    /// Chooses an in-sync member as the source, preferably a connected one. Each failure rotates
    /// the choice.
    fn choose_source(&self, pg: PgId) -> Option<DiskId> {
        let state = &self.pgs[&pg];
        let view = state.view.as_ref()?;
        let rotation = (pg.index.wrapping_add(state.failures)) as usize % view.in_sync.len();
        mutant!(SourceNotInSync => return self.last_other_member(view));
        let spread = || view.in_sync[rotation..].iter().chain(&view.in_sync[..rotation]).copied();
        let connected = |d: &DiskId| !self.disconnected.contains(d);
        spread().find(connected).or_else(|| spread().next())
    }

    /// Implements the mutant `SourceNotInSync`: chooses a source regardless of the in-sync set.
    fn last_other_member(&self, view: &PgView) -> Option<DiskId> {
        view.members.iter().copied().rfind(|d| *d != self.config.disk)
    }

    /// Fails the resync if its source has left the in-sync set. Rule 26 requires the source to be
    /// in sync continuously from the joining epoch on.
    fn check_source_left(&mut self, pg: PgId) {
        let source = self.resyncs[&pg].source;
        let view = self.pgs[&pg].view.as_ref().expect("the view was just stored");
        mutant!(H10SourceLeaves => return);
        if !view.is_in_sync(source) {
            cover!("join failed: source left");
            self.fail_join(pg, JoinFailure::SourceLeft { source });
        }
    }

    pub(super) fn end_resync(&mut self, pg: PgId) {
        let Some(resync) = self.resyncs.remove(&pg) else { return };
        for (to, _) in resync.parked {
            self.refuse(to, Refusal::NoResync);
        }
    }

    /// Drops the replica of a PG to which this disk no longer belongs. If the disk becomes a member
    /// again, it gets a full rebuild. The epoch is kept, so that no head with an older view can
    /// write here.
    pub(super) fn on_removed_from_pg(&mut self, pg: PgId, epoch: PgEpoch) {
        let view = self.pgs.get(&pg).and_then(|state| state.view.as_ref());
        let is_out =
            |view: &PgView| view.epoch == epoch && !view.members.contains(&self.config.disk);
        if !view.is_some_and(is_out) {
            return;
        }
        self.raise_pg(pg, epoch);
        let raise = Raise { pgs: vec![(pg, self.pg_epoch(pg))], ..Raise::default() };
        self.submit(Job::Background, StoreOp::Raise(raise));
        self.pgs.entry(pg).or_default().history = History::default();
        self.marks.retain(|(of, _), _| *of != pg);
        self.refused.retain(|(of, _), _| *of != pg);
        self.shards.get_mut(&pg).into_iter().for_each(PgShards::clear);
        self.submit(Job::Background, StoreOp::DropPg { pg });
    }

    pub(super) fn on_disconnected(&mut self, disk: DiskId) {
        self.disconnected.insert(disk);
        self.redirect_repairs(|call| call.disk == disk);
        self.cancel_audits(|_, other| other == disk);
        let mut affected: Vec<PgId> =
            self.resyncs.values().filter(|s| s.sources().contains(&disk)).map(|s| s.pg).collect();
        affected.sort_unstable();
        for pg in affected {
            let view = self.pgs[&pg].view.as_ref().expect("a resync has a view");
            let other =
                view.count_in_sync(|one| !self.disconnected.contains(&one)) >= view.needed();
            if other {
                self.fail_join(pg, JoinFailure::SourceLeft { source: disk });
            } else if !self.resyncs[&pg].accepts_live || view.shards.is_some() {
                cover!("join failed: source unreachable");
                self.fail_join(pg, JoinFailure::SourceUnreachable { source: disk });
            }
        }
        self.abandon_gathers(|_, other| other == disk);
    }

    /// Resends the outstanding requests to a reconnected disk, which may have lost them. All such
    /// requests are idempotent.
    pub(super) fn on_connected(&mut self, disk: DiskId) {
        if !self.disconnected.remove(&disk) {
            return;
        }
        let outstanding = self.remote_calls.iter().filter(|(_, a)| a.disk == disk);
        let remote_calls: Vec<_> = outstanding.map(|(key, a)| (key.0, a.request.clone())).collect();
        for (request_id, request) in remote_calls {
            self.out.push(MemberOutput::RemoteRequest { disk, request_id, request });
        }
    }
}
