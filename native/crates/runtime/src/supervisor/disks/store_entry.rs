//! The supervisor's record of one store, and the transitions between its states. Times are
//! milliseconds on the boot clock. `Stores` owns the records.

use std::path::{Path, PathBuf};
use std::sync::Weak;

use shoal_control::reply::StoreStatus;
use shoal_control::{ControlError, ErrorCode, Responder, reply};
use shoal_meta::local::{LossTracker, StoreUpdate, StoreViewTracker};
use shoal_meta::state::ClusterState;
use shoal_store::{Identity, RecoveryStats};
use shoal_types::{Backoff, DiskId, PgEpoch, PgId, PgView};

use crate::disk::{DiskFile, Shrinkage};
use crate::os::clock;
use crate::ring::Sender;
use crate::threads::store::StoreMessage;

/// The delay before a store that failed to open is tried again.
const RETRY_MS: u64 = 2_000;
/// The backoff after a first stall. It doubles with each further stall, up to the maximum.
const BACKOFF_MS: Backoff = Backoff { first: 3_000, max: 300_000 };
/// The backoff is reset after this long without a stall.
const BACKOFF_RESET_MS: u64 = 3_600_000;
/// How long a store thread's report of high latency stays valid.
const SLOW_REPORT_TTL_MS: u64 = 2_000;

pub enum StoreState {
    /// The store is being recovered or registered with the cluster.
    Opening,
    Open,
    /// The store could not be opened. `retry_at_ms` is `None` if another attempt is pointless.
    Failed {
        reason: String,
        retry_at_ms: Option<u64>,
    },
    /// The disk has stalled. The end of its backoff is set once it responds again.
    Stalled {
        resume_at_ms: Option<u64>,
    },
    /// The disk responds too slowly, and is suspended until the end of its backoff.
    Slow {
        resume_at_ms: u64,
    },
    /// The store is permanently out of service, for example because a write has failed.
    Fenced {
        reason: String,
    },
}

/// When to try again to open a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retry {
    Soon,
    /// Only after the set of block devices has changed.
    AfterHotplug,
}

/// The open disk of a running store, for worker threads. Its path may lead elsewhere by now.
#[derive(Clone)]
pub struct Medium {
    pub identity: Identity,
    /// Only the store's thread keeps the disk open and locked.
    pub file: Weak<DiskFile>,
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
    /// The PGs of which it holds data or an epoch.
    pub pgs: Vec<(PgId, PgEpoch)>,
}

/// One store of this peer, from the first attempt to open it until it is closed.
pub struct StoreEntry {
    path: PathBuf,
    state: StoreState,
    /// When the latest attempt to open the store began.
    attempt_started_ms: u64,
    /// The cluster's incarnation at that time.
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
    shrinkage: Option<Shrinkage>,
    loss: LossTracker,
    /// The disk is being added, and no data is placed on it until its store has served.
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
            shrinkage: None,
            loss: LossTracker::default(),
            is_new,
            add_request: None,
        }
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn state(&self) -> &StoreState {
        &self.state
    }

    /// Returns the mailbox of the store's thread, if that thread is running.
    pub fn sender(&self) -> Option<&Sender<StoreMessage>> {
        self.sender.as_ref()
    }

    /// Returns the disk of a store that is running and not fenced.
    pub(super) fn medium(&self) -> Option<&Medium> {
        let is_running = self.sender.is_some() && !self.has_failed();
        if is_running { self.medium.as_ref() } else { None }
    }

    /// Returns the disk whose size is to be checked. That includes the one of a fenced store, because the
    /// requests of a drive that is being removed may fail before its size changes.
    pub(super) fn watched_medium(&self) -> Option<&Medium> {
        if self.sender.is_some() && self.shrinkage.is_none() { self.medium.as_ref() } else { None }
    }

    /// Returns whether the drive or the log device was removed while the store was running.
    pub fn is_drive_removed(&self) -> bool {
        self.shrinkage.is_some_and(|shrinkage| shrinkage.is_removal())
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

    /// Returns when the latest attempt to open the store began.
    pub fn attempt_started_ms(&self) -> u64 {
        self.attempt_started_ms
    }

    pub fn is_opening(&self) -> bool {
        matches!(self.state, StoreState::Opening)
    }

    /// Returns whether the store serves and its disk is healthy.
    pub fn is_open(&self) -> bool {
        matches!(self.state, StoreState::Open)
    }

    /// Returns whether the store is out of service. Its disk may then reappear under another path,
    /// because the kernel reserves the old name while the device is held open.
    pub fn has_failed(&self) -> bool {
        matches!(self.state, StoreState::Failed { .. } | StoreState::Fenced { .. })
    }

    /// Returns why the store could not be opened, or was fenced.
    pub fn failure_reason(&self) -> Option<&str> {
        match &self.state {
            StoreState::Failed { reason, .. } | StoreState::Fenced { reason } => Some(reason),
            _ => None,
        }
    }

    /// Returns the state for `disk.list`.
    pub fn status(&self) -> StoreStatus {
        match self.state {
            StoreState::Opening => StoreStatus::Opening,
            StoreState::Open if self.is_backing_full => StoreStatus::NoSpace,
            StoreState::Open if !self.is_fit => StoreStatus::Unfit,
            StoreState::Open => StoreStatus::Open,
            StoreState::Failed { .. } => StoreStatus::Failed,
            StoreState::Stalled { .. } => StoreStatus::Stalled,
            StoreState::Slow { .. } => StoreStatus::Slow,
            StoreState::Fenced { .. } => StoreStatus::Fenced,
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
        self.shrinkage = None;
        self.figures = Some(serving.figures);
        self.is_fit = serving.is_fit;
        self.loss.on_opened();
        self.sent_views = StoreViewTracker::at_start(&serving.pgs);
    }

    /// Records a failure to open the store, and fails the `disk.add` request that waits for it.
    pub(super) fn set_failed(&mut self, reason: String, retry: Retry) {
        let retry_at_ms = (retry == Retry::Soon).then(|| clock::now_ms() + RETRY_MS);
        if let Some((responder, _)) = self.add_request.take() {
            responder.answer(Err(ControlError::new(ErrorCode::Io, reason.clone())));
        }
        self.state = StoreState::Failed { reason, retry_at_ms };
        self.sender = None;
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
        self.add_request = Some((responder, reply));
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

    /// Selects what the store has to learn from `views`, and records it as sent. A store that
    /// blocks a PG has lost writes, so it becomes unfit.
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
            StoreState::Opening | StoreState::Failed { .. } => None,
            StoreState::Open => Some(false),
            StoreState::Stalled { .. } | StoreState::Slow { .. } | StoreState::Fenced { .. } => {
                Some(true)
            }
        }
    }

    pub(super) fn set_backing_full(&mut self, is_full: bool) {
        self.is_backing_full = is_full;
    }

    pub(super) fn set_fenced(&mut self, reason: &str) {
        self.state = StoreState::Fenced { reason: reason.to_owned() };
    }

    /// Returns whether this is the first shrinkage of the store.
    pub(super) fn set_shrunk(&mut self, shrinkage: Shrinkage) -> bool {
        self.shrinkage.replace(shrinkage).is_none()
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

    /// Starts the backoff of a stalled disk.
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

    /// Suspends a slow disk and returns the backoff.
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
        assert_eq!(entry.on_stalled(1), Some(BACKOFF_MS.first));
        entry.on_responsive(2);
        assert_eq!(
            entry.on_stalled(3),
            Some(2 * BACKOFF_MS.first),
            "a second stall during the backoff"
        );
        assert!(matches!(entry.state, StoreState::Stalled { resume_at_ms: None }));

        entry.set_fenced("a write failed");
        assert_eq!(entry.on_stalled(4), None);
        entry.on_responsive(5);
        assert!(matches!(entry.state, StoreState::Fenced { .. }));
    }

    #[test]
    fn each_stall_increases_the_backoff() {
        let backoffs: Vec<u64> = [1, 2, 3, 7, 8, 40].map(backoff_ms).into();
        assert_eq!(backoffs, [3_000, 6_000, 12_000, 192_000, 300_000, 300_000]);
    }
}
