//! The messages that an I/O thread receives from other threads, and the reports that it sends to the
//! supervisor.

use std::sync::mpsc::SyncSender;

use shoal_engine::client::ClientReply;
use shoal_engine::head::HeadStatus;
use shoal_types::VolumeId;

use super::fronts::FrontMessage;
use super::volumes::{LaneMessage, NewPort, PortKey, SharedLinkMessage, VolumeMessage};
use crate::net::{LinkMessage, LinkThreadUpdate};

/// A request or event for an I/O thread.
pub enum IoMessage {
    /// Creates a port, or gives an existing one a new route.
    AddPort(Box<NewPort>),
    /// Removes a port. Its unanswered requests do not fail: a device keeps them for the volume's next
    /// port, and other clients are disconnected and may resend them.
    RemovePort { port: PortKey },
    /// A message for the thread's volumes.
    Volume(VolumeMessage),
    /// A message for the thread's links to stores.
    Link(LinkMessage),
    /// The replies and events of one of this thread's link threads.
    LinkThread(LinkThreadUpdate),
    /// The result of a read that a link thread has decrypted.
    Decrypted { number: u64, reply: ClientReply },
    /// A request of one I/O thread that uses the link of another.
    SharedLink(SharedLinkMessage),
    /// The messages of one I/O thread for the divided heads and the lanes of this one, in order.
    Lanes(Vec<LaneMessage>),
    /// A message for one front end.
    Front(FrontMessage),
    /// A message to a front end that is part of a request. Unlike `Front`, it may overtake waiting
    /// requests.
    FrontData(FrontMessage),
    /// Permanently disconnects a port's clients. Their further requests fail.
    Disconnect { port: PortKey },
    /// Disconnects the clients of an export. Unlike `Disconnect`, it keeps those that serve a
    /// device, since a device needs no export.
    EndExport { port: PortKey },
    /// Makes the volume's device fail all requests with EIO, and then calls `done`.
    FenceDevice { volume: VolumeId, done: Box<dyn FnOnce() + Send> },
    /// Lets the device of a port accept requests up to `size_bytes`. Then calls `done` with whether the
    /// port currently completes its requests without delay.
    GrowDevice { port: PortKey, size_bytes: u64, done: Box<dyn FnOnce(bool) + Send> },
    /// Requests the status of every port on this thread.
    Status(SyncSender<Vec<PortReport>>),
    /// Closes all connections and ends the thread.
    Stop,
}

impl From<VolumeMessage> for IoMessage {
    fn from(message: VolumeMessage) -> Self {
        Self::Volume(message)
    }
}

/// The status of one port.
#[derive(Clone, Copy, Debug)]
pub struct PortReport {
    pub port: PortKey,
    pub volume: VolumeId,
    /// The status of the local head, if there is one, with the requests of the port's clients.
    pub status: HeadStatus,
    /// Since when further requests have waited for the writes of a client that is gone.
    pub held_since_us: Option<u64>,
    /// The number of clients that are connected through the volume's export.
    pub clients: u32,
    /// How many of those are virtual machines on a vhost-user export.
    pub machines: u32,
}
