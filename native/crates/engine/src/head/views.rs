//! Applies new PG views to the requests in flight, and requests newer views (rules 8, 12, 29).
//!
//! In an active PG, a new view restamps the writes and restarts the reads. During a takeover, it
//! restarts the collect round.

use shoal_types::{DiskId, PgEpoch, PgView, mutant};

use super::Head;
use super::api::HeadCommand;

use super::links::Purpose;
use super::pg::{PgPhase, PgRef};
use super::sub_request::{Confirmation, Stage, TARGETS_MAX, Work};
use crate::common::Key;
use crate::cover::cover;

/// An unanswered view refresh is repeated after this multiple of `retry_us`.
pub(super) const REFRESH_TIMEOUT_RETRIES: u64 = 10;

impl Head {
    pub(super) fn on_view(&mut self, view: PgView) {
        for level in 0..=self.layers.last_level() {
            if let Some(pg_ref) = self.pgs.lookup(level, view.pg) {
                self.apply_view(pg_ref, &view);
            }
        }
    }

    fn apply_view(&mut self, pg_ref: PgRef, view: &PgView) {
        let pg = &mut self.pgs[pg_ref];
        if view.epoch <= pg.epoch() {
            return;
        }
        assert!(!view.in_sync.is_empty(), "{}: empty in-sync set", view.pg);
        assert!(view.targets().count() <= TARGETS_MAX, "{}: too many members", view.pg);
        let before = std::mem::take(&mut pg.targets);
        pg.set_view(view.clone());
        if !self.is_granted() {
            return;
        }
        // An in-sync member that was not a target before may be a promoted stale replica, and may
        // hold extents that no other member has.
        if !self.pgs[pg_ref].in_sync().iter().all(|disk| before.contains(disk)) {
            self.extents.invalidate(pg_ref);
        }
        match self.pgs[pg_ref].phase {
            PgPhase::Active => self.restamp(pg_ref, &before),
            _ => self.take_over(pg_ref),
        }
        before.into_iter().for_each(|disk| self.cancel_open_layer(disk));
    }

    /// Starts using a PG under its view. An ancestor's PG is only read, and needs no collect round.
    pub(super) fn take_over(&mut self, pg_ref: PgRef) {
        if self.pgs[pg_ref].level == 0 {
            return self.start_collect(pg_ref);
        }
        self.pgs[pg_ref].phase = PgPhase::Active;
        self.unpark(pg_ref);
    }

    /// Cancels the `OpenLayer` request to a disk that is no longer a target of any PG. The disk may
    /// never return, and an outstanding request would keep it being reported.
    fn cancel_open_layer(&mut self, disk: DiskId) {
        if self.pgs.own().any(|pg| pg.targets.contains(&disk)) {
            return;
        }
        self.forget_sent_where(|sent| {
            sent.disk == disk && matches!(sent.purpose, Purpose::OpenLayer { .. })
        });
        self.link(disk).forget_requested_layers();
    }

    /// Requests a view, because a refusal named an epoch newer than the current one.
    pub(super) fn want_view(&mut self, pg_ref: PgRef, seen: PgEpoch) {
        let pg = &mut self.pgs[pg_ref];
        if seen > pg.wanted_epoch {
            pg.wanted_epoch = seen;
            self.refresh_view(pg_ref);
        }
    }

    pub(super) fn refresh_view(&mut self, pg_ref: PgRef) {
        let (pg, refresh_id) = (self.pgs[pg_ref].id, self.pgs[pg_ref].last_refresh_id + 1);
        self.pgs[pg_ref].last_refresh_id = refresh_id;
        self.pgs[pg_ref].refresh_at_us = self.now_us;
        // The levels that share a PG also share its refresh IDs.
        for level in 0..=self.layers.last_level() {
            if let Some(shared) = self.pgs.lookup(level, pg) {
                self.pgs[shared].last_refresh_id = refresh_id;
            }
        }
        self.out.push(HeadCommand::RefreshView { pg, refresh_id });
    }

    /// Refreshes the view after `disk` refused to act as a member of the PG.
    ///
    /// If the other in-sync members do not suffice, the PG may be blocked for a long time while every waiting
    /// request keeps retrying. Refreshes are rate-limited in that case.
    pub(super) fn refresh_after_refusal(&mut self, pg_ref: PgRef, disk: DiskId) {
        let timeout_us = self.config.timing.retry_us * REFRESH_TIMEOUT_RETRIES;
        let pg = &self.pgs[pg_ref];
        let is_alone = pg
            .view
            .as_ref()
            .is_some_and(|view| view.count_in_sync(|one| one != disk) < view.needed());
        if !is_alone || pg.last_refresh_id == 0 || self.now_us >= pg.refresh_at_us + timeout_us {
            self.refresh_view(pg_ref);
        }
    }

    pub(super) fn on_view_refreshed(&mut self, view: PgView, refresh_id: u64) {
        let (id, epoch) = (view.pg, view.epoch);
        self.on_view(view);
        for level in 0..=self.layers.last_level() {
            let Some(pg_ref) = self.pgs.lookup(level, id) else { continue };
            let pg = &mut self.pgs[pg_ref];
            // If the epochs differ, a newer view arrived first and has restarted the waiting reads.
            if pg.epoch() == epoch && refresh_id > pg.answered_refresh_id {
                pg.answered_refresh_id = refresh_id;
                self.wake_starved();
            }
        }
    }

    /// Returns whether the view was confirmed as current after this sub-request found its block
    /// corrupt. If not, requests a refresh.
    ///
    /// A refresh that was requested earlier proves nothing, because it may also have been answered
    /// earlier.
    pub(super) fn is_view_confirmed(&mut self, key: Key) -> bool {
        let sub = self.sub_requests.get_mut(key).expect("sub-request exists");
        let (pg_ref, now) = (sub.pg, self.now_us);
        let pg = &self.pgs[pg_ref];
        let awaited_refresh = *sub.fetch.awaited_refresh.get_or_insert(pg.last_refresh_id + 1);
        if awaited_refresh <= pg.answered_refresh_id {
            return true;
        }
        let timeout_us = self.config.timing.retry_us * REFRESH_TIMEOUT_RETRIES;
        if pg.answered_refresh_id == pg.last_refresh_id || now >= pg.refresh_at_us + timeout_us {
            self.refresh_view(pg_ref);
        }
        false
    }

    /// Applies a new view to an active PG (rule 8). Every write in flight gets the new stamp, loses
    /// its acknowledgements, and is resent to all targets of the new view.
    fn restamp(&mut self, pg_ref: PgRef, before: &[DiskId]) {
        for key in self.pgs[pg_ref].active.clone() {
            let Some(sub) = self.sub_requests.get_mut(key) else { continue };
            match sub.stage {
                Stage::Writing => {
                    cover!("write restamped in flight");
                    sub.times.resends += 1;
                    let pending = sub.write.pending;
                    self.send_to_all(key);
                    mutant!(H6AcksAcrossEpochs => self.keep_acks(key, before, pending));
                }
                Stage::Fetching | Stage::Confirming => self.restart_read(key),
                Stage::Locked | Stage::Parked => unreachable!("not in the active list"),
            }
        }
        self.confirm.invalidate_pg(pg_ref);
        self.requeue_settle(pg_ref);
        self.unpark(pg_ref);
    }

    /// Implements the mutant `H6AcksAcrossEpochs`: keeps the acknowledgements of the previous
    /// epoch.
    fn keep_acks(&mut self, key: Key, before: &[DiskId], pending: u64) {
        let Some(sub) = self.sub_requests.get_mut(key) else { return };
        for (i, disk) in self.pgs[sub.pg].targets.iter().enumerate() {
            let old = before.iter().position(|d| d == disk);
            if old.is_some_and(|old| pending & (1 << old) == 0) {
                sub.write.pending &= !(1 << i);
            }
        }
        self.try_complete(key);
    }

    /// Restarts a read after a view change (rule 29). It moves to the next confirmation round, and
    /// a fetch from a member that left fails over.
    ///
    /// Corrupt replicas become candidates again: they may have been repaired, and the good ones may
    /// be gone.
    fn restart_read(&mut self, key: Key) {
        if matches!(self.sub_requests.get(key).expect("sub-request exists").work, Work::List(_)) {
            self.reset_listing(key);
            return self.ready.push_back(key);
        }
        let sub = self.sub_requests.get_mut(key).expect("checked above");
        if sub.confirm != Confirmation::None {
            sub.confirm = Confirmation::Waiting;
            self.confirm.waiting.push(key);
        }
        sub.fetch.avoid.clear();
        sub.fetch.corrupt.clear();
        (sub.fetch.second_pass, sub.fetch.awaited_refresh) = (false, None);
        let pg_ref = sub.pg;
        if self.pgs[pg_ref].layout.is_some() {
            return self.restart_shard_reads(key);
        }
        let Some(request) = sub.fetch.request else { return };
        let source = self.sent.get(request).map(|s| s.disk);
        if source.is_some_and(|disk| !self.pgs[pg_ref].in_sync().contains(&disk)) {
            self.forget_sent(request);
            self.sub_requests.get_mut(key).expect("sub-request exists").fetch.request = None;
            self.try_fetch(key);
        }
    }

    /// Starts the sub-requests that were waiting for the PG.
    pub(super) fn unpark(&mut self, pg_ref: PgRef) {
        let parked = std::mem::take(&mut self.pgs[pg_ref].parked);
        self.ready.extend(parked);
        self.wake_starved();
    }
}
