//! The inputs and outputs of the [`HeadSequencer`](super::HeadSequencer).

use shoal_engine::head::{HeadCommand, HeadConfig, HeadEvent};
use shoal_engine::shared::{Notice, SharedEvent};
use shoal_state::{ClusterState, Command, Outcome};
use shoal_types::{HeadEpoch, PeerId, PgId, VolumeId};

use super::HeadState;
use crate::{Scope, Ticket};

/// Names a head or a forwarder within one process. Keys are not reused.
pub type HeadKey = u64;

/// What the peer knows when it handles an input.
#[derive(Clone, Copy)]
pub struct PeerView<'a> {
    /// This peer; `None` if it belongs to no cluster.
    pub me: Option<PeerId>,
    /// The state that it has applied; `None` once it has stopped taking part in its cluster.
    pub state: Option<&'a ClusterState>,
    /// The time on the clock of its heads.
    pub now_us: u64,
}

/// Identifies a request to the cluster in [`VolumeInput::Answered`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// The request for the head epoch of this exclusive head.
    Take(HeadKey),
    /// A request of the shared attachment with this forwarder.
    Shared(HeadKey, Ticket),
    /// The release of this head, which was closed.
    Close(HeadKey),
    /// The proposal that releases the epoch of a fenced head.
    Fence,
    /// The proposal that releases a head epoch which the cluster attributes to this peer, but which
    /// no local head holds.
    Orphan,
    /// A proposal whose result does not matter.
    Other,
}

/// An input to [`HeadSequencer::handle`](super::HeadSequencer::handle).
#[derive(Clone, Debug)]
pub enum Input {
    /// Creates, updates and closes the heads and exports of these volumes, to match the cluster
    /// state. That state must be current.
    Reconcile(Scope),
    /// Sends each head its volume's chain of layers from the cluster state. The caller must do this
    /// after it has read any PG view, and before it delivers that view
    /// (`docs/internals/snapshots.md`, rule S9).
    SendChains(Scope),
    /// Repeats the requests to the cluster that are due.
    Tick,
    /// Fences every head, because any write that this peer acknowledged from now on would be lost.
    FenceAll,
    /// Stops creating heads.
    BeginShutdown,
    /// An input that concerns one volume.
    Volume(VolumeId, VolumeInput),
}

/// An input that concerns one volume. It is ignored if its key is no longer current.
#[derive(Clone, Debug)]
pub enum VolumeInput {
    /// Closes the volume's head. If its entry remains, [`Action::Closed`] follows later.
    Close {
        /// How long the I/O that is in flight may take to complete.
        drain_us: u64,
    },
    /// An [`Action::TakeHead`] or [`Action::Propose`] has ended. An error describes why the outcome
    /// is unknown.
    Answered(Purpose, Result<Outcome, String>),
    /// A head emitted `Active`, `Report`, `Released` or `Fenced`.
    Head(HeadKey, HeadCommand),
    /// The cluster state is now known to be current, so a head's request for the current view of a
    /// PG (`RefreshView`) can be answered.
    ViewBarrier {
        /// The head.
        key: HeadKey,
        /// The PG whose view it requested.
        pg: PgId,
        /// The ID of its request.
        refresh_id: u64,
    },
    /// A forwarder's `SharedVolume` reported something.
    Notice(HeadKey, Notice),
    /// The forwarder with this key and its head have stopped. The caller sends this in response to
    /// [`Action::Ended`].
    Ended(HeadKey),
}

/// An output for one volume. The caller must execute actions in order.
#[derive(Clone, Debug)]
pub enum Action {
    /// Creates a head that serves the volume's clients, and that waits for its grant. The caller
    /// fills in the local disks, and may change the timing.
    StartHead(HeadKey, Box<HeadConfig>),
    /// Creates a forwarder that serves the volume's clients. It replaces a head with the same key
    /// for new requests.
    StartForwarder(HeadKey),
    /// Creates a head behind a forwarder, like [`Self::StartHead`].
    StartSharedHead {
        /// The forwarder.
        forwarder: HeadKey,
        /// The new head.
        key: HeadKey,
        /// The configuration of the head.
        config: Box<HeadConfig>,
    },
    /// Discards the head behind a forwarder, which has stopped.
    DropSharedHead {
        /// The forwarder.
        forwarder: HeadKey,
        /// The head.
        key: HeadKey,
    },
    /// Delivers an event to a head.
    Head(HeadKey, HeadEvent),
    /// Delivers an event to a forwarder's `SharedVolume`.
    Forwarder(HeadKey, SharedEvent),
    /// The forwarder and its head have stopped. The caller queues [`VolumeInput::Ended`].
    Ended(HeadKey),
    /// Discards the head or forwarder of an entry, with its export and its clients.
    Remove(HeadKey),
    /// Requests a head epoch from the leader.
    TakeHead {
        /// Identifies the answer.
        purpose: Purpose,
        /// The generation of the attachment.
        generation: u64,
        /// The current head epoch.
        expected: HeadEpoch,
    },
    /// Proposes a command once.
    Propose(Purpose, Command),
    /// Offers the volume to NBD clients. Idempotent.
    Export(HeadKey),
    /// Ends the export, if there is one.
    Unexport(HeadKey),
    /// Disconnects the clients, so that none of their requests is served any more.
    Disconnect(HeadKey),
    /// The volume has this new name.
    Rename(HeadKey, String),
    /// Reports that the head of the volume with this name is in a new state, or is gone (`None`).
    /// Heads that only run background jobs are not reported.
    Changed(String, Option<HeadState>),
    /// The head was granted an epoch or became active, so the volume's device may proceed.
    Ready,
    /// Fences the device of this attachment generation. No later head of the volume exists yet.
    FenceDevice(u64),
    /// The entry that was closed is gone, and the proposal to release its head has ended.
    Closed(HeadKey),
    /// Asks the caller for another reconciliation pass after all actions, because something that a
    /// new head was waiting for has ended.
    Reconcile,
}
