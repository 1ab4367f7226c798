//! Whose devices are whose. The kernel shows every daemon the devices of all others, of those in
//! other containers, too, whose directories may have the same path. So each has a random tag.

use std::io::Write;
use std::path::Path;
use std::{fs, io};

use shoal_ublk::OwnerTag;

use crate::os::random;

const FILE: &str = "owner";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Owner {
    pub tag: OwnerTag,
}

impl Owner {
    /// The daemon that keeps its device files in `dir`.
    pub fn of(dir: &Path) -> io::Result<Self> {
        fs::create_dir_all(dir)?;
        let dir = dir.canonicalize()?;
        let tag = match fs::read_to_string(dir.join(FILE)) {
            // Its text was lost with the machine's power, and so was every device that had the tag.
            Ok(text) if text.bytes().all(|byte| byte == 0) => make(&dir)?,
            Ok(text) => u32::from_str_radix(text.trim_end(), 16)
                .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => make(&dir)?,
            Err(error) => return Err(error),
        };
        Ok(Self { tag: OwnerTag(tag) })
    }
}

fn make(dir: &Path) -> io::Result<u32> {
    let tag = u32::from_le_bytes(random::bytes());
    let part = dir.join(".owner.part");
    let mut file = fs::File::create(&part)?;
    file.write_all(format!("{tag:08x}\n").as_bytes())?;
    // Whole or not there, also after a loss of power. The name itself may be lost: so are the devices.
    file.sync_all()?;
    fs::rename(&part, dir.join(FILE))?;
    Ok(tag)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_keeps_its_tag_and_the_next_one_of_its_path_has_another() {
        let dir = std::env::temp_dir().join(format!("shoal-owner-{}", std::process::id()));
        let first = Owner::of(&dir).unwrap();
        assert_eq!(Owner::of(&dir).unwrap(), first);
        fs::write(dir.join(FILE), "damaged").unwrap();
        assert!(Owner::of(&dir).is_err(), "its devices would be nobody's");
        fs::remove_dir_all(&dir).unwrap();
        let second = Owner::of(&dir).unwrap();
        assert_ne!(second.tag, first.tag);
        fs::remove_dir_all(&dir).unwrap();
    }

    #[test]
    fn a_file_that_lost_its_text_with_the_power_is_made_anew() {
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
