//! The head's link to each disk: connection state, outstanding requests, free space and reports.
//!
//! Every message to a member goes through [`Links::send`]. The request stays outstanding until it
//! is answered or cancelled, so that it can be resent after a reconnection.

use std::collections::BTreeMap;
use std::sync::Arc;

use shoal_types::{Backoff, DiskId, LayerId, Request, mutant};

use super::env::Env;
use super::pg::PgRef;
use crate::common::{Key, Slab};
use crate::head::api::{AvoidedDisks, HeadCommand, ReportReason};

/// The read timeout doubles with each resend, up to this factor, so that requests do not pile up
/// when every replica is stalled.
const FETCH_TIMEOUT_FACTOR: Backoff = Backoff { first: 1, max: 64 };
/// A request that is outstanding for this multiple of `report_after_us` is reported, even if the
/// member replies to others.
const OVERDUE_FACTOR: u64 = 20;
/// A member that verifies its replicas after a start usually serves within this time (rule 34).
const UNFIT_US_MAX: u64 = 5_000_000;

/// How long a disk's measured read latency stays valid after its last read. Afterwards, reads try
/// the disk again.
const LATENCY_VALID_US: u64 = 1_000_000;
/// A disk counts as loaded once its reads have been slow for this long. After a single stall, reading
/// from a remote replica would cost more than it saves.
const LOADED_AFTER_US: u64 = 100_000;
/// The read size, in blocks, to which latencies are scaled. The latency of a larger read is divided
/// by its multiple of this size.
const LATENCY_BLOCKS: u32 = 16;

#[derive(Clone, Debug)]
pub(crate) struct Links {
    links: BTreeMap<DiskId, Link>,
    /// The outstanding requests. Their keys are the request IDs.
    sent: Slab<Sent>,
    /// The disks of the head's own peer.
    local_disks: Vec<DiskId>,
    avoided: Arc<AvoidedDisks>,
    /// The number of heads that write to the volume. Each sees only its own writes in flight, and assumes
    /// that the others have as many.
    lanes: u32,
}

/// The head's state for one disk.
#[derive(Clone, Debug, Default)]
struct Link {
    is_disconnected: bool,
    /// The number of requests without a reply, including those that wait for a connection.
    outstanding: u32,
    /// The free space that the disk last reported, in blocks.
    free_blocks: Option<u32>,
    /// When the disk last refused a write for lack of space.
    refused_at_us: u64,
    /// The number of data blocks that were sent to the disk and are not acknowledged yet.
    reserved_blocks: u32,
    reported_at_us: Option<u64>,
    /// When the disk last replied to any request.
    last_reply_us: u64,
    /// When the head sent the oldest request for a read confirmation that has timed out without a
    /// reply from this disk.
    unconfirmed_since_us: u64,
    /// Reads prefer other replicas until this time, because a read from this disk timed out.
    slow_until_us: u64,
    /// The moving average of the read latency, and until when it counts.
    latency_us: u64,
    latency_until_us: u64,
    /// When the first and the last reply of the current period of high read latency arrived; `None`
    /// while the average latency is low.
    slow_span_us: Option<(u64, u64)>,
    /// When the first and the last refusal arrived in the current series of requests that the disk
    /// refused because its store is unfit to serve.
    unfit_span_us: Option<(u64, u64)>,
}

/// An outstanding request to a member.
#[derive(Clone, Debug)]
pub(crate) struct Sent {
    pub(crate) disk: DiskId,
    pub(crate) purpose: Purpose,
    pub(crate) sent_us: u64,
    /// The number of data blocks in the request. They count against the disk's free space, so that
    /// concurrent requests do not count on the same free blocks.
    reserved_blocks: u32,
}

/// Identifies the handler for the reply to an outstanding request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    Write { sub: Key, target: u8 },
    Fetch { sub: Key },
    Install { pg: PgRef, after: Option<(LayerId, u64)> },
    OpenLayer { layer: LayerId },
    Confirm { index: u32 },
    Settle,
}

/// The space that a disk is known to have for further writes.
pub(crate) struct FreeSpace {
    pub(crate) blocks: u32,
    /// When the disk last refused a write for lack of space; 0 if it never did.
    pub(crate) refused_at_us: u64,
}

/// The requests that have waited too long.
#[derive(Default)]
pub(crate) struct Timeouts {
    /// The fetches to fail over, as (request, sub-request, disk).
    pub(crate) fetches: Vec<(Key, Key, DiskId)>,
    /// The disks that leave other requests unanswered.
    pub(crate) disks: BTreeMap<DiskId, ReportReason>,
}

impl Links {
    pub(crate) fn new(local_disks: Vec<DiskId>) -> Self {
        let (links, sent, avoided) = Default::default();
        Self { links, sent, local_disks, avoided, lanes: 1 }
    }

    /// Returns the links for one of `lanes` lanes. It has its own connections, and keeps only what is known
    /// of the disks' space.
    pub(crate) fn for_lane(&self, lanes: u8) -> Self {
        let space_of = |(disk, link): (&DiskId, &Link)| {
            let Link { free_blocks, refused_at_us, .. } = *link;
            (*disk, Link { free_blocks, refused_at_us, ..Link::default() })
        };
        Self {
            links: self.links.iter().map(space_of).collect(),
            avoided: self.avoided.clone(),
            lanes: lanes.into(),
            ..Self::new(self.local_disks.clone())
        }
    }

    fn link(&mut self, disk: DiskId) -> &mut Link {
        self.links.entry(disk).or_default()
    }

    /// Sends a request now, or once the disk is connected again. Returns its request ID.
    pub(crate) fn send(
        &mut self,
        disk: DiskId,
        purpose: Purpose,
        request: Request,
        env: &mut Env,
    ) -> Key {
        let reserved_blocks = match &request {
            Request::Write(write) => write.body.data_blocks(),
            _ => 0,
        };
        let key = self.sent.insert(Sent { disk, purpose, sent_us: env.now_us, reserved_blocks });
        let link = self.link(disk);
        link.outstanding += 1;
        link.reserved_blocks += reserved_blocks;
        if !link.is_disconnected {
            env.emit(HeadCommand::Send { disk, request_id: key.0, request });
        }
        key
    }

    /// Sends an outstanding request again after a reconnection. Returns its previous record.
    pub(crate) fn resend(&mut self, key: Key, request: Request, env: &mut Env) -> Sent {
        let sent = self.sent.get_mut(key).expect("the request is outstanding");
        let previous = sent.clone();
        sent.sent_us = env.now_us;
        env.emit(HeadCommand::Send { disk: sent.disk, request_id: key.0, request });
        previous
    }

    pub(crate) fn get(&self, key: Key) -> Option<&Sent> {
        self.sent.get(key)
    }

    /// Removes a request if it is outstanding. Any later reply to it is ignored.
    pub(crate) fn remove(&mut self, key: Key) -> Option<Sent> {
        let sent = self.sent.remove(key)?;
        let link = self.link(sent.disk);
        assert!(link.outstanding > 0, "{}: a request was not counted", sent.disk);
        link.outstanding -= 1;
        link.reserved_blocks -= sent.reserved_blocks;
        Some(sent)
    }

    /// Removes and returns every outstanding request that matches the predicate.
    pub(crate) fn remove_where(&mut self, matches: impl Fn(&Sent) -> bool) -> Vec<Sent> {
        let keys: Vec<Key> = self.sent.iter().filter(|(_, s)| matches(s)).map(|(k, _)| k).collect();
        keys.into_iter().filter_map(|key| self.remove(key)).collect()
    }

    /// Drops all outstanding requests, because the head has stopped.
    pub(crate) fn forget_all(&mut self) {
        self.sent.clear();
    }

    pub(crate) fn has_outstanding(&self) -> bool {
        self.sent.len() > 0
    }

    pub(crate) fn is_opening_layers(&self) -> bool {
        self.sent.iter().any(|(_, sent)| matches!(sent.purpose, Purpose::OpenLayer { .. }))
    }

    /// Lists the outstanding requests to a disk.
    pub(crate) fn sent_to(&self, disk: DiskId) -> Vec<(Key, Purpose)> {
        self.sent.iter().filter(|(_, s)| s.disk == disk).map(|(k, s)| (k, s.purpose)).collect()
    }

    pub(crate) fn record_reply(&mut self, disk: DiskId, now_us: u64) {
        self.link(disk).last_reply_us = now_us;
    }

    pub(crate) fn set_disconnected(&mut self, disk: DiskId) {
        let link = self.link(disk);
        link.is_disconnected = true;
        link.reported_at_us = None;
    }

    /// Marks a disk as connected. Returns whether it had been disconnected.
    pub(crate) fn set_connected(&mut self, disk: DiskId) -> bool {
        let link = self.link(disk);
        let was_disconnected = std::mem::take(&mut link.is_disconnected);
        if was_disconnected {
            link.reported_at_us = None;
        }
        was_disconnected
    }

    pub(crate) fn is_connected(&self, disk: DiskId) -> bool {
        self.links.get(&disk).is_none_or(|link| !link.is_disconnected)
    }

    pub(crate) fn is_local(&self, disk: DiskId) -> bool {
        self.local_disks.contains(&disk)
    }

    pub(crate) fn set_avoided(&mut self, disks: Arc<AvoidedDisks>) {
        self.avoided = disks;
    }

    pub(crate) fn is_rotating(&self, disk: DiskId) -> bool {
        self.avoided.rotating.contains(&disk)
    }

    pub(crate) fn is_distant(&self, disk: DiskId) -> bool {
        mutant!(DistantReplicaRead => return false);
        self.avoided.distant.contains(&disk)
    }

    pub(crate) fn is_slow(&self, disk: DiskId, now_us: u64) -> bool {
        self.links.get(&disk).is_some_and(|link| now_us < link.slow_until_us)
    }

    /// Records the reply to a read of `blocks`. The disk is not blamed for the delay of the head's thread.
    pub(crate) fn record_read(&mut self, sent: &Sent, blocks: u32, env: &Env) {
        let waited_us = (env.now_us - sent.sent_us).saturating_sub(env.own_delay_us);
        let sample_us = waited_us / u64::from(blocks / LATENCY_BLOCKS).max(1);
        let link = self.link(sent.disk);
        let now_us = env.now_us;
        let is_slow = sample_us >= env.timing.loaded_us;
        if !is_slow && link.latency_us == 0 {
            return;
        }
        let has_recovered = !is_slow && now_us >= link.latency_until_us;
        link.latency_us = if has_recovered { 0 } else { (link.latency_us * 7 + sample_us) / 8 };
        link.latency_until_us = now_us + LATENCY_VALID_US;
        if link.latency_us < env.timing.loaded_us {
            link.slow_span_us = None;
        } else if is_slow {
            link.slow_span_us.get_or_insert((now_us, now_us)).1 = now_us;
        }
    }

    /// Returns how loaded a disk is, for comparison. It is 0 unless its latency stays above
    /// `loaded_us`, and other criteria then decide. Otherwise it estimates how long a read would wait.
    pub(crate) fn load(&self, disk: DiskId, env: &Env) -> u64 {
        match self.links.get(&disk) {
            Some(link)
                if link.slow_span_us.is_some_and(|(from, to)| to - from >= LOADED_AFTER_US)
                    && env.now_us < link.latency_until_us =>
            {
                link.latency_us * (u64::from(link.outstanding) + 1)
            }
            _ => 0,
        }
    }

    /// Makes reads prefer other replicas to this disk, for as long as it would take to evict the
    /// disk if it has stalled.
    pub(crate) fn mark_slow(&mut self, disk: DiskId, env: &Env) {
        self.link(disk).slow_until_us = env.now_us + env.timing.report_after_us;
    }

    pub(crate) fn set_free_space(&mut self, disk: DiskId, free_blocks: u32) {
        self.link(disk).free_blocks = Some(free_blocks);
    }

    /// Records that the disk has refused a write for lack of space.
    pub(crate) fn mark_full(&mut self, disk: DiskId, now_us: u64) {
        let link = self.link(disk);
        link.free_blocks = Some(0);
        link.refused_at_us = now_us;
    }

    /// Returns the disk's last reported space less the writes in flight, if it has reported any.
    pub(crate) fn free_space(&self, disk: DiskId) -> Option<FreeSpace> {
        let link = self.links.get(&disk)?;
        let blocks = link.free_blocks?.saturating_sub(link.reserved_blocks * self.lanes);
        Some(FreeSpace { blocks, refused_at_us: link.refused_at_us })
    }

    /// Reports a disk to the leader, at most once per `report_after_us`.
    pub(crate) fn report(&mut self, disk: DiskId, reason: ReportReason, env: &mut Env) {
        let link = self.link(disk);
        if link.reported_at_us.is_some_and(|at| env.now_us < at + env.timing.report_after_us) {
            return;
        }
        link.reported_at_us = Some(env.now_us);
        env.emit(HeadCommand::ReportUnreachable { disk, reason });
    }

    /// Records that a disk did not answer a request for a read confirmation in time, and reports
    /// the disk to the leader if it stays silent. [`Self::find_timeouts`] would miss this, because
    /// each round of confirmations replaces the requests of the previous one.
    pub(crate) fn record_unconfirmed(&mut self, sent: &Sent, env: &mut Env) {
        mutant!(SilentConfirmerNotReported => return);
        let link = self.link(sent.disk);
        if link.unconfirmed_since_us <= link.last_reply_us {
            link.unconfirmed_since_us = sent.sent_us.max(link.last_reply_us);
        }
        let silent_us = env.now_us - link.unconfirmed_since_us;
        if silent_us >= env.timing.report_after_us && !link.is_disconnected {
            self.report(sent.disk, ReportReason::Slow, env);
        }
    }

    /// Records that the disk refused a request because its store is unfit to serve. Returns whether
    /// such refusals have lasted longer than a normal start takes.
    pub(crate) fn keeps_refusing(&mut self, disk: DiskId, now_us: u64) -> bool {
        let span = &mut self.link(disk).unfit_span_us;
        let series = span.filter(|(_, last_us)| now_us < last_us + UNFIT_US_MAX);
        let first_us = series.map_or(now_us, |(first_us, _)| first_us);
        *span = Some((first_us, now_us));
        now_us >= first_us + UNFIT_US_MAX
    }

    /// Reports a disk only if the head is waiting for it.
    pub(crate) fn report_if_waiting(&mut self, disk: DiskId, reason: ReportReason, env: &mut Env) {
        if self.link(disk).outstanding > 0 {
            self.report(disk, reason, env);
        }
    }

    /// Finds the requests that have timed out. `resends` returns how often a sub-request was resent.
    pub(crate) fn find_timeouts(&self, env: &Env, resends: impl Fn(Key) -> u32) -> Timeouts {
        let mut timeouts = Timeouts::default();
        for (key, sent) in self.sent.iter() {
            match sent.purpose {
                Purpose::Settle => {}
                Purpose::Fetch { sub } => {
                    let factor = FETCH_TIMEOUT_FACTOR.delay(resends(sub));
                    if env.now_us - sent.sent_us >= env.timing.read_retry_us * factor {
                        timeouts.fetches.push((key, sub, sent.disk));
                    }
                }
                _ => match self.report_reason(sent, env) {
                    Some(reason @ ReportReason::Overdue) => {
                        timeouts.disks.insert(sent.disk, reason);
                    }
                    Some(reason) => _ = timeouts.disks.entry(sent.disk).or_insert(reason),
                    None => {}
                },
            }
        }
        timeouts
    }

    /// Returns the reason to report the member for an outstanding request, if there is one.
    ///
    /// Under load a request can be old merely from queueing, so a member that replies to other
    /// requests is not slow. `Overdue` takes precedence, because the caller may drop a `Slow`
    /// report if other heads on this peer received replies.
    fn report_reason(&self, sent: &Sent, env: &Env) -> Option<ReportReason> {
        let timeout_us = env.timing.report_after_us;
        let age_us = env.now_us - sent.sent_us;
        if age_us >= timeout_us * OVERDUE_FACTOR {
            return Some(ReportReason::Overdue);
        }
        let is_silent =
            age_us >= timeout_us && env.now_us - self.links[&sent.disk].last_reply_us >= timeout_us;
        is_silent.then_some(ReportReason::Slow)
    }

    /// Reports the connected `disks`, and all disconnected ones that the head is waiting for.
    pub(crate) fn report_timeouts(&mut self, disks: BTreeMap<DiskId, ReportReason>, env: &mut Env) {
        for (disk, reason) in disks {
            if self.is_connected(disk) {
                self.report(disk, reason, env);
            }
        }
        let is_lost = |(_, link): &(&DiskId, &Link)| link.is_disconnected && link.outstanding > 0;
        let lost: Vec<DiskId> = self.links.iter().filter(is_lost).map(|(disk, _)| *disk).collect();
        lost.into_iter().for_each(|disk| self.report(disk, ReportReason::Disconnected, env));
    }
}
