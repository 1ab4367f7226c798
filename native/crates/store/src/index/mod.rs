//! The block index, which maps (PG, layer, chunk) to the cells and versions of the chunk's blocks.
//!
//! The whole index is in memory. Folds and purges modify it, and checkpoints write its pages to
//! disk.

pub mod directory;
pub mod entry;
pub mod page;
mod page_split;

pub use directory::Index;
pub use entry::{ChunkKey, Entry, Group, IndexedBlock, Place, Stamp};
pub use page::Page;
pub use page::{EncodedEntry, EntrySummary};
