//! Tests of the ublk front end. A regular file stands in for the character device, with the
//! descriptors and the data at the driver's offsets, and the tests complete the ring commands. The
//! encoding of those commands, and starting, stopping and recovering a device, need the VM tests.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use shoal_engine::client::{OpKind, Segment};
use shoal_types::rng::SeededRng;
use shoal_ublk::device_info::DeviceState;
use shoal_ublk::device_spec::DeviceSpec;
use shoal_ublk::{Device, DeviceInfo, Features, OwnerTag};

use super::*;
use crate::os::random;
use crate::threads::io::IoMessage;
use crate::threads::io::fronts::tests::Host;
use crate::threads::io::tests::loans::{LendingClient, block_of, loan_suite};
use crate::threads::io::tests::rig::{BLOCK, Rig, Route, VOLUME, VOLUME_BLOCKS};
use crate::threads::io::tests::suite::{
    BURST, Outcome, QueueingClient, TestClient, front_end_suite, memory_budget_suite,
};
use crate::threads::io::volumes::Ports;

const DEPTH: u16 = 4;
const VOLUMES: [VolumeId; 2] = [VolumeId(1), VolumeId(2)];
const WRITE: u32 = 1;
const READ: u32 = 0;

/// Returns a device with one queue, and the file through which a test acts as its driver.
fn new_device(volume: VolumeId) -> (NewDevice, File) {
    let dir = std::env::temp_dir().join(format!("shoal-ublk-{:x}", random::number()));
    std::fs::create_dir(&dir).unwrap();
    let number = volume.0 as u32;
    let file = File::create_new(dir.join(format!("ublkc{number}"))).unwrap();
    file.set_len(0x9000_0000).unwrap();
    let spec = DeviceSpec { depth: DEPTH, ..DeviceSpec::new(VOLUME_BLOCKS * BLOCK, OwnerTag(1)) };
    let info = DeviceInfo {
        device: number,
        queues: 1,
        depth: DEPTH,
        state: DeviceState::Dead,
        max_io_bytes: spec.max_io_bytes,
        server: None,
        features: Features::REQUIRED,
        owner: Some(spec.owner),
    };
    let device = Arc::new(Device::open(&dir, info, &spec).unwrap());
    std::fs::remove_dir_all(&dir).unwrap();
    let done = Box::new(|served: std::io::Result<()>| served.unwrap());
    (NewDevice { volume, device, fenced: false, stalls_if_fenced: false, done }, file)
}

/// Writes the descriptor of a one-block request, as the driver would.
fn describe(file: &File, tag: u16, op: u32, block: u64) {
    let mut bytes = [0; 24];
    bytes[0..4].copy_from_slice(&op.to_ne_bytes());
    bytes[4..8].copy_from_slice(&8u32.to_ne_bytes());
    bytes[8..16].copy_from_slice(&(block * 8).to_ne_bytes());
    file.write_all_at(&bytes, u64::from(tag) * 24).unwrap();
}

/// Returns the position of a tag's data. The driver's buffers begin at 2 GiB.
fn buffer_of(tag: u16) -> u64 {
    0x8000_0000 + (u64::from(tag) << 25)
}

/// The driver's side of one device.
struct Driver(File);

impl TestClient for Driver {
    const OUTLIVES_PORT: bool = true;

    fn connect(rig: &mut Rig) -> Self {
        let (device, file) = new_device(VOLUME);
        rig.send(IoMessage::Front(serve(device)));
        Self(file)
    }

    fn start_write(&mut self, rig: &mut Rig, block: u64) {
        self.start(rig, WRITE, block);
    }

    fn outcome(&mut self, rig: &mut Rig) -> Outcome {
        let committed = std::mem::take(&mut rig.front::<UblkFront>().committed);
        let held = usize::from(committed.is_empty());
        assert_eq!(rig.driver_commands.len() + held, usize::from(DEPTH), "a commit fetches again");
        match committed[..] {
            [] => Outcome::Pending,
            [(_, _, Ok(4096))] => Outcome::Done,
            [(_, _, Err(_))] => Outcome::Failed,
            _ => panic!("unexpected commits: {committed:?}"),
        }
    }
}

impl Driver {
    fn start(&mut self, rig: &mut Rig, op: u32, block: u64) {
        // The newest command is used, so that each request after the first needs the previous commit.
        let fetch = rig.driver_commands.pop().expect("a tag is being fetched");
        describe(&self.0, fetch.detail, op, block);
        // Zeros would become a hole, which needs no space.
        self.0.write_all_at(&block_of(7), buffer_of(fetch.detail)).unwrap();
        rig.complete_driver_command(fetch, 0);
    }
}

impl QueueingClient for Driver {
    fn start_burst(&mut self, rig: &mut Rig, kind: OpKind) {
        let op = if kind == OpKind::Write { WRITE } else { READ };
        (0..BURST).for_each(|block| self.start(rig, op, block.into()));
    }

    fn take_outcomes(&mut self, rig: &mut Rig) -> Vec<Outcome> {
        let committed = rig.front::<UblkFront>().committed.drain(..);
        committed.map(|(_, _, result)| result.map_or(Outcome::Failed, |_| Outcome::Done)).collect()
    }
}

/// Successive requests have the last tag.
impl LendingClient for Driver {
    fn start_read(&mut self, rig: &mut Rig, block: u64) {
        self.start(rig, READ, block);
    }

    fn fill_buffer(&mut self, byte: u8) {
        self.0.write_all_at(&block_of(byte), buffer_of(DEPTH - 1)).unwrap();
    }

    fn buffer(&self) -> Vec<u8> {
        let mut bytes = block_of(0);
        self.0.read_exact_at(&mut bytes, buffer_of(DEPTH - 1)).unwrap();
        bytes
    }
}

front_end_suite!(suite, Driver);
loan_suite!(loans, Driver);
front_end_suite!(space, Driver, a_write_waits_a_limited_time_for_space);
memory_budget_suite!(budget, Driver);

#[test]
fn a_read_overtakes_the_writes_that_wait_for_memory() {
    let mut rig = Rig::new(Route::Head);
    let mut driver = Driver::connect(&mut rig);
    rig.run();
    rig.budget.resize(0);
    rig.hold_writes();
    driver.start_burst(&mut rig, OpKind::Write);
    driver.start(&mut rig, READ, 7);
    rig.run();
    assert_eq!((rig.writes.len(), rig.report().status.ops_in_flight), (1, 2));
}

/// Two devices, for volumes 1 and 2, which have no ports. The ring's completions are never reaped.
struct Fixture {
    files: Vec<File>,
    front: UblkFront,
    host: Host,
}

impl Fixture {
    fn new() -> Self {
        let host = Host { ports: Ports::default(), ..Host::new() };
        let front = UblkFront::new(&host.parts);
        let mut fixture = Self { files: Vec::new(), front, host };
        VOLUMES.iter().for_each(|volume| fixture.add_unstarted(*volume));
        fixture.front.flush(&mut fixture.host.io());
        fixture
    }

    /// Adds a device without starting it.
    fn add_unstarted(&mut self, volume: VolumeId) {
        let (device, file) = new_device(volume);
        self.front.starting.push(device);
        self.files.push(file);
    }

    /// Delivers a one-block request to the device with this index, as the kernel would.
    fn request(&mut self, device: usize, tag: u16, op: u32) {
        describe(&self.files[device], tag, op, tag.into());
        self.complete_fetch(device, tag, 0);
    }

    fn complete_fetch(&mut self, device: usize, tag: u16, result: i32) {
        let tag = FrontTag { front: 0, key: device, detail: tag };
        self.front.on_completion(tag, result, &mut self.host.io());
    }

    fn change(&mut self, change: VolumeChange) {
        self.front.on_change(change, &mut self.host.io());
    }

    fn open_port(&mut self, volume: VolumeId, port: u64) {
        self.change(VolumeChange::Opened { port: PortKey(port), volume });
    }

    fn remove_port(&mut self, port: u64) {
        self.change(VolumeChange::Removed { port: PortKey(port) });
    }

    fn fence(&mut self, volume: VolumeId) {
        self.change(VolumeChange::Fenced { volume });
    }

    fn complete(&mut self, key: u64, result: OpResult) {
        self.front.on_result(key, result, &mut self.host.io());
    }

    /// Drains the submitted operations, as (port, key).
    fn submitted(&mut self) -> Vec<(u64, u64)> {
        self.host.requests.drain(..).map(|request| (request.port.0, request.id.key())).collect()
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

const EIO: Result<u32, i32> = Err(libc::EIO);

#[test]
fn a_volume_has_a_device_before_it_is_served() {
    let mut fixture = Fixture::new();
    assert!(
        fixture.front.is_used(PortKey(1), VOLUMES[1])
            && !fixture.front.is_used(PortKey(1), VolumeId(3))
    );
    fixture.add_unstarted(VolumeId(3));
    assert!(fixture.front.is_used(PortKey(1), VolumeId(3)));
}

#[test]
fn a_stalled_device_reaches_no_later_port_and_fails_only_when_it_is_detached() {
    let mut fixture = Fixture::new();
    fixture.front.devices[0].stalls_if_fenced = true;
    for (device, volume) in VOLUMES.into_iter().enumerate() {
        fixture.open_port(volume, 70 + device as u64);
        fixture.request(device, 0, WRITE);
    }
    // The first device learns of the takeover from its head, and the second from the supervisor.
    let (_, key) = fixture.submitted()[0];
    fixture.complete(key, Err(ClientError::Fenced));
    fixture.front.stall(VOLUMES[1]);
    for (device, volume) in VOLUMES.into_iter().enumerate() {
        fixture.remove_port(70 + device as u64);
        fixture.open_port(volume, 80 + device as u64);
        fixture.request(device, 1, WRITE);
    }
    assert_eq!(fixture.submitted(), []);
    assert_eq!(fixture.committed(), []);
    fixture.check();
    fixture.fence(VOLUMES[0]);
    assert_eq!(fixture.committed(), [(0, 0, EIO), (0, 1, EIO)]);
}

#[test]
fn a_request_waits_for_a_port_and_again_for_the_next_one() {
    let mut fixture = Fixture::new();
    fixture.request(0, 2, WRITE);
    assert_eq!(fixture.submitted(), [], "there is no port yet");
    fixture.open_port(VOLUMES[1], 70);
    assert_eq!(fixture.submitted(), [], "another volume's");
    fixture.open_port(VOLUMES[0], 71);
    let first = fixture.submitted();
    assert_eq!(first.len(), 1);
    assert_eq!(first[0].0, 71);
    fixture.remove_port(71);
    fixture.request(0, 0, READ);
    assert_eq!(fixture.submitted(), []);
    fixture.open_port(VOLUMES[0], 72);
    let mut second = fixture.submitted();
    second.sort_unstable();
    assert_eq!(second.iter().map(|(port, _)| *port).collect::<Vec<_>>(), [72, 72]);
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
fn a_closing_port_fails_nothing() {
    let mut fixture = Fixture::new();
    fixture.open_port(VOLUMES[0], 1);
    fixture.request(0, 1, WRITE);
    let (_, op) = fixture.submitted()[0];
    fixture.complete(op, Err(ClientError::Closed));
    assert_eq!(fixture.committed(), []);
    fixture.remove_port(1);
    fixture.open_port(VOLUMES[0], 2);
    assert_eq!(fixture.submitted(), [(2, op)]);
    fixture.complete(op, Ok(ClientReply::Written));
    assert_eq!(fixture.committed(), [(0, 1, Ok(4096))]);
}

#[test]
fn a_fence_fails_pending_and_new_requests_of_its_volume_only() {
    let mut fixture = Fixture::new();
    fixture.open_port(VOLUMES[0], 1);
    fixture.open_port(VOLUMES[1], 2);
    fixture.request(0, 0, WRITE);
    fixture.request(0, 3, READ);
    fixture.request(1, 0, WRITE);
    let submitted = fixture.submitted();
    // The port fails one request as fenced. The other two are still in flight.
    fixture.complete(submitted[0].1, Err(ClientError::Fenced));
    assert_eq!(fixture.committed(), [(0, 0, EIO), (0, 3, EIO)]);
    fixture.request(0, 0, READ);
    fixture.request(0, 1, WRITE);
    assert_eq!(fixture.committed(), [(0, 0, EIO), (0, 1, EIO)]);
    assert_eq!(fixture.submitted(), [], "no request reaches a port");
    fixture.check();
    // The port's result arrives after the request has already been failed.
    fixture.complete(submitted[1].1, Ok(ClientReply::Read(vec![Segment::Zeros(4096)])));
    assert_eq!(fixture.committed(), []);
    fixture.complete(submitted[2].1, Ok(ClientReply::Written));
    assert_eq!(fixture.committed(), [(1, 0, Ok(4096))]);
    assert!(fixture.front.ops.is_empty(), "nothing is kept");
}

#[test]
fn a_parked_request_is_fenced_too_and_a_new_port_does_not_revive_it() {
    let mut fixture = Fixture::new();
    fixture.request(0, 0, WRITE);
    fixture.fence(VOLUMES[0]);
    assert_eq!(fixture.committed(), [(0, 0, EIO)]);
    fixture.open_port(VOLUMES[0], 9);
    fixture.request(0, 0, WRITE);
    assert_eq!(fixture.submitted(), []);
    assert_eq!(fixture.committed(), [(0, 0, EIO)]);
}

#[test]
fn a_device_that_is_fenced_before_it_starts_never_reaches_a_port() {
    let mut fixture = Fixture::new();
    let late = VolumeId(3);
    fixture.add_unstarted(late);
    fixture.fence(late);
    fixture.host.ports = Ports::with(PortKey(5), late);
    fixture.front.flush(&mut fixture.host.io());
    fixture.request(2, 0, WRITE);
    assert_eq!(fixture.submitted(), []);
    assert_eq!(fixture.committed(), [(2, 0, EIO)]);
}

#[test]
fn a_stopping_process_parks_new_requests() {
    let mut fixture = Fixture::new();
    fixture.open_port(VOLUMES[0], 1);
    fixture.front.stop(&mut fixture.host.io());
    fixture.request(0, 0, WRITE);
    fixture.request(0, 1, READ);
    assert_eq!(fixture.submitted(), []);
    assert_eq!(fixture.committed(), [], "the next process gets them again");
}

#[test]
fn a_late_answer_outlives_the_device() {
    let mut fixture = Fixture::new();
    fixture.open_port(VOLUMES[0], 1);
    fixture.request(0, 0, WRITE);
    let (_, op) = fixture.submitted()[0];
    fixture.fence(VOLUMES[0]);
    for tag in 0..DEPTH {
        fixture.complete_fetch(0, tag, -libc::ENODEV);
    }
    assert_eq!(fixture.front.devices.len(), 1, "the device is released");
    fixture.complete(op, Ok(ClientReply::Written));
    fixture.remove_port(1);
    assert!(fixture.front.ops.is_empty());
}

#[test]
fn under_random_events_each_request_completes_once_and_fails_only_if_fenced() {
    for seed in 1..=40_u64 {
        let mut fixture = Fixture::new();
        let mut rng = SeededRng::new(seed);
        let mut ports = [None, None];
        let mut next_port = 1;
        let mut in_ports: Vec<(u64, u64)> = Vec::new();
        let mut fenced = [false, false];
        for _ in 0..300 {
            let device = rng.below(2) as usize;
            let tag = rng.below(DEPTH.into()) as u16;
            match rng.below(10) {
                0..=3 if fixture.front.queues[device].queue.held().all(|held| held != tag) => {
                    fixture.request(device, tag, WRITE);
                }
                4..=6 if !in_ports.is_empty() => {
                    let (_, op) = in_ports.swap_remove(rng.below(in_ports.len() as u64) as usize);
                    fixture.complete(op, Ok(ClientReply::Written));
                }
                7 if ports[device].is_none() => {
                    fixture.open_port(VOLUMES[device], next_port);
                    ports[device] = Some(next_port);
                    next_port += 1;
                }
                8 => {
                    if let Some(port) = ports[device].take() {
                        fixture.remove_port(port);
                        in_ports.retain(|(of, _)| *of != port);
                    }
                }
                9 if rng.below(20) == 0 => {
                    fenced[device] = true;
                    fixture.fence(VOLUMES[device]);
                }
                _ => {}
            }
            in_ports.extend(fixture.submitted());
            for (device, _, result) in fixture.committed() {
                assert!(result == Ok(4096) || fenced[device], "seed {seed}: {result:?}");
            }
            fixture.check();
        }
    }
}
