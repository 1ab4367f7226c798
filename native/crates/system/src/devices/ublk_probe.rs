//! Starts and removes a ublk device that stores nothing, to find out whether this process can have one.
//! The driver's features do not show that: Linux 6.17, for example, refuses to start the device of a
//! server in a PID namespace. `shoal-data --check-ublk` runs it, in a process of its own.

use std::io;
use std::path::Path;
use std::sync::{Arc, mpsc};

use io_uring::{IoUring, squeue};
use shoal_types::BLOCK_BYTES;
use shoal_ublk::{Control, Device, DeviceInfo, DeviceSpec, Event, Op, OwnerTag, Queue};

use super::{DEV_DIR, DeviceError, ublk};

const DEVICE_BYTES: u64 = 1 << 20;

/// Adds, starts, stops and deletes a device.
///
/// # Errors
/// The error of the first step that has failed. The device is deleted nevertheless.
pub fn probe() -> Result<(), DeviceError> {
    ublk::check_available()?;
    let control = ublk::control()?;
    let spec = DeviceSpec {
        read_only: true,
        depth: 1,
        max_io_bytes: BLOCK_BYTES as u32,
        ..DeviceSpec::new(DEVICE_BYTES, OwnerTag(0))
    };
    let info = control.add(&spec)?;
    let outcome = start_and_stop(&control, info, &spec);
    let deleted = control.delete_async(info.device);
    outcome?;
    Ok(deleted?)
}

fn start_and_stop(
    control: &Control,
    info: DeviceInfo,
    spec: &DeviceSpec,
) -> Result<(), DeviceError> {
    let setup_failed = |error| DeviceError::UblkSetup(info.device, error);
    let device = Device::open(Path::new(DEV_DIR), info, spec).map_err(setup_failed)?;
    let (ready, fetched) = mpsc::sync_channel(1);
    let server = std::thread::spawn(move || serve(device, &ready));
    let started = if fetched.recv().is_ok() { control.start(info.device) } else { Ok(()) };
    control.stop(info.device)?;
    started?;
    server.join().expect("the server of the probe does not panic").map_err(setup_failed)
}

/// Answers the reads of udev with zeros, until the device is stopped.
fn serve(device: Device, ready: &mpsc::SyncSender<()>) -> io::Result<()> {
    crate::process::drop_admin()?;
    let mut queue = Queue::new(Arc::new(device), 0);
    let mut ring = IoUring::new(2)?;
    queue.fetch_all().for_each(|(_, entry)| push(&mut ring, &entry));
    ring.submit()?;
    queue.map()?;
    let _ = ready.send(());
    loop {
        match ring.submit_and_wait(1) {
            Err(error) if error.kind() != io::ErrorKind::Interrupted => return Err(error),
            _ => {}
        }
        let Some(result) = ring.completion().next().map(|entry| entry.result()) else { continue };
        let answer = match queue.on_cqe(0, result) {
            Event::Request(request) if request.op == Op::Read => {
                queue.data(0).copy_to_request(0, &[0; BLOCK_BYTES][..request.len as usize])?;
                Ok(request.len as u32)
            }
            Event::Request(_) => Ok(0),
            Event::Refuse { errno, .. } => Err(errno),
            Event::Failed { errno, .. } => return Err(io::Error::from_raw_os_error(errno)),
            Event::Draining | Event::Closed => return Ok(()),
        };
        push(&mut ring, &queue.commit(0, answer));
    }
}

fn push(ring: &mut IoUring, entry: &squeue::Entry) {
    // SAFETY: the entries of a queue contain no pointers.
    unsafe { ring.submission().push(entry) }.expect("the ring has room for the only tag");
}
