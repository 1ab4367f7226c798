//! Incremental updates of the topology map. A delta carries the latest value of each changed part,
//! so it is idempotent and applies to a map at any epoch within its range.

use std::collections::BTreeSet;

use shoal_types::{DiskId, MapEpoch, PeerId, PgEpoch, PgId, PgView, PolicyId};

use super::disk::MapDisk;
use super::table::{MapTable, get_sets, map_view, put_sets};
use super::topology::TopologyMap;
use crate::codec::{
    Codec, DecodeError, Envelope, Reader, codec_struct, decode, encode, open, seal,
};
use crate::hex::ClusterId;
use crate::state::limits::PG_COUNT_MAX;
use crate::state::{ClusterState, Peer, Policy, Touched};

/// The changes of the map in the epochs `from + 1 ..= to`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MapDelta {
    /// The cluster that the map belongs to.
    pub cluster_id: ClusterId,
    /// The cluster's incarnation at epoch `to`.
    pub incarnation: u32,
    /// The cluster level at epoch `to`.
    pub level: u32,
    /// The oldest map epoch to which the delta applies.
    pub from: MapEpoch,
    /// The map epoch after the delta is applied.
    pub to: MapEpoch,
    /// Peers that were added or changed.
    pub peers: Vec<Peer>,
    /// Peers that no longer exist.
    pub removed_peers: Vec<PeerId>,
    /// Disks that were added or changed.
    pub disks: Vec<MapDisk>,
    /// Disks that no longer exist.
    pub removed_disks: Vec<DiskId>,
    /// Policies that were added or changed.
    pub policies: Vec<Policy>,
    /// Policies that no longer exist. Their PG tables are removed with them.
    pub removed_policies: Vec<PolicyId>,
    /// PGs that changed.
    pub pgs: Vec<PgPart>,
}

/// One PG in a delta. Its members are encoded by disk ID, not by position as in the full map.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PgPart(pub PgView);

/// The update for a peer that has an older map.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MapUpdate {
    /// The complete map.
    Whole(TopologyMap),
    /// Only the changes.
    Delta(MapDelta),
}

/// The reason why a delta does not apply to a map. The caller should fetch the full map.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DeltaError {
    /// The cluster IDs differ.
    #[error("the delta belongs to another cluster")]
    OtherCluster,
    /// The map is older than the start of the delta.
    #[error("the map is at {map:?}, but the delta starts at {from:?}")]
    Gap {
        /// The epoch of the map.
        map: MapEpoch,
        /// The oldest epoch to which the delta applies.
        from: MapEpoch,
    },
    /// The result would refer to a disk or PG that does not exist.
    #[error("the delta refers to objects that are not in the map")]
    Inconsistent,
}

const DELTA: Envelope = Envelope { magic: *b"SHMD", version: 2, body_max: 64 << 20 };

/// Returns the update for a peer whose map is at epoch `since`. The result is the full map if the
/// change log does not reach back that far, or if more than a quarter of the PGs changed.
pub fn map_delta(state: &ClusterState, since: MapEpoch) -> MapUpdate {
    let whole = || MapUpdate::Whole(TopologyMap::of(state));
    let Some(touched) = state.changed_after(since) else { return whole() };
    let pgs: usize = state.tables().values().map(|table| table.len()).sum();
    let changed = touched.iter().filter(|t| matches!(t, Touched::Pg(_))).count();
    if since > state.map_epoch() || changed * 4 > pgs.max(256) {
        return whole();
    }
    MapUpdate::Delta(MapDelta::collect(state, since, &touched))
}

impl MapDelta {
    fn collect(state: &ClusterState, since: MapEpoch, touched: &BTreeSet<Touched>) -> Self {
        let mut delta = Self {
            cluster_id: state.cluster_id(),
            incarnation: state.incarnation(),
            level: state.level(),
            from: since,
            to: state.map_epoch(),
            peers: vec![],
            removed_peers: vec![],
            disks: vec![],
            removed_disks: vec![],
            policies: vec![],
            removed_policies: vec![],
            pgs: vec![],
        };
        touched.iter().for_each(|part| delta.add(state, *part));
        delta
    }

    fn add(&mut self, state: &ClusterState, part: Touched) {
        match part {
            Touched::Cluster => {}
            Touched::Peer(id) => match state.peers().get(&id) {
                Some(peer) => self.peers.push(peer.clone()),
                None => self.removed_peers.push(id),
            },
            Touched::Disk(id) => match state.disks().get(&id) {
                Some(disk) => self.disks.push(disk.into()),
                None => self.removed_disks.push(id),
            },
            Touched::Policy(id) => match state.policies().get(&id) {
                Some(policy) => self.policies.push(policy.clone()),
                None => self.removed_policies.push(id),
            },
            // The PGs of a deleted policy are removed together with the policy.
            Touched::Pg(pg) => self.pgs.extend(state.pg(pg).map(|record| PgPart(map_view(record)))),
        }
    }

    /// Applies the delta atomically. A map at or beyond epoch `to` is left as it is.
    ///
    /// # Errors
    /// A [`DeltaError`] if the delta does not fit `map`, which is then unchanged.
    pub fn apply(&self, map: &mut TopologyMap) -> Result<(), DeltaError> {
        if map.cluster_id != self.cluster_id {
            return Err(DeltaError::OtherCluster);
        }
        if map.epoch >= self.to {
            return Ok(());
        }
        if map.epoch < self.from {
            return Err(DeltaError::Gap { map: map.epoch, from: self.from });
        }
        let mut next = map.clone();
        self.merge(&mut next)?;
        *map = next;
        Ok(())
    }

    fn merge(&self, map: &mut TopologyMap) -> Result<(), DeltaError> {
        (map.incarnation, map.level, map.epoch) = (self.incarnation, self.level, self.to);
        map.peers.extend(self.peers.iter().map(|peer| (peer.id, peer.clone())));
        map.disks.extend(self.disks.iter().map(|disk| (disk.id, disk.clone())));
        for policy in &self.policies {
            if policy.pg_count > PG_COUNT_MAX {
                return Err(DeltaError::Inconsistent);
            }
            let table =
                map.tables.entry(policy.id).or_insert_with(|| MapTable::new(policy.pg_count));
            // The PG count of a policy never shrinks.
            if table.len() > policy.pg_count as usize {
                return Err(DeltaError::Inconsistent);
            }
            table.grow(policy.pg_count);
            map.policies.insert(policy.id, policy.clone());
        }
        for policy in &self.removed_policies {
            map.policies.remove(policy);
            map.tables.remove(policy);
        }
        for PgPart(view) in &self.pgs {
            let known = view.members.iter().all(|disk| map.disks.contains_key(disk));
            let table = map.tables.get_mut(&view.pg.policy).filter(|_| known);
            if !table.is_some_and(|table| table.set(view.clone())) {
                return Err(DeltaError::Inconsistent);
            }
        }
        for disk in &self.removed_disks {
            map.disks.remove(disk);
        }
        for peer in &self.removed_peers {
            map.peers.remove(peer);
        }
        let views = || map.tables.values().flat_map(MapTable::views);
        let has_unknown_member =
            |view: &PgView| view.members.iter().any(|d| !map.disks.contains_key(d));
        if !self.removed_disks.is_empty() && views().any(has_unknown_member) {
            return Err(DeltaError::Inconsistent);
        }
        Ok(())
    }
}

impl MapUpdate {
    /// Returns the map epoch after the update.
    pub fn epoch(&self) -> MapEpoch {
        match self {
            Self::Whole(map) => map.epoch,
            Self::Delta(delta) => delta.to,
        }
    }

    /// Encodes the update in an `SHMP` (full map) or `SHMD` (delta) envelope.
    pub fn encode(&self) -> Vec<u8> {
        match self {
            Self::Whole(map) => map.encode(),
            Self::Delta(delta) => seal(DELTA, &encode(delta)),
        }
    }

    /// Decodes either kind of update, according to its magic number.
    ///
    /// # Errors
    /// If the bytes are corrupt or have an unsupported version.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        if bytes.starts_with(&DELTA.magic) {
            let (body, _) = open(DELTA, bytes)?;
            return decode(body).map(Self::Delta);
        }
        TopologyMap::decode(bytes).map(Self::Whole)
    }
}

codec_struct!(MapDelta {
    cluster_id,
    incarnation,
    level,
    from,
    to,
    peers,
    removed_peers,
    disks,
    removed_disks,
    policies,
    removed_policies,
    pgs,
});

/// Encoded as `pg | epoch u32 | members u32 x disk u64`, followed by the in-sync mask and the
/// joiner as in the full table.
impl Codec for PgPart {
    fn put(&self, out: &mut Vec<u8>) {
        let view = &self.0;
        view.pg.put(out);
        view.epoch.put(out);
        view.members.put(out);
        put_sets(view, out);
    }

    fn get(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let pg = PgId::get(reader)?;
        let epoch = PgEpoch::get(reader)?;
        let members: Vec<DiskId> = Codec::get(reader)?;
        let has_duplicate = members.iter().enumerate().any(|(i, disk)| members[..i].contains(disk));
        if members.is_empty() || members.len() > 32 || has_duplicate || epoch == PgEpoch::ZERO {
            return Err(DecodeError::Malformed { what: "PG in a map delta" });
        }
        let mut view = PgView { pg, epoch, in_sync: vec![], joining: None, members, shards: None };
        get_sets(&mut view, reader)?;
        Ok(Self(view))
    }
}
