//! Restores a cluster whose peers all lost their directories, from the copy of the state that each
//! disk keeps (`cluster recover --from-disks`).
//!
//! That copy may be outdated: a member that it lists as in sync may have been evicted since and
//! lack acknowledged writes. Therefore a disk that has not returned is never evicted automatically,
//! and heads wait for the whole in-sync set. Each returning store reports its installed epochs. If
//! one is newer than the restored state, the in-sync members with an older epoch are stale.

use std::collections::{BTreeMap, BTreeSet};

use shoal_engine::insync::PgRecord;
use shoal_types::{DiskId, PeerId, PgEpoch, PgId};

use crate::codec::codec_struct;
use crate::hex::{Hex, PublicKey};
use crate::state::limits::NAME_BYTES_MAX;
use crate::state::{ClusterState, Kind, MemberState, NewPeer, Peer, Rejection, Severity};

/// Appended to the name of a lost peer, which frees the name for its replacement.
const LOST_SUFFIX: &str = ".lost";
/// The number of events in the copy of the state on a disk.
const EVENTS_KEPT: usize = 64;
/// The number of scrubs, scrub results and ranges of lost blocks, each, in the state backup on a disk.
const INTEGRITY_RECORDS_KEPT: usize = 128;

/// The progress of a restore from disks. It is empty in normal operation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RestoreProgress {
    /// Disks that no peer has reported yet.
    pub missing: BTreeSet<DiskId>,
    /// Peers of the old cluster. Each is removed when it no longer owns a disk.
    pub lost_peers: BTreeSet<PeerId>,
    /// The log index of the restored state.
    pub index: u64,
    /// The epoch of each PG in the restored state.
    pub base_epochs: BTreeMap<PgId, PgEpoch>,
    /// The epochs of returned stores that are newer than the restored state.
    pub newer_epochs: BTreeMap<PgId, BTreeMap<DiskId, PgEpoch>>,
}

impl RestoreProgress {
    /// Returns the epoch that `disk` had installed for `pg`, if it is newer than the restored
    /// state.
    pub fn newer_epoch(&self, pg: PgId, disk: DiskId) -> Option<PgEpoch> {
        self.newer_epochs.get(&pg)?.get(&disk).copied()
    }

    /// Returns the highest epoch that any returned store had installed for `pg`, if it is newer
    /// than the restored state.
    pub fn newest(&self, pg: PgId) -> Option<PgEpoch> {
        self.newer_epochs.get(&pg)?.values().max().copied()
    }

    pub(in crate::state) fn forget_disk(&mut self, disk: DiskId) {
        self.missing.remove(&disk);
        for seen in self.newer_epochs.values_mut() {
            seen.remove(&disk);
        }
        if self.missing.is_empty() {
            self.base_epochs = Default::default();
            self.newer_epochs = Default::default();
        }
    }
}

impl ClusterState {
    /// Returns the progress of a restore from disks.
    pub fn restored(&self) -> &RestoreProgress {
        &self.restored
    }

    /// Encodes the reduced snapshot that each disk keeps. It has only the latest events. It has no
    /// history of requests and no incidents, which might not fit on a small disk, and no outcome
    /// cache, because no proposer survives until the copy is needed.
    pub fn encode_for_disk(&self) -> Vec<u8> {
        let mut kept = self.clone();
        kept.outcomes = Default::default();
        kept.requests.clear();
        let old = kept.events.len().saturating_sub(EVENTS_KEPT);
        kept.events.drain(..old);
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
        peer.check()?;
        let records = self.tables.values().flat_map(|table| table.records());
        self.restored = RestoreProgress {
            missing: self.disks.keys().copied().collect(),
            lost_peers: self.peers.keys().copied().collect(),
            index: self.index,
            base_epochs: records.map(|record| (record.pg, record.epoch)).collect(),
            newer_epochs: BTreeMap::new(),
        };
        self.voters = Default::default();
        self.end_all_attachments();
        self.mark_lost_peers();
        let taken = |other: &&Peer| other.name == peer.name;
        if let Some(other) = self.peers.values().find(taken) {
            return Err(Rejection::Exists { what: Kind::Peer, id: other.id.0 });
        }
        self.history.inventory.newest_layer = self.newest_known_layer();
        // Other peers may have joined after the state was saved, so their IDs must be skipped
        // first.
        self.jump_ids();
        self.counters.peer += 1;
        let id = PeerId(self.counters.peer);
        self.history.admit(peer.public_key);
        self.peers.insert(id, peer.into_peer(id, self.time_ms));
        Ok((self.recover_from(id, authority_key, time_ms), id))
    }

    fn mark_lost_peers(&mut self) {
        self.forget_lost_peers();
        let names: BTreeSet<String> = self.peers.values().map(|peer| peer.name.clone()).collect();
        let now_ms = self.time_ms;
        for peer in self.peers.values_mut() {
            self.history.remove(peer.id, peer.public_key);
            peer.name = lost_name(&peer.name, peer.id, &names);
            peer.public_key = unusable_key(peer.id);
            peer.state = MemberState::Down;
            self.maintenance.peers_down.entry(peer.id).or_insert(now_ms);
            self.maintenance.left.remove(&peer.id);
            self.maintenance.never_vote.insert(peer.id);
        }
    }

    /// Devices and exports were lost with their peers. Their generations are never reused.
    fn end_all_attachments(&mut self) {
        self.hold_export_names(|_| true);
        self.exports.clear();
        for portal in self.iscsi.portals.clone() {
            self.iscsi.forget_peer(portal.peer);
        }
        self.tokens.clear();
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

    /// Counts the PGs that may lack acknowledged writes. Either no in-sync member has the newest
    /// installed epoch, or the PG changed more than once after the state was saved. In the latter
    /// case a member may have been evicted and been joining again, which its epoch does not reveal.
    pub(in crate::state) fn pgs_in_doubt(&self) -> usize {
        let restored = &self.restored;
        let in_doubt = |pg: &&PgId| {
            let newest = restored.newest(**pg);
            let is_current = |disk: &DiskId| restored.newer_epoch(**pg, *disk) == newest;
            let next = restored.base_epochs.get(*pg).map(|at| at.next());
            let is_served = |record: &PgRecord| {
                record.count_in_sync(|disk| is_current(&disk)) >= record.needed()
            };
            newest > next || !self.pg(**pg).is_some_and(is_served)
        };
        restored.newer_epochs.keys().filter(in_doubt).count()
    }

    /// Evicts the returned in-sync members whose epoch is older than that of another in-sync
    /// member, and returns their PGs.
    pub(in crate::state) fn evict_stale_members(&mut self) -> Vec<PgId> {
        let restored = &self.restored;
        let mut stale = Vec::new();
        for pg in restored.newer_epochs.keys() {
            let Some(record) = self.tables.get(&pg.policy).and_then(|t| t.get(pg.index)) else {
                continue;
            };
            let newest = restored.newest(*pg);
            let is_current = |disk: &&DiskId| restored.newer_epoch(*pg, **disk) == newest;
            let has_returned = |disk: &&DiskId| !restored.missing.contains(*disk);
            if record.count_in_sync(|disk| is_current(&&disk)) < record.needed() {
                continue;
            }
            let old = record.in_sync.iter().filter(has_returned).filter(|disk| !is_current(disk));
            stale.extend(old.map(|disk| (*pg, *disk)));
        }
        for (pg, disk) in &stale {
            let table = self.tables.get_mut(&pg.policy).expect("just seen");
            let record = table.get_mut(pg.index).expect("just seen");
            // The time of the original eviction is unknown, so the replica needs a full rebuild.
            record.mark_full(*disk).expect("in sync is a member");
        }
        if !stale.is_empty() {
            let message = format!(
                "{} replicas were already stale when the cluster was lost and will be rebuilt",
                stale.len()
            );
            self.push_event(Severity::Warn, "stale_copies", message, "cluster".into());
        }
        stale.into_iter().map(|(pg, _)| pg).collect()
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

codec_struct!(RestoreProgress { missing, lost_peers, index, base_epochs, newer_epochs });
