//! Devices of the kernel's nbd client. What a device is lies in its backend identifier, which the
//! kernel keeps with it: no file is needed to take it back. One tells that it MUST NOT BE (`cut`).

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::time::Duration;

use shoal_nbd::Export;
use shoal_nbd::kernel::{Connect, KernelError, NbdControl, Reconfigure, device_path};
use shoal_types::VolumeId;
use shoal_ublk::OwnerTag;

use super::owner::Owner;
use super::{
    BLOCK_CLASS_DIR, DeviceRequest, LOOKS_MAX, TakeDownError, claim_unused, nbd_tombstones, pause,
};

/// How long I/O waits for a daemon that is gone, in seconds: a day. Then it fails.
const DEAD_CONNECTION_SECONDS: u64 = 86_400;
/// How soon requests of a dead connection are tried on the new one. THE KERNEL LOGS A LINE for each
/// request that waits longer, again and again: a longer interval would have every restart pay for that.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// A device of ours, as its backend identifier tells.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NbdDevice {
    pub index: u32,
    /// The tag of the daemon that made it.
    pub owner: OwnerTag,
    /// It was taken away by force, and is there for as long as somebody has it open.
    pub is_force_detached: bool,
    pub volume: VolumeId,
    pub incarnation: u64,
    pub generation: u64,
    pub name: String,
}

impl NbdDevice {
    pub fn path(&self) -> PathBuf {
        device_path(self.index)
    }

    /// `shoal:OWNER:VOLUME:INCARNATION:GENERATION:NAME`, numbers in hexadecimal.
    pub fn backend(&self) -> String {
        let Self { owner, volume, incarnation, generation, name, .. } = self;
        format!("shoal:{:x}:{:x}:{incarnation:x}:{generation:x}:{name}", owner.0, volume.0)
    }

    /// None: not ours.
    fn parse(index: u32, backend: &str, ours: Owner) -> Option<Self> {
        let mut parts = backend.trim_end().splitn(6, ':');
        if parts.next() != Some("shoal") {
            return None;
        }
        let mut number = || u64::from_str_radix(parts.next()?, 16).ok();
        let owner = OwnerTag(u32::try_from(number()?).ok()?);
        if owner != ours.tag {
            return None;
        }
        let (volume, incarnation, generation) = (VolumeId(number()?), number()?, number()?);
        let (name, is_force_detached) = (parts.next()?.to_owned(), false);
        Some(Self { index, owner, is_force_detached, volume, incarnation, generation, name })
    }
}

pub fn is_there() -> Result<(), String> {
    control().map(drop)
}

fn control() -> Result<NbdControl, String> {
    NbdControl::open().map_err(told)
}

fn told(error: KernelError) -> String {
    match error {
        KernelError::NoModule => "no nbd in the kernel; try modprobe nbd".into(),
        KernelError::Refused(errno) => {
            format!("the kernel's nbd: {}", std::io::Error::from_raw_os_error(errno))
        }
        other => format!("the kernel's nbd: {other:?}"),
    }
}

/// Devices of the daemon that keeps its device files in `dir`.
pub fn sweep(dir: &Path) -> io::Result<Vec<NbdDevice>> {
    sweep_class(Path::new(BLOCK_CLASS_DIR), dir, Owner::of(dir)?)
}

fn sweep_class(class: &Path, dir: &Path, ours: Owner) -> io::Result<Vec<NbdDevice>> {
    nbd_tombstones::forget_gone(dir, |index| backend_at(class, index))?;
    let Ok(entries) = std::fs::read_dir(class) else { return Ok(Vec::new()) };
    let found = entries.flatten().filter_map(|entry| {
        let index = entry.file_name().to_str()?.strip_prefix("nbd")?.parse().ok()?;
        let backend = backend_at(class, index)?;
        let is_force_detached = nbd_tombstones::is_noted(dir, index, &backend);
        Some(NbdDevice { is_force_detached, ..NbdDevice::parse(index, &backend, ours)? })
    });
    Ok(found.collect())
}

/// What the kernel keeps with the device that has this index now. `dir`: that of all block devices.
fn backend_at(dir: &Path, index: u32) -> Option<String> {
    let backend = std::fs::read_to_string(dir.join(format!("nbd{index}/backend"))).ok()?;
    Some(backend.trim_end().to_owned())
}

/// The kernel gives the index of a device that was disconnected to somebody else.
fn is_there_still(dir: &Path, device: &NbdDevice) -> bool {
    backend_at(dir, device.index).is_some_and(|backend| backend == device.backend())
}

/// Sets up a device on one end of a socket pair whose other end is served already. `dir`: of the
/// device files.
pub fn connect(
    dir: &Path,
    wanted: &DeviceRequest,
    export: &Export,
    socket: &OwnedFd,
) -> Result<NbdDevice, String> {
    let mut device = NbdDevice {
        index: 0,
        owner: Owner::of(dir).map_err(|error| error.to_string())?.tag,
        is_force_detached: false,
        volume: wanted.volume,
        incarnation: wanted.incarnation,
        generation: wanted.generation,
        name: wanted.name.clone(),
    };
    let backend = device.backend();
    let block = wanted.logical_block_bytes;
    let connect = Connect {
        dead_connection_seconds: DEAD_CONNECTION_SECONDS,
        ..Connect::new(export, block, &backend, socket.as_raw_fd())
    };
    let mut control = control()?;
    let class = Path::new(BLOCK_CLASS_DIR);
    nbd_tombstones::forget_gone(dir, |index| backend_at(class, index))
        .map_err(|error| error.to_string())?;
    device.index = control.connect(&connect).map_err(told)?;
    // Somebody may have let go of that one only now.
    if let Err(error) = nbd_tombstones::forget(dir, device.index) {
        say!("nbd{} will be taken for the one before it: {error}", device.index);
    }
    control.set_retry_interval(device.index, RETRY_INTERVAL).map_err(|e| e.to_string())?;
    Ok(device)
}

/// Gives a device the new socket; what was in flight is sent again on it.
pub fn reconnect(device: &NbdDevice, socket: &OwnedFd) -> Result<(), String> {
    let mut control = control()?;
    let reconfigure = Reconfigure {
        index: device.index,
        socket: Some(socket.as_raw_fd()),
        backend: device.backend(),
        size: None,
    };
    for _ in 0..LOOKS_MAX {
        match control.reconfigure(&reconfigure) {
            // It has not noticed yet that the old connection is dead.
            Err(KernelError::Refused(libc::ENOSPC)) => pause(),
            result => return result.map_err(told),
        }
    }
    Err("the kernel's nbd keeps its old connection".into())
}

/// WHOEVER HAS ITS INDEX BY NOW IS LEFT ALONE, for ours is gone then.
pub fn take_down(dir: &Path, device: &NbdDevice, force: bool) -> Result<(), TakeDownError> {
    if !is_there_still(Path::new(BLOCK_CLASS_DIR), device) {
        return Ok(());
    }
    // Held until it is disconnected: nobody can mount it meanwhile.
    let _claim = if force { None } else { claim_unused(&device.path())? };
    let disconnect = || control().and_then(|mut c| c.disconnect(device.index).map_err(told));
    let disconnected = if force { cut_off(dir, device, disconnect) } else { disconnect() };
    disconnected.map_err(TakeDownError::Failed)
}

/// THE NOTE COMES FIRST: whoever has the device open keeps it in the kernel, and if it was connected
/// again, an old mount would write over what others have written since.
fn cut_off(
    dir: &Path,
    device: &NbdDevice,
    disconnect: impl FnOnce() -> Result<(), String>,
) -> Result<(), String> {
    let noted = nbd_tombstones::note(dir, device.index, &device.backend());
    noted.map_err(|error| format!("no note can be made of it: {error}"))?;
    disconnect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const OURS: Owner = Owner { tag: OwnerTag(0xabc) };

    fn device() -> NbdDevice {
        NbdDevice {
            index: 3,
            owner: OURS.tag,
            is_force_detached: false,
            volume: VolumeId(0x1f),
            incarnation: 1,
            generation: 18,
            name: "db-0.data".into(),
        }
    }

    #[test]
    fn an_index_is_ours_only_while_the_kernel_keeps_our_backend_with_it() {
        let dir = std::env::temp_dir().join(format!("shoal-nbd-{}", std::process::id()));
        std::fs::create_dir_all(dir.join("nbd3")).unwrap();
        assert!(!is_there_still(&dir, &device()), "not connected");
        let connect = |to: &NbdDevice| {
            std::fs::write(dir.join("nbd3/backend"), to.backend() + "\n").unwrap();
        };
        connect(&device());
        assert!(is_there_still(&dir, &device()));
        connect(&NbdDevice { generation: 19, ..device() });
        assert!(!is_there_still(&dir, &device()), "a later attachment has it");
        connect(&NbdDevice { owner: OwnerTag(1), ..device() });
        assert!(!is_there_still(&dir, &device()), "another daemon has it");
        std::fs::remove_dir_all(&dir).unwrap();
    }

    #[test]
    fn a_device_that_was_cut_off_is_told_from_the_one_in_its_place() {
        let dir = std::env::temp_dir().join(format!("shoal-nbd-cut-{}", std::process::id()));
        let class = dir.join("block");
        let connect = |index: u32, to: &NbdDevice| {
            std::fs::create_dir_all(class.join(format!("nbd{index}"))).unwrap();
            std::fs::write(class.join(format!("nbd{index}/backend")), to.backend() + "\n").unwrap();
        };
        let cut = || {
            let mut found = sweep_class(&class, &dir, OURS).unwrap();
            found.sort_by_key(|device| device.index);
            found.iter().map(|device| (device.index, device.is_force_detached)).collect::<Vec<_>>()
        };
        connect(3, &device());
        let killed = || Err(format!("with {:?} on disk", cut()));
        assert_eq!(cut_off(&dir, &device(), killed).unwrap_err(), "with [(3, true)] on disk");
        // Attached anew under the same generation, while the old one is mounted.
        connect(4, &device());
        assert_eq!(cut(), [(3, true), (4, false)]);
        std::fs::remove_file(class.join("nbd3/backend")).unwrap();
        assert_eq!(cut(), [(4, false)]);
        connect(3, &device());
        assert_eq!(cut(), [(3, false), (4, false)], "a new one has the index");
        std::fs::remove_dir_all(&dir).unwrap();
    }

    #[test]
    fn a_backend_tells_the_device_and_only_to_its_owner() {
        let backend = device().backend();
        assert_eq!(backend, "shoal:abc:1f:1:12:db-0.data");
        assert_eq!(NbdDevice::parse(3, &backend, OURS), Some(device()));
        let others = Owner { tag: OwnerTag(1) };
        assert_eq!(NbdDevice::parse(3, &backend, others), None);
        for foreign in ["", "shoal", "shoal:abc", "shoal:abc:1f:1:x:n", "other:abc:1f:1:12:n"] {
            assert_eq!(NbdDevice::parse(3, foreign, OURS), None, "{foreign}");
        }
    }
}
