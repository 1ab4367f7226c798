//! From an event to what handles it.

use shoal_types::{DiskId, HeadEpoch, PgView, Reply};

use super::Head;
use super::api::{ClientError, HeadCommand, HeadEvent, HeadPhase, OpTrace, ReadMode};
use super::links::What;
use super::pg::PgPhase;
use crate::common::Key;
use crate::cover::cover;

impl Head {
    pub(super) fn dispatch(&mut self, event: HeadEvent) {
        match event {
            HeadEvent::Granted { head_epoch, reads, views } => {
                self.on_granted(head_epoch, reads, views);
            }
            HeadEvent::Revoked => self.fence(HeadEpoch::ZERO),
            HeadEvent::View(view) => self.on_view(view),
            HeadEvent::ViewRefreshed { view, refresh_id: asked } => self.on_newest(view, asked),
            HeadEvent::Lease { valid_until_us } => self.lease_until_us = valid_until_us,
            HeadEvent::Request { op_id, op } => self.on_request(op_id, op),
            HeadEvent::Reply { disk, request_id, reply } => self.on_reply(disk, request_id, reply),
            HeadEvent::Disconnected { disk } => self.on_disconnected(disk),
            HeadEvent::Connected { disk } => self.on_connected(disk),
            HeadEvent::Tick => self.on_tick(),
            HeadEvent::Resize { size_bytes } => self.on_resize(size_bytes),
            HeadEvent::MinInSync { count } => self.on_min_in_sync(count),
            HeadEvent::Close { deadline_us } => self.on_close(deadline_us),
        }
    }

    /// Runs the work that an event made possible: it starts sub-requests that acquired their locks,
    /// starts a confirmation round, and completes a takeover or a release.
    pub(super) fn pump(&mut self) {
        while let Some(key) = self.ready.pop_front() {
            self.start_piece(key);
        }
        if self.is_over() {
            return;
        }
        self.start_confirm_round();
        self.announce_active();
        self.finish_closing();
    }

    fn on_granted(&mut self, head_epoch: HeadEpoch, reads: ReadMode, views: Vec<PgView>) {
        assert!(!self.is_granted(), "a head is granted only once");
        assert!(head_epoch != HeadEpoch::ZERO, "head epochs start at 1");
        self.head_epoch = head_epoch;
        self.reads = reads;
        if self.phase == HeadPhase::Waiting {
            self.phase = HeadPhase::TakingOver;
        }
        for view in views {
            self.on_view(view);
        }
        for slot in self.pgs.slots() {
            let pg = &self.pgs[slot];
            match pg.phase {
                _ if pg.view.is_none() => self.refresh_view(slot),
                // The view arrived before the grant and is still current, so `on_view` ignored it.
                PgPhase::Waiting => self.start_collect(slot),
                PgPhase::Collecting(_) | PgPhase::Rolling(_) | PgPhase::Active => {}
            }
        }
    }

    fn on_reply(&mut self, disk: DiskId, request_id: u64, reply: Reply) {
        let key = Key(request_id);
        self.disk(disk).heard_us = self.now_us;
        if self.sent.get(key).is_none_or(|s| s.disk != disk) {
            cover!("reply to a cancelled request");
            return;
        }
        let sent = self.forget_sent(key).expect("checked above");
        match sent.what {
            What::Write { piece, target } => self.on_write_reply(piece, target, disk, reply),
            What::Fetch { piece } => self.on_fetch_reply(piece, disk, reply),
            What::Install { pg, .. } => self.on_install_reply(pg, disk, reply),
            What::OpenLayer => self.on_layer_reply(disk, reply),
            What::Confirm { ask } => self.on_confirm_reply(ask, disk, reply),
            What::Settle => self.on_settle_reply(reply),
        }
    }

    /// Handles an event after the head has stopped. Client requests fail, and other events are
    /// ignored.
    pub(super) fn refuse_after_the_end(&mut self, event: HeadEvent) {
        if let HeadEvent::Request { op_id, .. } = event {
            let error = match self.phase {
                HeadPhase::Fenced => ClientError::Fenced,
                _ => ClientError::Closed,
            };
            let trace = OpTrace { arrived_us: self.now_us, ..OpTrace::default() };
            self.out.push(HeadCommand::Complete { op_id, result: Err(error), trace });
        }
    }

    fn announce_active(&mut self) {
        if self.announced || !self.is_granted() || !self.pgs.iter().all(|pg| pg.is_active()) {
            return;
        }
        self.announced = true;
        if self.phase == HeadPhase::TakingOver {
            self.phase = HeadPhase::Active;
        }
        self.out.push(HeadCommand::Active { head_epoch: self.head_epoch });
    }
}
