//! Restores a cluster whose peers all lost their directories, from the copy of the state that each
//! disk keeps (`cluster recover --from-disks`).
//!
//! The disks return one by one, on peers that have joined again. The inventory stays open until each
//! has returned or was removed, and then selects the replicas as after any recovery (rule 32).

use std::collections::BTreeSet;

use shoal_types::{DiskId, PeerId};

use crate::apply::handlers::RecoveryHandler;
use crate::hex::{Hex, PublicKey, StoreUuid};
use crate::limits::NAME_BYTES_MAX;
use crate::{
    Applied, ClusterState, Fault, Kind, MemberState, NewPeer, Outcome, Peer, Rejection, Severity,
    check_text,
};

/// Appended to the name of a lost peer, which frees the name for its replacement.
const LOST_SUFFIX: &str = ".lost";
/// The number of events in the copy of the state on a disk.
const EVENTS_KEPT: usize = 64;
/// The number of scrubs, scrub results and ranges of lost blocks, each, in the state backup on a disk.
const INTEGRITY_RECORDS_KEPT: usize = 128;

impl ClusterState {
    /// Encodes the reduced snapshot that each disk keeps. It has only the latest events. It has no
    /// history of requests and no incidents, which might not fit on a small disk, and no outcome
    /// cache, because no proposer survives until the copy is needed. A recovery begins a new timeline.
    pub fn encode_for_disk(&self) -> Vec<u8> {
        let mut kept = self.clone();
        kept.outcomes = Default::default();
        kept.requests.clear();
        kept.timeline = Default::default();
        kept.journal.keep_latest_events(EVENTS_KEPT);
        kept.faults.forget_incidents();
        kept.integrity.trim_for_backup(INTEGRITY_RECORDS_KEPT);
        kept.encode()
    }

    /// Returns the first state of the next incarnation, and the ID of the new `peer`, which is its
    /// only voter. All other peers are marked as lost and all disks as missing.
    ///
    /// # Errors
    /// [`Rejection::Invalid`] if `peer` is invalid, or [`Rejection::Exists`] if its name is taken.
    pub fn restore_from_disks(
        mut self,
        peer: NewPeer,
        authority_key: PublicKey,
        time_ms: u64,
    ) -> Result<(Self, PeerId), Rejection> {
        let id = self.recovery_handler().replace_lost_peers(peer)?;
        Ok((self.recover_from(id, authority_key, time_ms), id))
    }
}

impl RecoveryHandler<'_> {
    /// Marks all peers as lost and all disks as missing, and adds `peer`. Returns its ID.
    fn replace_lost_peers(&mut self, peer: NewPeer) -> Result<PeerId, Rejection> {
        peer.check()?;
        self.restored.missing = self.disks.keys().copied().collect();
        self.restored.lost_peers = self.peers.keys().copied().collect();
        self.peers.clear_voters();
        self.end_all_attachments();
        self.mark_lost_peers();
        let taken = |other: &&Peer| other.name == peer.name;
        if let Some(other) = self.peers.values().find(taken) {
            return Err(Rejection::Exists { what: Kind::Peer, id: other.id.0 });
        }
        // Other peers may have joined after the state was saved, so their IDs must be skipped
        // first.
        self.jump_ids();
        self.history.admit(peer.public_key);
        Ok(self.peers.insert_peer(self.journal, peer))
    }

    fn mark_lost_peers(&mut self) {
        self.member_handler().forget_lost_peers();
        let names: BTreeSet<String> = self.peers.values().map(|peer| peer.name.clone()).collect();
        let now_ms = self.journal.time_ms();
        for id in self.peers.ids() {
            let peer = self.peers.peer_mut(self.journal, id);
            self.history.remove(peer.id, peer.public_key);
            peer.name = lost_name(&peer.name, peer.id, &names);
            peer.public_key = unusable_key(peer.id);
            peer.state = MemberState::Down;
            self.maintenance.peers_down.entry(peer.id).or_insert(now_ms);
            self.maintenance.left.remove(&peer.id);
            self.maintenance.never_vote.insert(peer.id);
        }
    }

    /// Ends the attachments of all volumes after a restore from disks, because their devices and
    /// exports were lost with the peers. Their generations are never reused.
    fn end_all_attachments(&mut self) {
        self.exports.hold_export_names(self.journal, self.volumes, |_| true);
        self.exports.remove_exports(|_| true);
        for portal in self.iscsi.portals.clone() {
            self.iscsi.forget_peer(portal.peer);
        }
        self.access.revoke_join_tokens();
        self.volumes.remove_where(|volume| volume.reader.is_some());
        self.leases.confirmed.clear();
        for volume in self.volumes.select_mut(|_| true) {
            volume.attachments.clear();
            volume.end_handover();
            volume.forwarders.clear();
            volume.fenced.clear();
            volume.head.owner = None;
        }
    }

    pub(crate) fn return_disk(
        &mut self,
        (id, store): (DiskId, StoreUuid),
        peer: PeerId,
        path: &str,
    ) -> Outcome {
        let disk = self.disks.disk(id)?;
        let is_back = disk.peer == peer && !self.restored.missing.contains(&id);
        if disk.store != store {
            return Err(Rejection::Invalid { what: Kind::Disk, fault: Fault::State });
        }
        if is_back {
            return Ok(Applied::Done);
        }
        if !self.restored.missing.contains(&id) || self.restored.lost_peers.contains(&peer) {
            return Err(Rejection::Invalid { what: Kind::Disk, fault: Fault::State });
        }
        self.peers.peer(peer)?.check_may_have_disks()?;
        check_text(Kind::Disk, path)?;
        self.restored.missing.remove(&id);
        self.move_disk(id, peer, path);
        self.member_handler().forget_lost_peers();
        if self.restored.missing.is_empty() {
            let message = "all disks have returned".to_owned();
            self.journal.push_event(Severity::Info, "disks_returned", message, "cluster".into());
            *self.restored = Default::default();
        }
        Ok(Applied::Done)
    }

    fn move_disk(&mut self, id: DiskId, peer: PeerId, path: &str) {
        let disk = self.disks.disk_mut(self.journal, id);
        disk.peer = peer;
        path.clone_into(&mut disk.path);
        if disk.state == MemberState::Down {
            disk.state = MemberState::In;
        }
        self.maintenance.disks_down.remove(&id);
        let message = format!("disk {} ({path}) has returned", id.0);
        self.journal.push_event(Severity::Info, "disk_returned", message, format!("disk {}", id.0));
    }
}

fn lost_name(name: &str, id: PeerId, taken: &BTreeSet<String>) -> String {
    if name.ends_with(LOST_SUFFIX) {
        return name.to_owned();
    }
    let cut = |suffix: &str| {
        let room = NAME_BYTES_MAX - suffix.len();
        format!("{}{suffix}", &name[..name.len().min(room)])
    };
    let lost = cut(LOST_SUFFIX);
    if taken.contains(&lost) { cut(&format!(".{}{LOST_SUFFIX}", id.0)) } else { lost }
}

/// Returns a key for which no private key is known, so that a lost peer cannot reconnect as a
/// member.
fn unusable_key(peer: PeerId) -> PublicKey {
    let mut bytes = [0xff; 32];
    bytes[..8].copy_from_slice(&peer.0.to_le_bytes());
    Hex(bytes)
}
