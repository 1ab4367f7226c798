//! ublk devices that an earlier process left.

use std::io;
use std::path::Path;

use shoal_ublk::{
    Control, ControlError, DeviceDir, DeviceInfo, DeviceRecord, Verdict, judge, list,
};

use super::owner::Owner;
use super::ublk::control;

#[derive(Default)]
pub struct SweepResult {
    pub ours: Vec<DeviceRecord>,
    /// Why a device was left alone that is ours, or may be: nobody can say of which volume it is.
    pub unknown: Vec<String>,
}

/// What one device of the kernel is.
#[derive(PartialEq, Eq, Debug)]
enum Found {
    /// Another program's, or another daemon's; or gone by now.
    Foreign,
    Ours(DeviceRecord),
    /// Ours, and of no volume: it never was started, was stopped, or has no file.
    Leftover,
    Unknown(String),
}

/// WHOEVER CALLS HOLDS THE LOCK OF THE PEER'S DIRECTORY: nobody else serves its devices. Those that
/// never belonged to a volume are removed, and so are files of devices that the kernel has forgotten.
pub fn sweep(dir: &Path) -> Result<SweepResult, String> {
    let told = |error: io::Error| error.to_string();
    let owner = Owner::of(dir).map_err(told)?;
    let files = DeviceDir::open(dir).map_err(told)?;
    let numbers = list::devices(Path::new(list::CLASS_DIR)).map_err(told)?;
    let mut swept = SweepResult::default();
    let mut kept = Vec::new();
    if !numbers.is_empty() {
        let control = match control() {
            // Never allowed to make one, most likely: they are all of other programs.
            Err(_) if files.devices().map_err(told)?.is_empty() => return Ok(swept),
            control => control.map_err(|error| error.to_string())?,
        };
        for number in numbers {
            match classify(control.info(number), files.read(number), owner) {
                Found::Foreign => continue,
                Found::Leftover => remove(&control, number),
                Found::Ours(record) => {
                    kept.push(number);
                    swept.ours.push(record);
                }
                Found::Unknown(why) => {
                    kept.push(number);
                    swept.unknown.push(format!("ublk device {number}: {why}"));
                }
            }
        }
    }
    for number in files.devices().map_err(told)? {
        if !kept.contains(&number) {
            files.remove(number).map_err(told)?;
        }
    }
    Ok(swept)
}

fn classify(
    info: Result<DeviceInfo, ControlError>,
    file: io::Result<Option<DeviceRecord>>,
    owner: Owner,
) -> Found {
    let info = match info {
        Ok(info) => info,
        // Invalid: made by a user without privileges, and only by its path it can be asked for.
        Err(error) if error.is_gone() || error.errno() == Some(libc::EINVAL) => {
            return Found::Foreign;
        }
        // One of ours that may hold a user's I/O has a file.
        Err(_) if matches!(file, Ok(None)) => return Found::Foreign,
        Err(error) => return Found::Unknown(error.to_string()),
    };
    let record = file.as_ref().ok().and_then(Option::as_ref);
    // A number in `info.server` that lives is another process by now.
    match (judge(&info, owner.tag, record, false), file) {
        (Verdict::Foreign | Verdict::Served, _) => Found::Foreign,
        (Verdict::Recover, Ok(Some(record))) => Found::Ours(record),
        (Verdict::Dead, _) | (_, Ok(None)) => Found::Leftover,
        (_, Ok(Some(_))) => Found::Unknown("its file is that of another device".into()),
        (_, Err(error)) => Found::Unknown(format!("its file cannot be read: {error}")),
    }
}

fn remove(control: &Control, number: u32) {
    say!("ublk device {number} belongs to no volume and is removed");
    if let Err(error) = control.stop(number).and_then(|()| control.delete_async(number)) {
        say!("it is left behind: {error}");
    }
}

#[cfg(test)]
mod tests {
    use shoal_ublk::{DeviceState, Features, OwnerTag};

    use super::*;
    use crate::devices::fixture::record;

    const OWNER: Owner = Owner { tag: OwnerTag(7) };

    fn info(owner: u32) -> Result<DeviceInfo, ControlError> {
        let DeviceRecord { device, queues, depth, max_io_bytes, .. } = record();
        let (state, features) = (DeviceState::Quiesced, Features::REQUIRED);
        let owner = Some(OwnerTag(owner));
        Ok(DeviceInfo { device, queues, depth, state, max_io_bytes, server: None, features, owner })
    }

    fn refused(errno: i32) -> Result<DeviceInfo, ControlError> {
        Err(ControlError::Refused { command: "GET_DEV_INFO", device: 3, errno })
    }

    fn damaged() -> io::Result<Option<DeviceRecord>> {
        Err(io::ErrorKind::InvalidData.into())
    }

    #[test]
    fn a_device_that_only_its_user_may_ask_about_is_foreign() {
        assert_eq!(classify(refused(libc::EINVAL), Ok(None), OWNER), Found::Foreign);
        assert_eq!(classify(refused(libc::EPERM), Ok(None), OWNER), Found::Foreign);
        let ours = classify(refused(libc::EPERM), Ok(Some(record())), OWNER);
        assert!(matches!(ours, Found::Unknown(_)), "its file must stay: {ours:?}");
    }

    #[test]
    fn a_device_whose_file_cannot_be_read_is_left_alone() {
        assert!(matches!(classify(info(7), damaged(), OWNER), Found::Unknown(_)));
        let other = DeviceRecord { depth: 64, ..record() };
        assert!(matches!(classify(info(7), Ok(Some(other)), OWNER), Found::Unknown(_)));
        assert_eq!(classify(info(7), Ok(None), OWNER), Found::Leftover);
        assert_eq!(classify(info(7), Ok(Some(record())), OWNER), Found::Ours(record()));
    }

    #[test]
    fn a_device_with_another_tag_is_foreign_even_if_it_has_a_file() {
        assert_eq!(classify(info(8), Ok(None), OWNER), Found::Foreign);
        assert_eq!(classify(info(9), Ok(Some(record())), OWNER), Found::Foreign);
    }
}
