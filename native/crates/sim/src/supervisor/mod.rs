//! A model of the supervisor, apart from its sequencing of heads: the life cycle of the stores, the
//! reports about them, and the graceful shutdown. It shares the decision functions in
//! `shoal_meta::local`.
//!
//! Its parts send nothing themselves. Each returns a [`Step`], which `SimCluster::execute` carries
//! out.

mod reporter;
mod shutdown;
mod stores;

use shoal_engine::member::MemberEvent;
use shoal_meta::local::Purpose;
use shoal_meta::service::Unavailable;
use shoal_meta::state::{Command, InSyncItem, JoinItem, Outcome};
use shoal_types::{DiskId, LayerId, PgEpoch, PgId, VolumeId};

pub use reporter::{Reporter, cancel_join, on_joined, restart_abandoned, restart_join};
pub use shutdown::Shutdown;
pub use stores::Stores;

/// The reply to a proposal.
pub type Answer = Result<Outcome, Unavailable>;

/// What a part of the supervisor does next.
#[expect(clippy::large_enum_variant, reason = "most steps are proposals")]
pub enum Step {
    Propose(Command, Continuation),
    /// Opens the store again at once.
    Open(DiskId),
    /// Starts the member of a store that the cluster has accepted.
    Serve(DiskId),
    Send(Vec<(DiskId, MemberEvent)>),
    HandOverLeadership,
    Exit,
}

/// Identifies what to do when the reply to a proposal arrives.
#[derive(Clone, Debug)]
pub enum Continuation {
    Nothing,
    Admitted,
    Volume(VolumeId, Purpose),
    Joined(InSyncItem),
    Emptied(JoinItem),
    ReplicasReported { disk: DiskId, boot_id: u64 },
    PositionQueried { disk: DiskId, boot_id: u64 },
    Announced { disk: DiskId, boot_id: u64 },
    Unfit { disk: DiskId, boot_id: u64 },
    Purged { disk: DiskId, layer: LayerId },
    Restarted { disk: DiskId, pg: PgId, join_at: PgEpoch },
    DiskStateSet { disk: DiskId },
    Cancelled { disk: DiskId, pg: PgId, join_at: PgEpoch },
    Left,
    Returned,
    DiskRemoved { disk: DiskId },
}
