//! Derives from the cluster state what the forwarder and the admission of a shared volume must know.
//! Rule numbers refer to `docs/internals/shared-volumes.md`.

use shoal_engine::shared::{ForwarderId, Restriction, Roster};
use shoal_state::{ClusterState, MemberState, Peer, Rights, StoredUnit, Volume};
use shoal_types::PeerId;

/// The level from which a suspended forwarder repeats its writes (rule B12), and the head moves to the
/// peer that writes (rule B13).
const LEVEL: u32 = 6;

/// Returns the roster of a volume, without successors.
pub(super) fn roster_of(state: &ClusterState, volume: &Volume) -> Roster {
    Roster {
        size_bytes: volume.size_bytes,
        head_epoch: volume.head.epoch,
        owner: volume.head.owner.map(|owner| owner.peer),
        forwarders: forwarders_of(volume).collect(),
        unit: state.unit(volume.id).map(StoredUnit::version).unwrap_or_default(),
        restricted: restrictions_of(state, volume),
        repeats_writes: state.level() >= LEVEL,
        ..Roster::default()
    }
}

/// Iterates over the running forwarders, each with its peer.
fn forwarders_of(volume: &Volume) -> impl Iterator<Item = (ForwarderId, PeerId)> {
    let running = volume.forwarders.iter().filter(|forwarder| forwarder.is_running);
    running.filter_map(|forwarder| {
        let held = volume.attachments.iter().find(|a| a.generation == forwarder.generation)?;
        Some((ForwarderId { generation: held.generation, epoch: forwarder.epoch }, held.peer))
    })
}

/// Iterates over the peers that have a running forwarder and could run the head (rule B2).
pub(super) fn capable_peers(state: &ClusterState, volume: &Volume) -> impl Iterator<Item = PeerId> {
    forwarders_of(volume).map(|(_, peer)| peer).filter(move |peer| {
        let record = &state.peers()[peer];
        !state.faults().is_cut_off(*peer)
            && record.state == MemberState::In
            && !record.is_restricted()
    })
}

/// Returns the peers to which the head may move for their writes. There are none while a new head would
/// abort or repeat some work, or would lack something that this one has (rule B13).
pub(super) fn successors_of(state: &ClusterState, volume: &Volume) -> Vec<PeerId> {
    let has_work = volume.tree.pending().is_some()
        || volume.next_sweep().is_some()
        || volume.conversion.is_some()
        || volume.fill.is_some()
        || !volume.fencing.is_empty()
        || volume.is_handing_over;
    // A restricted client may reach only the servers, and the cache belongs to the head's peer.
    let is_bound = volume.is_cached || !restrictions_of(state, volume).is_empty();
    if state.level() < LEVEL || has_work || is_bound {
        return Vec::new();
    }
    let owner = volume.head.owner.map(|owner| owner.peer);
    let is_fit =
        |peer: &PeerId| Some(*peer) != owner && state.faults().exclusion_of(*peer).is_none();
    capable_peers(state, volume).filter(is_fit).collect()
}

fn restrictions_of(state: &ClusterState, volume: &Volume) -> Vec<(PeerId, Restriction)> {
    let holders = volume.attachments.iter().filter_map(|held| state.peers().get(&held.peer));
    let restriction = |peer: &Peer| match peer.rights_on(volume) {
        Rights::Write => (peer.id, Restriction::ReadWrite),
        Rights::Read | Rights::None => (peer.id, Restriction::ReadOnly),
    };
    holders.filter(|peer| peer.is_restricted()).map(restriction).collect()
}
