//! The target for a vhost-user client and its guest.

use std::iter::once;

use shoal_types::buffer::BufferPool;
use shoal_vhost::testing::{Guest, disk};
use shoal_vhost::{Device, Inbox, Part, Step, Violation, Work};

const DISK_BYTES: u64 = 1 << 20;
/// The descriptors, the available ring, the headers, and room for an indirect table.
const IMAGE_BYTES: usize = 0x400;
/// A request can refill its own ring.
const STEPS_MAX: usize = 64;

/// Checks that no work outside the disk reaches the volume. The input replaces the start of the memory
/// of a running guest. Its remainder is further messages, each with that memory as its descriptor.
pub fn device(input: &[u8]) {
    let (image, messages) = input.split_at(input.len().min(IMAGE_BYTES));
    let mut guest = Guest::default();
    let mut device = guest.connect(disk(DISK_BYTES));
    guest.write(0, image);
    // The connection ends with a violation, and the next one finds whatever it has recorded.
    let _ = converse(&mut device, &guest, messages);
    guest.write(shoal_vhost::testing::USED, &[0; 4]);
    let _ = serve(&mut guest.connect(disk(DISK_BYTES)));
}

fn converse(device: &mut Device, guest: &Guest, mut stream: &[u8]) -> Result<(), Violation> {
    let mut inbox = Inbox::default();
    serve(device)?;
    while !stream.is_empty() {
        let (bytes, rest) = stream.split_at(stream.len().min(inbox.wanted()));
        stream = rest;
        let file = guest.memory.try_clone().expect("a descriptor is free");
        if let Some(message) = inbox.push(bytes, vec![file.into()])? {
            device.handle(message)?;
            serve(device)?;
        }
    }
    device.fence()
}

/// Completes all work, except that flushes stay open.
fn serve(device: &mut Device) -> Result<(), Violation> {
    let pool = BufferPool::new(0);
    device.kick(0);
    for _ in 0..STEPS_MAX {
        let Step::Start(key, work) = device.step(&pool)? else { continue };
        let (offset, len) = match &work {
            Work::Read { offset, len } => (*offset, u64::from(*len)),
            Work::Write { offset, data } => (*offset, data.len() as u64),
            Work::Discard { offset, len } | Work::Zero { offset, len } => (*offset, *len),
            Work::Flush => continue,
        };
        assert!(len > 0 && offset + len <= DISK_BYTES, "{work:?}");
        device.complete(key, once(Part::Zeros(len as usize)))?;
    }
    device.flush()?;
    while device.next_output().is_some() {}
    Ok(())
}
