//! Tests of parking and fencing. A regular file stands in for the character device, with the
//! descriptors and user-copy data at the driver's offsets. The VM tests cover the real driver.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;

use shoal_engine::head::Segment;
use shoal_types::rng::SeededRng;
use shoal_ublk::device_info::DeviceState;
use shoal_ublk::device_spec::DeviceSpec;
use shoal_ublk::{Device, DeviceInfo, OwnerTag};

use super::*;
use crate::ring::{Mailbox, mailbox};

const DEPTH: u16 = 4;
const VOLUMES: [VolumeId; 2] = [VolumeId(1), VolumeId(2)];
const WRITE: u32 = 1;
const READ: u32 = 0;

/// Two single-queue devices, for volumes 1 and 2. The ring's completions are never reaped.
struct Fixture {
    dir: PathBuf,
    files: Vec<File>,
    front: UblkFront,
    reactor: Reactor<Tag>,
    actions: Vec<FrontAction>,
    _inbox: Mailbox<()>,
}

impl Fixture {
    fn new(name: &str) -> Self {
        let dir = std::env::temp_dir().join(format!("shoal-front-{name}-{}", std::process::id()));
        std::fs::create_dir_all(&dir).unwrap();
        let (_, inbox) = mailbox().unwrap();
        let reactor = Reactor::new(64, inbox.wake_fd()).unwrap();
        let front = UblkFront::new(BufferPool::new(1 << 20));
        let mut fixture =
            Self { dir, files: Vec::new(), front, reactor, actions: Vec::new(), _inbox: inbox };
        VOLUMES.iter().for_each(|volume| fixture.add(*volume));
        fixture
    }

    fn add(&mut self, volume: VolumeId) {
        self.add_unstarted(volume);
        self.front.start(&mut self.reactor, |_| None);
    }

    /// Adds a device without starting it.
    fn add_unstarted(&mut self, volume: VolumeId) {
        let number = volume.0 as u32;
        let path = self.dir.join(format!("ublkc{number}"));
        let file =
            File::options().read(true).write(true).create(true).truncate(true).open(path).unwrap();
        file.set_len(0x9000_0000).unwrap();
        let spec = DeviceSpec { depth: DEPTH, ..DeviceSpec::new(1 << 20, OwnerTag(1)) };
        let info = DeviceInfo {
            device: number,
            queues: 1,
            depth: DEPTH,
            state: DeviceState::Dead,
            max_io_bytes: spec.max_io_bytes,
            server: None,
            features: spec.features(),
            owner: Some(spec.owner),
        };
        let device = Arc::new(Device::open(&self.dir, info, &spec).unwrap());
        let done = Box::new(|served: std::io::Result<()>| served.unwrap());
        self.front.add(NewDevice { volume, device, fenced: false, done });
        self.files.push(file);
    }

    /// Delivers a one-block request to the device with this index, as the kernel would.
    fn request(&mut self, device: usize, tag: u16, op: u32) {
        let mut bytes = [0; 24];
        bytes[0..4].copy_from_slice(&op.to_ne_bytes());
        bytes[4..8].copy_from_slice(&8u32.to_ne_bytes());
        bytes[8..16].copy_from_slice(&(u64::from(tag) * 8).to_ne_bytes());
        self.files[device].write_all_at(&bytes, u64::from(tag) * 24).unwrap();
        self.front.on_cqe(device, tag, 0, &mut self.reactor, &mut self.actions);
    }

    fn head_added(&mut self, volume: VolumeId, head: HeadKey) {
        self.front.head_added(volume, head, &mut self.reactor, &mut self.actions);
    }

    fn complete(&mut self, op_id: u64, result: Result<ClientReply, ClientError>) {
        self.front.complete(op_id, result, &mut self.reactor);
    }

    /// Drains the operations submitted to heads, as (head, operation ID).
    fn submitted(&mut self) -> Vec<(HeadKey, u64)> {
        let submitted = self.actions.drain(..).map(|action| match action {
            FrontAction::Submit { head, op_id, .. } => (head, op_id),
            FrontAction::Move { .. } => unreachable!("a device never moves"),
        });
        submitted.collect()
    }

    /// Drains the results committed to the kernel, as (device, tag, result).
    fn committed(&mut self) -> Vec<(usize, u16, Result<u32, i32>)> {
        std::mem::take(&mut self.front.committed)
    }

    /// Asserts that the kernel's outstanding requests match the pending operations one to one.
    fn check(&self) {
        for (key, slot) in &self.front.queues {
            let mut held: Vec<u16> = slot.queue.held().collect();
            let open = self.front.ops_where(|op| op.queue == key);
            let mut ops: Vec<u16> = open.iter().map(|op| self.front.ops[*op].request.tag).collect();
            held.sort_unstable();
            ops.sort_unstable();
            assert_eq!(held, ops, "queue {key}");
        }
    }
}

impl Drop for Fixture {
    fn drop(&mut self) {
        std::fs::remove_dir_all(&self.dir).unwrap();
    }
}

const EIO: Result<u32, i32> = Err(libc::EIO);

#[test]
fn a_volume_has_a_device_before_it_is_served() {
    let mut fixture = Fixture::new("has");
    assert!(fixture.front.has_device(VOLUMES[1]) && !fixture.front.has_device(VolumeId(3)));
    fixture.add_unstarted(VolumeId(3));
    assert!(fixture.front.has_device(VolumeId(3)));
}

#[test]
fn a_request_waits_for_a_head_and_again_for_the_next_one() {
    let mut fixture = Fixture::new("park");
    fixture.request(0, 2, WRITE);
    assert_eq!(fixture.submitted(), [], "there is no head yet");
    fixture.head_added(VOLUMES[1], 70);
    assert_eq!(fixture.submitted(), [], "another volume's");
    fixture.head_added(VOLUMES[0], 71);
    let first = fixture.submitted();
    assert_eq!(first.len(), 1);
    assert_eq!(first[0].0, 71);
    fixture.front.head_removed(71);
    fixture.request(0, 0, READ);
    assert_eq!(fixture.submitted(), []);
    fixture.head_added(VOLUMES[0], 72);
    let mut second = fixture.submitted();
    second.sort_unstable();
    assert_eq!(second.iter().map(|(head, _)| *head).collect::<Vec<_>>(), [72, 72]);
    assert_eq!(fixture.committed(), [], "nothing was committed meanwhile");
    fixture.check();
    let zeros = vec![Segment::Zeros(4096)];
    for (_, op) in second {
        let is_write = op == first[0].1;
        let reply = if is_write { ClientReply::Written } else { ClientReply::Read(zeros.clone()) };
        fixture.complete(op, Ok(reply));
    }
    assert_eq!(fixture.committed().len(), 2);
    fixture.check();
}

#[test]
fn a_head_that_is_released_fails_nothing() {
    let mut fixture = Fixture::new("released");
    fixture.head_added(VOLUMES[0], 1);
    fixture.request(0, 1, WRITE);
    let (_, op) = fixture.submitted()[0];
    fixture.complete(op, Err(ClientError::Closed));
    assert_eq!(fixture.committed(), []);
    fixture.front.head_removed(1);
    fixture.head_added(VOLUMES[0], 2);
    assert_eq!(fixture.submitted(), [(2, op)]);
    fixture.complete(op, Ok(ClientReply::Written));
    assert_eq!(fixture.committed(), [(0, 1, Ok(4096))]);
}

#[test]
fn a_fence_fails_pending_and_new_requests_of_its_volume_only() {
    let mut fixture = Fixture::new("fence");
    fixture.head_added(VOLUMES[0], 1);
    fixture.head_added(VOLUMES[1], 2);
    fixture.request(0, 0, WRITE);
    fixture.request(0, 3, READ);
    fixture.request(1, 0, WRITE);
    let submitted = fixture.submitted();
    // The head fails one request as fenced. The other two are still in flight.
    fixture.complete(submitted[0].1, Err(ClientError::Fenced));
    assert_eq!(fixture.committed(), [(0, 0, EIO), (0, 3, EIO)]);
    fixture.request(0, 0, READ);
    fixture.request(0, 1, WRITE);
    assert_eq!(fixture.committed(), [(0, 0, EIO), (0, 1, EIO)]);
    assert_eq!(fixture.submitted(), [], "no request reaches a head");
    fixture.check();
    // The head's result arrives after the request has already been failed.
    fixture.complete(submitted[1].1, Ok(ClientReply::Read(vec![Segment::Zeros(4096)])));
    assert_eq!(fixture.committed(), []);
    fixture.complete(submitted[2].1, Ok(ClientReply::Written));
    assert_eq!(fixture.committed(), [(1, 0, Ok(4096))]);
    assert!(fixture.front.ops.is_empty(), "nothing is kept");
}

#[test]
fn a_parked_request_is_fenced_too_and_a_new_head_does_not_revive_it() {
    let mut fixture = Fixture::new("parked-fence");
    fixture.request(0, 0, WRITE);
    fixture.front.fence(VOLUMES[0], &mut fixture.reactor);
    assert_eq!(fixture.committed(), [(0, 0, EIO)]);
    fixture.head_added(VOLUMES[0], 9);
    fixture.request(0, 0, WRITE);
    assert_eq!(fixture.submitted(), []);
    assert_eq!(fixture.committed(), [(0, 0, EIO)]);
}

#[test]
fn a_device_that_is_fenced_before_it_starts_never_reaches_a_head() {
    let mut fixture = Fixture::new("early-fence");
    let late = VolumeId(3);
    fixture.add_unstarted(late);
    fixture.front.fence(late, &mut fixture.reactor);
    fixture.front.start(&mut fixture.reactor, |_| Some(5));
    fixture.request(2, 0, WRITE);
    assert_eq!(fixture.submitted(), []);
    assert_eq!(fixture.committed(), [(2, 0, EIO)]);
}

#[test]
fn a_stopping_process_parks_new_requests() {
    let mut fixture = Fixture::new("stop");
    fixture.head_added(VOLUMES[0], 1);
    fixture.front.stop();
    fixture.request(0, 0, WRITE);
    fixture.request(0, 1, READ);
    assert_eq!(fixture.submitted(), []);
    assert_eq!(fixture.committed(), [], "the next process gets them again");
}

#[test]
fn a_late_answer_outlives_the_device() {
    let mut fixture = Fixture::new("late");
    fixture.head_added(VOLUMES[0], 1);
    fixture.request(0, 0, WRITE);
    let (_, op) = fixture.submitted()[0];
    fixture.front.fence(VOLUMES[0], &mut fixture.reactor);
    for tag in 0..DEPTH {
        let result = -libc::ENODEV;
        fixture.front.on_cqe(0, tag, result, &mut fixture.reactor, &mut fixture.actions);
    }
    assert_eq!(fixture.front.devices.len(), 1, "the device is released");
    fixture.complete(op, Ok(ClientReply::Written));
    fixture.front.head_removed(1);
    assert!(fixture.front.ops.is_empty());
}

#[test]
fn under_random_events_each_request_completes_once_and_fails_only_if_fenced() {
    for seed in 1..=40_u64 {
        let mut fixture = Fixture::new(&format!("random-{seed}"));
        let mut rng = SeededRng::new(seed);
        let (mut heads, mut next_head) = ([None, None], 1);
        let mut in_heads: Vec<(HeadKey, u64)> = Vec::new();
        let mut fenced = [false, false];
        for _ in 0..300 {
            let device = rng.below(2) as usize;
            let tag = rng.below(DEPTH.into()) as u16;
            match rng.below(10) {
                0..=3 if fixture.front.queues[device].queue.held().all(|held| held != tag) => {
                    fixture.request(device, tag, WRITE);
                }
                4..=6 if !in_heads.is_empty() => {
                    let (_, op) = in_heads.swap_remove(rng.below(in_heads.len() as u64) as usize);
                    fixture.complete(op, Ok(ClientReply::Written));
                }
                7 if heads[device].is_none() => {
                    fixture.head_added(VOLUMES[device], next_head);
                    heads[device] = Some(next_head);
                    next_head += 1;
                }
                8 => {
                    if let Some(head) = heads[device].take() {
                        fixture.front.head_removed(head);
                        in_heads.retain(|(of, _)| *of != head);
                    }
                }
                9 if rng.below(20) == 0 => {
                    fenced[device] = true;
                    fixture.front.fence(VOLUMES[device], &mut fixture.reactor);
                }
                _ => {}
            }
            in_heads.extend(fixture.submitted());
            for (device, _, result) in fixture.committed() {
                assert!(result == Ok(4096) || fenced[device], "seed {seed}: {result:?}");
            }
            fixture.check();
        }
    }
}
