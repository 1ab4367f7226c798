//! Reads single replicas from the disks of a stopped peer, for the drill of `shoal qualify`. Unlike an
//! extraction, it never turns to another replica, and does not need the volume in the cluster state.

use std::ops::Range;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use shoal_control::rescue::{DiskStatus, Input};
use shoal_offline::keyring::Keyring;
use shoal_store::LayerState;
use shoal_types::{BLOCK_BYTES, BlockState, DiskId, LayerSet, PgId, VolumeId};

use crate::disk_set::DiskSet;
use crate::store::Scope;

/// The stores of one peer, with their logs replayed in memory.
pub struct PeerDisks(DiskSet);

impl PeerDisks {
    /// Opens those of `paths` that belong to `cluster`, with the keys in `peer_dir`.
    ///
    /// # Errors
    /// The reason, if they yield no state of that cluster.
    pub fn open(paths: &[PathBuf], peer_dir: &Path, cluster: &str) -> Result<Self, String> {
        let input =
            Input { disks: paths.to_vec(), keys: Vec::new(), cluster: Some(cluster.into()) };
        let keys = Keyring::in_memory(Keyring::load(peer_dir).all());
        DiskSet::open_with(&input, keys).map(Self).map_err(|error| error.message)
    }

    /// Returns the disks that were found, but whose stores cannot be read.
    pub fn unreadable(&self) -> Vec<DiskId> {
        let all = self.0.report().disks.into_iter();
        all.filter(|one| one.status == DiskStatus::Unusable).filter_map(|one| one.disk).collect()
    }

    /// Reads up to 256 blocks of one extent of a replicated volume that is neither encrypted nor a clone.
    /// A corrupt block is `None`, and so is the result without a readable store of `disk`.
    pub fn read(
        &self,
        disk: DiskId,
        volume: VolumeId,
        pg: PgId,
        blocks: Range<u64>,
    ) -> Option<Vec<Option<Bytes>>> {
        // Of several images of one disk, the data process opens the newest.
        let images = self.0.stores.iter().filter(|store| store.disk() == disk);
        let store = images.max_by_key(|store| store.log_position)?;
        let zeros = Some(Bytes::from(vec![0; BLOCK_BYTES]));
        let own = store.layers.iter().filter(|(_, row)| **row == (volume, LayerState::Live));
        let ranges: Vec<_> = own.map(|(layer, _)| (*layer, *layer)).collect();
        if ranges.is_empty() {
            return Some(blocks.map(|_| zeros.clone()).collect());
        }
        let layers = LayerSet::from_ranges(ranges).expect("the layers ascend");
        let found = store.read(Scope { volume, pg, layers: &layers }, blocks);
        let content = found.into_iter().map(|stored| match stored.state {
            BlockState::Data { data, .. } => Some(data.into()),
            BlockState::Lost { .. } => None,
            BlockState::Absent | BlockState::Zero | BlockState::Pass => zeros.clone(),
        });
        Some(content.collect())
    }
}
