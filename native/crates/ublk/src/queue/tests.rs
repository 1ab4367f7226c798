//! Tests of the tag life cycle. A plain file with the driver's layout replaces the character
//! device: the descriptors are at its start, and user copies at their usual positions. The guest
//! tests cover the real kernel.

use std::fs::File;
use std::io::IoSlice;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use super::*;
use crate::device_info::{DeviceInfo, DeviceState, Features, OwnerTag};
use crate::device_spec::DeviceSpec;

struct Fixture {
    dir: PathBuf,
    file: File,
    queue: Queue,
}

impl Fixture {
    fn new(name: &str) -> Self {
        let dir = std::env::temp_dir().join(format!("shoal-queue-{name}-{}", std::process::id()));
        std::fs::create_dir_all(&dir).unwrap();
        let path = dir.join("ublkc5");
        let file =
            File::options().read(true).write(true).create(true).truncate(true).open(path).unwrap();
        file.set_len(0x9000_0000).unwrap();
        let spec = DeviceSpec { depth: 4, ..DeviceSpec::new(1 << 20, OwnerTag(1)) };
        let info = DeviceInfo {
            device: 5,
            queues: 1,
            depth: 4,
            state: DeviceState::Dead,
            max_io_bytes: spec.max_io_bytes,
            server: None,
            features: Features::REQUIRED,
            owner: Some(spec.owner),
        };
        let device = Device::open(&dir, info, &spec).unwrap();
        let queue = Queue::new(Arc::new(device), 0);
        Self { dir, file, queue }
    }

    /// Returns a fixture whose queue is fetched and mapped.
    fn started(name: &str) -> Self {
        let mut fixture = Self::new(name);
        let tags: Vec<u16> = fixture.queue.fetch_all().map(|(tag, _)| tag).collect();
        assert_eq!(tags, [0, 1, 2, 3]);
        fixture.queue.map().unwrap();
        fixture
    }

    /// Delivers a request as the kernel would.
    fn request(&mut self, tag: u16, op: u32, sector: u64, sectors: u32) -> Event {
        let mut bytes = [0; 24];
        bytes[0..4].copy_from_slice(&op.to_ne_bytes());
        bytes[4..8].copy_from_slice(&sectors.to_ne_bytes());
        bytes[8..16].copy_from_slice(&sector.to_ne_bytes());
        self.file.write_all_at(&bytes, u64::from(tag) * 24).unwrap();
        self.queue.on_cqe(tag, 0)
    }
}

impl Drop for Fixture {
    fn drop(&mut self) {
        std::fs::remove_dir_all(&self.dir).unwrap();
    }
}

#[test]
fn the_payload_has_the_layout_of_the_kernel_structure() {
    let command = ublksrv_io_cmd { q_id: 0x0102, tag: 0x0304, result: -5, addr: 0x0506 };
    // SAFETY: the structure has 16 bytes and no padding, which the `abi` module asserts.
    let bytes: [u8; 16] = unsafe { std::mem::transmute(command) };
    assert_eq!(payload(command), bytes);
}

#[test]
fn a_tag_is_reused_until_the_device_stops() {
    let mut fixture = Fixture::started("round");
    for round in 0..3 {
        let event = fixture.request(2, sys::UBLK_IO_OP_READ, 8, 8);
        let expected = Request { tag: 2, op: crate::Op::Read, offset: 4096, len: 4096 };
        assert_eq!(event, Event::Request(expected), "round {round}");
        assert_eq!(fixture.queue.held().collect::<Vec<_>>(), [2]);
        let _entry = fixture.queue.commit(2, Ok(4096));
        assert_eq!(fixture.queue.held().count(), 0);
    }
    for tag in [1, 3, 0] {
        assert_eq!(fixture.queue.on_cqe(tag, -libc::ENODEV), Event::Draining);
    }
    assert_eq!(fixture.queue.on_cqe(2, -libc::ENODEV), Event::Closed);
}

#[test]
fn a_stop_waits_for_held_requests() {
    let mut fixture = Fixture::started("owed");
    fixture.request(0, sys::UBLK_IO_OP_WRITE, 0, 8);
    for tag in [1, 2, 3] {
        assert_eq!(fixture.queue.on_cqe(tag, -libc::ENODEV), Event::Draining);
    }
    let _entry = fixture.queue.commit(0, Err(libc::EIO));
    assert_eq!(fixture.queue.on_cqe(0, -libc::ENODEV), Event::Closed);
}

#[test]
fn invalid_requests_are_refused_and_stay_held() {
    let mut fixture = Fixture::started("bad");
    let refused = |tag, errno| Event::Refuse { tag, errno };
    assert_eq!(fixture.request(0, sys::UBLK_IO_OP_READ, 2048, 8), refused(0, libc::EINVAL));
    assert_eq!(fixture.request(1, 77, 0, 8), refused(1, libc::EOPNOTSUPP));
    assert_eq!(fixture.queue.held().collect::<Vec<_>>(), [0, 1]);
}

#[test]
fn a_fenced_queue_refuses_new_requests_and_keeps_held_ones() {
    let mut fixture = Fixture::started("fence");
    assert!(matches!(fixture.request(0, sys::UBLK_IO_OP_WRITE, 0, 8), Event::Request(_)));
    fixture.queue.fence();
    for (tag, op) in
        [(1, sys::UBLK_IO_OP_READ), (2, sys::UBLK_IO_OP_FLUSH), (3, sys::UBLK_IO_OP_DISCARD)]
    {
        assert_eq!(fixture.request(tag, op, 0, 8), Event::Refuse { tag, errno: libc::EIO });
    }
    assert_eq!(fixture.queue.held().collect::<Vec<_>>(), [0, 1, 2, 3]);
}

#[test]
fn a_failed_fetch_is_reported() {
    let mut fixture = Fixture::new("failed");
    assert_eq!(fixture.queue.fetch_all().count(), 4);
    let failed = Event::Failed { tag: 1, errno: libc::EBUSY };
    assert_eq!(fixture.queue.on_cqe(1, -libc::EBUSY), failed);
}

#[test]
fn user_copies_use_the_position_of_their_tag() {
    let mut fixture = Fixture::started("copy");
    fixture.request(3, sys::UBLK_IO_OP_READ, 0, 24);
    let pieces: Vec<Vec<u8>> = (1..=3u8).map(|i| vec![i; 1000 * usize::from(i)]).collect();
    let slices: Vec<_> = pieces.iter().map(|piece| IoSlice::new(piece)).collect();
    fixture.queue.data(3).copy_to_request_vectored(512, &slices).unwrap();
    let mut back = vec![0; 6000];
    fixture.file.read_exact_at(&mut back, 0x8000_0000 + (3 << 25) + 512).unwrap();
    assert_eq!(back, pieces.concat());

    let _entry = fixture.queue.commit(3, Ok(24 * 512));
    fixture.request(3, sys::UBLK_IO_OP_WRITE, 0, 24);
    let mut taken = Vec::with_capacity(24 * 512);
    fixture.queue.data(3).copy_from_request(&mut taken.spare_capacity_mut()[..24 * 512]).unwrap();
    // SAFETY: the copy has initialized this many bytes.
    unsafe { taken.set_len(24 * 512) };
    assert_eq!(&taken[512..6512], &back);
}

#[test]
#[should_panic(expected = "holds no request")]
fn committing_twice_panics() {
    let mut fixture = Fixture::started("twice");
    fixture.request(0, sys::UBLK_IO_OP_READ, 0, 8);
    let _first = fixture.queue.commit(0, Ok(4096));
    let _second = fixture.queue.commit(0, Ok(4096));
}

#[test]
#[should_panic(expected = "without request")]
fn copying_after_the_commit_panics() {
    let mut fixture = Fixture::started("late");
    fixture.request(0, sys::UBLK_IO_OP_READ, 0, 8);
    let _entry = fixture.queue.commit(0, Ok(4096));
    let _ = fixture.queue.data(0).copy_to_request(0, &[0; 512]);
}

#[test]
#[should_panic(expected = "fetch first")]
fn mapping_before_the_fetch_panics() {
    let mut fixture = Fixture::new("early");
    let _ = fixture.queue.map();
}
