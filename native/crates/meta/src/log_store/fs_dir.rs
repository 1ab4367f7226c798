//! The file system implementation of [`Dir`], which is the only I/O in this crate.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::PathBuf;

use super::dir::Dir;

const FILE_MODE: u32 = 0o600;

/// A directory on the file system. Files stay open between appends.
#[derive(Debug)]
pub struct FsDir {
    path: PathBuf,
    open: BTreeMap<String, File>,
}

impl FsDir {
    /// Opens the directory, creating it if necessary, and restricts it to its owner (mode 0700).
    ///
    /// # Errors
    /// If creating, restricting or syncing the directory fails.
    pub fn open(path: impl Into<PathBuf>) -> io::Result<Self> {
        let path = path.into();
        fs::create_dir_all(&path)?;
        fs::set_permissions(&path, Permissions::from_mode(0o700))?;
        // Sync the parent, or a crash could lose the new directory together with its files.
        if let Some(parent) = path.parent().filter(|p| !p.as_os_str().is_empty()) {
            File::open(parent)?.sync_all()?;
        }
        Ok(Self { path, open: BTreeMap::new() })
    }

    fn file(&mut self, name: &str) -> io::Result<&mut File> {
        if !self.open.contains_key(name) {
            let path = self.path.join(name);
            let file = OpenOptions::new().append(true).create(true).mode(FILE_MODE).open(path)?;
            self.open.insert(name.to_owned(), file);
        }
        Ok(self.open.get_mut(name).expect("just opened"))
    }
}

impl Dir for FsDir {
    fn read(&mut self, name: &str) -> io::Result<Option<Vec<u8>>> {
        match fs::read(self.path.join(name)) {
            Ok(bytes) => Ok(Some(bytes)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn create(&mut self, name: &str, bytes: &[u8]) -> io::Result<()> {
        self.open.remove(name);
        let mut options = OpenOptions::new();
        options.write(true).create(true).truncate(true).mode(FILE_MODE);
        let mut file = options.open(self.path.join(name))?;
        file.write_all(bytes)?;
        self.open.insert(name.to_owned(), file);
        Ok(())
    }

    fn append(&mut self, name: &str, bytes: &[u8]) -> io::Result<()> {
        self.file(name)?.write_all(bytes)
    }

    fn sync(&mut self, name: &str) -> io::Result<()> {
        self.file(name)?.sync_data()
    }

    fn rename(&mut self, from: &str, to: &str) -> io::Result<()> {
        self.open.remove(from);
        self.open.remove(to);
        fs::rename(self.path.join(from), self.path.join(to))
    }

    fn sync_dir(&mut self) -> io::Result<()> {
        File::open(&self.path)?.sync_all()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_owner_has_access() {
        let path = std::env::temp_dir().join(format!("shoal-fs-dir-{}", std::process::id()));
        let mut dir = FsDir::open(&path).unwrap();
        dir.create("made", b"a").unwrap();
        dir.append("appended", b"b").unwrap();
        let mode = |name: &str| {
            let found = fs::metadata(path.join(name)).unwrap();
            found.permissions().mode() & 0o777
        };
        assert_eq!((mode("made"), mode("appended"), mode("")), (0o600, 0o600, 0o700));
        fs::set_permissions(&path, Permissions::from_mode(0o755)).unwrap();
        FsDir::open(&path).unwrap();
        assert_eq!(mode(""), 0o700, "an existing directory is restricted too");
        fs::remove_dir_all(&path).unwrap();
    }
}
