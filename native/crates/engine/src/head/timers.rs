//! The head's timer-driven work: retries, read timeouts, reports of unresponsive members, and the
//! watermarks of idle PGs (rule 10).
//!
//! The head has no clock. It publishes its next deadline, and the caller delivers a `Tick`.

use std::collections::BTreeMap;

use shoal_types::{DiskId, PgEpoch, PgId, Refusal, Reply, Request, Seq, Version};

use super::Head;
use super::api::{HeadPhase, ReportReason};
use super::links::{Sent, What};
use super::pg::Slot;
use super::views::PATIENCE_RETRIES;
use crate::common::Key;

/// The deadlines for the next `Tick`.
///
/// A deadline does not move until the tick arrives. Otherwise a head that is always busy would
/// postpone it indefinitely, and never notice a member that does not reply.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Alarm {
    /// Set while the head is waiting for anything.
    wait_us: Option<u64>,
    /// Set while watermarks remain to be sent.
    settle_us: Option<u64>,
    ticks: u64,
}

/// After the takeover, the PGs are checked only once in this many ticks, because only a view can be
/// missing.
const TICKS_BETWEEN_LOOKS: u64 = 10;
/// The read timeout doubles with each resend, up to this many times (a factor of 64).
const FETCH_DOUBLINGS_MAX: u32 = 6;
/// A request that is outstanding for this multiple of `report_after_us` is reported, even if the
/// member replies to others.
const OVERDUE: u64 = 20;

impl Head {
    /// Returns the time at which the caller must deliver
    /// [`HeadEvent::Tick`](super::HeadEvent::Tick), or `None` if no timer is pending.
    pub fn next_deadline_us(&self) -> Option<u64> {
        self.alarm.wait_us.into_iter().chain(self.alarm.settle_us).min()
    }

    pub(super) fn set_alarm(&mut self) {
        let (now, timing) = (self.now_us, self.config.timing);
        let after = |old: Option<u64>, us: u64| Some(old.unwrap_or(now + us));
        let settles = !self.is_over() && !self.to_settle.is_empty();
        let Alarm { wait_us, settle_us, ticks } = self.alarm;
        self.alarm = Alarm {
            wait_us: if self.waits() { after(wait_us, timing.retry_us) } else { None },
            settle_us: if settles { after(settle_us, timing.settle_us) } else { None },
            ticks,
        };
    }

    fn waits(&self) -> bool {
        let owed = self.sent.len() + self.ops.len() + self.retries.len() + self.starved.len() > 0;
        let waits = owed
            || !self.confirm.waiting.is_empty()
            || (self.is_granted() && !self.announced)
            || self.phase == HeadPhase::Closing;
        waits && !self.is_over()
    }

    pub(super) fn on_tick(&mut self) {
        self.alarm = Alarm { ticks: self.alarm.ticks + 1, ..Alarm::default() };
        self.retry_writes();
        self.wake_starved();
        self.expire_confirm_round();
        if !self.announced || self.alarm.ticks.is_multiple_of(TICKS_BETWEEN_LOOKS) {
            self.tick_pgs();
        }
        self.look_at_waiting();
        self.settle(false);
    }

    fn retry_writes(&mut self) {
        while let Some((due, key, target)) = self.retries.front().copied() {
            if due > self.now_us {
                break;
            }
            self.retries.pop_front();
            let owed = |p: &super::sub_request::Piece| {
                p.write.requests.get(target as usize).is_some_and(Option::is_none)
            };
            // There is nothing to do if the write completed or a view change has resent it.
            match self.pieces.get(key).filter(|p| owed(p)).map(|p| p.write.renews) {
                Some(true) => self.send_new_version(key),
                Some(false) => self.send_write(key, target),
                None => {}
            }
        }
    }

    fn tick_pgs(&mut self) {
        let patience = self.config.timing.retry_us * PATIENCE_RETRIES;
        for slot in self.pgs.slots() {
            let pg = &self.pgs[slot];
            let behind = pg.wanted > pg.epoch() || pg.view.is_none();
            if self.is_granted() && behind && self.now_us >= pg.refresh_at_us + patience {
                self.refresh_view(slot);
            }
            self.retry_installs(slot);
        }
    }

    /// Returns the timeout of a fetch. It backs off exponentially, so that requests do not pile up
    /// when every replica is stalled.
    fn fetch_patience_us(&self, piece: Key) -> u64 {
        let resends = self.pieces.get(piece).map_or(0, |piece| piece.times.resends);
        self.config.timing.read_retry_us << resends.min(FETCH_DOUBLINGS_MAX)
    }

    /// Returns the reason to report the member for an outstanding request, if there is one.
    ///
    /// Under load a request can be old merely from queueing, so a member that replies to other
    /// requests is not slow. `Overdue` takes precedence, because the caller may drop a `Slow`
    /// report if other heads on this peer received replies.
    fn complaint(&self, sent: &Sent) -> Option<ReportReason> {
        let patience_us = self.config.timing.report_after_us;
        let age_us = self.now_us.saturating_sub(sent.sent_us);
        if age_us >= patience_us * OVERDUE {
            return Some(ReportReason::Overdue);
        }
        let heard_us = || self.disks.get(&sent.disk).map_or(0, |disk| disk.heard_us);
        let is_silent = age_us >= patience_us && self.now_us - heard_us() >= patience_us;
        is_silent.then_some(ReportReason::Slow)
    }

    /// Fails over reads that have timed out, and reports members that leave other requests
    /// unanswered.
    fn look_at_waiting(&mut self) {
        let mut complaints: BTreeMap<DiskId, ReportReason> = BTreeMap::new();
        let mut hedge: Vec<(Key, Key, DiskId)> = vec![];
        for (key, sent) in self.sent.iter() {
            let age = self.now_us.saturating_sub(sent.sent_us);
            match sent.what {
                What::Fetch { piece } if age >= self.fetch_patience_us(piece) => {
                    hedge.push((key, piece, sent.disk));
                }
                What::Settle | What::Fetch { .. } => {}
                _ => {
                    let Some(reason) = self.complaint(sent) else { continue };
                    let worst = complaints.entry(sent.disk).or_insert(reason);
                    if reason == ReportReason::Overdue {
                        *worst = reason;
                    }
                }
            }
        }
        for (request, piece, disk) in hedge {
            self.forget_sent(request);
            // Avoid the disk for as long as the eviction of a stalled one takes.
            self.disk(disk).late_until_us = self.now_us + self.config.timing.report_after_us;
            self.refetch(piece, disk);
        }
        for (disk, reason) in complaints {
            if self.is_connected(disk) {
                self.report(disk, reason);
            }
        }
        let lost = |d: &(&DiskId, &super::links::Disk)| !d.1.connected && d.1.owed > 0;
        let lost: Vec<DiskId> = self.disks.iter().filter(lost).map(|(d, _)| *d).collect();
        lost.into_iter().for_each(|disk| self.report(disk, ReportReason::Disconnected));
    }
}

/// The maximum number of PGs in one `Settle` message.
const SETTLE_PGS_MAX: usize = 1024;

impl Head {
    /// Queues a PG whose watermark has not been sent.
    pub(super) fn list_settle(&mut self, slot: Slot) {
        let pg = &mut self.pgs[slot];
        if !pg.settle_listed && pg.is_active() && pg.seqs.watermark() != Seq::ZERO {
            pg.settle_listed = true;
            self.to_settle.push(slot);
        }
    }

    /// Queues the watermark again, because a member that is new in the view has not received it.
    pub(super) fn relist_settle(&mut self, slot: Slot) {
        self.pgs[slot].settle_sent = Version::ZERO;
        self.list_settle(slot);
    }

    /// Queues the watermarks of a reconnected disk's PGs again, because the disk may have missed
    /// them.
    pub(super) fn resettle(&mut self, disk: DiskId) {
        for slot in self.pgs.slots() {
            if self.pgs[slot].in_sync().contains(&disk) {
                self.relist_settle(slot);
            }
        }
    }

    /// Sends the watermarks of the queued PGs that have been idle for `settle_us`, or of all queued
    /// PGs if `force` is set.
    ///
    /// This leaves the next takeover nothing to roll forward. A lost message costs time but never
    /// data.
    pub(super) fn settle(&mut self, force: bool) {
        let mut by_disk: BTreeMap<DiskId, Vec<(PgId, PgEpoch, Version)>> = BTreeMap::new();
        let idle_us = self.config.timing.settle_us;
        for slot in std::mem::take(&mut self.to_settle) {
            let watermark = self.watermark(slot);
            let pg = &mut self.pgs[slot];
            if !force && self.now_us < pg.written_at_us + idle_us {
                self.to_settle.push(slot);
                continue;
            }
            pg.settle_listed = false;
            if watermark <= pg.settle_sent {
                continue;
            }
            pg.settle_sent = watermark;
            // Only in-sync members get it. A joiner must not receive a watermark outside of its
            // resync (H7).
            for disk in pg.in_sync() {
                by_disk.entry(*disk).or_default().push((pg.id, pg.epoch(), watermark));
            }
        }
        for (disk, pgs) in by_disk {
            if self.is_connected(disk) {
                pgs.chunks(SETTLE_PGS_MAX).for_each(|pgs| self.send_settle(disk, pgs.to_vec()));
            }
        }
    }

    fn send_settle(&mut self, disk: DiskId, pgs: Vec<(PgId, PgEpoch, Version)>) {
        let (volume, head_epoch) = (self.config.volume, self.head_epoch);
        self.send(disk, What::Settle, Request::Settle { volume, head_epoch, pgs });
    }

    pub(super) fn on_settle_reply(&mut self, reply: Reply) {
        if let Reply::Refused(Refusal::StaleHead { installed }) = reply
            && installed > self.head_epoch
        {
            self.fence(installed);
        }
    }
}
