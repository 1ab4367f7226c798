//! The state behind automatic maintenance: absences of peers and disks, voter eligibility, and the
//! timeouts after which the cluster acts.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use shoal_types::{DiskId, PeerId};
use ts_rs::TS;

use crate::Continuations;
use crate::codec::codec_struct;
use crate::hex::ProcessNonce;

/// The cluster-wide settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, TS)]
#[serde(deny_unknown_fields)]
#[ts(rename = "SettingsRecord")]
pub struct Settings {
    /// After a peer or disk has been down for this long, its data is rebuilt elsewhere.
    pub rebuild_after_ms: u64,
    /// After a voter has been down for this long, it is replaced if another peer is eligible.
    pub replace_voter_after_ms: u64,
    /// A deleted volume stays in the recycle bin for this long. With 0, deletion is final.
    pub volume_retention_ms: u64,
    /// No new snapshot can be locked for longer than this.
    pub longest_lock_ms: u64,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            rebuild_after_ms: 600_000,
            replace_voter_after_ms: 120_000,
            volume_retention_ms: 86_400_000,
            longest_lock_ms: 365 * 86_400_000,
        }
    }
}

/// The records that drive automatic rebuilds and voter replacement.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Maintenance {
    /// The configured timeouts.
    pub settings: Settings,
    /// Peers that are down, each with the cluster time in ms since which it is down.
    pub peers_down: BTreeMap<PeerId, u64>,
    /// Disks that are down although their peer is up, each with the cluster time in ms since which
    /// it is down.
    pub disks_down: BTreeMap<DiskId, u64>,
    /// Peers that shut down cleanly, each with the process that did. Only a later process can bring
    /// the peer up again.
    pub left: BTreeMap<PeerId, ProcessNonce>,
    /// Disks that were given up, that is, marked out automatically because they were down too long.
    /// They are marked in again when they return.
    pub given_up: BTreeSet<DiskId>,
    /// Peers that are or were voters, and so may have cast votes.
    pub voted: BTreeSet<PeerId>,
    /// Peers that lost their Raft log after having been voters. They must not vote until they have
    /// rebuilt it.
    pub never_vote: BTreeSet<PeerId>,
    /// The zone that continues when the link between two equally able zones fails.
    pub preferred_zone: Option<String>,
    /// The latest occasions on which one of two voters has continued alone.
    pub continuations: Continuations,
}

impl Maintenance {
    pub(crate) fn forget_peer(&mut self, peer: PeerId) {
        self.peers_down.remove(&peer);
        self.left.remove(&peer);
        self.voted.remove(&peer);
        self.never_vote.remove(&peer);
    }

    pub(crate) fn forget_disk(&mut self, disk: DiskId) {
        self.disks_down.remove(&disk);
        self.given_up.remove(&disk);
    }
}

codec_struct!(Settings {
    rebuild_after_ms,
    replace_voter_after_ms,
    volume_retention_ms,
    longest_lock_ms
});
codec_struct!(Maintenance {
    settings, peers_down, disks_down, left, given_up, voted, never_vote, preferred_zone since 2,
    continuations since 3,
});
