//! Enumerates all ublk devices of the machine through sysfs, including those of other programs. The
//! runtime calls it at startup to find its own.

use std::io;
use std::path::Path;

/// The driver's class directory, which has one entry `ublkcN` per device.
pub const CLASS_DIR: &str = "/sys/class/ublk-char";

/// Returns the numbers of all devices in ascending order. The list is empty if the directory does
/// not exist, which means that the driver is not loaded.
///
/// # Errors
/// Any other error of reading the directory.
pub fn devices(class_dir: &Path) -> io::Result<Vec<u32>> {
    let entries = match std::fs::read_dir(class_dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut numbers = Vec::new();
    for entry in entries {
        let name = entry?.file_name();
        let number = name.to_str().and_then(|name| name.strip_prefix("ublkc"));
        numbers.extend(number.and_then(|number| number.parse::<u32>().ok()));
    }
    numbers.sort_unstable();
    Ok(numbers)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_device_names_count() {
        let dir = std::env::temp_dir().join(format!("shoal-ublk-list-{}", std::process::id()));
        assert_eq!(devices(&dir).unwrap(), Vec::<u32>::new());
        std::fs::create_dir(&dir).unwrap();
        for name in ["ublkc10", "ublkc2", "ublkb3", "ublkc", "ublkc-1", "x"] {
            std::fs::write(dir.join(name), "").unwrap();
        }
        assert_eq!(devices(&dir).unwrap(), [2, 10]);
        std::fs::remove_dir_all(&dir).unwrap();
    }
}
