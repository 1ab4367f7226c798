//! nbd devices that were taken away by force: a file `cut-INDEX` beside the device files, with the
//! device's backend identifier. As long as somebody has such a device open the kernel keeps it, would
//! connect it again, and shows nothing by which it differs from the one that took its place.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

const PREFIX: &str = "cut-";

/// Whole or not there, whenever this process is killed. Never synced: the devices die with the kernel.
pub fn note(dir: &Path, index: u32, backend: &str) -> io::Result<()> {
    let part = dir.join(format!(".{PREFIX}{index}.part"));
    fs::write(&part, backend)?;
    fs::rename(&part, file(dir, index))
}

pub fn is_noted(dir: &Path, index: u32, backend: &str) -> bool {
    fs::read_to_string(file(dir, index)).is_ok_and(|noted| noted == backend)
}

/// The index is another device's.
pub fn forget(dir: &Path, index: u32) -> io::Result<()> {
    match fs::remove_file(file(dir, index)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Those that nobody has open any more. `backend_at`: what the kernel keeps with an index now.
pub fn forget_gone(dir: &Path, backend_at: impl Fn(u32) -> Option<String>) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let name = entry?.file_name();
        let index = name.to_str().and_then(|name| name.strip_prefix(PREFIX)?.parse().ok());
        let Some(index) = index else { continue };
        if !backend_at(index).is_some_and(|backend| is_noted(dir, index, &backend)) {
            forget(dir, index)?;
        }
    }
    Ok(())
}

fn file(dir: &Path, index: u32) -> PathBuf {
    dir.join(format!("{PREFIX}{index}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_note_goes_with_the_device_that_it_was_made_for() {
        let dir = std::env::temp_dir().join(format!("shoal-cut-{}", std::process::id()));
        fs::create_dir(&dir).unwrap();
        for index in [1, 2, 3] {
            note(&dir, index, "ours").unwrap();
        }
        fs::write(dir.join("4"), b"a device file").unwrap();
        let kernel = |index| [None, Some("ours"), Some("another's"), None][index as usize];
        forget_gone(&dir, |index| kernel(index).map(str::to_owned)).unwrap();
        assert_eq!([1, 2, 3].map(|index| is_noted(&dir, index, "ours")), [true, false, false]);
        assert!(!is_noted(&dir, 1, "another's"));
        forget(&dir, 1).unwrap();
        forget(&dir, 1).unwrap();
        assert_eq!(fs::read_dir(&dir).unwrap().count(), 1, "the device file");
        fs::remove_dir_all(&dir).unwrap();
    }
}
