//! The supervisor's record of one store, and the transitions between its states. Times are
//! milliseconds on the boot clock. `Stores` owns the records.

use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Weak};

use shoal_control::reply::StoreStatus;
use shoal_control::{ControlError, ErrorCode, Responder, reply};
use shoal_meta::local::{LossTracker, Reopening, StoreUpdate, StoreViewTracker};
use shoal_meta::state::ClusterState;
use shoal_store::{Identity, RecoveryStats};
use shoal_types::{Backoff, DiskId, PgEpoch, PgId, PgView};

use super::outage::{BlankRule, Cause, Outage, Symptom};
use crate::disk::{DeviceId, DiskFile};
use crate::os::clock;
use crate::ring::Sender;
use crate::threads::store::StoreMessage;

/// The disk of a fenced store counts as hung if its last commands take longer than this.
const CLOSING_MS_MAX: u64 = 10_000;
/// The backoff after a first stall. It doubles with each further stall, up to the maximum.
const BACKOFF_MS: Backoff = Backoff { first: 3_000, max: 300_000 };
/// The backoff is reset after this long without a stall.
const BACKOFF_RESET_MS: u64 = 3_600_000;
/// How long a store thread's report of high latency stays valid.
const SLOW_REPORT_TTL_MS: u64 = 2_000;

enum StoreState {
    /// The store is being recovered or registered with the cluster.
    Opening,
    Open,
    /// The store was fenced or could not be opened, and waits for the next attempt.
    Failed,
    /// The disk has stalled. The end of its backoff is set once it responds again.
    Stalled {
        resume_at_ms: Option<u64>,
    },
    /// The disk responds too slowly, and is suspended until the end of its backoff.
    Slow {
        resume_at_ms: u64,
    },
}

/// The open disk of a running store, for worker threads. Its path may lead elsewhere by now.
#[derive(Clone)]
pub struct Medium {
    pub identity: Identity,
    /// A weak reference to the opened disk. Only the store's thread keeps the disk open and locked.
    pub file: Weak<DiskFile>,
    /// The ID of the block device, or `None` for a file.
    pub device: Option<DeviceId>,
    pub sizes: MediumSizes,
}

/// The sizes of a store and its disk, in bytes.
#[derive(Clone, Copy, Default)]
pub struct MediumSizes {
    pub store: u64,
    /// The size to which the store can grow.
    pub store_max: u64,
    /// The size of the disk at the last check.
    pub device: u64,
    /// What the store uses of its log device; 0 if it has none.
    pub log: u64,
}

/// What the supervisor learns about a store when it starts to serve.
pub struct Serving {
    pub sender: Sender<StoreMessage>,
    /// The port through which other threads send it requests.
    pub port: crate::net::StorePort,
    pub medium: Medium,
    /// What its recovery had to read.
    pub figures: RecoveryStats,
    pub is_fit: bool,
    /// Set until the store has verified its replicas (docs/internals/protocol.md, rule 57).
    pub is_unverified: Arc<AtomicBool>,
    /// The PGs of which it holds data or an epoch.
    pub pgs: Vec<(PgId, PgEpoch)>,
}

/// One store of this peer, from the first attempt to open it until it is closed.
pub struct StoreEntry {
    path: PathBuf,
    state: StoreState,
    /// When the latest attempt to open the store began.
    attempt_started_ms: u64,
    /// The cluster's incarnation when the latest attempt to open the store began.
    incarnation: u32,
    sender: Option<Sender<StoreMessage>>,
    medium: Option<Medium>,
    /// `false` if the store has lost writes and its replicas have not been rebuilt yet.
    is_fit: bool,
    figures: Option<RecoveryStats>,
    sent_views: StoreViewTracker,
    /// The number of recent stalls.
    stalls: u32,
    last_stall_ms: u64,
    /// The time of the last report of high latency, and the limit that was exceeded.
    slow_report: Option<(u64, u64)>,
    /// Writes wait for space in the storage beneath the disk.
    is_backing_full: bool,
    outage: Outage,
    reopening: Reopening,
    loss: LossTracker,
    /// Whether the disk is being added. No data is placed on it until its store has served.
    is_new: bool,
    /// The `disk.add` request that waits for the store to serve, with its reply.
    add_request: Option<(Responder<reply::AddedDisk>, reply::AddedDisk)>,
}

impl StoreEntry {
    pub(super) fn new(path: &Path, is_new: bool) -> Self {
        Self {
            path: path.to_owned(),
            state: StoreState::Opening,
            attempt_started_ms: clock::now_ms(),
            incarnation: 0,
            sender: None,
            medium: None,
            is_fit: true,
            figures: None,
            sent_views: StoreViewTracker::default(),
            stalls: 0,
            last_stall_ms: 0,
            slow_report: None,
            is_backing_full: false,
            outage: Outage::default(),
            reopening: Reopening::default(),
            loss: LossTracker::default(),
            is_new,
            add_request: None,
        }
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the mailbox of the store's thread, if that thread is running.
    pub fn sender(&self) -> Option<&Sender<StoreMessage>> {
        self.sender.as_ref()
    }

    /// Returns the disk of a store that is running and not fenced.
    pub(super) fn medium(&self) -> Option<&Medium> {
        self.sender.as_ref().and(self.medium.as_ref())
    }

    /// Returns whether the drive or the log device was removed while the store was running.
    pub fn is_drive_removed(&self) -> bool {
        self.outage.is_drive_removed()
    }

    pub(super) fn sizes_mut(&mut self) -> Option<&mut MediumSizes> {
        self.medium.as_mut().map(|medium| &mut medium.sizes)
    }

    /// Returns the size to which the store can grow now, if its disk was enlarged.
    pub fn enlarged_bytes(&self) -> Option<u64> {
        let MediumSizes { store, store_max, device, .. } = self.medium()?.sizes;
        Some(device.min(store_max)).filter(|usable| *usable > store)
    }

    /// Returns what the store's recovery had to read.
    pub fn figures(&self) -> Option<RecoveryStats> {
        self.figures
    }

    /// Returns the time at which the latest attempt to open the store began.
    pub fn attempt_started_ms(&self) -> u64 {
        self.attempt_started_ms
    }

    pub fn is_opening(&self) -> bool {
        self.is_attempting() && self.outage.symptom() != Some(Symptom::Hung)
    }

    /// Returns whether an attempt to open the store is in progress, also of a hung disk.
    pub(super) fn is_attempting(&self) -> bool {
        matches!(self.state, StoreState::Opening)
    }

    /// Returns whether the store serves and its disk is healthy.
    pub fn is_open(&self) -> bool {
        matches!(self.state, StoreState::Open)
    }

    /// Returns whether the store is out of service. Its disk may then reappear under another path,
    /// because the kernel reserves the old name while the device is held open.
    pub fn has_failed(&self) -> bool {
        matches!(self.state, StoreState::Failed) || self.outage.is_fenced()
    }

    /// Returns whether the store has failed while it served, and has not served since.
    pub fn is_fenced(&self) -> bool {
        self.outage.is_fenced()
    }

    /// Returns whether the store is closed or closing, and its disk does not respond.
    pub(super) fn is_hung(&self) -> bool {
        self.is_stuck_closing() || self.outage.symptom() == Some(Symptom::Hung)
    }

    pub(super) fn is_stuck_closing(&self) -> bool {
        let since_ms = self.reopening.closing_since_ms();
        since_ms.is_some_and(|since_ms| clock::now_ms() >= since_ms + CLOSING_MS_MAX)
    }

    /// Returns whether the last attempt has found a blank disk, and has left it unchanged.
    pub(super) fn is_blank(&self) -> bool {
        self.outage.symptom() == Some(Symptom::Blank)
    }

    /// Returns why the store does not serve, if that is due to a fault.
    pub fn failure_reason(&self) -> Option<String> {
        if let StoreState::Stalled { resume_at_ms } = self.state {
            let now = if resume_at_ms.is_some() { "responds again" } else { "does not respond" };
            return Some(format!("its drive {now}; the disk returns after a backoff"));
        }
        let reason = self.outage.describe()?;
        Some(match self.reopening.remaining_ms(clock::now_ms()) {
            _ if self.is_stuck_closing() => format!("{reason}; its last commands do not complete"),
            Some(ms) if self.is_fenced() => {
                format!("{reason}; next attempt in {} s", ms.div_ceil(1000))
            }
            _ => reason,
        })
    }

    /// Returns the state for `disk.list`. The attempts to reopen a fenced, hung or damaged disk do not change it.
    pub fn status(&self) -> StoreStatus {
        match self.state {
            _ if self.is_hung() => StoreStatus::Stalled,
            _ if self.is_fenced() => StoreStatus::Fenced,
            // A recovery refuses to give up a store that is opening, and this one never will.
            StoreState::Opening if self.outage.symptom() == Some(Symptom::Damaged) => {
                StoreStatus::Failed
            }
            StoreState::Opening => StoreStatus::Opening,
            StoreState::Open if self.is_backing_full => StoreStatus::NoSpace,
            StoreState::Open if !self.is_fit => StoreStatus::Unfit,
            StoreState::Open => StoreStatus::Open,
            // The store is retried until a leader can decide about it.
            StoreState::Failed if self.outage.symptom() == Some(Symptom::Undecided) => {
                StoreStatus::Opening
            }
            StoreState::Failed => StoreStatus::Failed,
            StoreState::Stalled { .. } => StoreStatus::Stalled,
            StoreState::Slow { .. } => StoreStatus::Slow,
        }
    }

    // Opening.

    pub(super) fn set_path(&mut self, path: PathBuf) {
        self.path = path;
    }

    pub(super) fn begin_opening(&mut self, incarnation: u32) {
        self.state = StoreState::Opening;
        self.attempt_started_ms = clock::now_ms();
        self.incarnation = incarnation;
    }

    pub(super) fn set_serving(&mut self, serving: Serving) {
        self.state = StoreState::Open;
        self.sender = Some(serving.sender);
        self.medium = Some(serving.medium);
        self.outage = Outage::default();
        self.reopening.on_opened(clock::now_ms());
        self.is_backing_full = false;
        self.figures = Some(serving.figures);
        self.is_fit = serving.is_fit;
        self.loss.on_opened();
        self.sent_views = StoreViewTracker::at_start(&serving.pgs);
    }

    /// Records a failure to open the store. It fails the `disk.add` request that waits for the store, unless
    /// that came during the attempt.
    pub(super) fn set_failed(&mut self, reason: String, symptom: Symptom) {
        self.reopening.on_attempt_failed(symptom.obstacle(), clock::now_ms());
        if !self.reopening.is_urgent() {
            self.outage.may_format = false;
            if let Some((responder, _)) = self.add_request.take() {
                responder.answer(Err(ControlError::new(ErrorCode::Io, reason.clone())));
            }
        }
        self.outage.on_attempt_failed(symptom, reason);
        self.state = StoreState::Failed;
    }

    /// Records the failure of the serving store, and returns the mailbox of its thread. Returns `None` if the
    /// store is not serving, for example because two threads have found the same fault.
    pub(super) fn set_fenced(&mut self, cause: Cause) -> Option<Sender<StoreMessage>> {
        if !self.reopening.on_failed(clock::now_ms()) {
            return None;
        }
        self.outage = Outage::caused_by(cause);
        self.state = StoreState::Failed;
        self.sender.take()
    }

    /// Notes that the thread of the store on `medium` has ended. Returns whether that is this
    /// entry's fenced store.
    pub(super) fn on_closed(&mut self, medium: &Medium) -> bool {
        let is_own = self.medium.as_ref().is_some_and(|own| own.file.ptr_eq(&medium.file));
        let was_closing = is_own && self.reopening.closing_since_ms().is_some();
        if was_closing {
            self.reopening.on_closed();
        }
        was_closing
    }

    pub(super) fn reopening_mut(&mut self) -> &mut Reopening {
        &mut self.reopening
    }

    /// Lets the next attempt format the blank disk at the store's path.
    pub(super) fn allow_format(&mut self) {
        self.outage.may_format = true;
    }

    pub(super) fn blank_rule(&self) -> BlankRule {
        match self.outage.blank_rule(self.medium.as_ref().and_then(|medium| medium.device)) {
            BlankRule::Own(None) if self.is_new => BlankRule::Unfinished,
            rule => rule,
        }
    }

    /// Returns whether the store has been running since an incarnation before `incarnation`.
    pub(super) fn predates(&self, incarnation: u32) -> bool {
        self.sender.is_some() && self.incarnation < incarnation
    }

    pub(super) fn loss(&self) -> &LossTracker {
        &self.loss
    }

    pub(super) fn loss_mut(&mut self) -> &mut LossTracker {
        &mut self.loss
    }

    // Adding the disk.

    pub(super) fn is_new(&self) -> bool {
        self.is_new
    }

    pub(super) fn is_being_added(&self) -> bool {
        self.is_new || self.add_request.is_some()
    }

    pub(super) fn set_add_request(
        &mut self,
        responder: Responder<reply::AddedDisk>,
        reply: reply::AddedDisk,
    ) {
        if let Some((earlier, _)) = self.add_request.replace((responder, reply)) {
            let message = "a later request for this disk has replaced this one";
            earlier.answer(Err(ControlError::new(ErrorCode::Busy, message)));
        }
    }

    pub(super) fn finish_adding(&mut self) {
        self.is_new = false;
        if let Some((responder, reply)) = self.add_request.take() {
            responder.answer(Ok(reply));
        }
    }

    // Placement groups.

    pub(super) fn is_fit(&self) -> bool {
        self.is_fit
    }

    pub(super) fn set_fit(&mut self) {
        self.is_fit = true;
    }

    /// Selects the PG views that the store has not been sent yet, and records them as sent. If a
    /// view shows that the store lost writes as a PG's last in-sync member, the store is marked
    /// unfit.
    pub(super) fn diff_views(
        &mut self,
        state: &ClusterState,
        disk: DiskId,
        views: &[PgView],
        now_ms: u64,
    ) -> StoreUpdate {
        let update = self.sent_views.update(state, disk, views, now_ms);
        self.is_fit &= update.blocked.is_empty();
        update
    }

    /// Returns the PGs that the store left at least `age_ms` ago, each one once.
    pub(super) fn take_departed_pgs(&mut self, now_ms: u64, age_ms: u64) -> Vec<(PgId, PgEpoch)> {
        self.sent_views.take_left(now_ms, age_ms)
    }

    // Health.

    /// Returns whether the cluster state should have the disk down, or `None` if that is undecided.
    pub(super) fn should_be_down(&self) -> Option<bool> {
        match self.state {
            StoreState::Opening | StoreState::Failed => self.is_fenced().then_some(true),
            StoreState::Open => Some(false),
            StoreState::Stalled { .. } | StoreState::Slow { .. } => Some(true),
        }
    }

    pub(super) fn set_backing_full(&mut self, is_full: bool) {
        self.is_backing_full = is_full;
    }

    /// Records a stall and returns the backoff, or `None` if the store is not in service. A fenced
    /// store may still have a hung request, whose completion must not bring the disk back.
    pub(super) fn on_stalled(&mut self, now_ms: u64) -> Option<u64> {
        use StoreState::{Open, Slow, Stalled};
        if !matches!(self.state, Open | Slow { .. } | Stalled { .. }) {
            return None;
        }
        self.state = Stalled { resume_at_ms: None };
        Some(self.increase_backoff(now_ms))
    }

    /// Notes that a stalled disk responds again, and sets the time at which it returns to service.
    pub(super) fn on_responsive(&mut self, now_ms: u64) {
        if let StoreState::Stalled { resume_at_ms } = &mut self.state {
            *resume_at_ms = Some(now_ms + backoff_ms(self.stalls));
        }
    }

    pub(super) fn on_slow(&mut self, now_ms: u64, limit_ms: u64) {
        self.slow_report = Some((now_ms, limit_ms));
    }

    /// Returns the latency limit that the disk was recently reported to exceed.
    pub(super) fn exceeded_limit_ms(&self) -> Option<u64> {
        self.slow_report.map(|(_, limit_ms)| limit_ms)
    }

    pub(super) fn expire_slow_report(&mut self, now_ms: u64) {
        let is_open = self.is_open();
        self.slow_report.take_if(|(at_ms, _)| !is_open || now_ms - *at_ms > SLOW_REPORT_TTL_MS);
    }

    /// Takes a slow disk out of service, and returns for how many ms.
    pub(super) fn suspend(&mut self, now_ms: u64) -> u64 {
        let backoff_ms = self.increase_backoff(now_ms);
        self.slow_report = None;
        self.state = StoreState::Slow { resume_at_ms: now_ms + backoff_ms };
        backoff_ms
    }

    /// Returns the store to service if its backoff has ended, and reports whether it did.
    pub(super) fn resume_if_due(&mut self, now_ms: u64) -> bool {
        let is_due = match self.state {
            StoreState::Stalled { resume_at_ms } => resume_at_ms.is_some_and(|at| at <= now_ms),
            StoreState::Slow { resume_at_ms } => resume_at_ms <= now_ms,
            _ => false,
        };
        if is_due {
            self.state = StoreState::Open;
        }
        is_due
    }

    fn increase_backoff(&mut self, now_ms: u64) -> u64 {
        let is_reset = now_ms - self.last_stall_ms > BACKOFF_RESET_MS;
        self.stalls = if is_reset { 1 } else { self.stalls + 1 };
        self.last_stall_ms = now_ms;
        backoff_ms(self.stalls)
    }
}

fn backoff_ms(stalls: u32) -> u64 {
    BACKOFF_MS.delay(stalls.saturating_sub(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fenced_disk_stays_out_when_a_hung_request_completes() {
        let mut entry = StoreEntry::new(Path::new("disk"), false);
        entry.state = StoreState::Open;
        entry.reopening.on_opened(0);
        assert_eq!(entry.on_stalled(1), Some(BACKOFF_MS.first));
        entry.on_responsive(2);
        assert_eq!(
            entry.on_stalled(3),
            Some(2 * BACKOFF_MS.first),
            "a second stall during the backoff"
        );
        assert!(matches!(entry.state, StoreState::Stalled { resume_at_ms: None }));

        entry.set_fenced(Cause::Fault(crate::threads::store::StoreFault::Metadata));
        assert_eq!(entry.on_stalled(4), None);
        entry.on_responsive(5);
        assert!(!entry.resume_if_due(u64::MAX) && entry.status() == StoreStatus::Fenced);
    }

    #[test]
    fn each_stall_increases_the_backoff() {
        let backoffs: Vec<u64> = [1, 2, 3, 7, 8, 40].map(backoff_ms).into();
        assert_eq!(backoffs, [3_000, 6_000, 12_000, 192_000, 300_000, 300_000]);
    }
}
