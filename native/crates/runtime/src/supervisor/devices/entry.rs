//! The state of one volume's device on this peer. Everything here is plain data and decisions on
//! it; [`super::Devices`] performs the transitions.

use std::path::{Path, PathBuf};
use std::sync::Weak;

use shoal_control::reply::ServeState;
use shoal_control::{ControlError, Responder, reply};
use shoal_meta::state::Via;
use shoal_ublk::DeviceRecord;

use super::detach::Detach;
use super::grow::Growth;
use crate::devices::nbd::{self, NbdDevice};
use crate::devices::ublk::{Removal, Server};
use crate::devices::{DeviceError, DeviceRequest, TakeDownError, ublk, ublk_path};
use crate::threads::io::volumes::HeadKey;

/// How long the kernel may take to release a ublk device from a dead server before the device counts as stuck.
/// The release takes up to 32 seconds for a device that still has the default request timeout.
const STUCK_AFTER_MS: u64 = 60_000;

pub struct DeviceEntry {
    /// The properties that the attachment asks for.
    pub spec: DeviceRequest,
    pub via: Via,
    /// The device in the kernel. It is `None` until the kernel has created it.
    pub kernel: Option<KernelDevice>,
    pub phase: Phase,
    /// Whether this process or an earlier one has started the device.
    pub was_started: bool,
    /// Another attachment took over, so the device fails I/O with EIO until it is detached.
    pub is_fenced: bool,
    /// Whether an I/O thread of this process has fetched the queues of the ublk device.
    pub server: Server,
    /// Since when the recovery has been waiting for the kernel to release the ublk device, in milliseconds.
    pub unreleased_since_ms: Option<u64>,
    /// Whether the kernel has taken longer than [`STUCK_AFTER_MS`] to release the ublk device from
    /// its previous server.
    pub is_stuck: bool,
    pub growth: Growth,
    /// The forced detaches that wait for the end of a running step.
    pub queued_detaches: Vec<Detach>,
    /// The attach requests that wait for the device, with their deadlines in milliseconds.
    pub waiters: Vec<(u64, Responder<reply::AttachedDevice>)>,
}

/// A device that exists in the kernel.
#[derive(Clone)]
pub enum KernelDevice {
    Ublk(DeviceRecord),
    /// A device of the kernel's nbd driver. `connection` is `None` for a device of an earlier
    /// process.
    Nbd {
        device: NbdDevice,
        connection: Option<KernelConnection>,
    },
}

impl KernelDevice {
    pub fn path(&self) -> PathBuf {
        match self {
            Self::Ublk(record) => ublk_path(record.device),
            Self::Nbd { device, .. } => device.path(),
        }
    }

    /// Sets the capacity of a started device. The call blocks the thread.
    pub fn grow(&self, size_bytes: u64) -> Result<(), DeviceError> {
        match self {
            Self::Ublk(record) => ublk::grow(record.device, size_bytes),
            Self::Nbd { device, .. } => nbd::grow(device, size_bytes),
        }
    }

    /// Removes the device from the kernel and its record from `dir`. Blocks.
    pub fn take_down(
        &self,
        dir: &Path,
        force: bool,
        server: Server,
    ) -> Result<Removal, TakeDownError> {
        match self {
            Self::Ublk(record) => ublk::take_down(dir, record.device, force, server),
            Self::Nbd { device, .. } => {
                nbd::take_down(dir, device, force).map(|()| Removal::Removed)
            }
        }
    }
}

/// The connection between the kernel's NBD client and a head.
#[derive(Clone)]
pub struct KernelConnection {
    pub head: HeadKey,
    /// The I/O thread holds the strong reference for as long as the connection is open.
    pub alive: Weak<()>,
}

impl KernelConnection {
    /// Returns whether the connection is open and leads to `head`.
    pub fn serves(&self, head: HeadKey) -> bool {
        self.head == head && self.alive.strong_count() > 0
    }
}

pub enum Phase {
    /// An earlier data process has left this device, and this one is checking whether its
    /// attachment still exists.
    Verifying,
    /// The verification failed and will be repeated.
    Unverified {
        retry_at_ms: u64,
    },
    /// The device waits for its head.
    Waiting,
    /// A bring-up step is running in the kernel or on the I/O thread.
    Starting,
    Active,
    Failed {
        retry_at_ms: u64,
        reason: String,
    },
    /// The device is being detached. If `was_active` is set, the device returns to `Active` when
    /// the detach fails.
    Detaching {
        was_active: bool,
    },
}

impl DeviceEntry {
    pub fn new(spec: DeviceRequest, via: Via) -> Self {
        Self {
            spec,
            via,
            kernel: None,
            phase: Phase::Waiting,
            was_started: false,
            is_fenced: false,
            server: Server::Absent,
            unreleased_since_ms: None,
            is_stuck: false,
            growth: Growth::default(),
            queued_detaches: Vec::new(),
            waiters: Vec::new(),
        }
    }

    /// Creates the entry for a device of an earlier process.
    pub fn leftover(kernel: KernelDevice) -> Self {
        let (via, spec, is_fenced) = match &kernel {
            KernelDevice::Ublk(record) => (Via::Ublk, ublk_spec(record), record.fenced),
            KernelDevice::Nbd { device, .. } => {
                (Via::Nbd, nbd_spec(device), device.is_force_detached)
            }
        };
        let kernel = Some(kernel);
        let phase = Phase::Verifying;
        Self { kernel, phase, was_started: true, is_fenced, ..Self::new(spec, via) }
    }

    pub fn answer_waiters(&mut self, reply: &Result<reply::AttachedDevice, ControlError>) {
        for (_, responder) in std::mem::take(&mut self.waiters) {
            responder.answer(reply.clone());
        }
    }

    /// Records that the kernel still has not released the ublk device from its previous server.
    pub fn note_unreleased(&mut self, now_ms: u64) {
        let since_ms = *self.unreleased_since_ms.get_or_insert(now_ms);
        self.is_stuck = now_ms >= since_ms + STUCK_AFTER_MS;
    }

    /// Records that the device no longer waits for that release.
    pub fn clear_unreleased(&mut self) {
        self.unreleased_since_ms = None;
        self.is_stuck = false;
    }

    /// Describes the step that a worker thread is performing on the device, if there is one.
    pub fn running_step(&self) -> Option<&'static str> {
        match self.phase {
            Phase::Detaching { .. } => Some("detached"),
            Phase::Starting => Some("brought up"),
            _ if self.growth.is_running => Some("resized"),
            _ => None,
        }
    }

    /// Returns whether a failed bring-up ends the attachment.
    ///
    /// After a request has failed, the device must not appear later on its own. But a device that
    /// was started before may be mounted, so it always keeps retrying.
    pub fn detaches_on_failure(&self, has_waiters: bool) -> bool {
        has_waiters && !self.was_started
    }

    /// Returns the record to write before a forced detach fails the device's I/O. If this process
    /// exits before the device is gone, the record keeps the next process from resuming it. `None`
    /// means that the device has no record or was not serving.
    pub fn forced_detach_record(&self) -> Option<DeviceRecord> {
        match (&self.phase, &self.kernel) {
            (Phase::Detaching { was_active: true }, Some(KernelDevice::Ublk(record))) => {
                Some(DeviceRecord { fenced: true, ..record.clone() })
            }
            _ => None,
        }
    }

    /// Leaves `Detaching` after the kernel device could not be removed. If the attempt has stopped
    /// the device's I/O, the device counts as fenced rather than active.
    pub fn abort_detach(&mut self, io_has_stopped: bool) {
        let was_active = matches!(self.phase, Phase::Detaching { was_active: true });
        self.is_fenced |= io_has_stopped && was_active;
        self.phase = if was_active { Phase::Active } else { Phase::Waiting };
    }

    /// Returns whether the device may be connected to a head of `generation`. The kernel resends
    /// its queued requests on a new connection, and they must not reach a later attachment.
    pub fn may_connect_to(&self, generation: u64) -> bool {
        !self.is_fenced && self.spec.generation == generation
    }

    pub fn path(&self) -> Option<PathBuf> {
        self.kernel.as_ref().map(KernelDevice::path)
    }

    /// Returns whether the path may lead to another device by now. The kernel reuses the index of
    /// a fenced NBD device.
    pub fn has_lost_path(&self) -> bool {
        self.is_fenced && self.via == Via::Nbd
    }

    /// Returns the state for `device.list`. `head` is the state of its head.
    pub fn serve_state(&self, head: Option<ServeState>) -> ServeState {
        match &self.phase {
            _ if self.is_fenced => ServeState::Fenced,
            _ if self.is_stuck => ServeState::Stuck,
            Phase::Verifying | Phase::Unverified { .. } => ServeState::Recovering,
            Phase::Waiting | Phase::Starting if self.was_started => ServeState::Recovering,
            Phase::Waiting | Phase::Starting => ServeState::Starting,
            Phase::Active => head.unwrap_or(ServeState::Waiting),
            Phase::Failed { .. } => ServeState::Failed,
            Phase::Detaching { .. } => ServeState::Detaching,
        }
    }

    /// Returns why the bring-up has failed, or what it waits for.
    pub fn reason(&self) -> Option<&str> {
        match &self.phase {
            Phase::Failed { reason, .. } => Some(reason),
            _ if self.unreleased_since_ms.is_some() => {
                Some("the kernel has not released the device from an earlier data process")
            }
            _ => None,
        }
    }
}

fn ublk_spec(record: &DeviceRecord) -> DeviceRequest {
    DeviceRequest {
        volume: record.volume,
        name: record.name.clone(),
        incarnation: record.incarnation,
        generation: record.generation,
        size_bytes: record.size_bytes,
        logical_block_bytes: record.logical_block_bytes,
        read_only: record.read_only,
        queues: record.queues,
        layout: None,
    }
}

/// Describes an nbd device that an earlier process has left. Its size and block size are filled in
/// from the cluster state before it resumes.
fn nbd_spec(device: &NbdDevice) -> DeviceRequest {
    DeviceRequest {
        volume: device.volume,
        name: device.name.clone(),
        incarnation: device.incarnation,
        generation: device.generation,
        size_bytes: 0,
        logical_block_bytes: 0,
        read_only: false,
        queues: 1,
        layout: None,
    }
}

#[cfg(test)]
mod tests {
    use shoal_types::VolumeId;

    use super::*;
    use crate::devices::fixture::{self, record};

    fn spec() -> DeviceRequest {
        let volume = VolumeId(1);
        let name = "db".to_owned();
        DeviceRequest {
            volume,
            name,
            incarnation: 1,
            generation: 5,
            size_bytes: 1 << 20,
            logical_block_bytes: 4096,
            read_only: false,
            queues: 1,
            layout: None,
        }
    }

    fn nbd() -> KernelDevice {
        KernelDevice::Nbd { device: fixture::nbd(0), connection: None }
    }

    #[test]
    fn a_requested_device_that_never_started_is_detached_on_failure() {
        let entry = DeviceEntry::new(spec(), Via::Ublk);
        assert!(entry.detaches_on_failure(true));
        assert!(!entry.detaches_on_failure(false));
    }

    #[test]
    fn only_a_device_that_has_served_before_is_recovering() {
        let mut entry = DeviceEntry::new(spec(), Via::Ublk);
        entry.kernel = Some(KernelDevice::Ublk(record()));
        entry.phase = Phase::Starting;
        assert_eq!(entry.serve_state(None), ServeState::Starting);
        entry.was_started = true;
        assert_eq!(entry.serve_state(None), ServeState::Recovering);
    }

    #[test]
    fn a_device_is_stuck_after_a_minute_and_until_the_kernel_releases_it() {
        let mut entry = DeviceEntry::leftover(KernelDevice::Ublk(record()));
        entry.phase = Phase::Waiting;
        entry.note_unreleased(1_000);
        entry.note_unreleased(STUCK_AFTER_MS + 999);
        assert_eq!(entry.serve_state(None), ServeState::Recovering);
        assert!(entry.reason().unwrap().contains("not released"));
        entry.note_unreleased(STUCK_AFTER_MS + 1_000);
        assert_eq!(entry.serve_state(None), ServeState::Stuck);
        entry.clear_unreleased();
        assert_eq!((entry.serve_state(None), entry.reason()), (ServeState::Recovering, None));
    }

    #[test]
    fn a_device_that_the_kernel_began_to_stop_is_not_reported_as_active() {
        for (io_has_stopped, state) in [(false, ServeState::Active), (true, ServeState::Fenced)] {
            let mut entry = DeviceEntry::new(spec(), Via::Ublk);
            entry.phase = Phase::Detaching { was_active: true };
            entry.abort_detach(io_has_stopped);
            assert_eq!(entry.serve_state(Some(ServeState::Active)), state);
        }
    }

    #[test]
    fn a_forced_detach_marks_the_record_of_an_active_device_as_fenced() {
        let record = record();
        let mut entry = DeviceEntry::leftover(KernelDevice::Ublk(record.clone()));
        entry.phase = Phase::Detaching { was_active: false };
        assert_eq!(entry.forced_detach_record(), None, "its I/O is queued, and none has failed");
        entry.phase = Phase::Detaching { was_active: true };
        assert_eq!(entry.forced_detach_record(), Some(DeviceRecord { fenced: true, ..record }));
    }

    #[test]
    fn a_kernel_connection_serves_until_it_breaks_or_its_head_ends() {
        let alive = std::sync::Arc::new(());
        let connection = KernelConnection { head: 7, alive: std::sync::Arc::downgrade(&alive) };
        assert!(connection.serves(7) && !connection.serves(8));
        drop(alive);
        assert!(!connection.serves(7));
    }

    #[test]
    fn requests_only_reach_a_head_of_their_own_attachment() {
        let mut found = DeviceEntry::leftover(nbd());
        assert!(found.may_connect_to(5));
        assert!(!found.may_connect_to(6));
        found.is_fenced = true;
        assert!(!found.may_connect_to(5));
    }

    #[test]
    fn a_failed_attach_never_detaches_a_device_that_was_started() {
        let found = DeviceEntry::leftover(nbd());
        assert!(!found.detaches_on_failure(true), "an earlier process started it");
        let mut own = DeviceEntry::new(spec(), Via::Ublk);
        own.was_started = true;
        assert!(!own.detaches_on_failure(true));
    }
}
