//! Applies new PG views to the requests in flight, and requests newer views (rules 8, 12, 29).
//!
//! In an active PG, a new view restamps the writes and restarts the reads. During a takeover, it
//! restarts the collect round.

use shoal_types::{DiskId, PgEpoch, PgView, mutant};

use super::Head;
use super::api::HeadCommand;
use super::extents::Listed;
use super::links::{LayerState, What};
use super::pg::{PgPhase, Slot};
use super::sub_request::{Confirmation, Stage, TARGETS_MAX, Work};
use crate::common::Key;
use crate::cover::cover;

/// An unanswered view refresh is repeated after this multiple of `retry_us`.
pub(super) const PATIENCE_RETRIES: u64 = 10;

impl Head {
    pub(super) fn on_view(&mut self, view: PgView) {
        let Some(slot) = self.pgs.slot(view.pg.index) else { return };
        let pg = &mut self.pgs[slot];
        if pg.id != view.pg || view.epoch <= pg.epoch() {
            return;
        }
        assert!(!view.in_sync.is_empty(), "{}: empty in-sync set", view.pg);
        assert!(view.targets().count() <= TARGETS_MAX, "{}: too many members", view.pg);
        let before = std::mem::take(&mut pg.targets);
        pg.set_view(view);
        if !self.is_granted() {
            return;
        }
        // An in-sync member that was not a target before may be a promoted stale replica, and may
        // hold extents that no other member has.
        if !self.pgs[slot].in_sync().iter().all(|disk| before.contains(disk)) {
            self.pgs[slot].listed = Listed::No;
        }
        match self.pgs[slot].phase {
            PgPhase::Active => self.restamp(slot, &before),
            _ => self.start_collect(slot),
        }
        before.into_iter().for_each(|disk| self.ask_no_stranger(disk));
    }

    /// Cancels the `OpenLayer` request to a disk that is no longer a target of any PG. The disk may
    /// never return, and an outstanding request would keep it being reported.
    fn ask_no_stranger(&mut self, disk: DiskId) {
        if self.pgs.iter().any(|pg| pg.targets.contains(&disk)) {
            return;
        }
        self.forget_sent_where(|sent| sent.disk == disk && sent.what == What::OpenLayer);
        let link = self.disk(disk);
        if link.layer == LayerState::Asked {
            link.layer = LayerState::Unknown;
        }
    }

    /// Requests a view, because a refusal named an epoch newer than the current one.
    pub(super) fn want_view(&mut self, slot: Slot, seen: PgEpoch) {
        let pg = &mut self.pgs[slot];
        if seen > pg.wanted {
            pg.wanted = seen;
            self.refresh_view(slot);
        }
    }

    pub(super) fn refresh_view(&mut self, slot: Slot) {
        let now = self.now_us;
        let pg = &mut self.pgs[slot];
        pg.refresh_at_us = now;
        pg.asked += 1;
        let (pg, asked) = (pg.id, pg.asked);
        self.out.push(HeadCommand::RefreshView { pg, refresh_id: asked });
    }

    /// Refreshes the view after `disk` refused to act as a member of the PG.
    ///
    /// If it is the only in-sync member, the PG may be blocked for a long time while every waiting
    /// request keeps retrying. Refreshes are rate-limited in that case.
    pub(super) fn doubt_view(&mut self, slot: Slot, disk: DiskId) {
        let patience = self.config.timing.retry_us * PATIENCE_RETRIES;
        let pg = &self.pgs[slot];
        let is_alone = pg.in_sync() == [disk];
        if !is_alone || pg.asked == 0 || self.now_us >= pg.refresh_at_us + patience {
            self.refresh_view(slot);
        }
    }

    pub(super) fn on_newest(&mut self, view: PgView, asked: u64) {
        let (index, epoch) = (view.pg.index, view.epoch);
        self.on_view(view);
        let Some(slot) = self.pgs.slot(index) else { return };
        let pg = &mut self.pgs[slot];
        // If the epochs differ, a newer view arrived first and has restarted the waiting reads.
        if pg.epoch() == epoch && asked > pg.answered {
            pg.answered = asked;
            self.wake_starved();
        }
    }

    /// Returns whether the view was confirmed as current after this sub-request found its block
    /// corrupt. If not, requests a refresh.
    ///
    /// A refresh that was requested earlier proves nothing, because it may also have been answered
    /// earlier.
    pub(super) fn knows_newest(&mut self, key: Key) -> bool {
        let piece = self.pieces.get_mut(key).expect("sub-request exists");
        let (slot, now) = (piece.pg, self.now_us);
        let pg = &self.pgs[slot];
        let awaited_refresh = *piece.fetch.awaited_refresh.get_or_insert(pg.asked + 1);
        if awaited_refresh <= pg.answered {
            return true;
        }
        let patience = self.config.timing.retry_us * PATIENCE_RETRIES;
        if pg.answered == pg.asked || now >= pg.refresh_at_us + patience {
            self.refresh_view(slot);
        }
        false
    }

    /// Applies a new view to an active PG (rule 8). Every write in flight gets the new stamp, loses
    /// its acknowledgements, and is resent to all targets of the new view.
    fn restamp(&mut self, slot: Slot, before: &[DiskId]) {
        for key in self.pgs[slot].active.clone() {
            let Some(piece) = self.pieces.get_mut(key) else { continue };
            match piece.stage {
                Stage::Writing => {
                    cover!("write restamped in flight");
                    piece.times.resends += 1;
                    let pending = piece.write.pending;
                    self.send_to_all(key);
                    mutant!(H6AcksAcrossEpochs => self.keep_acks(key, before, pending));
                }
                Stage::Fetching | Stage::Confirming => self.restart_read(key),
                Stage::Locked | Stage::Parked => unreachable!("not in the active list"),
            }
        }
        self.confirm.drop_slot(slot);
        self.relist_settle(slot);
        self.unpark(slot);
    }

    /// Implements the mutant `H6AcksAcrossEpochs`: keeps the acknowledgements of the previous
    /// epoch.
    fn keep_acks(&mut self, key: Key, before: &[DiskId], pending: u8) {
        let Some(piece) = self.pieces.get_mut(key) else { return };
        for (i, disk) in self.pgs[piece.pg].targets.iter().enumerate() {
            let old = before.iter().position(|d| d == disk);
            if old.is_some_and(|old| pending & (1 << old) == 0) {
                piece.write.pending &= !(1 << i);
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
        if matches!(self.pieces.get(key).expect("sub-request exists").work, Work::List(_)) {
            return self.list_anew(key);
        }
        let piece = self.pieces.get_mut(key).expect("checked above");
        if piece.confirm != Confirmation::None {
            piece.confirm = Confirmation::Waiting;
            self.confirm.waiting.push(key);
        }
        piece.fetch.avoid.clear();
        piece.fetch.bad.clear();
        (piece.fetch.again, piece.fetch.awaited_refresh) = (false, None);
        let slot = piece.pg;
        let Some(request) = piece.fetch.request else { return };
        let asked = self.sent.get(request).map(|s| s.disk);
        if asked.is_some_and(|disk| !self.pgs[slot].in_sync().contains(&disk)) {
            self.forget_sent(request);
            self.pieces.get_mut(key).expect("sub-request exists").fetch.request = None;
            self.try_fetch(key);
        }
    }

    /// Starts the sub-requests that were waiting for the PG.
    pub(super) fn unpark(&mut self, slot: Slot) {
        let parked = std::mem::take(&mut self.pgs[slot].parked);
        self.ready.extend(parked);
        self.wake_starved();
    }
}
