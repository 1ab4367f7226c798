//! Pins the formats of the marker files in the device directory and of the nbd backend identifier
//! (docs/internals/formats/ublk.md).

use std::fs;

use shoal_types::VolumeId;
use shoal_ublk::OwnerTag;

use super::nbd::NbdDevice;
use super::owner::Owner;
use super::{detached, nbd_tombstones};
use crate::golden;

const GOLDEN: &str = "device-notes.txt";

#[test]
fn marker_files_match_the_golden_file() {
    let dir = std::env::temp_dir().join(format!("shoal-golden-notes-{}", std::process::id()));
    fs::create_dir_all(&dir).unwrap();
    fs::write(dir.join("owner"), "00000abc\n").unwrap();
    let device = NbdDevice {
        index: 3,
        owner: Owner::of(&dir).unwrap().tag,
        is_force_detached: false,
        volume: VolumeId(0x1f),
        incarnation: 1,
        generation: 18,
        name: "db-0.data".into(),
    };
    assert_eq!(device.owner, OwnerTag(0xabc));
    nbd_tombstones::record(&dir, device.index, &device.backend()).unwrap();
    detached::record(&dir, VolumeId(0x1f), 18).unwrap();
    let mut lines: Vec<String> = fs::read_dir(&dir)
        .unwrap()
        .map(|entry| {
            let entry = entry.unwrap();
            let text = fs::read_to_string(entry.path()).unwrap();
            format!("{} {text}", entry.file_name().display()).trim_end().to_owned() + "\n"
        })
        .collect();
    lines.sort();
    golden::check(GOLDEN, &lines.concat());
    assert!(nbd_tombstones::exists(&dir, 3, &device.backend()));
    assert_eq!(detached::list(&dir), [(VolumeId(0x1f), 18)]);
    fs::remove_dir_all(&dir).unwrap();
    // A newly generated tag is written in the same format.
    let made = Owner::of(&dir).unwrap();
    assert_eq!(fs::read_to_string(dir.join("owner")).unwrap(), format!("{:08x}\n", made.tag.0));
    fs::remove_dir_all(&dir).unwrap();
}
