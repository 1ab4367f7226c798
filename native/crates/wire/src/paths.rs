//! The choice among the network paths to other peers (docs/internals/paths.md).
//!
//! One [`PathTable`] per process ranks the paths from the results of probes, and decides where
//! connections are dialled and when they move. One [`Watch`] per connection decides when to send a ping
//! and when the connection counts as silent. Times are microseconds on a monotonic clock.

mod meters;
mod networks;
mod peer;
mod state;
mod table;
#[cfg(test)]
mod tests;
mod watch;

use std::net::IpAddr;
use std::sync::Arc;

use shoal_types::PeerId;

pub use networks::{Class, Networks, Subnet};
pub use table::PathTable;
pub use watch::{Check, Progress, Watch};

/// A way to reach a peer. The routing table of the host selects the local interface.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Path {
    /// One of the peer's registered `host:port` addresses.
    Direct(Arc<str>),
    /// Through this third peer.
    Relay(PeerId),
}

/// Another peer, as the cluster state describes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// The peer's ID.
    pub peer: PeerId,
    /// The `host:port` addresses of its data process.
    pub addresses: Vec<String>,
    /// Whether this peer may relay the traffic of others. That is false for witnesses and clients,
    /// whose links need not be able to carry replication.
    pub may_relay: bool,
}

/// How this host reaches the address of a direct path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Route {
    /// The resolved address of the peer.
    pub remote: IpAddr,
    /// The source address; `None` if there is no route.
    pub local: Option<IpAddr>,
    /// The name of the interface that has the source address.
    pub interface: Option<String>,
    /// Whether `remote` is in the subnet of the local interface.
    pub is_on_link: bool,
    /// The speed of the interface in Mbit/s, if it reports one.
    pub speed_mbit: Option<u32>,
}

/// The result of a probe, which is an empty ping followed by one of 24 KiB.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Both pings were answered.
    Answered(Answer),
    /// The peer's host has not acknowledged the packets. An answer may still follow.
    Silent,
    /// The host responded, but the peer's process did not.
    Failed,
}

/// The measurements of a successful probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Answer {
    /// The round-trip time of the empty ping.
    pub small_us: u64,
    /// The round-trip time of the large ping.
    pub large_us: u64,
}

/// What one connection has sent since its previous sample.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// The TCP segments with data, including retransmissions.
    pub segments: u64,
    /// The retransmissions that were necessary.
    pub lost: u64,
    /// The bytes that the other side has acknowledged.
    pub bytes: u64,
}

/// Work that the table's owner must do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Probes the path, connecting first if necessary, and reports the [`Outcome`].
    Probe(PeerId, Path),
    /// Closes the connection that probes the path.
    Close(PeerId, Path),
    /// Makes every thread check its connections with [`PathTable::placement`].
    Review,
}

/// The decision that a connection belongs on another path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Move {
    /// The path to dial.
    pub to: Path,
    /// Whether the current path is down, so no reply should be awaited on it.
    pub is_urgent: bool,
}

/// How a path is used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    /// The path answers, and is among the best paths to its peer.
    Active,
    /// The path answers, but a better path exists.
    Standby,
    /// The path answers again after a failure, and waits for the end of its hold-down time.
    Recovering,
    /// The path has failed while another path answered.
    Down,
    /// No path to the peer answers, or the first probe has not finished.
    Unknown,
    /// The path is outside the cluster's networks, or in another subnet and has never answered.
    Unused,
}

/// A lasting fault of a direct path, which the operator should repair.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The path is down, and another direct path works or is [excluded](Class::Excluded).
    Down,
    /// The path is down, and only a relay works.
    Relayed,
    /// The path loses packets.
    Lossy,
    /// The path has a fraction of the bandwidth of this peer's other paths.
    Slow,
}

/// The peers to which no path is good. The leader decides from these lists which peers replicate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FaultyLinks {
    /// The peers whose hosts are silent on every path, and that no relay reaches.
    pub unreachable: Vec<PeerId>,
    /// The peers to which every usable path is lossy or slow, or whose link fails again and again.
    pub impaired: Vec<PeerId>,
}

/// The state and the measurements of one path.
#[derive(Clone, Debug, PartialEq)]
pub struct Report {
    /// The peer at the other end.
    pub peer: PeerId,
    /// The path.
    pub path: Path,
    /// The local end of the path. It is `None` for a relay, and until the address has been
    /// resolved.
    pub route: Option<Route>,
    /// What the path's network may be used for.
    pub class: Class,
    /// How the path is used.
    pub status: Status,
    /// The fault of the path, if it has one.
    pub fault: Option<Fault>,
    /// The shortest round-trip time of the recent probes.
    pub rtt_us: Option<u64>,
    /// When the latest probe began, if it was answered.
    pub answered_us: Option<u64>,
    /// The share of the recent segments that were lost, from 0 to 1.
    pub loss: f64,
    /// The totals of all connections since the process started.
    pub sent: Traffic,
}
