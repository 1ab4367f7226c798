//! A new disk: the cluster knows it first, and gives it a share of the data once its store serves.

use shoal_types::{BLOCK_BYTES, DiskId, PeerId};

use crate::hex::StoreUuid;
use crate::state::limits::WEIGHT_MAX;
use crate::state::{ClusterState, Command, DiskClass, NewDisk};

/// Share of a disk that is kept for deletes, folds and metadata.
const RESERVE_DIVISOR: u64 = 50;

/// WITHOUT A SHARE YET: writes wait for whoever joins, and until the disk is formatted, which takes
/// seconds, there is no store to answer them.
pub fn new_disk(
    peer: PeerId,
    store: StoreUuid,
    path: String,
    size_bytes: u64,
    class: DiskClass,
) -> NewDisk {
    let reserve_bytes = size_bytes / RESERVE_DIVISOR;
    NewDisk { peer, store, path, size_bytes, class, weight: 0, reserve_bytes }
}

/// For a disk whose store serves. None: it has one.
pub fn first_share(state: &ClusterState, disk: DiskId) -> Option<Command> {
    let record = state.disks().get(&disk).filter(|record| record.weight == 0)?;
    Some(Command::SetDisk {
        disk,
        state: None,
        weight: Some(weight_of_size(record.size_bytes)),
        size_bytes: None,
        reserve_bytes: None,
        path: None,
        peer: None,
    })
}

/// Its GiB. A DISK THAT HAS THIS ONE counts by its size to the byte (`src/cluster/planning/placement-input.ts`).
fn weight_of_size(bytes: u64) -> u32 {
    (bytes >> 30).clamp(1, WEIGHT_MAX.into()) as u32
}

/// A disk that took the place of another one may be larger or smaller: what people made of the weight and
/// of the reserve stays in proportion. `None`: it is as large as the cluster knows.
pub fn resize(state: &ClusterState, disk: DiskId, size_bytes: u64) -> Option<Command> {
    let blocks = |bytes: u64| bytes / BLOCK_BYTES as u64;
    let record = state.disks().get(&disk)?;
    let known_bytes = record.size_bytes;
    if blocks(known_bytes) == blocks(size_bytes) {
        return None;
    }
    let scale = |part: u64| {
        let scaled = u128::from(part) * u128::from(size_bytes) / u128::from(known_bytes);
        u64::try_from(scaled).unwrap_or(u64::MAX)
    };
    let weight = match record.weight {
        weight if weight == weight_of_size(known_bytes) => weight_of_size(size_bytes),
        // Without a share it stays only if it has none.
        weight => scale(weight.into()).clamp(weight.min(1).into(), WEIGHT_MAX.into()) as u32,
    };
    Some(Command::SetDisk {
        disk,
        state: None,
        weight: Some(weight),
        size_bytes: Some(size_bytes),
        reserve_bytes: Some(scale(record.reserve_bytes)),
        path: None,
        peer: None,
    })
}
