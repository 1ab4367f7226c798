//! The metadata contexts of block status queries: their names and their state bits
//! (docs/internals/formats/nbd.md). The negotiation looks them up here.

use shoal_types::SnapshotId;

use crate::constants::{
    BASE_ALLOCATION, CHANGES, DIRTY_BITMAP, STATE_DIRTY, STATE_HOLE, STATE_ZERO,
};
use crate::export::Export;
use crate::reply::Extent;

/// A snapshot with which an export can be compared.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bitmap {
    /// The name of the snapshot, which ends the names of its contexts.
    pub name: String,
    /// The snapshot. A connection keeps it even if the name is given to another one.
    pub snapshot: SnapshotId,
    /// Whether a recovery may have changed data since the snapshot without a write. It then has no
    /// dirty bitmap, because a tool would build a wrong incremental backup on that.
    pub precedes_loss: bool,
}

impl Bitmap {
    /// The name that stands for the snapshot of which the export is a clone. No snapshot can have it,
    /// and it has only Shoal's own context.
    pub const ORIGIN: &'static str = "@origin";

    fn has_context(&self, prefix: &str) -> bool {
        prefix != DIRTY_BITMAP || (!self.precedes_loss && self.name != Self::ORIGIN)
    }
}

/// What one chunk of a block status reply describes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MetaContext {
    /// The context `base:allocation`, which tells the holes of an export.
    Allocation,
    /// `qemu:dirty-bitmap:NAME`: the ranges that were written or discarded since the snapshot.
    Dirty(SnapshotId),
    /// `shoal:changes:NAME`: the same ranges, and which of them are now zeros.
    Changes(SnapshotId),
}

impl MetaContext {
    /// Returns the context of `export` that has exactly this name.
    pub(crate) fn find(export: &Export, name: &str) -> Option<Self> {
        let snapshot = |prefix: &str| {
            let name = name.strip_prefix(prefix)?;
            let bitmap = export.bitmaps.iter().find(|bitmap| bitmap.name == name)?;
            bitmap.has_context(prefix).then_some(bitmap.snapshot)
        };
        (name == BASE_ALLOCATION)
            .then_some(Self::Allocation)
            .or_else(|| snapshot(DIRTY_BITMAP).map(Self::Dirty))
            .or_else(|| snapshot(CHANGES).map(Self::Changes))
    }

    /// Returns the names that match the queries of LIST_META_CONTEXT. A query that ends in a colon
    /// matches by prefix. No query matches all contexts but Shoal's own, which would only repeat
    /// the dirty bitmaps.
    pub(crate) fn list(export: &Export, queries: &[&str]) -> Vec<String> {
        let named = |prefix| {
            let offered = export.bitmaps.iter().filter(move |one| one.has_context(prefix));
            offered.map(move |one| format!("{prefix}{}", one.name))
        };
        let standard = std::iter::once(BASE_ALLOCATION.to_owned()).chain(named(DIRTY_BITMAP));
        if queries.is_empty() {
            return standard.collect();
        }
        let is_wanted = |name: &String| {
            queries
                .iter()
                .any(|query| name == query || query.ends_with(':') && name.starts_with(query))
        };
        standard.chain(named(CHANGES)).filter(is_wanted).collect()
    }

    /// Returns the state bits of an extent.
    pub(crate) fn state(self, extent: &Extent) -> u32 {
        let bit = |is_set: bool, bit: u32| if is_set { bit } else { 0 };
        match self {
            Self::Allocation => bit(extent.hole, STATE_HOLE) | bit(extent.zero, STATE_ZERO),
            Self::Dirty(_) => bit(extent.changed, STATE_DIRTY),
            Self::Changes(_) => bit(extent.changed, STATE_DIRTY) | bit(extent.zero, STATE_ZERO),
        }
    }
}
