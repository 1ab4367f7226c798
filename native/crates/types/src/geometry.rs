//! Sizes of the units of a volume's address space.
//!
//! The `_DEFAULT` values apply at creation only; the superblock or the policy records the value in
//! effect.

/// Size of a block, the unit of checksumming and atomicity, in bytes.
pub const BLOCK_BYTES: usize = 4096;
/// Blocks per chunk, the unit of indexing, on SSD and NVMe. Recorded in the superblock.
pub const CHUNK_BLOCKS_DEFAULT: u32 = 32;
/// Blocks per extent, the unit of placement, under a replicated policy (4 MiB). Recorded in the
/// policy.
pub const EXTENT_BLOCKS_DEFAULT: u32 = 1024;
/// Maximum number of blocks in one replication message (1 MiB). The head splits larger requests.
pub const MESSAGE_BLOCKS_MAX: u32 = 256;
