//! The map's record of a disk, which omits the fields that only the owning peer needs.

use shoal_types::{DiskId, PeerId};

use crate::codec::codec_struct;
use crate::hex::StoreUuid;
use crate::state::{Disk, DiskClass, MemberState};

/// The part of [`Disk`] that is in the topology map.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MapDisk {
    /// See [`Disk::id`].
    pub id: DiskId,
    /// See [`Disk::peer`].
    pub peer: PeerId,
    /// See [`Disk::store`].
    pub store: StoreUuid,
    /// See [`Disk::size_bytes`].
    pub size_bytes: u64,
    /// See [`Disk::class`].
    pub class: DiskClass,
    /// See [`Disk::weight`].
    pub weight: u32,
    /// See [`Disk::state`].
    pub state: MemberState,
    /// See [`Disk::reserve_bytes`].
    pub reserve_bytes: u64,
    /// See [`Disk::incarnation`].
    pub incarnation: u32,
}

impl From<&Disk> for MapDisk {
    fn from(disk: &Disk) -> Self {
        Self {
            id: disk.id,
            peer: disk.peer,
            store: disk.store,
            size_bytes: disk.size_bytes,
            class: disk.class,
            weight: disk.weight,
            state: disk.state,
            reserve_bytes: disk.reserve_bytes,
            incarnation: disk.incarnation,
        }
    }
}

codec_struct!(MapDisk {
    id,
    peer,
    store,
    size_bytes,
    class,
    weight,
    state,
    reserve_bytes,
    incarnation,
});
