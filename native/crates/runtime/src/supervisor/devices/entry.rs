//! One volume's device on this peer, as the supervisor knows it.

use std::path::{Path, PathBuf};
use std::sync::Weak;

use shoal_meta::state::Via;
use shoal_ublk::DeviceRecord;

use crate::control::Responder;
use crate::devices::nbd::{self, NbdDevice};
use crate::devices::{DeviceRequest, TakeDownError, ublk, ublk_path};
use crate::threads::io::HeadKey;

pub struct DeviceEntry {
    pub wanted: DeviceRequest,
    pub via: Via,
    /// What the kernel has; none: not made yet.
    pub at: Option<At>,
    pub phase: Phase,
    /// It was started, here or by an earlier process.
    pub is_up: bool,
    /// Another attachment took over: it answers EIO until it is detached.
    pub fenced: bool,
    /// Who asked for it, and until when he waits.
    pub waiting: Vec<(u64, Responder)>,
}

#[derive(Clone)]
pub enum At {
    Ublk(DeviceRecord),
    /// `connection`: none: of an earlier process.
    Nbd {
        device: NbdDevice,
        connection: Option<Connected>,
    },
}

impl At {
    pub fn path(&self) -> PathBuf {
        match self {
            Self::Ublk(record) => ublk_path(record.device),
            Self::Nbd { device, .. } => device.path(),
        }
    }

    /// Blocks. `dir`: of the device files.
    pub fn take_down(&self, dir: &Path, force: bool) -> Result<(), TakeDownError> {
        match self {
            Self::Ublk(record) => ublk::take_down(dir, record.device, force),
            Self::Nbd { device, .. } => nbd::take_down(dir, device, force),
        }
    }
}

/// The kernel's client as an I/O thread has it.
#[derive(Clone)]
pub struct Connected {
    pub head: HeadKey,
    /// Its seat: gone with the connection.
    pub seat: Weak<()>,
}

impl Connected {
    /// The connection ends with the head it was made for, and it may break.
    pub fn serves(&self, head: HeadKey) -> bool {
        self.head == head && self.seat.strong_count() > 0
    }
}

pub enum Phase {
    /// Of an earlier process: whether it is still attached is being asked.
    Checking,
    /// Asked for again at that time.
    Unchecked {
        retry_at_ms: u64,
    },
    /// For its head.
    Waiting,
    /// The kernel or the I/O thread is at work.
    Busy,
    Active,
    Failed {
        retry_at_ms: u64,
        why: String,
    },
    /// `was_active`: it goes on so when it cannot be taken down.
    Leaving {
        was_active: bool,
    },
}

impl DeviceEntry {
    pub fn new(wanted: DeviceRequest, via: Via) -> Self {
        let (phase, waiting) = (Phase::Waiting, Vec::new());
        Self { wanted, via, at: None, phase, is_up: false, fenced: false, waiting }
    }

    /// A device of an earlier process.
    pub fn found(at: At) -> Self {
        let (via, wanted, fenced) = match &at {
            At::Ublk(record) => (Via::Ublk, wanted_of(record), record.fenced),
            At::Nbd { device, .. } => (Via::Nbd, wanted_nbd(device), device.is_force_detached),
        };
        let (phase, waiting) = (Phase::Checking, Vec::new());
        Self { wanted, via, at: Some(at), phase, is_up: true, fenced, waiting }
    }

    /// Whoever asked for it is told that it does not come up, and then nothing is to appear by
    /// itself. BUT ONE THAT WAS UP MAY BE MOUNTED: IT KEEPS WAITING, whoever asks for it again.
    pub fn ends_if_it_fails(&self, is_asked_for: bool) -> bool {
        is_asked_for && !self.is_up
    }

    /// What its file says before its users get errors: WHOEVER SERVES IT NEXT MUST NOT GO ON WITH THEM,
    /// also if this process ends before the device does. None: no file, or nobody is served.
    pub fn record_of_cut(&self) -> Option<DeviceRecord> {
        match (&self.phase, &self.at) {
            (Phase::Leaving { was_active: true }, Some(At::Ublk(record))) => {
                Some(DeviceRecord { fenced: true, ..record.clone() })
            }
            _ => None,
        }
    }

    /// It could not be taken down. `is_force_detached`: but nobody is served any more, and nobody is told that
    /// it goes on.
    pub fn stays(&mut self, is_force_detached: bool) {
        let was_active = matches!(self.phase, Phase::Leaving { was_active: true });
        self.fenced |= is_force_detached && was_active;
        self.phase = if was_active { Phase::Active } else { Phase::Waiting };
    }

    /// The kernel sends what it holds again to whoever it is connected to: A HEAD OF A LATER
    /// ATTACHMENT MUST NOT GET THAT. `generation`: of the head.
    pub fn may_connect_to(&self, generation: u64) -> bool {
        !self.fenced && self.wanted.generation == generation
    }

    pub fn path(&self) -> Option<PathBuf> {
        self.at.as_ref().map(At::path)
    }

    /// THE KERNEL GIVES THE INDEX of a fenced nbd device to the next one: its path may lead to that.
    pub fn has_lost_path(&self) -> bool {
        self.fenced && self.via == Via::Nbd
    }

    pub fn kind(&self) -> &'static str {
        match self.via {
            Via::Nbd => "nbd",
            _ => "ublk",
        }
    }

    /// `head`: the name of its head's state.
    pub fn state_name<'a>(&self, head: Option<&'a str>) -> &'a str {
        match &self.phase {
            _ if self.fenced => "fenced",
            Phase::Checking | Phase::Unchecked { .. } => "recovering",
            Phase::Waiting | Phase::Busy if self.at.is_some() => "recovering",
            Phase::Waiting | Phase::Busy => "starting",
            Phase::Active => head.unwrap_or("waiting"),
            Phase::Failed { .. } => "failed",
            Phase::Leaving { .. } => "detaching",
        }
    }

    pub fn reason(&self) -> Option<&str> {
        match &self.phase {
            Phase::Failed { why, .. } => Some(why),
            _ => None,
        }
    }
}

fn wanted_of(record: &DeviceRecord) -> DeviceRequest {
    DeviceRequest {
        volume: record.volume,
        name: record.name.clone(),
        incarnation: record.incarnation,
        generation: record.generation,
        size_bytes: record.size_bytes,
        logical_block_bytes: record.logical_block_bytes,
        read_only: record.read_only,
        queues: record.queues,
    }
}

/// Size and block size come from the cluster when the device is served again.
fn wanted_nbd(device: &NbdDevice) -> DeviceRequest {
    DeviceRequest {
        volume: device.volume,
        name: device.name.clone(),
        incarnation: device.incarnation,
        generation: device.generation,
        size_bytes: 0,
        logical_block_bytes: 0,
        read_only: false,
        queues: 1,
    }
}

#[cfg(test)]
mod tests {
    use shoal_types::VolumeId;

    use super::*;
    use crate::devices::fixture::{self, record};

    fn wanted() -> DeviceRequest {
        let (volume, name) = (VolumeId(1), "db".to_owned());
        DeviceRequest {
            volume,
            name,
            incarnation: 1,
            generation: 5,
            size_bytes: 1 << 20,
            logical_block_bytes: 4096,
            read_only: false,
            queues: 1,
        }
    }

    fn nbd() -> At {
        At::Nbd { device: fixture::nbd(0), connection: None }
    }

    #[test]
    fn an_attachment_ends_with_a_device_that_was_asked_for_and_never_came_up() {
        let entry = DeviceEntry::new(wanted(), Via::Ublk);
        assert!(entry.ends_if_it_fails(true));
        assert!(!entry.ends_if_it_fails(false));
    }

    #[test]
    fn a_device_that_the_kernel_began_to_stop_is_not_said_to_serve() {
        for (is_force_detached, state) in [(false, "active"), (true, "fenced")] {
            let mut entry = DeviceEntry::new(wanted(), Via::Ublk);
            entry.phase = Phase::Leaving { was_active: true };
            entry.stays(is_force_detached);
            assert_eq!(entry.state_name(Some("active")), state);
        }
    }

    #[test]
    fn the_file_of_a_device_that_is_cut_off_says_so_if_it_served() {
        let record = record();
        let mut entry = DeviceEntry::found(At::Ublk(record.clone()));
        entry.phase = Phase::Leaving { was_active: false };
        assert_eq!(entry.record_of_cut(), None, "its I/O waits, and none has failed");
        entry.phase = Phase::Leaving { was_active: true };
        assert_eq!(entry.record_of_cut(), Some(DeviceRecord { fenced: true, ..record }));
    }

    #[test]
    fn a_connection_of_the_kernel_serves_until_it_breaks_or_its_head_ends() {
        let seat = std::sync::Arc::new(());
        let connected = Connected { head: 7, seat: std::sync::Arc::downgrade(&seat) };
        assert!(connected.serves(7) && !connected.serves(8));
        drop(seat);
        assert!(!connected.serves(7));
    }

    #[test]
    fn requests_of_an_attachment_get_to_its_own_head_only() {
        let mut found = DeviceEntry::found(nbd());
        assert!(found.may_connect_to(5));
        assert!(!found.may_connect_to(6));
        found.fenced = true;
        assert!(!found.may_connect_to(5));
    }

    #[test]
    fn a_device_that_was_up_is_never_taken_away_because_somebody_asked_for_it_again() {
        let found = DeviceEntry::found(nbd());
        assert!(!found.ends_if_it_fails(true), "an earlier process had it up");
        let mut own = DeviceEntry::new(wanted(), Via::Ublk);
        own.is_up = true;
        assert!(!own.ends_if_it_fails(true));
    }
}
