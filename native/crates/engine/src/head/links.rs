//! The head's link to each disk: connection state, outstanding requests, refusals and reports.
//!
//! Every message to a member goes through [`Head::send`]. The request stays in the `sent` table
//! until it is answered or cancelled, so that it can be resent after a reconnection.

use std::collections::BTreeMap;

use shoal_types::{DiskId, LayerId, Refusal, Reply, Request};

use super::Head;
use super::api::{ClientError, HeadCommand, HeadPhase, ReportReason};
use super::pg::PgRef;
use crate::common::Key;

/// Waits shorter than this are not traced, because they cannot explain a slow request.
const TRACED_WAIT_MIN_US: u64 = 1_000;

/// The head's state for one disk.
#[derive(Clone, Debug)]
pub(super) struct Link {
    pub(super) connected: bool,
    /// The number of requests without a reply, including those that wait for a connection.
    pub(super) outstanding: u32,
    /// The layers that the head has opened on the disk, or tried to.
    layers: BTreeMap<LayerId, LayerState>,
    /// The free space that the disk last reported, in blocks.
    pub(super) free_blocks: Option<u32>,
    /// When the disk last refused a write for lack of space.
    pub(super) refused_at_us: u64,
    /// The number of data blocks that were sent to the disk and are not acknowledged yet.
    pub(super) reserved_blocks: u32,
    pub(super) reported_at_us: Option<u64>,
    /// When the disk last replied to any request.
    pub(super) last_reply_us: u64,
    /// Reads prefer other replicas until this time, because a read from this disk timed out.
    pub(super) slow_until_us: u64,
}

/// Whether a layer exists in a disk's store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LayerState {
    Requested,
    Open,
    /// At time `at_us` the store had no space for another layer, so it holds no data of this one.
    NoSpace {
        at_us: u64,
    },
}

impl Default for Link {
    fn default() -> Self {
        Self {
            connected: true,
            outstanding: 0,
            layers: BTreeMap::new(),
            free_blocks: None,
            refused_at_us: 0,
            reserved_blocks: 0,
            reported_at_us: None,
            last_reply_us: 0,
            slow_until_us: 0,
        }
    }
}

impl Link {
    pub(super) fn forget_requested_layers(&mut self) {
        self.layers.retain(|_, state| *state != LayerState::Requested);
    }
}

/// An outstanding request to a member.
#[derive(Clone, Debug)]
pub(super) struct Sent {
    pub(super) disk: DiskId,
    pub(super) purpose: Purpose,
    pub(super) sent_us: u64,
    /// The number of data blocks in the request, which count against the disk's free space.
    pub(super) reserved_blocks: u32,
}

/// Identifies the handler for the reply to an outstanding request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    Write { sub: Key, target: u8 },
    Fetch { sub: Key },
    Install { pg: PgRef, after: Option<(LayerId, u64)> },
    OpenLayer { layer: LayerId },
    Confirm { index: u32 },
    Settle,
}

impl Head {
    pub(super) fn link(&mut self, disk: DiskId) -> &mut Link {
        self.links.entry(disk).or_default()
    }

    pub(super) fn is_connected(&self, disk: DiskId) -> bool {
        self.links.get(&disk).is_none_or(|d| d.connected)
    }

    pub(super) fn is_slow(&self, disk: DiskId) -> bool {
        self.links.get(&disk).is_some_and(|d| self.now_us < d.slow_until_us)
    }

    /// Sends a request now, or once the disk is connected again. Returns its request ID.
    pub(super) fn send(&mut self, disk: DiskId, purpose: Purpose, request: Request) -> Key {
        let key =
            self.sent.insert(Sent { disk, purpose, sent_us: self.now_us, reserved_blocks: 0 });
        let link = self.link(disk);
        link.outstanding += 1;
        if link.connected {
            self.out.push(HeadCommand::Send { disk, request_id: key.0, request });
        }
        key
    }

    /// Removes an outstanding request. Any later reply to it is ignored.
    pub(super) fn forget_sent(&mut self, key: Key) -> Option<Sent> {
        let sent = self.sent.remove(key)?;
        let link = self.link(sent.disk);
        link.outstanding -= 1;
        link.reserved_blocks -= sent.reserved_blocks;
        self.record_wait(&sent);
        Some(sent)
    }

    /// Traces the time spent waiting for a request. Cancelled requests count too, because the
    /// slowest member may be one that failed and never replies.
    fn record_wait(&mut self, sent: &Sent) {
        let waited_us = self.now_us.saturating_sub(sent.sent_us);
        if waited_us < TRACED_WAIT_MIN_US {
            return;
        }
        match sent.purpose {
            Purpose::Write { sub, .. } | Purpose::Fetch { sub } => {
                if let Some(sub) = self.sub_requests.get_mut(sub) {
                    sub.times.record_wait(sent.disk, waited_us);
                }
            }
            Purpose::Confirm { index } => self.record_confirm_wait(index, sent.disk, waited_us),
            Purpose::Install { .. } | Purpose::OpenLayer { .. } | Purpose::Settle => {}
        }
    }

    /// Cancels every outstanding request that matches the predicate.
    pub(super) fn forget_sent_where(&mut self, matches: impl Fn(&Sent) -> bool) {
        let keys: Vec<Key> = self.sent.iter().filter(|(_, s)| matches(s)).map(|(k, _)| k).collect();
        for key in keys {
            self.forget_sent(key);
        }
    }

    /// Handles a broken connection. Writes and installs stay outstanding and are resent on
    /// `Connected`. Reads fail over to another replica.
    pub(super) fn on_disconnected(&mut self, disk: DiskId) {
        let link = self.link(disk);
        link.connected = false;
        link.reported_at_us = None;
        let lost: Vec<(Key, Purpose)> = self.sent_to(disk);
        for (key, purpose) in lost {
            match purpose {
                Purpose::Write { .. } | Purpose::Install { .. } | Purpose::OpenLayer { .. } => {}
                Purpose::Fetch { sub } => {
                    self.forget_sent(key);
                    self.refetch(sub, disk);
                }
                Purpose::Confirm { index } => {
                    self.forget_sent(key);
                    self.on_confirm_failed(index);
                }
                Purpose::Settle => {
                    self.forget_sent(key);
                }
            }
        }
        self.report_if_waiting(disk, ReportReason::Disconnected);
    }

    pub(super) fn on_connected(&mut self, disk: DiskId) {
        let link = self.link(disk);
        if std::mem::replace(&mut link.connected, true) {
            return;
        }
        link.reported_at_us = None;
        for (key, purpose) in self.sent_to(disk) {
            let request = match purpose {
                Purpose::Write { sub, target } => {
                    if let Some(sub) = self.sub_requests.get_mut(sub) {
                        sub.write.mark_resent();
                    }
                    self.write_request(sub, target)
                }
                Purpose::Install { pg, after } => Some(self.install_request(pg, disk, after)),
                Purpose::OpenLayer { layer } => Some(self.layer_request(layer)),
                Purpose::Fetch { .. } | Purpose::Confirm { .. } | Purpose::Settle => None,
            };
            match request {
                Some(request) => {
                    let sent = self.sent.get_mut(key).expect("listed above").clone();
                    self.record_wait(&sent);
                    self.sent.get_mut(key).expect("checked above").sent_us = self.now_us;
                    self.out.push(HeadCommand::Send { disk, request_id: key.0, request });
                }
                None => {
                    self.forget_sent(key);
                }
            }
        }
        self.requeue_settle_for_disk(disk);
        self.wake_starved();
    }

    fn sent_to(&self, disk: DiskId) -> Vec<(Key, Purpose)> {
        self.sent.iter().filter(|(_, s)| s.disk == disk).map(|(k, s)| (k, s.purpose)).collect()
    }

    /// Reports a disk to the leader, at most once per `report_after_us`.
    pub(super) fn report(&mut self, disk: DiskId, reason: ReportReason) {
        let (now, timeout_us) = (self.now_us, self.config.timing.report_after_us);
        let link = self.link(disk);
        if link.reported_at_us.is_some_and(|at| now < at + timeout_us) {
            return;
        }
        link.reported_at_us = Some(now);
        self.out.push(HeadCommand::ReportUnreachable { disk, reason });
    }

    /// Reports a disk only if the head is waiting for it.
    pub(super) fn report_if_waiting(&mut self, disk: DiskId, reason: ReportReason) {
        if self.link(disk).outstanding > 0 {
            self.report(disk, reason);
        }
    }

    fn layer_request(&self, layer: LayerId) -> Request {
        Request::OpenLayer { volume: self.config.volume, layer, head_epoch: self.head_epoch }
    }

    pub(super) fn has_no_layer(&self, disk: DiskId, layer: LayerId) -> bool {
        let state = self.links.get(&disk).and_then(|link| link.layers.get(&layer));
        matches!(state, Some(LayerState::NoSpace { .. }))
    }

    /// Retries opening a layer on a disk that had no space for it, at most once per `report_after_us`.
    pub(super) fn reopen_layer(&mut self, disk: DiskId, layer: LayerId) {
        let (now, timeout_us) = (self.now_us, self.config.timing.report_after_us);
        let layers = &mut self.link(disk).layers;
        if matches!(layers.get(&layer), Some(LayerState::NoSpace { at_us }) if now >= at_us + timeout_us)
        {
            layers.remove(&layer);
            self.open_layer(disk, layer);
        }
    }

    /// Creates a layer on a disk before the first write. Idempotent.
    pub(super) fn open_layer(&mut self, disk: DiskId, layer: LayerId) {
        if !self.layers.is_live(layer) || self.link(disk).layers.contains_key(&layer) {
            return;
        }
        self.link(disk).layers.insert(layer, LayerState::Requested);
        let request = self.layer_request(layer);
        self.send(disk, Purpose::OpenLayer { layer }, request);
    }

    /// Creates a layer on every target, so that the first writes to it are not refused.
    pub(super) fn open_everywhere(&mut self, layer: LayerId) {
        let targets: Vec<DiskId> = self.pgs.own().flat_map(|pg| pg.targets.clone()).collect();
        targets.into_iter().for_each(|disk| self.open_layer(disk, layer));
    }

    /// Forgets the requests and the state of the layers that the volume no longer has.
    pub(super) fn forget_layer_requests(&mut self) {
        let live = self.layers.chain().live.clone();
        let is_live = |layer: &LayerId| live.binary_search(layer).is_ok();
        self.forget_sent_where(
            |sent| matches!(sent.purpose, Purpose::OpenLayer { layer } if !is_live(&layer)),
        );
        self.links.values_mut().for_each(|link| link.layers.retain(|layer, _| is_live(layer)));
    }
}

/// What to do with a request that a member refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RefusalAction {
    /// The head has stopped. The caller must not access its requests any more.
    Stop,
    /// A newer view was requested, and its arrival resends the request.
    AwaitView,
    /// The refusal is transient. Retry later or on another replica.
    Retry,
}

impl Head {
    /// Applies the effects of a refusal that are common to all kinds of request. `layer` is the one
    /// that the request needed.
    pub(super) fn handle_refusal(
        &mut self,
        pg_ref: PgRef,
        disk: DiskId,
        refusal: &Refusal,
        layer: LayerId,
    ) -> RefusalAction {
        match refusal {
            Refusal::StaleHead { installed } | Refusal::NotInstalled { installed }
                if *installed > self.head_epoch =>
            {
                self.fence(*installed);
                return RefusalAction::Stop;
            }
            Refusal::StalePg { seen } if *seen > self.pgs[pg_ref].epoch() => {
                self.want_view(pg_ref, *seen);
                return RefusalAction::AwaitView;
            }
            // A reformatted store serves a PG only once the cluster record allows it (rule 30). A
            // newer view either excludes the disk or makes it a joiner, and the member may not have
            // received that view yet. Do not report the disk: it may be in sync in other PGs by
            // now, and would be evicted from those too.
            Refusal::NotMember | Refusal::Unfit => self.refresh_after_refusal(pg_ref, disk),
            Refusal::Fenced => self.report(disk, ReportReason::StoreFenced),
            Refusal::NoSpace => self.report_full(disk, pg_ref),
            Refusal::Deleted => {
                let layers = &mut self.link(disk).layers;
                if layers.get(&layer) == Some(&LayerState::Open) {
                    layers.remove(&layer);
                }
                self.open_layer(disk, layer);
                self.reopen_layer(disk, layer);
            }
            Refusal::StaleHead { .. }
            | Refusal::NotInstalled { .. }
            | Refusal::StalePg { .. }
            | Refusal::NoResync
            | Refusal::BadBlock
            | Refusal::NotFound
            | Refusal::StaleChain => {}
        }
        RefusalAction::Retry
    }

    pub(super) fn on_layer_reply(&mut self, disk: DiskId, layer: LayerId, reply: Reply) {
        let (at_us, layers) = (self.now_us, &mut self.link(disk).layers);
        match reply {
            Reply::LayerOpened => layers.insert(layer, LayerState::Open),
            Reply::Refused(Refusal::NoSpace) => layers.insert(layer, LayerState::NoSpace { at_us }),
            _ => layers.remove(&layer),
        };
        let mut states = self.links.values().flat_map(|link| link.layers.values());
        self.any_layer_refused = states.any(|state| matches!(state, LayerState::NoSpace { .. }));
        match reply {
            // Any other layer may have been dropped from a volume that continues.
            Reply::Refused(Refusal::Deleted) if layer == self.layers.written() => {
                self.stop_deleted()
            }
            Reply::Refused(Refusal::StaleHead { installed }) if installed > self.head_epoch => {
                self.fence(installed);
            }
            _ => {}
        }
    }

    /// Stops the head because its layer was deleted.
    fn stop_deleted(&mut self) {
        self.phase = HeadPhase::Fenced;
        self.fail_all(ClientError::Deleted);
        self.out.push(HeadCommand::Fenced { installed: self.head_epoch });
    }
}
