//! Commands for adding and resizing a local disk. A new disk is first
//! registered with weight 0, and receives its weight once its store is serving.

use shoal_state::hex::StoreUuid;
use shoal_state::limits::WEIGHT_MAX;
use shoal_state::{ClusterState, Command, DiskClass, NewDisk};
use shoal_types::{BLOCK_BYTES, DiskId, PeerId};

/// One part in this many of a disk is reserved for deletes, folds and metadata.
const RESERVE_DIVISOR: u64 = 50;

/// Describes a new disk for [`Command::AddDisk`], with weight 0.
///
/// Nothing may be placed on the disk yet: writes wait for joining members, and no store can reply
/// to them during the seconds that formatting takes.
pub fn new_disk(
    peer: PeerId,
    store: StoreUuid,
    path: String,
    size_bytes: u64,
    class: DiskClass,
) -> NewDisk {
    let reserve_bytes = size_bytes / RESERVE_DIVISOR;
    NewDisk { peer, store, path, size_bytes, class, weight: 0, reserve_bytes, key: None }
}

/// Returns the command that gives `disk` its default weight, to be proposed once its store is
/// serving. Returns `None` if the disk is unknown or already has a weight.
pub fn set_initial_weight(state: &ClusterState, disk: DiskId) -> Option<Command> {
    let record = state.disks().get(&disk).filter(|record| record.weight == 0)?;
    Some(Command::SetDisk {
        disk,
        state: None,
        weight: Some(default_weight(record.size_bytes)),
        size_bytes: None,
        reserve_bytes: None,
        path: None,
        peer: None,
    })
}

/// Returns the default weight, which is the size in GiB. Placement recognizes a default weight and
/// then uses the exact size in bytes instead.
fn default_weight(bytes: u64) -> u32 {
    (bytes >> 30).clamp(1, WEIGHT_MAX.into()) as u32
}

/// Returns the command that records a new size for `disk`, whose replacement may be larger or
/// smaller. A weight or reserve that the operator chose is scaled in proportion. Returns `None` if
/// the disk is unknown or its size in blocks is unchanged.
pub fn resize(state: &ClusterState, disk: DiskId, size_bytes: u64) -> Option<Command> {
    let blocks = |bytes: u64| bytes / BLOCK_BYTES as u64;
    let record = state.disks().get(&disk)?;
    let recorded_bytes = record.size_bytes;
    if blocks(recorded_bytes) == blocks(size_bytes) {
        return None;
    }
    let scale = |part: u64| {
        let scaled = u128::from(part) * u128::from(size_bytes) / u128::from(recorded_bytes);
        u64::try_from(scaled).unwrap_or(u64::MAX)
    };
    let weight = match record.weight {
        weight if weight == default_weight(recorded_bytes) => default_weight(size_bytes),
        // Scaling never rounds a positive weight down to 0, and 0 stays 0.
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

/// Returns whether `disk` has been adopted by another peer than `me`, which must then close its store
/// (rule 48). A disk that is missing after a restore changes its owner only when it returns.
pub fn is_owned_elsewhere(state: &ClusterState, disk: DiskId, me: PeerId) -> bool {
    state.disks().get(&disk).is_some_and(|record| record.peer != me)
        && !state.restored().missing.contains(&disk)
}
