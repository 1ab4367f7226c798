//! The record of a disk and of the store on it.

use serde::{Deserialize, Serialize};
use shoal_types::{DiskId, PeerId};
use ts_rs::TS;

use crate::codec::{codec_enum, codec_struct};
use crate::hex::StoreUuid;
use crate::limits::WEIGHT_MAX;
use crate::{Fault, Kind, MemberState, Rejection, WrappedKey, check_text};

/// A disk that is registered in the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, TS)]
pub struct Disk {
    /// Assigned when the disk is added, and never reused.
    pub id: DiskId,
    /// The peer that owns the disk.
    pub peer: PeerId,
    /// The UUID in the store's superblock. A disk with a different store is a different disk.
    pub store: StoreUuid,
    /// The path on the owning peer, for display.
    pub path: String,
    /// The capacity of the disk.
    pub size_bytes: u64,
    /// The type of storage, by which policies can select disks.
    pub class: DiskClass,
    /// The relative share of data that placement assigns. It defaults to the size in GiB.
    pub weight: u32,
    /// Whether the disk takes part in placement, and whether it is down.
    pub state: MemberState,
    /// Space that is kept free for deletes, folds and metadata.
    pub reserve_bytes: u64,
    /// The cluster incarnation in which the store was formatted.
    pub incarnation: u32,
    /// The last announced end of the store's data log, in cells. A store that starts with a lower
    /// position was rolled back and needs a full rebuild (`docs/internals/protocol.md`, rule 30).
    #[serde(rename = "store_session")]
    pub log_position: u64,
    /// The key of the store, if the disk is encrypted.
    #[serde(default)]
    pub key: Option<WrappedKey>,
}

/// A disk that is about to be added.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, TS)]
#[serde(deny_unknown_fields)]
pub struct NewDisk {
    /// The owning peer, which must not be a witness.
    pub peer: PeerId,
    /// The UUID in the store's superblock.
    pub store: StoreUuid,
    /// The path on the owning peer.
    pub path: String,
    /// The capacity, which must be greater than the reserve.
    pub size_bytes: u64,
    /// The type of storage.
    pub class: DiskClass,
    /// The relative share of data, at most 2^31. Nothing is placed on a disk of weight 0.
    pub weight: u32,
    /// Space that is kept free for deletes, folds and metadata.
    pub reserve_bytes: u64,
    /// The key with which the store is encrypted, if any.
    #[serde(default)]
    #[ts(optional = nullable)]
    pub key: Option<WrappedKey>,
}

/// The type of storage behind a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, TS)]
#[serde(rename_all = "snake_case")]
pub enum DiskClass {
    /// An NVMe drive.
    Nvme,
    /// Any other solid-state storage.
    Ssd,
    /// A rotational drive.
    Hdd,
}

impl NewDisk {
    pub(crate) fn check(&self) -> Result<(), Rejection> {
        check_text(Kind::Disk, &self.path)?;
        if self.size_bytes == 0 || self.reserve_bytes >= self.size_bytes {
            return Err(Rejection::Invalid { what: Kind::Disk, fault: Fault::Size });
        }
        check_weight(self.weight)
    }

    pub(crate) fn into_disk(self, id: DiskId, incarnation: u32) -> Disk {
        Disk {
            id,
            peer: self.peer,
            store: self.store,
            path: self.path,
            size_bytes: self.size_bytes,
            class: self.class,
            weight: self.weight,
            state: MemberState::In,
            reserve_bytes: self.reserve_bytes,
            incarnation,
            log_position: 0,
            key: self.key,
        }
    }
}

pub(crate) fn check_weight(weight: u32) -> Result<(), Rejection> {
    if weight > WEIGHT_MAX {
        return Err(Rejection::Invalid { what: Kind::Disk, fault: Fault::Weight });
    }
    Ok(())
}

/// Two positions of the same log differ by fewer cells than this. A reformatted store starts its
/// log further ahead (`docs/internals/formats/store.md`).
pub(crate) const SAME_LOG_CELLS: u64 = 1 << 45;

codec_struct!(Disk {
    id,
    peer,
    store,
    path,
    size_bytes,
    class,
    weight,
    state,
    reserve_bytes,
    incarnation,
    log_position,
    key,
});
codec_struct!(NewDisk { peer, store, path, size_bytes, class, weight, reserve_bytes, key });
codec_enum!(DiskClass: u8 { 1 => Nvme, 2 => Ssd, 3 => Hdd });
