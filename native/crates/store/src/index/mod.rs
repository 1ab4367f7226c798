//! The block index, which maps (PG, tree, chunk, layer) to the cells and versions of the chunk's
//! blocks (docs/internals/store.md, "The index").
//!
//! Entries are kept in key order in immutable pages, of which only a bounded cache is in memory.
//! Folds and purges put their changes in an overlay, and a checkpoint merges it into new pages.

mod cache;
mod compact;
mod directory;
pub mod entry;
mod key;
mod merge;
mod overlay;
pub mod packed;
pub mod page;

pub use cache::{PLAIN_PAGE_BYTES, PageRead, Pins};
pub use compact::FoundEntry;
pub use directory::{Index, NotCached};
pub use entry::{Encoded, Entry, Group, IndexedBlock, Place, Stamp, Usage};
pub use key::{ChunkKey, Key, KeyRange};
pub use merge::MergeStep;
pub use packed::PackedPiece;
pub use page::{Image, PageSummary};
