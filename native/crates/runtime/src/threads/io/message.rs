//! The messages that an I/O thread receives from other threads, and the reports and notices that it
//! sends to the supervisor.

use std::os::fd::OwnedFd;
use std::os::unix::net::UnixListener;
use std::sync::Arc;
use std::sync::mpsc::SyncSender;

use shoal_engine::head::{HeadCommand, HeadConfig, HeadEvent, HeadStatus};
use shoal_nbd::{Connection, Request};
use shoal_types::VolumeId;

use super::HeadKey;
use super::load_front::LoadRequest;
use super::nbd_front::ClientToken;
use super::shared::SharedMessage;
use super::ublk_front::NewDevice;
use crate::metrics::VolumeMetrics;
use crate::net::LinkMessage;

/// A request or event for an I/O thread.
pub enum IoMessage {
    /// Creates a head. It queues client requests until it is granted an epoch.
    AddHead(Box<NewHead>),
    /// Passes an event to one head.
    Head { key: HeadKey, event: HeadEvent },
    /// Passes a message to the shared volume `key`. Other messages treat that key like a head's.
    Shared { key: HeadKey, message: SharedMessage },
    /// Updates the session lease of every head on this thread.
    Lease { valid_until_us: u64 },
    /// Updates the name of a head's volume.
    Rename { key: HeadKey, name: String },
    /// Removes a head. Its clients are disconnected, and may resend their unanswered requests.
    RemoveHead { key: HeadKey },
    /// Permanently disconnects a volume's NBD clients. Their further requests fail.
    CloseClients { key: HeadKey },
    /// Like `CloseClients`, but keeps the kernel's client, since a device needs no export.
    EndExport { key: HeadKey },
    /// Starts accepting NBD clients on this thread.
    Listen(UnixListener),
    /// Takes over a client that negotiated elsewhere and whose head is on this thread.
    AdoptNbd(Box<MovedClient>),
    /// A message for the thread's links to stores.
    Link(LinkMessage),
    /// Starts serving a ublk device.
    AddDevice(Box<NewDevice>),
    /// Makes the volume's ublk device fail all requests with EIO, and then calls `done`.
    FenceDevice { volume: VolumeId, done: Box<dyn FnOnce() + Send> },
    /// Lets the device of head `key` accept requests up to `size_bytes`. Then calls `done` with
    /// whether the head currently completes its requests without delay.
    GrowDevice { key: HeadKey, size_bytes: u64, done: Box<dyn FnOnce(bool) + Send> },
    /// Runs a benchmark load on a head of this thread.
    Load(Box<LoadRequest>),
    /// Requests the status of every head on this thread.
    Status(SyncSender<Vec<HeadReport>>),
    /// Closes all connections and ends the thread.
    Stop,
}

/// The parameters of [`IoMessage::AddHead`].
pub struct NewHead {
    pub key: HeadKey,
    pub volume: VolumeId,
    pub name: String,
    pub config: HeadConfig,
    pub metrics: Arc<VolumeMetrics>,
}

/// An NBD client that has finished negotiation, on its way to its head's thread.
pub struct MovedClient {
    pub head: HeadKey,
    pub socket: OwnedFd,
    pub connection: Connection,
    /// Requests that were parsed together with the end of the negotiation.
    pub requests: Vec<Request>,
    /// Whether this is the kernel's nbd client. It never gets a shutdown error; it is reconnected.
    pub is_kernel: bool,
    /// Dropped with the connection, so that the token's creator can count or watch its clients.
    pub token: Option<ClientToken>,
}

/// The status of one head.
#[derive(Clone, Copy, Debug)]
pub struct HeadReport {
    pub key: HeadKey,
    pub volume: VolumeId,
    pub status: HeadStatus,
    pub nbd_clients: u32,
}

/// A head's command that needs the cluster (`ReportUnreachable`, `RefreshView`, `BadBlock`,
/// `Report`, `Active`, `Released` or `Fenced`), forwarded to the supervisor.
#[derive(Debug)]
pub struct HeadNotice {
    pub key: HeadKey,
    pub volume: VolumeId,
    pub command: HeadCommand,
}
