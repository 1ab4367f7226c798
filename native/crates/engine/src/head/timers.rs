//! The head's timer-driven work: retries, read timeouts, reports of unresponsive members, and the
//! watermarks of idle PGs (rule 10).
//!
//! The head has no clock. It publishes its next deadline, and the caller delivers a `Tick`.

use std::collections::BTreeMap;

use shoal_types::{DiskId, PgEpoch, PgId, Refusal, Reply, Request, Seq, Version};

use super::Head;
use super::api::{HeadPhase, ReportReason};
use super::links::{Purpose, Sent};
use super::pg::PgRef;
use super::views::REFRESH_TIMEOUT_RETRIES;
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
const TICKS_PER_PG_CHECK: u64 = 10;
/// The read timeout doubles with each resend, up to this many times (a factor of 64).
const FETCH_DOUBLINGS_MAX: u32 = 6;
/// A request that is outstanding for this multiple of `report_after_us` is reported, even if the
/// member replies to others.
const OVERDUE_FACTOR: u64 = 20;

impl Head {
    /// Returns the time at which the caller must deliver
    /// [`HeadEvent::Tick`](super::HeadEvent::Tick), or `None` if no timer is pending.
    pub fn next_deadline_us(&self) -> Option<u64> {
        self.alarm.wait_us.into_iter().chain(self.alarm.settle_us).min()
    }

    pub(super) fn set_alarm(&mut self) {
        let (now, timing) = (self.now_us, self.config.timing);
        let after = |old: Option<u64>, us: u64| Some(old.unwrap_or(now + us));
        let settles = !self.is_stopped() && !self.to_settle.is_empty();
        let Alarm { wait_us, settle_us, ticks } = self.alarm;
        self.alarm = Alarm {
            wait_us: if self.is_waiting() { after(wait_us, timing.retry_us) } else { None },
            settle_us: if settles { after(settle_us, timing.settle_us) } else { None },
            ticks,
        };
    }

    fn is_waiting(&self) -> bool {
        let outstanding =
            self.sent.len() + self.ops.len() + self.retries.len() + self.starved.len() > 0;
        let waits = outstanding
            || !self.confirm.waiting.is_empty()
            || (self.is_granted() && !self.announced)
            || self.phase == HeadPhase::Closing
            || self.layers.is_busy();
        waits && !self.is_stopped()
    }

    pub(super) fn on_tick(&mut self) {
        self.alarm = Alarm { ticks: self.alarm.ticks + 1, ..Alarm::default() };
        self.retry_writes();
        self.wake_starved();
        self.expire_confirm_round();
        if !self.announced || self.alarm.ticks.is_multiple_of(TICKS_PER_PG_CHECK) {
            self.tick_pgs();
        }
        self.check_timeouts();
        self.settle(false);
    }

    fn retry_writes(&mut self) {
        while let Some((due, key, target)) = self.retries.front().copied() {
            if due > self.now_us {
                break;
            }
            self.retries.pop_front();
            let write = self.sub_requests.get_mut(key).map(|sub| &mut sub.write);
            // There is nothing to do if the write completed or a view change has resent it.
            match write
                .and_then(|w| w.requests.slot(target).is_none().then_some(w.needs_new_version))
            {
                Some(true) => self.send_new_version(key),
                Some(false) => self.send_write(key, target),
                None => {}
            }
        }
    }

    fn tick_pgs(&mut self) {
        let timeout_us = self.config.timing.retry_us * REFRESH_TIMEOUT_RETRIES;
        for pg_ref in self.pgs.refs() {
            let pg = &self.pgs[pg_ref];
            let is_used = pg.level <= self.layers.last_level();
            let behind = is_used && (pg.wanted_epoch > pg.epoch() || pg.view.is_none());
            if self.is_granted() && behind && self.now_us >= pg.refresh_at_us + timeout_us {
                self.refresh_view(pg_ref);
            }
            self.retry_installs(pg_ref);
        }
    }

    /// Returns the timeout of a fetch. It backs off exponentially, so that requests do not pile up
    /// when every replica is stalled.
    fn fetch_timeout_us(&self, sub: Key) -> u64 {
        let resends = self.sub_requests.get(sub).map_or(0, |sub| sub.times.resends);
        self.config.timing.read_retry_us << resends.min(FETCH_DOUBLINGS_MAX)
    }

    /// Returns the reason to report the member for an outstanding request, if there is one.
    ///
    /// Under load a request can be old merely from queueing, so a member that replies to other
    /// requests is not slow. `Overdue` takes precedence, because the caller may drop a `Slow`
    /// report if other heads on this peer received replies.
    fn report_reason(&self, sent: &Sent) -> Option<ReportReason> {
        let timeout_us = self.config.timing.report_after_us;
        let age_us = self.now_us.saturating_sub(sent.sent_us);
        if age_us >= timeout_us * OVERDUE_FACTOR {
            return Some(ReportReason::Overdue);
        }
        let last_reply_us = || self.links.get(&sent.disk).map_or(0, |disk| disk.last_reply_us);
        let is_silent = age_us >= timeout_us && self.now_us - last_reply_us() >= timeout_us;
        is_silent.then_some(ReportReason::Slow)
    }

    /// Fails over reads that have timed out, and reports members that leave other requests
    /// unanswered.
    fn check_timeouts(&mut self) {
        let mut reports: BTreeMap<DiskId, ReportReason> = BTreeMap::new();
        let mut hedge: Vec<(Key, Key, DiskId)> = vec![];
        for (key, sent) in self.sent.iter() {
            let age = self.now_us.saturating_sub(sent.sent_us);
            match sent.purpose {
                Purpose::Fetch { sub } if age >= self.fetch_timeout_us(sub) => {
                    hedge.push((key, sub, sent.disk));
                }
                Purpose::Settle | Purpose::Fetch { .. } => {}
                _ => {
                    let Some(reason) = self.report_reason(sent) else { continue };
                    let worst = reports.entry(sent.disk).or_insert(reason);
                    if reason == ReportReason::Overdue {
                        *worst = reason;
                    }
                }
            }
        }
        for (request, sub, disk) in hedge {
            self.forget_sent(request);
            // Avoid the disk for as long as the eviction of a stalled one takes.
            self.link(disk).slow_until_us = self.now_us + self.config.timing.report_after_us;
            self.refetch(sub, disk);
        }
        for (disk, reason) in reports {
            if self.is_connected(disk) {
                self.report(disk, reason);
            }
        }
        let lost = |d: &(&DiskId, &super::links::Link)| !d.1.connected && d.1.outstanding > 0;
        let lost: Vec<DiskId> = self.links.iter().filter(lost).map(|(d, _)| *d).collect();
        lost.into_iter().for_each(|disk| self.report(disk, ReportReason::Disconnected));
    }
}

/// The maximum number of PGs in one `Settle` message.
const SETTLE_PGS_MAX: usize = 1024;

impl Head {
    /// Queues a PG whose watermark has not been sent.
    pub(super) fn queue_settle(&mut self, pg_ref: PgRef) {
        let pg = &mut self.pgs[pg_ref];
        let has_watermark =
            pg.seqs.watermark() != Seq::ZERO || pg.uncommitted.floor() != Version::ZERO;
        if !pg.settle_queued && pg.is_active() && has_watermark {
            pg.settle_queued = true;
            self.to_settle.push(pg_ref);
        }
    }

    /// Queues the watermark again, because a member that is new in the view has not received it.
    pub(super) fn requeue_settle(&mut self, pg_ref: PgRef) {
        self.pgs[pg_ref].settle_sent = Version::ZERO;
        self.queue_settle(pg_ref);
    }

    /// Queues the watermarks of a reconnected disk's PGs again, because the disk may have missed
    /// them.
    pub(super) fn requeue_settle_for_disk(&mut self, disk: DiskId) {
        for pg_ref in self.pgs.refs() {
            if self.pgs[pg_ref].in_sync().contains(&disk) {
                self.requeue_settle(pg_ref);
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
        for pg_ref in std::mem::take(&mut self.to_settle) {
            let watermark = self.watermark(pg_ref);
            let pg = &mut self.pgs[pg_ref];
            if !force && self.now_us < pg.written_at_us + idle_us {
                self.to_settle.push(pg_ref);
                continue;
            }
            pg.settle_queued = false;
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
        self.send(disk, Purpose::Settle, Request::Settle { volume, head_epoch, pgs });
    }

    pub(super) fn on_settle_reply(&mut self, reply: Reply) {
        if let Reply::Refused(Refusal::StaleHead { installed }) = reply
            && installed > self.head_epoch
        {
            self.fence(installed);
        }
    }
}
