//! Events for the simulated data process of one peer. `SimCluster::on_service_event` handles them.

use shoal_engine::insync::Probe;
use shoal_types::{DiskId, PeerId};

use super::shared::SharedTask;

#[derive(Clone, Debug)]
pub enum ServiceEvent {
    Tick,
    Message {
        from: PeerId,
        bytes: Vec<u8>,
    },
    /// The connection to that peer broke.
    Disconnected {
        from: PeerId,
    },
    /// Notifications from the metadata service are waiting to be handled.
    Notifications,
    /// The leader's probe of a disk finished.
    Probed {
        disk: DiskId,
        probe: Probe,
    },
    /// Retries opening a disk that could not be announced.
    Open {
        disk: DiskId,
    },
    /// The backoff of a stalled disk has ended.
    BackoffEnded {
        disk: DiskId,
    },
    /// Retries the heads that were not granted.
    Retry,
    /// At the leader: destroys the log of `voter` and crashes the leader.
    LoseLog {
        voter: u64,
    },
    /// Advances a graceful shutdown.
    Shutdown,
    /// Recovers the cluster from this peer's state.
    Recover,
    Shared(SharedTask),
}

impl ServiceEvent {
    /// Returns the value that represents this event in the trace hash.
    pub fn number(&self) -> u64 {
        match self {
            Self::Tick => 1,
            Self::Message { from, bytes } => 2 + (from.0 << 8) + ((bytes.len() as u64) << 16),
            Self::Disconnected { from } => 3 + (from.0 << 8),
            Self::Notifications => 4,
            Self::Probed { disk, probe } => 5 + ((*probe as u64) << 4) + (disk.0 << 8),
            Self::Open { disk } => 7 + (disk.0 << 8),
            Self::BackoffEnded { disk } => 8 + (disk.0 << 8),
            Self::Retry => 9,
            Self::LoseLog { voter } => 10 + (voter << 8),
            Self::Shutdown => 11,
            Self::Recover => 12,
            Self::Shared(_) => 13,
        }
    }
}
