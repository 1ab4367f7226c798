//! Serves a ublk device that stores nothing. It only copies each request's data from or to the kernel,
//! which every server must do. `test/bench/instructions.ts` reports its cost as the floor.
//!
//! It prints the path of the device, and runs until it is killed.

use std::error::Error;
use std::mem::MaybeUninit;
use std::path::Path;
use std::sync::Arc;

use io_uring::{IoUring, squeue};
use shoal_ublk::control::{CONTROL_PATH, TIMEOUT_DEFAULT};
use shoal_ublk::{Control, Device, DeviceSpec, Event, Op, OwnerTag, Queue};

const DEVICE_BYTES: u64 = 1 << 30;

fn main() -> Result<(), Box<dyn Error>> {
    let control = Control::open(Path::new(CONTROL_PATH), TIMEOUT_DEFAULT)?;
    let spec = DeviceSpec::new(DEVICE_BYTES, OwnerTag(0));
    let info = control.add(&spec)?;
    let number = info.device;
    let mut queue = Queue::new(Arc::new(Device::open(Path::new("/dev"), info, &spec)?), 0);
    let mut ring =
        IoUring::builder().setup_single_issuer().setup_defer_taskrun().build(spec.depth.into())?;
    queue.fetch_all().for_each(|(tag, entry)| push(&mut ring, tag, entry));
    ring.submit()?;
    queue.map()?;
    // The kernel reads the partition table before the start returns.
    std::thread::spawn(move || {
        control.start(number).expect("failed to start the device");
        println!("/dev/ublkb{number}");
    });

    let zeros = vec![0; spec.max_io_bytes as usize];
    let mut sink = vec![MaybeUninit::uninit(); zeros.len()];
    let mut events = Vec::new();
    loop {
        ring.submit_and_wait(1)?;
        events.extend(
            ring.completion().map(|cqe| queue.on_cqe(cqe.user_data() as u16, cqe.result())),
        );
        for event in events.drain(..) {
            let Event::Request(request) = event else {
                return Err("the device has stopped".into());
            };
            let bytes = if request.has_data() { request.len as usize } else { 0 };
            match request.op {
                Op::Read => queue.data(request.tag).copy_to_request(0, &zeros[..bytes])?,
                Op::Write => queue.data(request.tag).copy_from_request(&mut sink[..bytes])?,
                Op::Flush | Op::Discard | Op::WriteZeroes { .. } => {}
            }
            push(&mut ring, request.tag, queue.commit(request.tag, Ok(bytes as u32)));
        }
    }
}

fn push(ring: &mut IoUring, tag: u16, entry: squeue::Entry) {
    // SAFETY: the entries of a queue contain no pointers.
    let pushed = unsafe { ring.submission().push(&entry.user_data(tag.into())) };
    pushed.expect("the ring has room for every tag");
}
