//! Connects the production life cycle of stores (`shoal_meta::local`) to the simulated disks, as the
//! supervisor connects it to real ones. Only `health` makes decisions of its own.
//!
//! Its parts send nothing themselves. Each returns a [`Step`], which `SimCluster::execute` carries
//! out.

mod health;
mod resyncs;
mod shutdown;
mod stores;

use shoal_engine::member::MemberEvent;
use shoal_meta::local::{PurgeReport, Purpose, Restrictions, ResyncRequest};
use shoal_meta::service::Unavailable;
use shoal_meta::state::{Command, Outcome};
use shoal_types::{DiskId, VolumeId};

pub use health::Health;
pub use resyncs::{resync_input, resync_step};
pub use shutdown::Shutdown;
pub use stores::{Stores, note_lost_store};

/// The reply to a proposal.
pub type Answer = Result<Outcome, Unavailable>;

/// What a part of the supervisor does next.
#[expect(clippy::large_enum_variant, reason = "most steps are proposals")]
pub enum Step {
    Propose(Command, Continuation),
    /// Closes a store that has failed.
    Close(DiskId),
    /// Opens the store again at once.
    Open(DiskId),
    /// Starts the member of a store that the cluster has accepted.
    Serve(DiskId, Restrictions),
    Send(Vec<(DiskId, MemberEvent)>),
    /// Reports to the leader that the store is out of service.
    Report(DiskId),
    HandOverLeadership,
    Exit,
}

/// Identifies what to do when the reply to a proposal arrives.
#[derive(Clone, Debug)]
pub enum Continuation {
    Nothing,
    Admitted,
    Volume(VolumeId, Purpose),
    Resync(ResyncRequest),
    Registration { disk: DiskId, boot_id: u64 },
    Purged(PurgeReport),
    DiskStateSet { disk: DiskId },
    FormerOwnerReported { disk: DiskId },
    Left,
    Returned,
    DiskRemoved { disk: DiskId },
}
