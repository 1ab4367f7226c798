//! The description of an export, and the lookup interface that the runtime implements for the
//! negotiation.

use std::sync::Arc;

use crate::constants::flag;
use crate::context::Bitmap;
use crate::limits::PAYLOAD_BYTES_MAX;

/// An export as its clients see it. It is fixed for the lifetime of a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Export {
    /// The canonical name, which no other data ever has.
    pub name: String,
    /// A human-readable description, which may be empty.
    pub description: String,
    /// The size in bytes, a multiple of `blocks.minimum`.
    pub size: u64,
    /// The alignment constraints.
    pub blocks: BlockSizes,
    /// Whether requests that modify data fail with EPERM.
    pub read_only: bool,
    /// The dirty bitmaps that a client can select, oldest first.
    pub bitmaps: Arc<[Bitmap]>,
}

/// The block size constraints of an export, in bytes. Both are powers of two.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BlockSizes {
    /// The required alignment of offsets and lengths. Other requests fail with EINVAL.
    pub minimum: u32,
    /// Writes that are aligned to this size need no read-modify-write.
    pub preferred: u32,
}

impl BlockSizes {
    /// Block sizes that let a client address single bytes, which is possible because the head
    /// merges partial blocks.
    pub const BYTES: Self = Self { minimum: 1, preferred: 4096 };
    /// The constraints of a volume with a logical block size of 4096.
    pub const BLOCKS: Self = Self { minimum: 4096, preferred: 4096 };

    /// Returns the maximum length of a read or write, in bytes.
    pub fn payload_max(self) -> u32 {
        PAYLOAD_BYTES_MAX
    }
}

impl Export {
    /// Returns the transmission flags. CAN_MULTI_CONN holds for the data: one head orders all writes
    /// and no front end caches, so a completed write is durable and visible on every connection.
    pub(crate) fn flags(&self, structured: bool) -> u16 {
        let mut flags = flag::HAS_FLAGS
            | flag::SEND_FLUSH
            | flag::SEND_FUA
            | flag::CAN_MULTI_CONN
            | flag::SEND_CACHE;
        if self.read_only {
            flags |= flag::READ_ONLY;
        } else {
            flags |= flag::SEND_TRIM | flag::SEND_WRITE_ZEROES | flag::SEND_FAST_ZERO;
        }
        if structured {
            flags |= flag::SEND_DF;
        }
        flags
    }
}

/// One entry of the reply to LIST.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExportEntry {
    /// The name by which a client selects the export.
    pub name: String,
    /// A human-readable description, which may be empty.
    pub description: String,
}

/// The reason why an export cannot be opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LookupError {
    /// No export has this name. The client receives ERR_UNKNOWN.
    #[error("no such export")]
    Unknown,
    /// The export is not currently available to this client, which receives ERR_POLICY.
    #[error("export not available")]
    Refused,
    /// The name may still be in use for other data, so the client must give the canonical one. It
    /// receives ERR_POLICY.
    #[error("this name has recently meant another volume; use the address with the ID")]
    Ambiguous,
    /// The client has used an export of this data that has ended. It receives ERR_POLICY.
    #[error("this process has lost an earlier export of the volume; restart it")]
    Fenced,
}

/// The exports that a connection can negotiate.
pub trait Exports {
    /// Returns the exports to include in the reply to LIST.
    fn list(&self) -> Vec<ExportEntry>;
    /// Looks up an export. The empty name selects the default export, if there is one.
    ///
    /// # Errors
    /// [`LookupError`], which is reported to the client.
    fn find(&self, name: &str) -> Result<Export, LookupError>;
    /// Returns whether the client may use several connections for an export that it has found.
    fn allows_several_connections(&self, _export: &Export) -> bool {
        true
    }
}

/// An empty set of exports, for the kernel's client, which does not negotiate.
pub struct NoExports;

impl Exports for NoExports {
    fn list(&self) -> Vec<ExportEntry> {
        Vec::new()
    }

    fn find(&self, _: &str) -> Result<Export, LookupError> {
        Err(LookupError::Unknown)
    }
}
