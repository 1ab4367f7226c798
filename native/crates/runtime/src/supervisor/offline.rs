//! The parts of the supervisor that need only a disk, and no running peer. Crate `rescue` reads the
//! cluster state and the keys with them, exactly as `cluster recover --from-disks` does.

pub use super::disks::state_backup::{BackupError, DiskBackup, version_of};
pub use super::disks::{describe, member_state};
pub use super::keys::requests::parse as parse_key;
pub use super::keys::{Keyring, MissingKey};
pub use super::recovery::backup_selection::{SelectionError, choose};
