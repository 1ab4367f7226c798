//! Access to the disk under a store: a whole device, a partition or a file. The supervisor opens,
//! prepares and probes disks; the store thread submits its I/O through [`port`].

mod access;
pub mod cache_label;
mod file;
pub mod port;
mod prepare;

pub use access::open_for_confined;
pub use file::{DeviceId, DiskFile, DiskKind, Shrinkage};
pub use prepare::{allocate_file, is_all_zeros, missing_space, prepare_file, probe_disk};
pub use shoal_store::DiskCipher;
