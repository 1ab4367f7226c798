//! The ublk front end's records of its devices and of their unanswered requests.

use std::io;
use std::sync::Arc;

use shoal_types::VolumeId;
use shoal_ublk::{Device, Request};

use super::lanes::DeviceMemory;
use crate::threads::io::fronts::space_wait::SpaceWait;
use crate::threads::io::volumes::{Lender, PortKey};

/// An opened ublk device that an I/O thread is to serve.
pub struct NewDevice {
    pub volume: VolumeId,
    pub device: Arc<Device>,
    /// Whether the device's attachment has been taken over.
    pub fenced: bool,
    /// Whether it stalls from then on, instead of failing every request with EIO.
    pub stalls_if_fenced: bool,
    /// Called once all tags are fetched and the descriptors are mapped, so that the device can be
    /// started. It runs on the I/O thread and must not block.
    pub done: Box<dyn FnOnce(io::Result<()>) + Send>,
}

/// A device that this thread serves. Its queues refer to it by slab key.
pub struct ServedDevice {
    pub volume: VolumeId,
    /// The number in /dev/ublkbN.
    pub number: u32,
    /// The volume's port. While there is none, requests are parked.
    pub port: Option<PortKey>,
    /// Whether the device's requests wait instead of failing once it is fenced (see
    /// [`NewDevice::stalls_if_fenced`]).
    pub stalls_if_fenced: bool,
    /// Whether the device keeps all requests waiting permanently, because its attachment was taken
    /// over.
    pub is_stalled: bool,
    /// The keys of its open queues.
    pub queues: Vec<usize>,
    /// The memory that the device's requests hold while they are [`OpState::Submitted`].
    pub memory: DeviceMemory,
    pub space: SpaceWait,
}

impl ServedDevice {
    pub fn stall(&mut self) {
        self.is_stalled = true;
        self.port = None;
    }
}

/// A request from the kernel.
pub struct PendingOp {
    pub queue: usize,
    pub request: Request,
    pub state: OpState,
    /// Whether it has been [`OpState::Held`].
    pub was_held: bool,
    /// Set while it is [`OpState::Submitted`] as a loan.
    pub lender: Option<Lender>,
}

/// The progress of a [`PendingOp`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OpState {
    /// The request was submitted to this port.
    Submitted(PortKey),
    /// The request is waiting for a port.
    Parked,
    /// The request is queued until the memory budget has room for its data.
    Waiting,
    /// The write has found no space, and will be repeated.
    Held,
    /// The request was failed with EIO while this port was still processing it.
    Abandoned(PortKey),
}
