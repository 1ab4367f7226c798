//! Taking a device down with no daemon running.

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};

use shoal_types::VolumeId;
use shoal_ublk::DeviceDir;

use super::nbd::{self, NbdDevice};
use super::owner::Owner;
use super::{TakeDownError, detached, ublk, ublk_path};

/// A rename reaches the links, but not what the kernel keeps with an nbd device: THE NAME THERE MAY BE
/// ANOTHER VOLUME'S BY NOW.
const LINK_DIR: &str = "/dev/shoal";

struct Candidate {
    name: String,
    path: PathBuf,
    volume: VolumeId,
    generation: u64,
    at: At,
}

enum At {
    Ublk(u32),
    Nbd(NbdDevice),
}

impl Candidate {
    fn nbd(device: NbdDevice) -> Self {
        Self {
            name: device.name.clone(),
            path: device.path(),
            volume: device.volume,
            generation: device.generation,
            at: At::Nbd(device),
        }
    }

    fn is_force_detached(&self) -> bool {
        matches!(&self.at, At::Nbd(device) if device.is_force_detached)
    }
}

/// The device of the volume `name` is taken away from whoever uses it; gives its path, by which it
/// may be named as well. `dir`: the peer's directory of device files. The daemon tells the cluster
/// when it comes back.
pub fn force_detach(dir: &Path, name: &str) -> Result<String, String> {
    let found = candidates(dir).map_err(|error| error.to_string())?;
    let device = choose(found, name, &links(Path::new(LINK_DIR)))?;
    let taken = match &device.at {
        At::Ublk(number) => ublk::take_down(dir, *number, true),
        At::Nbd(device) => nbd::take_down(dir, device, true),
    };
    match taken {
        Ok(()) => {}
        Err(TakeDownError::InUse(_)) => unreachable!("force does not ask"),
        Err(TakeDownError::Failed(why) | TakeDownError::Incomplete(why)) => return Err(why),
    }
    detached::record(dir, device.volume, device.generation).map_err(|error| error.to_string())?;
    Ok(device.path.display().to_string())
}

/// Damaged files are passed over.
fn candidates(dir: &Path) -> std::io::Result<Vec<Candidate>> {
    let files = DeviceDir::open(dir)?;
    let records = files.devices()?.into_iter().filter_map(|number| files.read(number).ok()?);
    let owner = Owner::of(dir)?;
    let ublk = records.filter(|record| !is_foreign(record.device, owner)).map(|record| Candidate {
        name: record.name,
        path: ublk_path(record.device),
        volume: record.volume,
        generation: record.generation,
        at: At::Ublk(record.device),
    });
    let nbd = nbd::sweep(dir)?.into_iter();
    Ok(ublk.chain(nbd.map(Candidate::nbd)).collect())
}

/// A FILE OUTLIVES ITS DEVICE, at a reboot: the number may be another daemon's by now.
fn is_foreign(number: u32, owner: Owner) -> bool {
    let info = ublk::control().and_then(|control| control.info(number));
    info.is_ok_and(|info| info.owner != Some(owner.tag))
}

/// Names, and where they lead.
fn links(dir: &Path) -> Vec<(OsString, PathBuf)> {
    let Ok(entries) = fs::read_dir(dir) else { return Vec::new() };
    let link = |entry: fs::DirEntry| Some((entry.file_name(), fs::read_link(entry.path()).ok()?));
    entries.flatten().filter_map(link).collect()
}

/// The name that was stored with a device counts only where no link names it.
fn choose(
    candidates: Vec<Candidate>,
    name: &str,
    links: &[(OsString, PathBuf)],
) -> Result<Candidate, String> {
    let is_meant = |device: &Candidate| {
        let mut named = links.iter().filter(|(_, to)| *to == device.path).peekable();
        let is_called = match named.peek() {
            Some(_) => named.any(|(link, _)| link == name),
            None => device.name == name,
        };
        is_called || device.path == Path::new(name)
    };
    let mut meant: Vec<Candidate> = candidates.into_iter().filter(is_meant).collect();
    // One that was taken away before is meant only where there is no other.
    if meant.iter().any(|device| !device.is_force_detached()) {
        meant.retain(|device| !device.is_force_detached());
    }
    if meant.len() > 1 {
        let paths: Vec<String> = meant.iter().map(|one| one.path.display().to_string()).collect();
        let paths = paths.join(" and ");
        return Err(format!("{paths} may both be meant by '{name}': name the device by its path"));
    }
    meant.pop().ok_or_else(|| format!("no device of this peer shows a volume '{name}'"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::devices::fixture;

    /// Of volumes that were called so when they were attached. `link`: a name, and where it leads.
    fn chosen(names: &[&str], name: &str, link: Option<(&str, &str)>) -> Result<String, String> {
        let device = |(number, name): (usize, &&str)| Candidate {
            name: (*name).to_owned(),
            path: ublk_path(number as u32),
            volume: VolumeId(number as u64),
            generation: 1,
            at: At::Ublk(number as u32),
        };
        let candidates = names.iter().enumerate().map(device).collect();
        let links: Vec<_> = link.iter().map(|(name, to)| (name.into(), to.into())).collect();
        let device = choose(candidates, name, &links)?;
        Ok(device.path.display().to_string())
    }

    #[test]
    fn a_device_is_found_by_its_name_its_link_or_its_path() {
        assert_eq!(chosen(&["a", "b"], "b", None).unwrap(), "/dev/ublkb1");
        assert_eq!(chosen(&["a", "b"], "/dev/ublkb0", None).unwrap(), "/dev/ublkb0");
        let link = Some(("new", "/dev/ublkb0"));
        assert_eq!(chosen(&["old", "b"], "new", link).unwrap(), "/dev/ublkb0");
        assert!(chosen(&["a"], "b", Some(("b", "/dev/ublkb7"))).is_err(), "another daemon's");
    }

    #[test]
    fn a_renamed_volume_keeps_its_device_when_another_one_has_its_old_name() {
        let link = Some(("db-old", "/dev/ublkb0"));
        assert!(chosen(&["db"], "db", link).is_err(), "the new db is not attached");
        assert_eq!(chosen(&["db", "db"], "db", link).unwrap(), "/dev/ublkb1");
        assert_eq!(chosen(&["db"], "db-old", link).unwrap(), "/dev/ublkb0");
        assert_eq!(chosen(&["db"], "/dev/ublkb0", link).unwrap(), "/dev/ublkb0");
    }

    #[test]
    fn a_device_that_was_taken_away_before_is_not_meant_beside_the_one_in_its_place() {
        let device = |index, is_force_detached| {
            Candidate::nbd(NbdDevice { is_force_detached, ..fixture::nbd(index) })
        };
        let chosen = |devices| choose(devices, "db", &[]).map(|device| device.path);
        let both = vec![device(0, true), device(1, false)];
        assert_eq!(chosen(both), Ok(PathBuf::from("/dev/nbd1")));
        assert_eq!(chosen(vec![device(0, true)]), Ok(PathBuf::from("/dev/nbd0")));
    }

    #[test]
    fn whoever_may_mean_two_devices_is_asked() {
        let link = Some(("a", "/dev/ublkb1"));
        let why = chosen(&["a", "a"], "a", link).unwrap_err();
        assert!(why.contains("/dev/ublkb0 and /dev/ublkb1"), "{why}");
        let why = chosen(&["a", "b"], "a", link).unwrap_err();
        assert!(why.contains("by its path"), "{why}");
    }
}
