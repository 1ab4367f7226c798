//! The interface through which other threads use the cluster state. [`MetaShared`] gives read
//! access under a mutex, and [`MetaHandle`] sends requests to the meta thread.

use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use shoal_engine::head::ReportReason;
use shoal_meta::hex::ProposalId;
use shoal_meta::local;
use shoal_meta::log_delta::LogDelta;
use shoal_meta::log_store::DirLog;
use shoal_meta::service::{
    Arrivals, LogTraffic, MetaService, RecoveryBase, ReportKind, Rival, SessionState, TimeReport,
    Unavailable,
};
use shoal_meta::state::{ClusterState, Command, Outcome};
use shoal_store::MapOrder;
use shoal_types::{DiskId, HeadEpoch, PeerId, VolumeId};
use shoal_wire::hello::Duplicate;

use super::MetaMessage;
use super::log_dir::LogDir;
use super::thread::now;
use crate::os::clock;
use crate::ring::Sender;

/// The cluster state service, with its log stored in a directory.
pub type Service = MetaService<DirLog<LogDir>>;

/// The reason why a request was not made, or why its outcome is unknown.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MetaError {
    /// This peer belongs to no cluster.
    #[error("this peer is not in a cluster")]
    NoCluster,
    /// This peer was removed from its cluster.
    #[error("this peer was removed from the cluster")]
    Removed,
    /// This process is a clone of a running peer.
    #[error("this peer is a clone of the one that is running at {0}, and was refused")]
    Duplicate(std::net::SocketAddr),
    /// The request may or may not have taken effect. Retrying with the same proposal ID is safe.
    #[error("the cluster state is unavailable: {0:?}")]
    Unavailable(Unavailable),
}

/// A completion callback. It runs once, on the meta thread, and must not block.
pub type Done<T> = Box<dyn FnOnce(Result<T, MetaError>) + Send>;

/// The result of a command that was committed and then applied or rejected on this peer.
#[derive(Clone, Debug)]
pub struct Proposed {
    pub outcome: Outcome,
    /// The command's index in the consensus log.
    pub index: u64,
}

/// The cluster state service, which the meta thread drives and all other threads read.
#[derive(Default)]
pub struct MetaShared {
    service: Mutex<Option<Box<Service>>>,
    /// The last state known before this peer was removed. It is displayed, but never acted on.
    final_state: Mutex<Option<Box<ClusterState>>>,
    /// Set once another peer has refused this process as a clone.
    duplicate: OnceLock<Duplicate>,
}

impl MetaShared {
    fn with<R>(&self, read: impl FnOnce(&Service) -> R) -> Option<R> {
        let service = self.service.lock().unwrap_or_else(PoisonError::into_inner);
        service.as_deref().map(read)
    }

    /// Runs `read` on the locally applied state, if there is one. `read` blocks the meta thread, so
    /// it must be brief.
    pub fn read<R>(&self, read: impl FnOnce(&ClusterState) -> R) -> Option<R> {
        self.with(|service| service.state().map(read)).flatten()
    }

    /// Runs `read` on this peer's cluster state, or on `None` if it has no state.
    pub fn read_optional<R>(&self, read: impl FnOnce(Option<&ClusterState>) -> R) -> R {
        self.update(|service| read(service.as_deref().and_then(Service::state)))
    }

    pub(super) fn update<R>(&self, update: impl FnOnce(&mut Option<Box<Service>>) -> R) -> R {
        update(&mut self.service.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Stops the service after this peer's removal, and keeps its state for display only.
    pub fn mark_removed(&self) {
        if let Some(service) = self.update(Option::take) {
            self.set_final_state(service.state().cloned());
        }
    }

    /// Stops the service as after a removal, because this process is a clone.
    pub fn mark_duplicate(&self, addresses: Duplicate) {
        self.duplicate.get_or_init(|| addresses);
        self.mark_removed();
    }

    /// Returns both addresses if this process was refused as a clone.
    pub fn duplicate(&self) -> Option<Duplicate> {
        self.duplicate.get().copied()
    }

    /// Sets or clears the state that is displayed after a removal.
    pub fn set_final_state(&self, state: Option<ClusterState>) {
        *self.final_state.lock().unwrap_or_else(PoisonError::into_inner) = state.map(Box::new);
    }

    /// Returns the error that explains why there is no service.
    pub fn absence_error(&self) -> MetaError {
        if let Some(addresses) = self.duplicate() {
            return MetaError::Duplicate(addresses.running);
        }
        self.read_final_state(|_| MetaError::Removed).unwrap_or(MetaError::NoCluster)
    }

    /// Runs `read` on the last known state of the cluster that removed this peer, if any.
    pub fn read_final_state<R>(&self, read: impl FnOnce(&ClusterState) -> R) -> Option<R> {
        self.final_state.lock().unwrap_or_else(PoisonError::into_inner).as_deref().map(read)
    }

    /// Returns the starting point of a cluster recovery.
    pub fn recovery_base(&self) -> Option<RecoveryBase> {
        self.with(Service::recovery_base).flatten()
    }

    /// Returns the leader as this peer currently sees it, for display only.
    pub fn leader(&self) -> Option<PeerId> {
        self.with(|service| service.reachable_leader()).flatten()
    }

    /// Returns whether this peer is the leader.
    pub fn is_leader(&self) -> bool {
        self.with(|service| service.is_leader()).unwrap_or(false)
    }

    /// Returns whether this peer holds an unexpired session lease, and so recently reached a
    /// leader.
    pub fn is_reachable(&self) -> bool {
        let now_ms = clock::now_ms();
        self.with(|service| service.lease_until_ms() > now_ms).unwrap_or(false)
    }

    /// Returns the cluster time in ms since the Unix epoch, if there is a state.
    pub fn time_ms(&self) -> Option<u64> {
        self.with(|service| service.cluster_time_ms(now())).flatten()
    }

    /// Returns the cluster time and the skew of the clocks. After this peer's removal, it returns the
    /// time of the last known state.
    pub fn time_report(&self) -> Option<TimeReport> {
        let last =
            |state: &ClusterState| TimeReport { time_ms: state.time_ms(), ..Default::default() };
        let current = self.with(|service| service.time_report(now())).flatten();
        current.or_else(|| self.read_final_state(last))
    }

    /// Returns the write error of the consensus log, if one prevents this peer from voting.
    pub fn log_fault(&self) -> Option<String> {
        self.with(|service| service.log_fault().map(str::to_owned)).flatten()
    }

    /// Returns whether this peer has voted in the past and has since lost its consensus log.
    pub fn lost_log(&self) -> bool {
        self.with(|service| service.lost_log()).unwrap_or(false)
    }

    /// Returns the index of the last durable entry in this peer's consensus log, or 0 if it has none.
    pub fn log_end(&self) -> u64 {
        let end = |service: &Service| {
            let node = service.node()?;
            Some(node.state()?.index() + node.unapplied().len() as u64)
        };
        self.with(end).flatten().unwrap_or(0)
    }

    /// Returns whether this peer is the sole voter and its log is older than the state `saved` on a
    /// disk. `before` means that the disk already held that state when this process started.
    pub fn is_log_older_than(&self, saved: MapOrder, before: bool) -> bool {
        let saved = (saved.incarnation, saved.index);
        self.with(|service| service.is_log_older_than(saved, before)).unwrap_or(false)
    }

    /// Returns a peer that descends from a different recovery of the cluster, if one was seen.
    pub fn rival(&self) -> Option<Rival> {
        self.with(Service::rival).flatten()
    }

    /// Returns a peer that leads as the only voter although this one does too.
    pub fn other_only_voter(&self) -> Option<PeerId> {
        self.with(|service| service.other_only_voter(now())).flatten()
    }

    /// Returns a leader that lacks changes which this peer has committed, if one was seen.
    pub fn rolled_back_leader(&self) -> Option<PeerId> {
        self.with(Service::rolled_back_leader).flatten()
    }

    /// Returns the newly committed log entries that this peer has to publish by gossip, as the
    /// leader.
    pub fn take_deltas(&self) -> Vec<LogDelta> {
        self.update(|slot| std::iter::from_fn(|| slot.as_deref_mut()?.take_delta()).collect())
    }

    /// Returns how log entries have reached and left this peer, apart from Raft.
    pub fn log_traffic(&self) -> LogTraffic {
        self.with(Service::log_traffic).unwrap_or_default()
    }

    /// Returns how the changes of the state have reached this peer.
    pub fn arrivals(&self) -> Arrivals {
        self.with(Service::arrivals).unwrap_or_default()
    }

    /// Returns each peer's session state and remaining milliseconds. Only the leader has them.
    pub fn sessions(&self) -> Option<Vec<(PeerId, SessionState, u64)>> {
        let now_ms = clock::now_ms();
        let line = |(peer, (state, until_ms)): (PeerId, (SessionState, u64))| {
            (peer, state, until_ms.saturating_sub(now_ms))
        };
        let lines = |service: &Service| {
            service.is_leader().then(|| service.sessions(now_ms).into_iter().map(line).collect())
        };
        self.with(lines).flatten()
    }
}

/// A cloneable handle to the meta thread.
#[derive(Clone)]
pub struct MetaHandle {
    inbox: Sender<MetaMessage>,
    shared: Arc<MetaShared>,
}

impl MetaHandle {
    pub(super) fn new(inbox: Sender<MetaMessage>, shared: Arc<MetaShared>) -> Self {
        Self { inbox, shared }
    }

    /// Returns the read-only view of the service.
    pub fn shared(&self) -> &MetaShared {
        &self.shared
    }

    /// Runs `read` on this peer's cluster state, and returns `None` if it has none (see
    /// [`MetaShared::read`]).
    pub fn read<R>(&self, read: impl FnOnce(&ClusterState) -> R) -> Option<R> {
        self.shared.read(read)
    }

    /// On the leader, returns the state of each peer's session (see [`MetaShared::sessions`]).
    pub fn sessions(&self) -> Option<Vec<(PeerId, SessionState, u64)>> {
        self.shared.sessions()
    }

    /// Queues a message for the meta thread.
    pub fn send(&self, message: MetaMessage) {
        self.inbox.send(message);
    }

    /// Proposes `command`. `done` is called once this peer has applied it, or on failure.
    pub fn propose(
        &self,
        id: ProposalId,
        command: Command,
        done: impl FnOnce(Result<Proposed, MetaError>) + Send + 'static,
    ) {
        let done = Box::new(done);
        self.inbox.send(MetaMessage::Propose { id, command: Box::new(command), done });
    }

    /// Requests a new head epoch for a volume that is attached here under `generation`. `expected`
    /// is the head epoch that the caller last saw.
    pub fn take_head(
        &self,
        volume: VolumeId,
        generation: u64,
        expected: HeadEpoch,
        done: impl FnOnce(Result<Proposed, MetaError>) + Send + 'static,
    ) {
        let done = Box::new(done);
        self.inbox.send(MetaMessage::TakeHead { volume, generation, expected, done });
    }

    /// Reports a disk to the leader, which decides whether to evict it from its in-sync sets.
    pub fn report(&self, disk: DiskId, reason: ReportReason) {
        self.inbox.send(MetaMessage::Report { disk, kind: local::report_kind(reason) });
    }

    /// Reports to the leader that a disk of this peer is far too slow.
    pub fn report_slow(&self, disk: DiskId) {
        self.inbox.send(MetaMessage::Report { disk, kind: ReportKind::StoreSlow });
    }

    /// Calls `done` once this peer has applied everything that was committed before the call.
    pub fn barrier(&self, done: impl FnOnce(Result<(), MetaError>) + Send + 'static) {
        self.inbox.send(MetaMessage::Barrier { done: Box::new(done) });
    }
}
