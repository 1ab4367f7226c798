//! What a head does when a connection breaks or returns, and when its timer ticks.

use shoal_types::DiskId;

use super::api::{HeadPhase, ReportReason};
use super::context::{Purpose, Sent};
use super::sub_request::{FetchStep, Next};
use super::{Head, takeover};
use crate::common::Key;

/// The number of ticks between two checks of the PGs after the takeover. They are rare, because
/// only a view can be missing then.
const TICKS_PER_PG_CHECK: u64 = 10;

impl Head {
    /// Handles a broken connection. Writes and installs stay outstanding and are resent on
    /// `Connected`. Reads fail over to another replica.
    pub(super) fn on_disconnected(&mut self, disk: DiskId) {
        self.cx.links.set_disconnected(disk);
        for (request, purpose) in self.cx.links.sent_to(disk) {
            match purpose {
                Purpose::Write { .. } | Purpose::Install { .. } | Purpose::OpenLayer { .. } => {}
                Purpose::Fetch { sub } => {
                    self.forget_request(request);
                    self.fail_over(sub, disk);
                }
                Purpose::Confirm { index } => {
                    self.forget_request(request);
                    self.reader.confirm.on_failed(index, &mut self.subs, &self.cx);
                }
                Purpose::Settle => _ = self.forget_request(request),
            }
        }
        self.cx.links.report_if_waiting(disk, ReportReason::Disconnected, &mut self.cx.env);
    }

    pub(super) fn on_connected(&mut self, disk: DiskId) {
        if !self.cx.links.set_connected(disk) {
            return;
        }
        for (key, purpose) in self.cx.links.sent_to(disk) {
            let cx = &mut self.cx;
            let request = match purpose {
                Purpose::Write { sub, target } => self.subs.get_mut(sub).and_then(|sub| {
                    sub.write_mut().mark_resent();
                    self.writer.request(sub, target, cx)
                }),
                Purpose::Install { pg, after } => Some(takeover::install(pg, disk, after, cx)),
                Purpose::OpenLayer { layer } => Some(cx.grant.open_layer_request(layer)),
                Purpose::Fetch { .. } | Purpose::Confirm { .. } | Purpose::Settle => None,
            };
            if let Some(request) = request {
                let first = cx.links.resend(key, request, &mut cx.env);
                self.trace_wait(&first);
            } else {
                self.forget_request(key);
            }
        }
        self.writer.watermarks.send_again_to(disk, &mut self.cx.pgs);
        self.wake_starved();
    }

    /// Retries a fetch on another member, because `disk` has not answered it.
    fn fail_over(&mut self, key: Key, disk: DiskId) {
        // The fetch may have finished when another of its requests failed over.
        if self.subs.get(key).is_some_and(|sub| sub.stage.is_fetching()) {
            self.advance(key, Next::Fetch(FetchStep::Failed(disk)));
        }
    }

    /// Removes an outstanding request. Any later reply to it is ignored.
    pub(super) fn forget_request(&mut self, request: Key) -> Option<Sent> {
        let sent = self.cx.links.remove(request)?;
        self.trace_wait(&sent);
        Some(sent)
    }

    /// Adds the time spent waiting for a request to the traces of the sub-requests that needed it.
    fn trace_wait(&mut self, sent: &Sent) {
        let now_us = self.cx.env.now_us;
        match sent.purpose {
            Purpose::Write { sub, .. } | Purpose::Fetch { sub } => {
                if let Some(sub) = self.subs.get_mut(sub) {
                    sub.times.record_wait(sent, now_us);
                }
            }
            Purpose::Confirm { .. } => self.reader.confirm.trace_wait(sent, now_us, &mut self.subs),
            Purpose::Install { .. } | Purpose::OpenLayer { .. } | Purpose::Settle => {}
        }
    }

    pub(super) fn on_tick(&mut self) {
        let ticks = self.alarm.fire();
        self.writer.run_retries(&mut self.subs, &mut self.cx);
        self.wake_starved();
        while let Some(lookup_id) = self.reader.lookups.overdue(self.cx.env.now_us) {
            self.on_looked_up(lookup_id, None);
        }
        self.reader.confirm.expire_round(&mut self.subs, &mut self.cx);
        if !self.announced || ticks.is_multiple_of(TICKS_PER_PG_CHECK) {
            for pg_ref in self.cx.pgs.refs() {
                self.cx.refresh_outdated_view(pg_ref);
                self.takeover.retry_installs(pg_ref, &mut self.cx);
            }
        }
        let resends = |key| self.subs.get(key).map_or(0, |sub| sub.times.resends);
        let timeouts = self.cx.links.find_timeouts(&self.cx.env, resends);
        for (request, sub, disk) in timeouts.fetches {
            self.forget_request(request);
            self.cx.links.mark_slow(disk, &self.cx.env);
            self.fail_over(sub, disk);
        }
        self.cx.links.report_timeouts(timeouts.disks, &mut self.cx.env);
        self.writer.watermarks.send_idle(&mut self.cx);
    }

    pub(super) fn set_alarm(&mut self) {
        let is_running = !self.is_stopped();
        let needs_ticks = is_running && self.is_waiting();
        let has_watermarks = is_running && self.writer.watermarks.has_unsent();
        self.alarm.set(needs_ticks, has_watermarks, &self.cx.env);
    }

    /// Returns whether anything may have to be retried, reported or timed out.
    fn is_waiting(&self) -> bool {
        self.admission.len() > 0
            || self.throttle.has_requests()
            || self.gate.waiting_count() > 0
            || self.cx.links.has_outstanding()
            || self.writer.has_retries()
            || self.reader.is_waiting()
            || (self.cx.grant.is_granted() && !self.announced)
            || self.phase == HeadPhase::Closing
            || self.cutter.is_running()
            || self.sweeper.is_running()
            || self.cx.layers.has_orders()
    }
}
