//! The life cycle of this peer's heads: each attached volume gets a head on an I/O thread, the
//! cluster grants it a head epoch, and the epoch is released after the head has stopped.
//! [`Heads`] owns the table of heads and reports changes to a [`HeadObserver`]. The entry of a
//! shared volume stands for its forwarder, and has a head only while this peer runs it (`shared`).

mod shared;

use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::mpsc::sync_channel;
use std::time::Duration;

use shoal_control::Event as ControlEvent;
use shoal_control::reply::ServeState;
use shoal_engine::head::{HeadEvent, HeadTiming, ReadMode};
use shoal_meta::hex::Hex;
use shoal_meta::local::{self, ChainTracker, SharedInput};
use shoal_meta::state::{Applied, ClusterState, Command, Rejection, Volume};
use shoal_types::{DiskId, HeadEpoch, PeerId, PgId, PgView, PolicyId, VolumeId};

use self::shared::SharedEntry;
use super::exports;
use crate::metrics::VolumeMetrics;
use crate::net::Established;
use crate::os::clock;
use crate::ring::Sender;
use crate::supervisor::context::ProposalResult;
use crate::supervisor::{Context, Event, Followup};
use crate::threads::io::{ExportTarget, HeadKey, HeadReport, IoMessage, NewHead};

/// The delay before a refused head is requested again.
const RETRY_MS: u64 = 500;
/// How long the head of a volume that is no longer attached may drain its I/O.
const DRAIN_MS: u64 = 2_000;
/// How long a status report waits for an I/O thread, which must never block the supervisor.
const REPORT_TIMEOUT: Duration = Duration::from_millis(500);

/// The results of the consensus requests that [`Heads`] makes.
pub enum VolumeEvent {
    /// The request for a head epoch has completed.
    Acquired { volume: VolumeId, key: HeadKey, result: ProposalResult },
    /// The read barrier for a head's view request has completed.
    ViewBarrier { volume: VolumeId, key: HeadKey, pg: PgId, refresh_id: u64, succeeded: bool },
    /// The release of an orphaned head epoch has completed.
    OrphanReleased,
    /// An input for the attachment of a shared volume.
    Shared { volume: VolumeId, key: HeadKey, input: SharedInput },
    /// The forwarder and the head of a shared volume have stopped.
    SharedEnded { volume: VolumeId, key: HeadKey },
    /// Another peer's forwarder has connected.
    ForwarderConnected { volume: VolumeId, established: Box<Established> },
}

/// Receives changes of heads synchronously, before [`Heads`] takes its next step.
pub trait HeadObserver {
    /// The volume's head was granted an epoch, or became active.
    fn on_head_ready(&mut self, volume: VolumeId, heads: &mut Heads);
    /// The head of attachment `generation` was fenced. No later head of the volume exists yet.
    fn on_head_fenced(&mut self, volume: VolumeId, generation: u64);
}

/// The result of [`Heads::close`].
pub enum Close {
    /// The volume has no head any more.
    Done,
    /// The head is draining; see [`Heads::notify_when_closed`].
    Pending,
}

pub enum HeadState {
    /// The request for a head epoch is in flight.
    Acquiring,
    /// The request failed and will be repeated.
    Refused { retry_at_ms: u64, reason: String },
    /// The head has an epoch. It is active once it has completed its takeover.
    Granted { epoch: HeadEpoch, is_active: bool },
    /// The head is draining. The `waiters` are dispatched after its release.
    Closing { epoch: HeadEpoch, waiters: Vec<Event> },
    /// Another attachment took over. The head fails all I/O until the volume is detached.
    Fenced,
}

impl HeadState {
    /// Returns why the head is not serving yet, if that is known.
    pub fn reason(&self) -> Option<&str> {
        match self {
            Self::Refused { reason, .. } => Some(reason),
            _ => None,
        }
    }

    /// Returns the name that `device.list` and `head.changed` use.
    pub fn serve_state(&self) -> ServeState {
        match self {
            Self::Acquiring => ServeState::Collecting,
            Self::Refused { .. } => ServeState::Waiting,
            Self::Granted { is_active: true, .. } => ServeState::Active,
            Self::Granted { is_active: false, .. } => ServeState::Collecting,
            Self::Closing { .. } => ServeState::Closing,
            Self::Fenced => ServeState::Fenced,
        }
    }
}

/// One head. Other components only get shared references to it.
pub struct HeadEntry {
    /// Distinguishes this head from earlier and later heads of the same volume.
    pub key: HeadKey,
    /// The index of the head's I/O thread.
    pub thread: usize,
    pub name: String,
    /// The attachment generation that the head belongs to.
    pub generation: u64,
    pub size_bytes: u64,
    pub state: HeadState,
    pub metrics: Arc<VolumeMetrics>,
    /// Whether the volume is detached, so that the head only cuts snapshots and sweeps layers.
    pub is_job: bool,
    chain: ChainTracker,

    min_in_sync: u8,
    /// The epoch that the cluster granted, until its release is proposed.
    granted: Option<HeadEpoch>,
    shared: Option<SharedEntry>,
}

impl HeadEntry {
    /// Returns whether the head is fenced and has no epoch left to release.
    pub fn has_ended(&self) -> bool {
        let has_stopped = self.shared.as_ref().is_none_or(|shared| shared.attachment.has_ended());
        matches!(self.state, HeadState::Fenced) && self.granted.is_none() && has_stopped
    }

    /// Returns the key of the running head. A shared volume's head may be on another peer.
    fn head_key(&self) -> Option<HeadKey> {
        self.shared.as_ref().map_or(Some(self.key), |shared| shared.head)
    }

    fn uses(&self, policy: PolicyId) -> bool {
        self.shared.as_ref().map_or(self.chain.uses(policy), |s| s.attachment.uses(policy))
    }

    /// Returns whether the head holds `head_epoch`, or may be about to learn that it does.
    fn may_hold(&self, head_epoch: HeadEpoch) -> bool {
        match &self.shared {
            Some(shared) => shared.attachment.may_hold(head_epoch),
            None => matches!(self.state, HeadState::Acquiring) || self.granted == Some(head_epoch),
        }
    }
}

/// This peer's attachments and exports, copied from the cluster state to keep its lock short.
struct Desired {
    /// The active volumes that are attached here, with their attachment generations.
    attached: Vec<(VolumeId, u64)>,
    exported: Vec<VolumeId>,
}

impl Desired {
    fn read(state: &ClusterState, me: PeerId) -> Self {
        let exported = state.exports().values().filter(|e| e.peer == me).map(|e| e.volume);
        Self { attached: local::attached_to(state, me), exported: exported.collect() }
    }

    /// Only the head of the current attachment serves an export.
    fn is_exported(&self, volume: VolumeId, head: &HeadEntry) -> bool {
        self.exported.contains(&volume) && self.attached.contains(&(volume, head.generation))
    }
}

/// The heads of the volumes that are attached to this peer.
pub struct Heads {
    context: Rc<Context>,
    entries: HashMap<VolumeId, HeadEntry>,
    next_key: HeadKey,
    /// The disks of this peer, which new heads prefer for reads.
    local_disks: Vec<DiskId>,
    /// The number of releases of orphaned head epochs that are in flight.
    orphan_releases: u32,
    is_shutting_down: bool,
}

impl Heads {
    pub fn new(context: Rc<Context>) -> Self {
        let (entries, local_disks) = (HashMap::new(), Vec::new());
        Self {
            context,
            entries,
            next_key: 1,
            local_disks,
            orphan_releases: 0,
            is_shutting_down: false,
        }
    }

    pub fn get(&self, volume: VolumeId) -> Option<&HeadEntry> {
        self.entries.get(&volume)
    }

    pub fn iter(&self) -> impl Iterator<Item = (VolumeId, &HeadEntry)> {
        self.entries.iter().map(|(volume, entry)| (*volume, entry))
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns the volumes that have a head.
    pub fn volumes(&self) -> Vec<VolumeId> {
        self.select(|_| true)
    }

    /// Returns whether `key` identifies the volume's current head.
    pub fn has_key(&self, volume: VolumeId, key: HeadKey) -> bool {
        self.get(volume).is_some_and(|entry| entry.head_key() == Some(key))
    }

    /// Stops creating heads.
    pub fn begin_shutdown(&mut self) {
        self.is_shutting_down = true;
    }

    pub fn handle(&mut self, event: VolumeEvent, observer: &mut impl HeadObserver) -> Followup {
        match event {
            VolumeEvent::Acquired { volume, key, result } => {
                self.on_acquired(volume, key, result, observer);
            }
            VolumeEvent::ViewBarrier { volume, key, pg, refresh_id, succeeded } => {
                // After a failure, the head repeats its request for as long as it needs the view.
                let view = self.context.meta.read(|s| s.pg(pg).map(|record| record.view()));
                if let Some(view) =
                    view.flatten().filter(|_| succeeded && self.has_key(volume, key))
                {
                    self.send_chain(volume);
                    self.send(volume, HeadEvent::ViewRefreshed { view, refresh_id });
                }
            }
            VolumeEvent::OrphanReleased => {
                self.orphan_releases -= 1;
                self.release_orphans();
            }
            VolumeEvent::Shared { volume, key, input } => {
                self.on_shared_input((volume, key), input, observer);
            }
            VolumeEvent::SharedEnded { volume, key } => {
                return self.on_shared_ended((volume, key), observer);
            }
            VolumeEvent::ForwarderConnected { volume, established } => {
                self.on_forwarder_connected(volume, established);
            }
        }
        Followup::None
    }

    /// Creates, updates and closes heads and exports to match the cluster state. New heads prefer
    /// `local_disks` for reads.
    pub fn reconcile(&mut self, local_disks: &[DiskId], observer: &mut impl HeadObserver) {
        let Some(me) = self.context.peer_id() else { return };
        let Some(desired) = self.context.meta.read(|s| Desired::read(s, me)) else { return };
        local_disks.clone_into(&mut self.local_disks);
        for &(volume, generation) in &desired.attached {
            let record = self.context.meta.read(|state| state.volumes().get(&volume).cloned());
            let Some(Some(record)) = record else { continue };
            self.retire_stale(volume, generation, observer);
            // Another attachment can depose a head as soon as the volume is shared.
            if self.get(volume).and_then(|e| e.granted).is_some_and(|e| e < record.head.epoch) {
                self.fence(volume, observer);
            }
            if record.shared {
                self.convert_to_shared(volume);
            }
            self.update_name_and_size(&record);
            self.create(volume);
            self.drive_shared(volume, SharedInput::Reconcile);
            self.update_min_in_sync(volume);
        }
        // Exports end before their heads. Otherwise their clients would retry.
        self.withdraw_exports(&desired);
        for volume in self.volumes() {
            if desired.attached.iter().any(|(attached, _)| *attached == volume) {
                continue;
            }
            self.drive_shared(volume, SharedInput::Reconcile);
            if self.is_taken_over(volume) || self.is_shared(volume) {
                self.on_taken_over(volume, observer);
            } else {
                self.close(volume, DRAIN_MS);
            }
        }
        self.release_orphans();
        self.acquire_released();
        // Withdrawing first has freed the names that new exports may take.
        self.publish_exports(&desired);
    }

    // Acquiring a head.

    /// Creates a head for the volume unless it has one, and requests a head epoch.
    fn create(&mut self, volume: VolumeId) {
        if self.entries.contains_key(&volume) || self.is_shutting_down {
            return;
        }
        let entry = self.context.meta.read(|state| self.new_entry(state, volume));
        let Some(Some((entry, head))) = entry else { return };
        let thread = entry.thread;
        self.next_key += 1;
        self.entries.insert(volume, entry);
        let Some(head) = head else { return self.share(volume) };
        self.context.io_threads[thread].send(IoMessage::AddHead(Box::new(head)));
        self.acquire(volume);
    }

    /// Returns the volume's entry and, unless it needs a forwarder instead, the head to start.
    fn new_entry(
        &self,
        state: &ClusterState,
        id: VolumeId,
    ) -> Option<(HeadEntry, Option<NewHead>)> {
        let volume = state.volumes().get(&id).filter(|volume| volume.is_active())?;
        let policy = state.policies().get(&volume.policy)?;
        let generation = volume.generation_of(self.context.peer_id()?)?;
        let config =
            local::head_config(state, volume, self.local_disks.clone(), HeadTiming::default())?;
        let (key, metrics) = (self.next_key, Arc::new(VolumeMetrics::default()));
        let thread = self.context.io_thread_of(id);
        let name = volume.name.clone();
        let chain = ChainTracker::new(volume, generation, config.chain.clone());
        let head = NewHead { key, volume: id, name, config, metrics: metrics.clone() };
        let entry = HeadEntry {
            key,
            thread,
            name: volume.name.clone(),
            generation,
            is_job: volume.job.is_some(),
            chain,
            size_bytes: volume.size_bytes,
            state: HeadState::Acquiring,
            metrics,

            min_in_sync: policy.min_in_sync,
            granted: None,
            shared: None,
        };
        Some((entry, (!volume.shared || volume.job.is_some()).then_some(head)))
    }

    fn acquire(&mut self, volume: VolumeId) {
        let Some(entry) = self.entries.get_mut(&volume) else { return };
        entry.state = HeadState::Acquiring;
        let (key, generation) = (entry.key, entry.generation);
        let expected = |state: &ClusterState| Some(state.volumes().get(&volume)?.head.epoch);
        let Some(Some(expected)) = self.context.meta.read(expected) else { return };
        let events = self.context.events.clone();
        self.context.meta.take_head(volume, generation, expected, move |result| {
            let result = result.map(|proposed| proposed.outcome);
            events.post(VolumeEvent::Acquired { volume, key, result });
        });
    }

    fn on_acquired(
        &mut self,
        volume: VolumeId,
        key: HeadKey,
        result: ProposalResult,
        observer: &mut impl HeadObserver,
    ) {
        let is_current = self.has_key(volume, key);
        let reason = match result {
            Ok(Ok(Applied::Head { head_epoch })) if is_current => {
                return self.on_granted(volume, head_epoch, observer);
            }
            // The head was removed while its request was in flight.
            Ok(Ok(Applied::Head { head_epoch })) => {
                return self.release(volume, head_epoch, Followup::None);
            }
            Ok(Err(Rejection::NotAttached { .. })) if is_current => {
                return self.fence(volume, observer);
            }
            // The previous owner's lease has not expired yet, or the local state was stale.
            Ok(other) => format!("{other:?}"),
            Err(error) => format!("{error:?}"),
        };
        if let Some(entry) = self.entries.get_mut(&volume)
            && is_current
            && matches!(entry.state, HeadState::Acquiring)
        {
            entry.state = HeadState::Refused { retry_at_ms: clock::now_ms() + RETRY_MS, reason };
        }
    }

    /// Passes the grant to the head. The PG views are read after the grant has been applied
    /// locally (docs/internals/protocol.md, rule 12).
    fn on_granted(
        &mut self,
        volume: VolumeId,
        head_epoch: HeadEpoch,
        observer: &mut impl HeadObserver,
    ) {
        let Some(entry) = self.entries.get_mut(&volume) else { return };
        if matches!(entry.state, HeadState::Fenced) {
            // The volume was taken over during the request, so this head has never served I/O.
            return self.release(volume, head_epoch, Followup::None);
        }
        entry.granted = Some(head_epoch);
        if let HeadState::Closing { epoch, .. } = &mut entry.state {
            *epoch = head_epoch;
        } else {
            entry.state = HeadState::Granted { epoch: head_epoch, is_active: false };
        }
        let grant = self
            .context
            .meta
            .read(|state| (local::head_reads(state, volume, head_epoch), entry.chain.views(state)));
        self.send_chain(volume);
        let (reads, views) = grant.unwrap_or((ReadMode::Confirmed, vec![]));
        self.send(volume, HeadEvent::Granted { head_epoch, reads, views });
        self.broadcast_state(volume);
        observer.on_head_ready(volume, self);
    }

    /// Records that the head has completed its takeover and serves I/O.
    pub fn on_active(&mut self, volume: VolumeId, observer: &mut impl HeadObserver) {
        if let Some(entry) = self.entries.get_mut(&volume)
            && let HeadState::Granted { is_active, .. } = &mut entry.state
        {
            *is_active = true;
            self.broadcast_state(volume);
            observer.on_head_ready(volume, self);
        }
    }

    /// Repeats the requests to the cluster that are due.
    pub fn tick(&mut self) {
        self.retry_refused();
        self.confirm_fences();
        for volume in self.select(|entry| entry.shared.is_some()) {
            self.drive_shared(volume, SharedInput::Reconcile);
        }
    }

    /// Confirms the pending fences of the volumes whose head is active and serves no forwarders.
    fn confirm_fences(&self) {
        let confirm = |state: &ClusterState, (volume, entry): (VolumeId, &HeadEntry)| {
            let is_active = matches!(entry.state, HeadState::Granted { is_active: true, .. });
            let epoch = entry.granted.filter(|_| is_active)?;
            local::confirm_fences(state.volumes().get(&volume)?, epoch)
        };
        let due =
            |state: &ClusterState| self.iter().filter_map(|one| confirm(state, one)).collect();
        let commands: Vec<Command> = self.context.meta.read(due).unwrap_or_default();
        commands.into_iter().for_each(|command| self.context.propose_best_effort(command));
    }

    fn retry_refused(&mut self) {
        let now_ms = clock::now_ms();
        let is_due = |entry: &HeadEntry| match entry.state {
            HeadState::Refused { retry_at_ms, .. } => retry_at_ms <= now_ms,
            _ => false,
        };
        self.select(is_due).into_iter().for_each(|volume| self.acquire(volume));
    }

    /// Repeats a refused request at once if the previous owner has released the head.
    fn acquire_released(&mut self) {
        let refused = self.select(|entry| matches!(entry.state, HeadState::Refused { .. }));
        if refused.is_empty() {
            return;
        }
        let free = self.context.meta.read(|state| {
            let is_free = |v: &VolumeId| {
                state.volumes().get(v).is_some_and(|volume| volume.head.owner.is_none())
            };
            refused.into_iter().filter(is_free).collect::<Vec<_>>()
        });
        free.unwrap_or_default().into_iter().for_each(|volume| self.acquire(volume));
    }

    // Fencing.

    /// Fences every head, because any write that this peer acknowledged from now on would be lost.
    pub fn fence_all(&mut self, observer: &mut impl HeadObserver) {
        self.volumes().into_iter().for_each(|volume| self.fence(volume, observer));
    }

    fn fence(&mut self, volume: VolumeId, observer: &mut impl HeadObserver) {
        let Some(entry) = self.entries.get_mut(&volume) else { return };
        // A closing head keeps its state, so that its waiters are still notified.
        if !matches!(entry.state, HeadState::Closing { .. }) {
            entry.state = HeadState::Fenced;
        }
        let generation = entry.generation;
        match self.is_shared(volume) {
            true => self.drive_shared(volume, SharedInput::Fence),
            false => self.send(volume, HeadEvent::Revoked),
        }
        self.broadcast_state(volume);
        observer.on_head_fenced(volume, generation);
    }

    /// Handles a fenced head's report that it has stopped serving.
    ///
    /// Its epoch must not be released earlier. It must be released now, because the next owner
    /// would otherwise wait for as long as this peer renews its lease.
    pub fn on_stopped(&mut self, volume: VolumeId, observer: &mut impl HeadObserver) {
        self.fence(volume, observer);
        let Some(entry) = self.entries.get_mut(&volume) else { return };
        if matches!(entry.state, HeadState::Closing { .. }) {
            return self.on_drained(volume);
        }
        if let Some(head_epoch) = entry.granted.take() {
            // If the volume was attached here again, its next head is waiting for this release.
            self.release(volume, head_epoch, Followup::Reconcile);
        }
    }

    /// Returns whether another attachment has begun since that of the local head.
    fn is_taken_over(&self, volume: VolumeId) -> bool {
        let Some(entry) = self.get(volume) else { return false };
        let (me, generation) = (self.context.peer_id(), entry.generation);
        let is_newer = |v: &Volume| local::is_taken_over(v, me, generation);
        self.context.meta.read(|s| s.volumes().get(&volume).is_some_and(is_newer)) == Some(true)
    }

    /// Disconnects the volume's clients, so that none of their requests is served any more. The
    /// head stops at once and is released, which saves the new owner from waiting for the lease. A
    /// device stays fenced until it is detached, and the cluster state records that.
    fn on_taken_over(&mut self, volume: VolumeId, observer: &mut impl HeadObserver) {
        let Some(entry) = self.get(volume) else { return };
        let (me, generation, key) = (self.context.peer_id(), entry.generation, entry.key);
        self.context.exports.remove(key);
        self.context.io_threads[entry.thread].send(IoMessage::CloseClients { key });
        let is_fenced = |v: &Volume| local::is_fenced(v, me, generation);
        let has_device =
            self.context.meta.read(|s| s.volumes().get(&volume).is_some_and(is_fenced));
        if has_device == Some(true) {
            return self.fence(volume, observer);
        }
        self.close(volume, 0);
    }

    /// Fences a head that belongs to another attachment than `generation`, and removes it once it
    /// has ended. Its device is fenced first, so that no request of the old attachment can reach
    /// the new head.
    fn retire_stale(
        &mut self,
        volume: VolumeId,
        generation: u64,
        observer: &mut impl HeadObserver,
    ) {
        // No operator detaches a job, so its head is replaced whenever it has ended.
        let is_current =
            |head: &HeadEntry| head.generation == generation && !(head.is_job && head.has_ended());
        if self.get(volume).is_none_or(is_current) {
            return;
        }
        self.fence(volume, observer);
        if self.get(volume).is_some_and(HeadEntry::has_ended) && !self.is_shutting_down {
            self.remove(volume);
        }
    }

    // Closing and releasing.

    /// Closes the volume's head. I/O that is in flight may take `drain_ms` to complete.
    pub fn close(&mut self, volume: VolumeId, drain_ms: u64) -> Close {
        let Some(entry) = self.entries.get_mut(&volume) else { return Close::Done };
        let deadline_us = clock::now_us() + drain_ms * 1_000;
        match entry.state {
            _ if entry.shared.is_some() => self.close_shared(volume, deadline_us),
            HeadState::Closing { .. } => Close::Pending,
            HeadState::Granted { epoch, .. } => {
                entry.state = HeadState::Closing { epoch, waiters: Vec::new() };
                self.send(volume, HeadEvent::Close { deadline_us });
                Close::Pending
            }
            HeadState::Acquiring | HeadState::Refused { .. } | HeadState::Fenced => {
                self.remove(volume);
                Close::Done
            }
        }
    }

    /// Dispatches `event` once the head has drained and the proposal to release it has completed.
    ///
    /// # Panics
    /// Unless [`Self::close`] has just returned [`Close::Pending`] for the volume.
    pub fn notify_when_closed(&mut self, volume: VolumeId, event: impl Into<Event>) {
        match self.entries.get_mut(&volume).map(|entry| &mut entry.state) {
            Some(HeadState::Closing { waiters, .. }) => waiters.push(event.into()),
            _ => unreachable!("the head is not closing"),
        }
    }

    /// Handles a closing head's report that it has drained. It has stopped serving reads, so its
    /// epoch may now be released.
    pub fn on_drained(&mut self, volume: VolumeId) {
        let Some(entry) = self.entries.get_mut(&volume) else { return };
        let state = std::mem::replace(&mut entry.state, HeadState::Fenced);
        let HeadState::Closing { epoch, waiters } = state else { return };
        self.remove(volume);
        self.release(volume, epoch, Followup::Dispatch(waiters));
    }

    /// Proposes the release of a head epoch, and runs `then` whatever the result. A failure is
    /// harmless: the next head waits for the lease to expire, or is on this same peer.
    fn release(&self, volume: VolumeId, head_epoch: HeadEpoch, then: Followup) {
        let Some(peer) = self.context.peer_id() else { return };
        let process = Hex(self.context.process);
        self.context.propose(Command::ReleaseHead { volume, peer, process, head_epoch }, |_| then);
    }

    /// Releases the head epochs that the cluster attributes to this peer but that no local head
    /// holds. This repeats until none is left.
    fn release_orphans(&mut self) {
        let Some(me) = self.context.peer_id().filter(|_| self.orphan_releases == 0) else { return };
        let process = Hex(self.context.process);
        let is_held = |volume: VolumeId, head_epoch: HeadEpoch| {
            self.get(volume).is_some_and(|entry| entry.may_hold(head_epoch))
        };
        let orphans = self.context.meta.read(|s| local::orphaned_heads(s, me, process, is_held));
        for command in orphans.unwrap_or_default() {
            self.orphan_releases += 1;
            self.context.propose(command, |_| VolumeEvent::OrphanReleased);
        }
    }

    fn remove(&mut self, volume: VolumeId) {
        let Some(entry) = self.entries.remove(&volume) else { return };
        // The export goes first, so that a disconnected client cannot find this head again.
        self.context.exports.remove(entry.key);
        self.context.io_threads[entry.thread].send(IoMessage::RemoveHead { key: entry.key });
        if !entry.is_job {
            self.context.broadcast(&ControlEvent::HeadChanged {
                volume: entry.name,
                state: ServeState::Gone,
            });
        }
    }

    // Updating running heads.

    /// Sends each head the layers of the current cluster state. This must follow the reading of any
    /// view, and precede its delivery (docs/internals/snapshots.md, rule S9).
    pub fn send_chains(&mut self) {
        self.volumes().into_iter().for_each(|volume| self.send_chain(volume));
    }

    fn send_chain(&mut self, volume: VolumeId) {
        if self.is_shared(volume) {
            return self.drive_shared(volume, SharedInput::Reconcile);
        }
        let Some(entry) = self.entries.get_mut(&volume) else { return };
        if let Some(Some(event)) =
            self.context.meta.read(|state| entry.chain.update(state, entry.granted))
        {
            self.send(volume, event);
        }
    }

    /// Sends each view to the heads that use its policy.
    pub fn send_views(&self, views: &[PgView]) {
        for (volume, entry) in self.iter() {
            for view in views.iter().filter(|view| entry.uses(view.pg.policy)) {
                self.send(volume, HeadEvent::View(view.clone()));
            }
        }
    }

    /// Answers a head's request for the view of `pg` with a linearizable read.
    pub fn refresh_view(&self, volume: VolumeId, key: HeadKey, pg: PgId, refresh_id: u64) {
        self.context.barrier(move |result| VolumeEvent::ViewBarrier {
            volume,
            key,
            pg,
            refresh_id,
            succeeded: result.is_ok(),
        });
    }

    fn update_name_and_size(&mut self, volume: &Volume) {
        let Some(entry) = self.entries.get_mut(&volume.id) else { return };
        if entry.name != volume.name {
            entry.name.clone_from(&volume.name);
            let message = IoMessage::Rename { key: entry.key, name: volume.name.clone() };
            self.context.io_threads[entry.thread].send(message);
        }
        if entry.size_bytes != volume.size_bytes {
            entry.size_bytes = volume.size_bytes;
            if entry.shared.is_none() {
                self.send(volume.id, HeadEvent::Resize { size_bytes: volume.size_bytes });
            }
        }
    }

    fn update_min_in_sync(&mut self, volume: VolumeId) {
        let Some(entry) = self.entries.get_mut(&volume) else { return };
        let read = |state: &ClusterState| {
            Some(state.policies().get(&state.volumes().get(&volume)?.policy)?.min_in_sync)
        };
        let Some(Some(min_in_sync)) = self.context.meta.read(read) else { return };
        if entry.min_in_sync != min_in_sync && entry.shared.is_none() {
            entry.min_in_sync = min_in_sync;
            self.send(volume, HeadEvent::MinInSync { count: u32::from(min_in_sync) });
        }
    }

    fn withdraw_exports(&self, desired: &Desired) {
        for (_, entry) in self.iter().filter(|(v, entry)| !desired.is_exported(*v, entry)) {
            if self.context.exports.remove(entry.key) {
                self.context.io_threads[entry.thread].send(IoMessage::EndExport { key: entry.key });
            }
        }
    }

    fn publish_exports(&self, desired: &Desired) {
        for (volume, entry) in self.iter().filter(|(v, entry)| desired.is_exported(*v, entry)) {
            if let Some(export) = exports::describe(&self.context, volume) {
                self.context.exports.insert(ExportTarget {
                    export,
                    thread: entry.thread,
                    head: entry.key,
                });
            }
        }
    }

    // Reporting.

    /// Queries the I/O threads for the status of their heads. A thread that times out is left out.
    pub fn reports(&self) -> HashMap<VolumeId, HeadReport> {
        let reports = self.context.io_threads.iter().filter_map(query_reports).flatten();
        reports.map(|report| (report.volume, report)).collect()
    }

    /// Returns the number of NBD clients of the volume on this peer. `None` means that its I/O
    /// thread timed out, so there may be some.
    pub fn count_nbd_clients(&self, volume: VolumeId) -> Option<u32> {
        let Some(entry) = self.get(volume) else { return Some(0) };
        query_nbd_clients(&self.context.io_threads[entry.thread], entry.key)
    }

    fn broadcast_state(&self, volume: VolumeId) {
        if let Some(entry) = self.get(volume).filter(|entry| !entry.is_job) {
            let (volume, state) = (entry.name.clone(), entry.state.serve_state());
            self.context.broadcast(&ControlEvent::HeadChanged { volume, state });
        }
    }

    fn send(&self, volume: VolumeId, event: HeadEvent) {
        if let Some(entry) = self.get(volume)
            && let Some(key) = entry.head_key()
        {
            self.context.io_threads[entry.thread].send(IoMessage::Head { key, event });
        }
    }

    fn select(&self, matches: impl Fn(&HeadEntry) -> bool) -> Vec<VolumeId> {
        self.iter().filter(|(_, entry)| matches(entry)).map(|(volume, _)| volume).collect()
    }
}

/// Returns `None` if the thread times out.
fn query_reports(thread: &Sender<IoMessage>) -> Option<Vec<HeadReport>> {
    let (reply, reports) = sync_channel(1);
    thread.send(IoMessage::Status(reply));
    reports.recv_timeout(REPORT_TIMEOUT).ok()
}

fn query_nbd_clients(thread: &Sender<IoMessage>, head: HeadKey) -> Option<u32> {
    let reports = query_reports(thread)?;
    let report = reports.iter().find(|report| report.key == head);
    Some(report.map_or(0, |report| report.nbd_clients))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ring::mailbox;

    #[test]
    fn an_unresponsive_thread_may_have_clients() {
        let (thread, mut inbox) = mailbox().unwrap();
        assert_eq!(query_nbd_clients(&thread, 7), None);
        let idle = std::thread::spawn(move || {
            let mut messages = Vec::new();
            while messages.len() < 2 {
                messages.extend(inbox.take());
                std::thread::yield_now();
            }
            let Some(IoMessage::Status(reply)) = messages.pop() else { panic!("not a query") };
            reply.send(Vec::new()).unwrap();
        });
        assert_eq!(query_nbd_clients(&thread, 7), Some(0), "the thread has no such head");
        idle.join().unwrap();
    }
}
