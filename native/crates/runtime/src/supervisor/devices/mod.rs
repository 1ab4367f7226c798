//! The block devices of this peer: one ublk or kernel NBD device for each attachment that is not
//! only for exports. [`Devices`] keeps them in line with the cluster state, and runs the blocking
//! calls of `crate::devices` on worker threads. Its submodules implement one phase each.
//!
//! A device that an earlier process left behind resumes only once its head is held under the same
//! attachment generation. Otherwise it is fenced, so that its old dirty pages can never overwrite
//! another peer's writes.

mod abandoned;
mod attach;
mod bring_up;
mod detach;
mod entry;
mod grow;
mod leftovers;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::io;
use std::rc::Rc;
use std::sync::Arc;

use shoal_control::reply::{ServeState, ServedDevice, StuckDevice};
use shoal_control::{
    ControlError, Empty, ErrorCode, Event as ControlEvent, Responder, params, reply,
};
use shoal_meta::local::Scope;
use shoal_meta::state::{ClusterState, Severity, Via, Volume};
use shoal_types::{PeerId, VolumeId};
use shoal_ublk::{Device, DeviceRecord};
use tracing::warn;

use abandoned::AbandonedDevices;
use detach::Detach;
use entry::{DeviceEntry, KernelConnection, KernelDevice, Phase};
use leftovers::{Leftovers, ScanState};

use super::context::ProposalResult;
use super::startup_sync::StartupSync;
use super::volumes::{HeadObserver, Heads};
use super::{Context, Event, Followup};
use crate::cleanup;
use crate::devices::nbd::NbdDevice;
use crate::devices::ublk::{Removal, Server};
use crate::devices::{DeviceError, DeviceRequest, TakeDownError, sweep, ublk, ublk_path};
use crate::os::clock;
use crate::threads::io::{IoMessage, fronts};
use crate::threads::meta::MetaError;

/// The delay before a failed bring-up or scan is repeated.
const RETRY_MS: u64 = 5_000;

/// The failure of a bring-up step. All steps are handled alike, so only its message matters.
type StepError = Box<dyn std::error::Error + Send + Sync>;

/// The results of the steps that [`Devices`] runs on other threads.
pub enum DeviceEvent {
    /// Attach: the kernel was checked for a usable driver.
    DriverChosen {
        volume: VolumeId,
        request: params::AttachParams,
        responder: Responder<reply::AttachedDevice>,
        result: Result<Via, ControlError>,
    },
    /// Attach: the attachment was committed, and all components have reconciled.
    Attached { volume: VolumeId, responder: Responder<reply::AttachedDevice> },

    /// While a device starts: the kernel has created a ublk device.
    UblkAdded { volume: VolumeId, device: Arc<Device>, record: DeviceRecord },
    /// While a device starts: the kernel has begun the recovery of an existing ublk device.
    UblkReclaimed { volume: VolumeId, device: Arc<Device> },
    /// While a device starts: the kernel has not released an existing ublk device from its previous
    /// server yet.
    UblkNotReleased { volume: VolumeId },
    /// While a device starts: the I/O thread serves the queues of the ublk device.
    UblkQueuesReady { volume: VolumeId, number: u32, is_new: bool },
    /// While a device starts: the ublk device is live.
    UblkStarted { volume: VolumeId, number: u32 },
    /// While a device starts: the kernel's NBD client is connected.
    NbdConnected { volume: VolumeId, device: NbdDevice, connection: KernelConnection },
    /// A step in the start of a device has failed.
    BringUpFailed { volume: VolumeId, error: StepError },

    /// Growth: the I/O thread accepts requests up to the new size.
    FrontGrown { volume: VolumeId, size_bytes: u64, is_responsive: bool },
    /// Growth: the attempt to change the capacity in the kernel has completed.
    Grown { volume: VolumeId, size_bytes: u64, result: Result<(), DeviceError> },

    /// Forced detach: the device record was marked as fenced.
    RecordFenced { detach: Detach, result: io::Result<()> },
    /// Forced detach: the I/O thread fails all requests of the device.
    QueuesFenced { detach: Detach },
    /// Detach: the attempt to remove the kernel device has completed.
    TakenDown { detach: Detach, result: Result<Removal, TakeDownError> },
    /// The head of a device that is being detached has been closed.
    HeadClosed { detach: Detach, generation: u64 },
    /// Detach: the proposal to end the attachment has completed.
    Detached { detach: Detach, result: ProposalResult },

    /// The removal of a device that no request waits for has completed, or has failed (`None`).
    Discarded(Option<Removal>),
    /// An attempt to remove the abandoned devices has completed, and these are gone.
    AbandonedRemoved { numbers: Vec<u32> },

    /// The scan for devices that an earlier data process has left has completed.
    Scanned(Result<Leftovers, StepError>),
    /// Leftovers: the read barrier before a device's attachment is verified has completed.
    VerifyBarrier { volume: VolumeId, result: Result<(), MetaError> },
    /// Leftovers: the proposal to forget a fenced device that no longer exists has completed.
    VanishedReported { volume: VolumeId, generation: u64, succeeded: bool },
    /// Leftovers: the proposal for a detach that happened without a daemon has completed.
    OfflineDetachReported { volume: VolumeId, generation: u64, result: ProposalResult },
}

/// Why a device is made to fail its I/O.
#[derive(Clone, Copy)]
enum FenceCause {
    Takeover,
    Shutdown,
}

impl FenceCause {
    fn reason(self) -> &'static str {
        match self {
            Self::Takeover => "another attachment took over",
            Self::Shutdown => "it is blocked, and the machine is shutting down",
        }
    }
}

/// The block devices of this peer.
pub struct Devices {
    context: Rc<Context>,
    entries: BTreeMap<VolumeId, DeviceEntry>,
    scan: ScanState,
    abandoned: AbandonedDevices,
    /// Whether the entries have been reconciled with a current cluster state.
    is_reconciled: bool,
    /// The attach requests that arrived before the first reconciliation with the cluster state,
    /// with their deadlines in milliseconds.
    early_waiters: Vec<(VolumeId, u64, Responder<reply::AttachedDevice>)>,
    /// The fenced devices that no longer exist here, by volume and generation, for which a proposal
    /// to clear the cluster's record is in flight.
    reporting_vanished: HashSet<(VolumeId, u64)>,
    is_shutting_down: bool,
}

impl HeadObserver for Devices {
    fn on_head_ready(&mut self, volume: VolumeId, heads: &mut Heads) {
        self.advance(volume, heads);
    }

    /// Fences the head's device, but not the device of a later attachment.
    fn on_head_fenced(&mut self, volume: VolumeId, generation: u64) {
        if self.entries.get(&volume).is_some_and(|entry| entry.spec.generation <= generation) {
            self.fence(volume);
        }
    }
}

impl Devices {
    pub fn new(context: Rc<Context>) -> Self {
        Self {
            context,
            entries: BTreeMap::new(),
            scan: ScanState::default(),
            abandoned: AbandonedDevices::default(),
            is_reconciled: false,
            early_waiters: Vec::new(),
            reporting_vanished: HashSet::new(),
            is_shutting_down: false,
        }
    }

    pub fn handle(
        &mut self,
        event: DeviceEvent,
        heads: &mut Heads,
        startup: &mut StartupSync,
    ) -> Followup {
        match event {
            DeviceEvent::DriverChosen { volume, request, responder, result } => match result {
                Ok(via) => self.propose_attach(volume, via, &request, responder),
                Err(error) => responder.answer(Err(error)),
            },
            DeviceEvent::Attached { volume, responder } => self.wait_for_device(volume, responder),

            DeviceEvent::UblkAdded { volume, device, record } => {
                self.set_kernel_device(volume, KernelDevice::Ublk(record));
                self.serve_ublk_queues(volume, device, true);
            }
            DeviceEvent::UblkReclaimed { volume, device } => self.on_reclaimed(volume, device),
            DeviceEvent::UblkNotReleased { volume } => self.on_not_released(volume, heads),
            DeviceEvent::UblkQueuesReady { volume, number, is_new } => {
                self.start_ublk(volume, number, is_new);
            }
            DeviceEvent::UblkStarted { volume, number } => self.on_ublk_started(volume, number),
            DeviceEvent::NbdConnected { volume, device, connection } => {
                self.on_nbd_connected(volume, device, connection);
            }
            DeviceEvent::BringUpFailed { volume, error } => {
                self.on_bring_up_failed(volume, error.to_string(), heads);
            }

            DeviceEvent::FrontGrown { volume, size_bytes, is_responsive } => {
                self.on_front_grown(volume, size_bytes, is_responsive);
            }
            DeviceEvent::Grown { volume, size_bytes, result } => {
                self.on_grown(volume, size_bytes, result);
            }

            DeviceEvent::RecordFenced { detach, result } => {
                log_record_failure(result);
                self.fence_queues(detach);
            }
            DeviceEvent::QueuesFenced { detach } => self.take_down(detach),
            DeviceEvent::TakenDown { detach, result } => self.on_taken_down(detach, result, heads),
            DeviceEvent::HeadClosed { detach, generation } => {
                self.propose_detach(detach, generation)
            }
            DeviceEvent::Detached { detach, result } => return self.on_detached(detach, result),

            DeviceEvent::Discarded(removal) => self.track_removal(removal),
            DeviceEvent::AbandonedRemoved { numbers } => self.abandoned.finish_attempt(&numbers),

            DeviceEvent::Scanned(result) => self.on_scanned(result, heads, startup),
            DeviceEvent::VerifyBarrier { volume, result } => {
                self.on_verify_barrier(volume, &result, heads);
            }
            DeviceEvent::VanishedReported { volume, generation, succeeded } => {
                self.reporting_vanished.remove(&(volume, generation));
                if !succeeded {
                    self.report_vanished(&Scope::All, heads, startup);
                }
            }
            DeviceEvent::OfflineDetachReported { volume, generation, result } => {
                return self.on_offline_detach_reported(volume, generation, &result);
            }
        }
        Followup::None
    }

    /// Creates, updates and fences devices to match the attachments. Idempotent.
    pub fn reconcile(&mut self, scope: &Scope, heads: &mut Heads, startup: &mut StartupSync) {
        let Some(me) = self.context.peer_id() else { return };
        if !self.scan.is_done {
            return;
        }
        let Some(attached) = self.context.meta.read(|s| attached_devices(s, scope, me)) else {
            return;
        };
        if self.scan.unidentified.is_empty() {
            for (spec, via) in attached.values() {
                let new = || DeviceEntry::new(spec.clone(), *via);
                self.entries.entry(spec.volume).or_insert_with(new);
            }
        }
        for volume in scope.keys_of(&self.entries) {
            self.follow_attachment(volume, attached.get(&volume).map(|(spec, _)| spec));
            self.advance(volume, heads);
        }
        self.report_vanished(scope, heads, startup);
        self.admit_early_waiters(startup);
    }

    /// Expires waiting requests and retries failed steps.
    pub fn tick(&mut self, heads: &mut Heads) {
        let now_ms = clock::now_ms();
        if self.scan.retry_at_ms.take_if(|at| *at <= now_ms).is_some() {
            self.scan_leftovers();
        }
        self.expire_early_waiters(now_ms);
        self.remove_abandoned(now_ms);
        for volume in self.volumes() {
            self.expire_waiters(volume, now_ms, heads);
            let Some(entry) = self.entries.get_mut(&volume) else { continue };
            match entry.phase {
                Phase::Failed { retry_at_ms, .. } if retry_at_ms <= now_ms => {
                    entry.phase = Phase::Waiting;
                }
                Phase::Unverified { retry_at_ms } if retry_at_ms <= now_ms => self.verify(volume),
                _ => {}
            }
            self.advance(volume, heads);
        }
    }

    /// Returns whether the volume has a device, in any phase.
    pub fn has(&self, volume: VolumeId) -> bool {
        self.entries.contains_key(&volume)
    }

    /// Stops bringing devices up. Returns the names of the volumes whose devices stay in the kernel
    /// and wait for the next process.
    pub fn begin_shutdown(&mut self) -> Vec<String> {
        self.is_shutting_down = true;
        let remaining = self.entries.values().filter(|entry| entry.kernel.is_some());
        remaining.map(|entry| entry.spec.name.clone()).collect()
    }

    /// Builds the reply to `device.list` from the status lines of the heads. A volume that is both
    /// a device and an export appears twice.
    pub fn list(&self, heads: Vec<ServedDevice>) -> Vec<ServedDevice> {
        let device = |(volume, entry): (&VolumeId, &DeviceEntry)| {
            device_line(*volume, entry, heads.iter().find(|head| head.volume_id == *volume))
        };
        let mut lines: Vec<ServedDevice> = self.entries.iter().map(device).collect();
        let has_own_line =
            |head: &ServedDevice| head.exported || !self.entries.contains_key(&head.volume_id);
        lines.extend(heads.into_iter().filter(has_own_line));
        lines
    }

    /// Builds the reply to `device.stuck`.
    pub fn list_stuck(&self) -> Vec<StuckDevice> {
        let attached = self.entries.values().filter(|entry| entry.is_stuck).filter_map(|entry| {
            Some(StuckDevice { path: entry.path()?, volume: Some(entry.spec.name.clone()) })
        });
        let abandoned = self.abandoned.numbers().map(ublk_path);
        attached.chain(abandoned.map(|path| StuckDevice { path, volume: None })).collect()
    }

    /// Handles `device.fail`: fences the device without ending its attachment. The next boot creates it again.
    ///
    /// # Errors
    /// `not_found` if the volume has no device on this peer.
    pub fn fail_io(&mut self, volume: VolumeId, heads: &mut Heads) -> Result<Empty, ControlError> {
        let missing = || ControlError::not_found("the volume has no device on this peer");
        let entry = self.entries.get_mut(&volume).ok_or_else(missing)?;
        if entry.kernel.is_none() {
            return Err(missing());
        }
        // A fenced device never writes, so its attachment need not be verified, which would take a quorum.
        if matches!(entry.phase, Phase::Verifying | Phase::Unverified { .. }) {
            entry.phase = Phase::Waiting;
        }
        self.fence_because(volume, FenceCause::Shutdown);
        self.advance(volume, heads);
        Ok(Empty {})
    }

    fn volumes(&self) -> Vec<VolumeId> {
        self.entries.keys().copied().collect()
    }

    fn set_kernel_device(&mut self, volume: VolumeId, device: KernelDevice) {
        if let Some(entry) = self.entries.get_mut(&volume) {
            entry.kernel = Some(device);
        }
    }

    /// Updates the device from its attachment, or fences it if that attachment has ended.
    fn follow_attachment(&mut self, volume: VolumeId, attached: Option<&DeviceRequest>) {
        let Some(entry) = self.entries.get(&volume) else { return };
        if matches!(
            entry.phase,
            Phase::Verifying | Phase::Unverified { .. } | Phase::Detaching { .. }
        ) {
            return;
        }
        match attached {
            Some(spec) if is_same_attachment(&entry.spec, spec) => self.update_spec(spec.clone()),
            _ => self.fence(volume),
        }
    }

    fn update_spec(&mut self, spec: DeviceRequest) {
        let volume = spec.volume;
        let Some(entry) = self.entries.get_mut(&volume) else { return };
        let is_renamed = entry.spec.name != spec.name;
        entry.spec = spec;
        if is_renamed {
            self.rewrite_record(volume);
        }
    }

    /// Returns whether the device stalls after a takeover. The kernel's NBD client cannot do that.
    fn stalls_if_fenced(&self, volume: VolumeId) -> bool {
        self.entries.get(&volume).is_some_and(|entry| entry.via == Via::Ublk)
            && self.context.meta.read(|state| state.is_served_to_clients(volume)) == Some(true)
    }

    fn fence(&mut self, volume: VolumeId) {
        self.fence_because(volume, FenceCause::Takeover);
    }

    /// Makes the device fail all I/O with EIO until it is detached, also under a later process.
    fn fence_because(&mut self, volume: VolumeId, cause: FenceCause) {
        let Some(entry) = self.entries.get_mut(&volume) else { return };
        if entry.is_fenced {
            return;
        }
        entry.is_fenced = true;
        let name = entry.spec.name.clone();
        warn!(volume = %name, "device fenced: {}", cause.reason());
        if entry.kernel.is_none() && !matches!(entry.phase, Phase::Starting) {
            return self.remove(volume, cause.reason());
        }
        if self.stalls_if_fenced(volume) {
            self.send_to_io_thread(volume, IoMessage::Front(fronts::ublk::stall(volume)));
            return self.rewrite_record(volume);
        }
        self.send_to_io_thread(volume, IoMessage::FenceDevice { volume, done: Box::new(|| {}) });
        self.rewrite_record(volume);
        self.disconnect_fenced_nbd(volume);
        let end = match cause {
            FenceCause::Takeover => format!("you run: shoal detach {name}"),
            FenceCause::Shutdown => "the next boot, because it blocked the shutdown".to_owned(),
        };
        let message = format!("the device of {name} fails I/O with EIO until {end}");
        let subject = format!("volume {}", volume.0);
        self.context.record_event(Severity::Warn, "device_fenced", message, subject);
    }

    /// Removes the entry of a device that does not exist in the kernel, and fails its waiters.
    fn remove(&mut self, volume: VolumeId, reason: &str) {
        let Some(mut entry) = self.entries.remove(&volume) else { return };
        entry.answer_waiters(&Err(ControlError::new(ErrorCode::Conflict, reason)));
        entry.queued_detaches.into_iter().for_each(Detach::succeed);
        let event =
            ControlEvent::HeadChanged { volume: entry.spec.name.clone(), state: ServeState::Gone };
        self.context.broadcast(&event);
    }

    /// Writes the entry's name and fenced flag to the record file of its ublk device.
    fn rewrite_record(&mut self, volume: VolumeId) {
        let Some(entry) = self.entries.get_mut(&volume) else { return };
        let Some(KernelDevice::Ublk(record)) = &mut entry.kernel else { return };
        record.fenced = entry.is_fenced;
        record.name.clone_from(&entry.spec.name);
        let dir = self.context.config.device_dir.clone();
        let record = record.clone();
        self.spawn_worker(move || {
            log_record_failure(ublk::rewrite(&dir, &record));
            Followup::None
        });
    }

    /// Removes a kernel device by force in the background. `why` describes it for the log.
    fn discard(&self, device: KernelDevice, server: Server, why: &'static str) {
        let dir = self.context.config.device_dir.clone();
        self.spawn_worker(move || {
            let result = device.take_down(&dir, true, server);
            if let Err(error) = &result {
                warn!(path = %device.path().display(), why, ?error, "failed to remove a device");
            }
            DeviceEvent::Discarded(result.ok())
        });
    }

    fn track_removal(&mut self, removal: Option<Removal>) {
        if let Some(Removal::Abandoned(number)) = removal {
            warn!(device = number, "abandoned a ublk device that the kernel does not release");
            self.abandoned.add(number);
        }
    }

    /// Removes the abandoned devices that the kernel has released in the meantime.
    fn remove_abandoned(&mut self, now_ms: u64) {
        let Some(mut numbers) = self.abandoned.start_attempt(now_ms) else { return };
        let dir = self.context.config.device_dir.clone();
        self.spawn_worker(move || {
            numbers.retain(|number| sweep::try_to_remove(&dir, *number));
            DeviceEvent::AbandonedRemoved { numbers }
        });
    }

    /// Runs blocking calls on a new thread, and passes their result to the supervisor.
    fn spawn_worker<E: Into<Event>>(&self, work: impl FnOnce() -> E + Send + 'static) {
        self.context.spawn("device", move || {
            cleanup::wait_for_this_thread(cleanup::Wait::Briefly);
            work()
        });
    }

    fn send_to_io_thread(&self, volume: VolumeId, message: IoMessage) {
        self.context.io_threads[self.context.io_thread_of(volume)].send(message);
    }
}

fn log_record_failure(result: io::Result<()>) {
    if let Err(error) = result {
        warn!(%error, "failed to write a device record");
    }
}

fn is_same_attachment(ours: &DeviceRequest, theirs: &DeviceRequest) -> bool {
    (ours.generation, ours.incarnation) == (theirs.generation, theirs.incarnation)
}

/// Returns the devices that peer `me` should have.
fn attached_devices(
    state: &ClusterState,
    scope: &Scope,
    me: PeerId,
) -> HashMap<VolumeId, (DeviceRequest, Via)> {
    let incarnation = u64::from(state.incarnation());
    let volumes = scope.busy(state).into_iter();
    let device = |volume: &Volume| {
        let (spec, via) = device_of(volume, me, incarnation)?;
        let layout = state.policies().get(&volume.policy).and_then(|policy| policy.layout());
        Some((volume.id, (DeviceRequest { layout, ..spec }, via)))
    };
    volumes.filter_map(device).collect()
}

/// Returns the device that a volume should have on this peer, if any. The generation alone does not
/// show that a device is attached, because the volume's exports keep the generation after the
/// device has been detached.
fn device_of(volume: &Volume, me: PeerId, incarnation: u64) -> Option<(DeviceRequest, Via)> {
    let attachment = volume.attachment_of(me).filter(|a| a.via != Via::Export)?;
    let spec = DeviceRequest {
        volume: volume.id,
        name: volume.name.clone(),
        incarnation,
        generation: attachment.generation,
        size_bytes: volume.size_bytes,
        logical_block_bytes: volume.block_size,
        read_only: attachment.read_only,
        queues: attachment.queues,
        layout: None,
    };
    volume.is_active().then_some((spec, attachment.via))
}

/// Describes a device for the list of devices. `head` is the status line of the device's head,
/// whose counters the device shares.
fn device_line(volume: VolumeId, entry: &DeviceEntry, head: Option<&ServedDevice>) -> ServedDevice {
    ServedDevice {
        volume_id: volume,
        volume: entry.spec.name.clone(),
        path: entry.path(),
        kind: entry.via,
        exported: head.is_some_and(|head| head.exported),
        state: entry.serve_state(head.map(|head| head.state)),
        reason: entry.reason().map(str::to_owned).or_else(|| head?.reason.clone()),
        head_epoch: head.and_then(|head| head.head_epoch),
        generation: entry.spec.generation,
        clients: head.map_or(0, |head| head.clients),
        read_only: Some(entry.spec.read_only),
        size_bytes: entry.growth.size_bytes,
        resize_error: entry.growth.error().map(str::to_owned),
        held: head.and_then(|head| head.held.clone()),
        head: head.map(|head| head.head).unwrap_or_default(),
    }
}

#[cfg(test)]
mod tests {
    use shoal_meta::state::{Attachment, Head, VolumeState};
    use shoal_types::{LayerId, LineageId, PolicyId};

    use super::*;

    /// Returns a volume that peer 1 has attached under generation 5.
    fn volume(via: Via) -> Volume {
        let peer = PeerId(1);
        let generation = 5;
        Volume {
            conversion: None,
            encryption: Default::default(),
            rekey: None,
            weight: None,
            is_thick: false,
            plan: None,
            id: VolumeId(1),
            name: "db".into(),
            size_bytes: 1 << 20,
            block_size: 4096,
            policy: PolicyId(1),
            lineage: LineageId(1),
            tree: shoal_meta::state::LayerTree::new(LayerId(1)),
            parent: None,
            reader: None,
            job: None,
            sweeps: Default::default(),
            schedules: vec![],
            state: VolumeState::Active,
            created_ms: 1,
            head: Head::default(),
            generation,
            shared: false,
            attachments: vec![Attachment::new(peer, generation, via)],
            forwarders: vec![],
            limits: Default::default(),
            is_compressed: false,
            pack_requests: 0,
            protected: false,
            recycled: None,
            keeps_snapshots: false,
            expiry: None,
            fill: None,
            is_cached: false,
            is_handing_over: false,
            fencing: vec![],
            fenced: vec![],
            labels: [].into(),
        }
    }

    #[test]
    fn only_the_attaching_peer_has_a_device_and_exports_have_none() {
        let generation = |via, peer| {
            device_of(&volume(via), PeerId(peer), 1).map(|(wanted, _)| wanted.generation)
        };
        assert_eq!(generation(Via::Ublk, 1), Some(5));
        assert_eq!(generation(Via::Ublk, 2), None);
        assert_eq!(generation(Via::Export, 1), None, "its device was detached");
    }
}
