//! The directory operations that the log needs, as a trait that tests and the simulator can
//! replace.

use std::io;

/// A flat directory of files. File contents are durable after [`Dir::sync`], and names after
/// [`Dir::sync_dir`].
///
/// # Errors
/// Every method returns the error of the underlying file system operation.
pub trait Dir {
    /// Reads a whole file, or returns `None` if it does not exist.
    fn read(&mut self, name: &str) -> io::Result<Option<Vec<u8>>>;

    /// Creates or truncates a file and writes `bytes` to it.
    fn create(&mut self, name: &str, bytes: &[u8]) -> io::Result<()>;

    /// Appends to a file, creating it if necessary.
    fn append(&mut self, name: &str, bytes: &[u8]) -> io::Result<()>;

    /// Makes the contents of a file durable.
    fn sync(&mut self, name: &str) -> io::Result<()>;

    /// Renames a file, atomically replacing `to`.
    fn rename(&mut self, from: &str, to: &str) -> io::Result<()>;

    /// Makes all creations and renames durable.
    fn sync_dir(&mut self) -> io::Result<()>;

    /// Replaces a file atomically and durably, so that a crash leaves either the complete old file
    /// or the complete new one. The contents are synced before the rename, and the rename before
    /// this returns.
    fn replace(&mut self, name: &str, bytes: &[u8]) -> io::Result<()> {
        let fresh = format!("{name}.new");
        self.create(&fresh, bytes)?;
        self.sync(&fresh)?;
        self.rename(&fresh, name)?;
        self.sync_dir()
    }
}
