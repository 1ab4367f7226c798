//! Tests of a device with a scripted guest. Those of a rule also run with the mutant that breaks it.

use std::iter::{empty, from_fn, once};
use std::os::unix::fs::FileExt;

use shoal_types::buffer::BufferPool;
use virtio_queue::QueueT;
use vm_memory::{Bytes, GuestAddress, GuestMemoryMmap};

use crate::block::PIECE_BYTES_MAX;
use crate::device::BYTES_IN_FLIGHT_MAX;
use crate::memory::RegionSpec;
use crate::message::*;
use crate::mutants::{ENABLED, Mutant};
use crate::queue::{Buffer, Layout, Queue, Shared};
use crate::testing::*;
use crate::*;

const DISK_BYTES: u64 = 1 << 30;
const PAGE: [(u64, u32); 1] = [(DATA, 4096)];

fn connected() -> (Guest, Device) {
    let mut guest = Guest::default();
    let mut device = guest.connect(disk(DISK_BYTES));
    outputs(&mut device);
    (guest, device)
}

/// Kicks the queue, and returns the work that the device starts.
fn start(device: &mut Device) -> Result<Vec<(usize, Work)>> {
    let pool = BufferPool::new(0);
    let mut started = Vec::new();
    device.kick(0);
    loop {
        match device.step(&pool)? {
            Step::Start(key, work) => started.push((key, work)),
            Step::Continue => {}
            Step::Idle => return Ok(started),
        }
    }
}

fn works(device: &mut Device) -> Vec<Work> {
    start(device).unwrap().into_iter().map(|(_, work)| work).collect()
}

fn outputs(device: &mut Device) -> Vec<Output> {
    device.flush().unwrap();
    from_fn(|| device.next_output()).collect()
}

fn read(offset: u64) -> Work {
    Work::Read { offset, len: 4096 }
}

/// Runs a test, and checks that it fails with each of the mutants.
fn check_rule(mutants: &[Mutant], test: fn()) {
    test();
    for mutant in mutants {
        ENABLED.set(Some(*mutant));
        assert!(std::panic::catch_unwind(test).is_err(), "{mutant:?} survives");
    }
}

#[test]
fn a_write_is_copied_once_and_aligned_like_the_volume() {
    let (mut guest, mut device) = connected();
    guest.write(DATA, &[1; 4096]);
    guest.write(DATA + 8192, &[2; 512]);
    guest.submit(0, WRITE, 512, &[(DATA, 4096), (DATA + 8192, 512)]);
    let (key, work) = start(&mut device).unwrap().remove(0);
    guest.write(DATA, &[9; 4096]);
    let Work::Write { offset: 512, data } = work else { panic!("{work:?}") };
    assert_eq!(data, [&[1; 4096][..], &[2; 512]].concat());
    assert_eq!(data.as_ptr().addr() % 4096, 512);
    assert_eq!(guest.take_used(), None);
    device.complete(key, empty()).unwrap();
    assert_eq!(guest.take_used(), Some((0, 0)));
}

#[test]
fn reads_are_scattered_and_a_batch_has_one_interrupt() {
    let (mut guest, mut device) = connected();
    guest.write(DATA, &[9; 8192]);
    guest.submit(0, READ, 0, &[(DATA, 512), (DATA + 1024, 1024)]);
    guest.submit(4, READ, 0, &[(DATA + 4096, 1536)]);
    for (key, _) in start(&mut device).unwrap() {
        device.complete(key, [Part::Data(&[7; 1024]), Part::Zeros(512)].into_iter()).unwrap();
    }
    assert_eq!(guest.read(DATA, 2560), [[7; 512], [9; 512], [7; 512], [0; 512], [9; 512]].concat());
    assert!(matches!(outputs(&mut device)[..], [Output::Interrupt(0)]));
    assert_eq!(guest.index(USED + 4 + 8 * u64::from(ENTRIES)), 2, "the next request has a kick");
    guest.submit(8, 99, 0, &[]);
    assert!(works(&mut device).is_empty());
    assert!(outputs(&mut device).is_empty(), "the guest has not enabled interrupts again");
}

#[test]
fn large_requests_run_in_pieces_within_the_budget() {
    let (mut guest, mut device) = connected();
    let len = PIECE_BYTES_MAX as u32;
    for head in [0, 3, 6, 9, 12] {
        guest.submit(head, READ, 0, &[(DATA, len + 512)]);
    }
    let started = start(&mut device).unwrap();
    assert_eq!(started.len() as u64, BYTES_IN_FLIGHT_MAX / PIECE_BYTES_MAX);
    let key = started[0].0;
    device.complete(key, once(Part::Zeros(len as usize))).unwrap();
    let rest = Work::Read { offset: PIECE_BYTES_MAX, len: 512 };
    assert_eq!(
        (works(&mut device), guest.take_used()),
        (vec![rest, Work::Read { offset: 0, len }], None)
    );
    device.complete(key, once(Part::Data(&[5; 512]))).unwrap();
    assert_eq!(guest.read(DATA + PIECE_BYTES_MAX - 1, 2), [0, 5]);
    assert_eq!(guest.take_used(), Some((0, 0)));
}

#[test]
fn discards_zeros_and_the_serial_number() {
    let (mut guest, mut device) = connected();
    guest.write(DATA, [8, 16].map(u64::to_le_bytes).as_flattened());
    guest.submit(0, 11, 0, &[(DATA, 16)]);
    guest.submit(3, 13, 0, &[(DATA, 16)]);
    guest.submit(6, 4, 0, &[]);
    guest.submit(9, 8, 0, &[(DATA + 16, 20)]);
    let offset = 4096;
    let len = 8192;
    let expected = [Work::Discard { offset, len }, Work::Zero { offset, len }, Work::Flush];
    assert_eq!(works(&mut device), expected);
    assert_eq!((guest.take_used(), guest.read(DATA + 16, 7)), (Some((9, 0)), b"serial\0".to_vec()));
}

#[test]
fn an_impossible_request_fails_by_itself() {
    let mut guest = Guest::default();
    let mut device = guest.connect(Disk { is_read_only: true, ..disk(DISK_BYTES) });
    let cases = [
        (READ, DISK_BYTES - 512, 1024, 1),
        (READ, u64::MAX, 512, 1),
        (READ, 0, 100, 1),
        (WRITE, 0, 512, 1),
        (11, 0, 16, 1),
        (11, 0, 32, 2),
        (99, 0, 512, 2),
    ];
    for (kind, offset, len, status) in cases {
        guest.submit(0, kind, offset, &[(DATA, len)]);
        assert_eq!((works(&mut device), guest.take_used()), (vec![], Some((0, status))), "{kind}");
    }
}

#[test]
fn a_reconnection_resubmits_the_open_requests_in_order() {
    check_rule(&[Mutant::RequestUnrecorded], || {
        let (mut guest, mut device) = connected();
        for (head, offset) in [(9, 0), (6, 4096), (3, 8192)] {
            guest.submit(head, READ, offset, &PAGE);
        }
        let started = start(&mut device).unwrap();
        device.complete(started[1].0, once(Part::Zeros(4096))).unwrap();
        guest.submit(0, READ, 12288, &PAGE);
        for _ in 0..2 {
            let mut next = guest.connect(disk(DISK_BYTES));
            let all = outputs(&mut next);
            assert!(matches!(all[..], [Output::Notice(_), _, Output::Interrupt(0)]), "{all:?}");
            assert_eq!(works(&mut next), [read(0), read(8192), read(12288)]);
        }
    });
}

#[test]
fn a_crash_within_a_completion_neither_repeats_nor_loses_the_request() {
    check_rule(&[Mutant::CompletionUnrepaired], || {
        for was_published in [true, false] {
            let (mut guest, mut device) = connected();
            guest.submit(3, READ, 0, &PAGE);
            start(&mut device).unwrap();
            let file = guest.region.as_ref().unwrap().try_clone().unwrap();
            let bytes = file.metadata().unwrap().len();
            let region = in_flight::InFlightRegion::open(file.into(), 0, bytes).unwrap();
            let crash = || {
                guest.write(USED + 2, &[was_published.into()]);
                Err(Violation("the crash"))
            };
            region.complete(0, 3, 1, crash).unwrap_err();
            guest.submit(6, READ, 4096, &PAGE);
            let all = [read(0), read(4096)];
            assert_eq!(works(&mut guest.connect(disk(DISK_BYTES))), all[was_published.into()..]);
        }
    });
}

#[test]
fn the_guest_of_an_earlier_attachment_gets_only_errors() {
    check_rule(&[Mutant::AttachmentUnchecked], || {
        let (mut guest, mut device) = connected();
        guest.submit(0, WRITE, 0, &PAGE);
        start(&mut device).unwrap();
        guest.submit(3, WRITE, 0, &PAGE);
        let attachment = Attachment { volume: 1, generation: 3 };
        let mut next = guest.connect(Disk { attachment, ..disk(DISK_BYTES) });
        assert_eq!(works(&mut next), []);
        assert_eq!([guest.take_used(), guest.take_used()], [Some((0, 1)), Some((3, 1))]);
    });
}

#[test]
fn a_queue_stops_only_when_it_has_drained() {
    check_rule(&[Mutant::StopWithoutDrain], || {
        let (mut guest, mut first) = connected();
        guest.submit(0, WRITE, 0, &PAGE);
        start(&mut first).unwrap();
        // The next connection has not even resubmitted the request when the queue is stopped.
        let mut device = guest.connect(disk(DISK_BYTES));
        outputs(&mut device);
        guest.submit(3, WRITE, 0, &PAGE);
        send(&mut device, SET_VRING_ENABLE, &[0], None).unwrap();
        send(&mut device, GET_VRING_BASE, &[0], None).unwrap();
        let [(key, _)] = start(&mut device).unwrap()[..] else { panic!("expected one request") };
        assert!(outputs(&mut device).is_empty());
        device.complete(key, empty()).unwrap();
        let all = outputs(&mut device);
        let [Output::Interrupt(0), Output::Kick(0, None), Output::Reply(reply, _)] = &all[..]
        else {
            panic!("{all:?}")
        };
        assert_eq!(reply[12..], (1_u64 << 32).to_ne_bytes());
    });
}

#[test]
fn a_migration_marks_every_page_that_was_written() {
    check_rule(&[Mutant::PagesUnmarked], || {
        let (mut guest, mut device) = connected();
        guest.submit(0, READ, 0, &[(DATA + 512, 8192)]);
        send(&mut device, SET_FEATURES, &[FEATURES | LOG_ALL], None).unwrap();
        assert_eq!(works(&mut device), [], "the log has not arrived");
        let log = memory_file(512).unwrap();
        let before = guest.read(0, 8 * 4096);
        send(&mut device, SET_LOG_BASE, &[512, 0], Some(&log)).unwrap();
        let key = start(&mut device).unwrap()[0].0;
        device.complete(key, once(Part::Data(&[1; 8192]))).unwrap();
        let mut marks = [0];
        let after = guest.read(0, 8 * 4096);
        log.read_exact_at(&mut marks, 0).unwrap();
        for (page, (old, new)) in before.chunks(4096).zip(after.chunks(4096)).enumerate() {
            assert_eq!(marks[0] >> page & 1 == 1, old != new, "page {page}");
        }
    });
}

#[test]
fn a_lent_read_is_scattered_and_its_pages_are_marked_when_it_completes() {
    check_rule(&[Mutant::PagesUnmarked], || {
        let (mut guest, mut device) = connected();
        guest.write(DATA, &[9; 4 * 4096]);
        guest.submit(0, READ, 512, &[(DATA + 3 * 4096, 1024), (DATA, 4096)]);
        device.kick(0);
        let (key, piece) = device.lend().unwrap().unwrap();
        assert_eq!((piece.offset, piece.len, piece.is_write), (512, 5120, false));
        let parts = [Part::Data(&[1; 512]), Part::Zeros(1024), Part::Data(&[2; 3584])];
        piece.copy_to_guest(parts.into_iter()).unwrap();
        assert_eq!(guest.read(DATA + 3 * 4096, 1025), [&[1; 512][..], &[0; 512], &[9]].concat());
        assert_eq!(guest.read(DATA, 4097), [&[0; 512][..], &[2; 3584], &[9]].concat());
        drop(piece);
        // The migration begins between the copy and the completion.
        let log = memory_file(512).unwrap();
        send(&mut device, SET_FEATURES, &[FEATURES | LOG_ALL], None).unwrap();
        send(&mut device, SET_LOG_BASE, &[512, 0], Some(&log)).unwrap();
        device.complete_lent(key).unwrap();
        assert_eq!(guest.take_used(), Some((0, 0)));
        let mut marks = [0];
        log.read_exact_at(&mut marks, 0).unwrap();
        assert_eq!(marks[0] >> (DATA / 4096), 0b1001);
    });
}

#[test]
fn a_write_is_lent_in_pieces_unless_it_is_smaller_than_a_block() {
    let (mut guest, mut device) = connected();
    guest.write(DATA + PIECE_BYTES_MAX, &[1; 512]);
    guest.write(DATA, &[2; 3584]);
    guest.submit(0, WRITE, 0, &[(DATA, PIECE_BYTES_MAX as u32 + 512), (DATA, 3584)]);
    device.kick(0);
    let (key, first) = device.lend().unwrap().unwrap();
    assert_eq!((first.offset, first.len.into(), first.is_write), (0, PIECE_BYTES_MAX, true));
    device.complete(key, empty()).unwrap();
    let (key, second) = device.lend().unwrap().unwrap();
    assert_eq!((second.offset, second.len), (PIECE_BYTES_MAX, 4096));
    let mut data = BufferPool::new(0).take(4096);
    second.copy_from_guest(data.spare_mut()).unwrap();
    // SAFETY: the copy has initialized them.
    unsafe { data.set_len(4096) };
    assert_eq!(data[..], [&[1; 512][..], &[2; 3584]].concat());
    device.complete(key, empty()).unwrap();
    assert_eq!(guest.take_used(), Some((0, 0)));
    guest.submit(0, WRITE, 0, &[(DATA, 512)]);
    assert!(device.lend().unwrap().is_none());
    assert_eq!(works(&mut device), [Work::Write { offset: 0, data: vec![2; 512].into() }]);
}

#[test]
fn a_bad_ring_is_a_violation() {
    type Damage = fn(&mut Guest);
    let cases: [(&str, Damage); 9] = [
        ("too far ahead", |guest| guest.write(AVAILABLE + 2, &[17])),
        ("head is outside", |guest| guest.make_available(ENTRIES)),
        ("reused", |guest| guest.make_available(0)),
        ("loop", |guest| guest.describe(1, DATA, 512, NEXT, 1)),
        ("descriptor is outside", |guest| guest.describe(1, DATA, 512, NEXT, ENTRIES)),
        ("guest's memory", |guest| guest.describe(1, MEMORY_BYTES - 1, 512, NEXT, 2)),
        ("overflows", |guest| guest.describe(1, u64::MAX, 512, NEXT, 2)),
        ("indirect", |guest| guest.describe(0, DESCRIPTORS, 16, INDIRECT, 0)),
        ("lacks", |guest| guest.describe(1, DATA, 512, 0, 0)),
    ];
    for (expected, damage) in cases {
        let (mut guest, mut device) = connected();
        guest.submit(0, WRITE, 0, &PAGE);
        damage(&mut guest);
        let Violation(found) = start(&mut device).unwrap_err();
        assert!(found.contains(expected), "{found}");
    }
}

#[test]
fn a_truncated_file_fails_the_write_instead_of_storing_zeros() {
    let (mut guest, mut device) = connected();
    guest.submit(0, WRITE, 0, &[(DATA, 1 << 20)]);
    guest.memory.set_len(DATA + 4096).unwrap();
    assert_eq!(start(&mut device), Err(Violation("a shared file was truncated")));
}

#[test]
fn memory_must_be_a_disjoint_part_of_a_file_in_memory() {
    let program = std::fs::File::open("/proc/self/status").unwrap();
    let guest = Guest::default();
    let end = MEMORY_BYTES;
    let cases = [
        ("overlap", end - 4096, 8192, &guest.memory),
        ("beyond its file", end, end + 1, &guest.memory),
        ("too much", end, 1 << 50, &guest.memory),
        ("not a memfd", end, 4096, &program),
    ];
    for (expected, address, bytes, file) in cases {
        let result = send(&mut connected().1, ADD_MEM_REG, &[0, address, bytes, 0, 0], Some(file));
        assert!(result.unwrap_err().0.contains(expected), "{expected}");
    }
}

/// Returns the buffers, each with whether it is writable, that rust-vmm's queue finds for the first request.
fn oracle_chain(image: &[u8]) -> Vec<(Buffer, bool)> {
    let memory = GuestMemoryMmap::<()>::from_ranges(&[(GuestAddress(0), 0x4000)]).unwrap();
    memory.write_slice(image, GuestAddress(0)).unwrap();
    let mut queue = virtio_queue::Queue::new(ENTRIES).unwrap();
    queue.set_desc_table_address(Some(DESCRIPTORS as u32), None);
    queue.set_avail_ring_address(Some(AVAILABLE as u32), None);
    queue.set_used_ring_address(Some(USED as u32), None);
    queue.set_ready(true);
    let chain = queue.pop_descriptor_chain(&memory).unwrap();
    let buffers = chain.map(|one| (Buffer { address: one.addr().0, len: one.len().into() }, one));
    buffers.map(|(buffer, one)| (buffer, one.is_write_only())).collect()
}

#[test]
fn every_accepted_chain_equals_that_of_rust_vmm() {
    let mut guest = Guest::default();
    let mut shared = Shared::default();
    let spec = RegionSpec { guest_address: 0, bytes: DATA, client_address: 0, file_offset: 0 };
    shared.guest.add(spec, guest.memory.try_clone().unwrap().into()).unwrap();
    let layout = Layout { entries: ENTRIES, descriptors: 0, available: AVAILABLE, used: USED };
    let queue = Queue::start(0, layout, 0, false, &shared).unwrap();
    guest.make_available(0);
    let mut rng = shoal_types::rng::SeededRng::new(1);
    let mut long_chains = 0;
    for _ in 0..500 {
        // The second table is at the address 0x400.
        for position in (0..16).chain(64..80) {
            let kinds = [NEXT, NEXT, NEXT | WRITABLE, NEXT | WRITABLE, WRITABLE, INDIRECT];
            let flags = kinds[rng.below(6) as usize];
            let (address, len) =
                if flags == INDIRECT { (0x400, 256) } else { (rng.below(9999), rng.below(99)) };
            guest.describe(position, address, len as u32, flags, rng.below(17) as u16);
        }
        let Ok(chain) = queue.chain(0, &shared.guest) else { continue };
        let readable = chain.readable().iter().map(|buffer| (*buffer, false));
        let ours = Vec::from_iter(readable.chain(chain.writable().iter().map(|one| (*one, true))));
        assert_eq!(ours, oracle_chain(&guest.read(0, 0x800)));
        long_chains += usize::from(ours.len() > 2);
    }
    assert!(long_chains > 20, "{long_chains}");
}
