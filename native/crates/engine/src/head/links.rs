//! The head's link to each disk: connection state, outstanding requests, refusals and reports.
//!
//! Every message to a member goes through [`Head::send`]. The request stays in the `sent` table
//! until it is answered or cancelled, so that it can be resent after a reconnection.

use shoal_types::{DiskId, LayerId, Refusal, Reply, Request};

use super::Head;
use super::api::{ClientError, HeadCommand, HeadPhase, ReportReason};
use super::pg::Slot;
use crate::common::Key;

/// Waits shorter than this are not traced, because they cannot explain a slow request.
const WAIT_NOTED_US: u64 = 1_000;

/// The head's state for one disk.
#[derive(Clone, Debug)]
pub(super) struct Disk {
    pub(super) connected: bool,
    /// The number of requests without a reply, including those that wait for a connection.
    pub(super) owed: u32,
    pub(super) layer: LayerState,
    /// The free space that the disk last reported, in blocks.
    pub(super) free_blocks: Option<u32>,
    /// When the disk last refused a write for lack of space.
    pub(super) refused_at_us: u64,
    /// The number of data blocks that were sent to the disk and are not acknowledged yet.
    pub(super) promised_blocks: u32,
    pub(super) reported_at_us: Option<u64>,
    /// When the disk last replied to any request.
    pub(super) heard_us: u64,
    /// Reads prefer other replicas until this time, because a read from this disk timed out.
    pub(super) late_until_us: u64,
}

/// Whether the volume's layer exists in a disk's store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LayerState {
    Unknown,
    Asked,
    Open,
    /// At time `at_us` the store had no space for another layer, so it holds no data of this one.
    NoRoom {
        at_us: u64,
    },
}

impl Default for Disk {
    fn default() -> Self {
        Self {
            connected: true,
            owed: 0,
            layer: LayerState::Unknown,
            free_blocks: None,
            refused_at_us: 0,
            promised_blocks: 0,
            reported_at_us: None,
            heard_us: 0,
            late_until_us: 0,
        }
    }
}

/// An outstanding request to a member.
#[derive(Clone, Debug)]
pub(super) struct Sent {
    pub(super) disk: DiskId,
    pub(super) what: What,
    pub(super) sent_us: u64,
    /// The number of data blocks in the request, which count against the disk's free space.
    pub(super) promised_blocks: u32,
}

/// Identifies the handler for the reply to an outstanding request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum What {
    Write { piece: Key, target: u8 },
    Fetch { piece: Key },
    Install { pg: Slot, after: Option<(LayerId, u64)> },
    OpenLayer,
    Confirm { ask: u32 },
    Settle,
}

impl Head {
    pub(super) fn disk(&mut self, disk: DiskId) -> &mut Disk {
        self.disks.entry(disk).or_default()
    }

    pub(super) fn is_connected(&self, disk: DiskId) -> bool {
        self.disks.get(&disk).is_none_or(|d| d.connected)
    }

    pub(super) fn is_late(&self, disk: DiskId) -> bool {
        self.disks.get(&disk).is_some_and(|d| self.now_us < d.late_until_us)
    }

    /// Sends a request now, or once the disk is connected again. Returns its request ID.
    pub(super) fn send(&mut self, disk: DiskId, what: What, request: Request) -> Key {
        let key = self.sent.insert(Sent { disk, what, sent_us: self.now_us, promised_blocks: 0 });
        let link = self.disk(disk);
        link.owed += 1;
        if link.connected {
            self.out.push(HeadCommand::Send { disk, request_id: key.0, request });
        }
        key
    }

    /// Removes an outstanding request. Any later reply to it is ignored.
    pub(super) fn forget_sent(&mut self, key: Key) -> Option<Sent> {
        let sent = self.sent.remove(key)?;
        let link = self.disk(sent.disk);
        link.owed -= 1;
        link.promised_blocks -= sent.promised_blocks;
        self.note_wait(&sent);
        Some(sent)
    }

    /// Traces the time spent waiting for a request. Cancelled requests count too, because the
    /// slowest member may be one that failed and never replies.
    fn note_wait(&mut self, sent: &Sent) {
        let waited_us = self.now_us.saturating_sub(sent.sent_us);
        if waited_us < WAIT_NOTED_US {
            return;
        }
        match sent.what {
            What::Write { piece, .. } | What::Fetch { piece } => {
                if let Some(piece) = self.pieces.get_mut(piece) {
                    piece.times.waited(sent.disk, waited_us);
                }
            }
            What::Confirm { ask } => self.note_confirm_wait(ask, sent.disk, waited_us),
            What::Install { .. } | What::OpenLayer | What::Settle => {}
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
        let link = self.disk(disk);
        link.connected = false;
        link.reported_at_us = None;
        let lost: Vec<(Key, What)> = self.sent_to(disk);
        for (key, what) in lost {
            match what {
                What::Write { .. } | What::Install { .. } | What::OpenLayer => {}
                What::Fetch { piece } => {
                    self.forget_sent(key);
                    self.refetch(piece, disk);
                }
                What::Confirm { ask } => {
                    self.forget_sent(key);
                    self.confirm_failed(ask);
                }
                What::Settle => {
                    self.forget_sent(key);
                }
            }
        }
        self.report_if_owed(disk, ReportReason::Disconnected);
    }

    pub(super) fn on_connected(&mut self, disk: DiskId) {
        let link = self.disk(disk);
        if std::mem::replace(&mut link.connected, true) {
            return;
        }
        link.reported_at_us = None;
        for (key, what) in self.sent_to(disk) {
            let request = match what {
                What::Write { piece, target } => {
                    if let Some(piece) = self.pieces.get_mut(piece) {
                        piece.write.sent_again();
                    }
                    self.write_request(piece, target)
                }
                What::Install { pg, after } => Some(self.install_request(pg, disk, after)),
                What::OpenLayer => Some(self.layer_request()),
                What::Fetch { .. } | What::Confirm { .. } | What::Settle => None,
            };
            match request {
                Some(request) => {
                    let sent = self.sent.get_mut(key).expect("listed above").clone();
                    self.note_wait(&sent);
                    self.sent.get_mut(key).expect("checked above").sent_us = self.now_us;
                    self.out.push(HeadCommand::Send { disk, request_id: key.0, request });
                }
                None => {
                    self.forget_sent(key);
                }
            }
        }
        self.resettle(disk);
        self.wake_starved();
    }

    fn sent_to(&self, disk: DiskId) -> Vec<(Key, What)> {
        self.sent.iter().filter(|(_, s)| s.disk == disk).map(|(k, s)| (k, s.what)).collect()
    }

    /// Reports a disk to the leader, at most once per `report_after_us`.
    pub(super) fn report(&mut self, disk: DiskId, reason: ReportReason) {
        let (now, patience) = (self.now_us, self.config.timing.report_after_us);
        let link = self.disk(disk);
        if link.reported_at_us.is_some_and(|at| now < at + patience) {
            return;
        }
        link.reported_at_us = Some(now);
        self.out.push(HeadCommand::ReportUnreachable { disk, reason });
    }

    /// Reports a disk only if the head is waiting for it.
    pub(super) fn report_if_owed(&mut self, disk: DiskId, reason: ReportReason) {
        if self.disk(disk).owed > 0 {
            self.report(disk, reason);
        }
    }

    fn layer_request(&self) -> Request {
        Request::OpenLayer {
            volume: self.config.volume,
            layer: self.config.layer,
            head_epoch: self.head_epoch,
        }
    }

    pub(super) fn has_no_layer(&self, disk: DiskId) -> bool {
        let layer = self.disks.get(&disk).map(|d| d.layer);
        matches!(layer, Some(LayerState::NoRoom { .. }))
    }

    /// Retries opening the layer on a disk that had no space for it, at most once per
    /// `report_after_us`.
    pub(super) fn reopen_layer(&mut self, disk: DiskId) {
        let (now, patience) = (self.now_us, self.config.timing.report_after_us);
        let link = self.disk(disk);
        if matches!(link.layer, LayerState::NoRoom { at_us } if now >= at_us + patience) {
            link.layer = LayerState::Unknown;
            self.open_layer(disk);
        }
    }

    /// Creates the layer on a disk before the first write. Idempotent.
    pub(super) fn open_layer(&mut self, disk: DiskId) {
        if self.disk(disk).layer != LayerState::Unknown {
            return;
        }
        self.disk(disk).layer = LayerState::Asked;
        let request = self.layer_request();
        self.send(disk, What::OpenLayer, request);
    }
}

/// What to do with a request that a member refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Next {
    /// The head has stopped. The caller must not access its requests any more.
    Ended,
    /// A newer view was requested, and its arrival resends the request.
    AwaitView,
    /// The refusal is transient. Retry later or on another replica.
    Retry,
}

impl Head {
    /// Applies the effects of a refusal that are common to all kinds of request.
    pub(super) fn judge_refusal(&mut self, slot: Slot, disk: DiskId, refusal: &Refusal) -> Next {
        match refusal {
            Refusal::StaleHead { installed } | Refusal::NotInstalled { installed }
                if *installed > self.head_epoch =>
            {
                self.fence(*installed);
                return Next::Ended;
            }
            Refusal::StalePg { seen } if *seen > self.pgs[slot].epoch() => {
                self.want_view(slot, *seen);
                return Next::AwaitView;
            }
            // A reformatted store serves a PG only once the cluster record allows it (rule 30). A
            // newer view either excludes the disk or makes it a joiner, and the member may not have
            // received that view yet. Do not report the disk: it may be in sync in other PGs by
            // now, and would be evicted from those too.
            Refusal::NotMember | Refusal::Unfit => self.doubt_view(slot, disk),
            Refusal::Fenced => self.report(disk, ReportReason::StoreFenced),
            Refusal::NoSpace => self.report_full(disk, slot),
            Refusal::Deleted => {
                let link = self.disk(disk);
                if link.layer == LayerState::Open {
                    link.layer = LayerState::Unknown;
                }
                self.open_layer(disk);
                self.reopen_layer(disk);
            }
            Refusal::StaleHead { .. }
            | Refusal::NotInstalled { .. }
            | Refusal::StalePg { .. }
            | Refusal::NoResync
            | Refusal::BadBlock
            | Refusal::NotFound => {}
        }
        Next::Retry
    }

    pub(super) fn on_layer_reply(&mut self, disk: DiskId, reply: Reply) {
        self.disk(disk).layer = match reply {
            Reply::LayerOpened => LayerState::Open,
            Reply::Refused(Refusal::NoSpace) => LayerState::NoRoom { at_us: self.now_us },
            _ => LayerState::Unknown,
        };
        self.layers_without_room = self.disks.keys().any(|disk| self.has_no_layer(*disk));
        match reply {
            Reply::Refused(Refusal::Deleted) => self.end_deleted(),
            Reply::Refused(Refusal::StaleHead { installed }) if installed > self.head_epoch => {
                self.fence(installed);
            }
            _ => {}
        }
    }

    /// Stops the head because its layer was deleted.
    fn end_deleted(&mut self) {
        self.phase = HeadPhase::Fenced;
        self.fail_everything(ClientError::Deleted);
        self.out.push(HeadCommand::Fenced { installed: self.head_epoch });
    }
}
