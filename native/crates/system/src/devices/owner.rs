//! The random tag that marks a peer's devices, stored in the file `owner` of its device directory.
//! The kernel shows every daemon the devices of all others, including those in other containers,
//! whose directories may have the same path.

use std::io::Write;
use std::path::Path;
use std::{fs, io};

use shoal_ublk::OwnerTag;

use crate::os::random;

const FILE: &str = "owner";

/// The identity under which a peer creates devices.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Owner {
    pub tag: OwnerTag,
}

impl Owner {
    /// Reads the tag in the device directory `dir`, creating both if necessary.
    ///
    /// # Errors
    /// `InvalidData` if the file is damaged, or the error of a system call.
    pub fn of(dir: &Path) -> io::Result<Self> {
        fs::create_dir_all(dir)?;
        let dir = dir.canonicalize()?;
        let tag = match fs::read_to_string(dir.join(FILE)) {
            // The contents were lost in a power failure, and so was every device with that tag.
            Ok(text) if text.bytes().all(|byte| byte == 0) => create_tag(&dir)?,
            Ok(text) => u32::from_str_radix(text.trim_end(), 16)
                .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => create_tag(&dir)?,
            Err(error) => return Err(error),
        };
        Ok(Self { tag: OwnerTag(tag) })
    }
}

fn create_tag(dir: &Path) -> io::Result<u32> {
    let tag = u32::from_le_bytes(random::bytes());
    let part = dir.join(".owner.part");
    let mut file = fs::File::create(&part)?;
    file.write_all(format!("{tag:08x}\n").as_bytes())?;
    // The file must be complete or absent after a power failure. Losing the rename is harmless,
    // because the devices are lost as well.
    file.sync_all()?;
    fs::rename(&part, dir.join(FILE))?;
    Ok(tag)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tag_persists_and_a_recreated_directory_gets_a_new_one() {
        let dir = std::env::temp_dir().join(format!("shoal-owner-{}", std::process::id()));
        let first = Owner::of(&dir).unwrap();
        assert_eq!(Owner::of(&dir).unwrap(), first);
        fs::write(dir.join(FILE), "damaged").unwrap();
        assert!(Owner::of(&dir).is_err(), "a new tag would orphan the devices");
        fs::remove_dir_all(&dir).unwrap();
        let second = Owner::of(&dir).unwrap();
        assert_ne!(second.tag, first.tag);
        fs::remove_dir_all(&dir).unwrap();
    }

    #[test]
    fn a_file_emptied_by_a_power_failure_gets_a_new_tag() {
        let dir = std::env::temp_dir().join(format!("shoal-owner-lost-{}", std::process::id()));
        fs::create_dir(&dir).unwrap();
        for lost in ["", "\0\0\0\0\0\0\0\0\0"] {
            fs::write(dir.join(FILE), lost).unwrap();
            let made = Owner::of(&dir).unwrap();
            assert_eq!(Owner::of(&dir).unwrap(), made, "it is kept");
        }
        fs::remove_dir_all(&dir).unwrap();
    }
}
