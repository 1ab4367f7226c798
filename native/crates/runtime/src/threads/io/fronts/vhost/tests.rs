//! Tests of the vhost-user front end over real sockets, eventfds and shared memory. The client is the
//! `Frontend` of rust-vmm. It waits for each reply, so it runs on a thread of its own.

use std::io::Read;
use std::os::fd::AsRawFd;
use std::os::unix::net::{SocketAddr, UnixStream};
use std::thread;

use shoal_engine::client::OpKind;
use shoal_engine::head::{Chain, HeadEvent, RateLimits};
use shoal_vhost::testing::*;
use shoal_vhost::{Attachment, Work};
use vhost::vhost_user::message::{VhostUserConfigFlags, VhostUserHeaderFlag, VhostUserInflight};
use vhost::vhost_user::{Frontend, VhostUserFrontend};
use vhost::{VhostBackend, VhostUserMemoryRegionInfo, VringConfigData};
use vmm_sys_util::eventfd::{EFD_NONBLOCK, EventFd};

use super::*;
use crate::threads::io::fronts::stream::tests::listener;
use crate::threads::io::tests::loans::{LendingClient, block_of, check_rule, loan_suite};
use crate::threads::io::tests::rig::{BLOCK, Rig, Route, VOLUME, VOLUME_BLOCKS, head_config};
use crate::threads::io::tests::suite::{
    BURST, Outcome, QueueingClient, TestClient, front_end_suite, memory_budget_suite,
};

/// Exports the rig's volume under an attachment, and returns the address of the socket.
fn export(rig: &mut Rig, generation: u64) -> SocketAddr {
    export_as(rig, 1, generation, false)
}

/// Like [`export`], with the ID and the kind of the export.
fn export_as(rig: &mut Rig, id: u64, generation: u64, is_snapshot: bool) -> SocketAddr {
    let (listener, address) = listener();
    let attachment = Attachment { volume: VOLUME.0, generation };
    let disk = Disk { attachment, ..disk(VOLUME_BLOCKS * BLOCK) };
    let listener = Arc::new(listener.into());
    rig.send(IoMessage::Front(serve(id, VOLUME, rig.port, disk, listener, is_snapshot)));
    address
}

/// Runs the rig until a blocking call has returned.
fn while_running<T: Send>(rig: &mut Rig, call: impl FnOnce() -> T + Send) -> T {
    let result = thread::scope(|scope| {
        let caller = scope.spawn(call);
        while !caller.is_finished() {
            rig.run();
            thread::yield_now();
        }
        caller.join().unwrap()
    });
    rig.run();
    result
}

fn share_memory(frontend: &Frontend, guest: &Guest) -> vhost::Result<()> {
    frontend.set_mem_table(&[VhostUserMemoryRegionInfo {
        memory_size: MEMORY_BYTES,
        userspace_addr: CLIENT_BASE,
        mmap_handle: guest.memory.as_raw_fd(),
        ..Default::default()
    }])?;
    Ok(())
}

struct Machine {
    guest: Guest,
    frontend: Frontend,
    kick: EventFd,
    call: EventFd,
    channel: UnixStream,
}

impl Machine {
    /// Connects a guest, which may have been connected before.
    fn start(rig: &mut Rig, address: &SocketAddr, guest: Guest) -> Self {
        let frontend = Frontend::from_stream(UnixStream::connect_addr(address).unwrap(), 1);
        let [kick, call] = [(); 2].map(|()| EventFd::new(EFD_NONBLOCK).unwrap());
        let (channel, theirs) = UnixStream::pair().unwrap();
        channel.set_nonblocking(true).unwrap();
        let mut machine = Self { guest, frontend, kick, call, channel };
        while_running(rig, || machine.set_up(&theirs)).unwrap();
        machine
    }

    fn set_up(&mut self, channel: &UnixStream) -> vhost::Result<()> {
        let Self { guest, frontend, kick, call, .. } = self;
        assert_eq!(frontend.get_features()? & FEATURES, FEATURES);
        frontend.set_features(FEATURES)?;
        let offered = frontend.get_protocol_features()?;
        frontend.set_protocol_features(offered)?;
        frontend.set_hdr_flags(VhostUserHeaderFlag::NEED_REPLY);
        frontend.set_owner()?;
        frontend.set_backend_request_fd(channel)?;
        if guest.region.is_none() {
            guest.region =
                Some(frontend.get_inflight_fd(&VhostUserInflight::new(0, 0, 1, ENTRIES))?.1);
        }
        let region = guest.region.as_ref().unwrap();
        let sizes = VhostUserInflight::new(region.metadata().unwrap().len(), 0, 1, ENTRIES);
        frontend.set_inflight_fd(&sizes, region.as_raw_fd())?;
        share_memory(frontend, guest)?;
        frontend.set_vring_num(0, ENTRIES)?;
        frontend.set_vring_base(0, guest.index(USED + 2))?;
        let rings = VringConfigData {
            desc_table_addr: CLIENT_BASE + DESCRIPTORS,
            used_ring_addr: CLIENT_BASE + USED,
            avail_ring_addr: CLIENT_BASE + AVAILABLE,
            ..Default::default()
        };
        frontend.set_vring_addr(0, &rings)?;
        frontend.set_vring_kick(0, kick)?;
        frontend.set_vring_call(0, call)?;
        frontend.set_vring_enable(0, true)
    }

    /// Closes the connection as a crash would.
    fn into_guest(self) -> Guest {
        self.guest
    }

    fn submit(&mut self, head: u16, block: u64) {
        self.guest.submit(head, WRITE, block * BLOCK, &[(DATA, BLOCK as u32)]);
        self.kick.write(1).unwrap();
    }

    fn is_connected(&self, rig: &mut Rig) -> bool {
        while_running(rig, || self.frontend.get_features().is_ok())
    }

    /// Returns the size in blocks, if the device has announced a change.
    fn announced_blocks(&mut self, rig: &mut Rig) -> Option<u64> {
        let mut notice = [0; 12];
        self.channel.read_exact(&mut notice).ok()?;
        assert_eq!(notice, [2_u32, 1, 0].map(u32::to_ne_bytes).as_flattened());
        let get = || self.frontend.get_config(0, 8, VhostUserConfigFlags::empty(), &[0; 8]);
        let (_, sectors) = while_running(rig, get).unwrap();
        Some(u64::from_le_bytes(sectors.try_into().unwrap()) * 512 / BLOCK)
    }
}

impl TestClient for Machine {
    const OUTLIVES_PORT: bool = true;
    const USES_EXPORT: bool = true;

    fn connect(rig: &mut Rig) -> Self {
        let address = export(rig, 1);
        Self::start(rig, &address, Guest::default())
    }

    fn start_write(&mut self, _rig: &mut Rig, block: u64) {
        // This consumes the interrupts of the start, if there are any.
        let _ = self.call.read();
        self.submit(0, block);
    }

    fn outcome(&mut self, _rig: &mut Rig) -> Outcome {
        let Some((_, status)) = self.guest.take_used() else { return Outcome::Pending };
        self.call.read().expect("a completion has an interrupt");
        if status == 0 { Outcome::Done } else { Outcome::Failed }
    }
}

impl QueueingClient for Machine {
    fn start_burst(&mut self, _rig: &mut Rig, kind: OpKind) {
        let op = if kind == OpKind::Write { WRITE } else { READ };
        for block in 0..u64::from(BURST) {
            self.guest.submit(3 * block as u16, op, block * BLOCK, &[(DATA, BLOCK as u32)]);
        }
        self.kick.write(1).unwrap();
    }

    fn take_outcomes(&mut self, _rig: &mut Rig) -> Vec<Outcome> {
        let outcome = |(_, status)| if status == 0 { Outcome::Done } else { Outcome::Failed };
        std::iter::from_fn(|| self.guest.take_used()).map(outcome).collect()
    }
}

impl LendingClient for Machine {
    fn start_read(&mut self, _rig: &mut Rig, block: u64) {
        self.guest.submit(0, READ, block * BLOCK, &[(DATA, BLOCK as u32)]);
        self.kick.write(1).unwrap();
    }

    fn fill_buffer(&mut self, byte: u8) {
        self.guest.write(DATA, &block_of(byte));
    }

    fn buffer(&self) -> Vec<u8> {
        self.guest.read(DATA, BLOCK as usize)
    }
}

front_end_suite!(suite, Machine);
memory_budget_suite!(budget, Machine);
loan_suite!(loans, Machine);

#[test]
fn no_write_outlives_its_sender() {
    crate::threads::io::tests::successors::no_write_outlives_its_sender::<Machine>();
}

#[test]
fn a_lent_write_is_repeated_from_the_memory_that_has_replaced_its_own() {
    check_rule(|| {
        let (mut rig, _, mut machine) = started(Route::Lanes);
        machine.fill_buffer(1);
        rig.delay_lanes();
        machine.submit(0, 2);
        rig.run();
        let rings = machine.guest.read(0, DATA as usize);
        machine.guest.memory = memory_file(MEMORY_BYTES).unwrap();
        machine.guest.write(0, &rings);
        machine.fill_buffer(2);
        while_running(&mut rig, || share_memory(&machine.frontend, &machine.guest)).unwrap();
        let late = rig.end_delay();
        rig.deliver(late);
        assert_eq!((machine.guest.take_used(), rig.writes.len()), (Some((0, 0)), 1));
        assert!(rig.written == block_of(2));
    });
}

#[test]
fn a_lane_that_finds_the_memory_truncated_writes_nothing_and_the_client_is_closed() {
    let (mut rig, _, mut machine) = started(Route::Lanes);
    rig.delay_lanes();
    machine.submit(0, 2);
    rig.run();
    machine.guest.memory.set_len(DATA).unwrap();
    let late = rig.end_delay();
    rig.deliver(late);
    assert_eq!((rig.writes.len(), rig.report().clients), (0, 0));
}

#[test]
fn the_writes_of_a_closed_connection_keep_their_memory_until_they_end() {
    let (mut rig, _, mut machine) = started(Route::Head);
    rig.hold_writes();
    machine.start_burst(&mut rig, OpKind::Write);
    rig.run();
    drop(machine);
    rig.run();
    assert_eq!((rig.report().clients, rig.budget.used_bytes()), (0, 2 * BLOCK));
    rig.release_writes();
    assert_eq!(rig.budget.used_bytes(), 0);
}

fn started(route: Route) -> (Rig, SocketAddr, Machine) {
    let mut rig = Rig::new(route);
    let address = export(&mut rig, 1);
    let machine = Machine::start(&mut rig, &address, Guest::default());
    (rig, address, machine)
}

#[test]
fn a_second_client_is_refused() {
    let (mut rig, address, first) = started(Route::Head);
    let second = Frontend::from_stream(UnixStream::connect_addr(&address).unwrap(), 1);
    assert!(while_running(&mut rig, || second.get_features()).is_err());
    assert!(first.is_connected(&mut rig));
}

#[test]
fn a_disconnected_machine_keeps_its_export_unless_it_never_used_the_disk() {
    let mut rig = Rig::new(Route::Head);
    let address = export(&mut rig, 1);
    let has_owner = |rig: &mut Rig| {
        rig.run();
        rig.front::<VhostFront>().processes.other_owner(1, None).is_some()
    };
    let connect_and_hang_up = |rig: &mut Rig| {
        let idle = Frontend::from_stream(UnixStream::connect_addr(&address).unwrap(), 1);
        while_running(rig, || idle.get_features()).unwrap();
    };
    connect_and_hang_up(&mut rig);
    assert!(!has_owner(&mut rig));
    drop(Machine::start(&mut rig, &address, Guest::default()));
    assert!(has_owner(&mut rig));
    connect_and_hang_up(&mut rig);
    assert!(has_owner(&mut rig), "the earlier connection may have left writes to resend");
}

#[test]
fn a_snapshot_has_several_clients_which_all_stay_connected_when_it_is_withdrawn() {
    let mut rig = Rig::new(Route::Head);
    let address = export_as(&mut rig, 1, 1, true);
    let [first, rest @ ..] = [(); 3].map(|()| Machine::start(&mut rig, &address, Guest::default()));
    assert_eq!(rig.report().clients, 3);
    drop(first);
    rig.run();
    assert_eq!(rig.report().clients, 2);
    rig.send(IoMessage::Front(withdraw(VOLUME)));
    for mut machine in rest {
        machine.guest.submit(0, READ, 0, &[(DATA, BLOCK as u32)]);
        machine.kick.write(1).unwrap();
        rig.run();
        assert_eq!(machine.guest.take_used(), Some((0, 1)));
    }
}

fn is_reported_waiting(rig: &mut Rig) -> bool {
    let tickets = rig.front::<VhostFront>().processes.sweep();
    tickets.iter().any(|(_, activity)| activity.waits_for_space)
}

/// Returns a machine with three writes that have found no space.
fn waiting_for_space(route: Route) -> (Rig, Machine) {
    let (mut rig, _, mut machine) = started(route);
    // Zeros would become a hole, which needs no space.
    machine.guest.write(DATA, &[1; BLOCK as usize]);
    // The head then asks this store first, and has no write to undo.
    rig.free_blocks = 0;
    machine.submit(0, 7);
    rig.run();
    assert_eq!(machine.outcome(&mut rig), Outcome::Done);
    rig.writes.clear();
    rig.is_full = true;
    (0..3).for_each(|request| machine.submit(3 * request, request.into()));
    (0..3).for_each(|_| rig.advance(SPACE_PROBE_US));
    assert_eq!((machine.guest.take_used(), is_reported_waiting(&mut rig)), (None, true));
    (rig, machine)
}

#[test]
fn writes_wait_until_there_is_space() {
    for route in [Route::Head, Route::Forwarder] {
        let (mut rig, mut machine) = waiting_for_space(route);
        rig.is_full = false;
        rig.advance(SPACE_PROBE_US);
        let statuses = [(); 3].map(|()| machine.guest.take_used().map(|(_, status)| status));
        assert_eq!((statuses, rig.writes.len()), ([Some(0); 3], 3));
        assert!(!is_reported_waiting(&mut rig));
    }
}

#[test]
fn writes_that_wait_for_space_fail_when_the_export_ends() {
    let (mut rig, mut machine) = waiting_for_space(Route::Head);
    rig.send(IoMessage::Front(withdraw(VOLUME)));
    rig.is_full = false;
    rig.advance(SPACE_PROBE_US);
    let statuses = [(); 3].map(|()| machine.guest.take_used().map(|(_, status)| status));
    assert_eq!((statuses, rig.writes.len()), ([Some(1); 3], 0));
    assert!(!is_reported_waiting(&mut rig));
}

#[test]
fn consecutive_writes_within_a_block_become_one() {
    let (mut rig, _, mut machine) = started(Route::Head);
    let quarter = BLOCK / 4;
    let data = Vec::from_iter((0..BLOCK).map(|at| (at / quarter) as u8 + 1));
    machine.guest.write(DATA, &data);
    for at in 0..4 {
        let buffer = (DATA + at * quarter, quarter as u32);
        machine.guest.submit(3 * at as u16, WRITE, 2 * BLOCK + at * quarter, &[buffer]);
    }
    machine.kick.write(1).unwrap();
    rig.run();
    // The rig's store answers no read, so a partial write would not complete.
    assert_eq!([(); 4].map(|()| machine.guest.take_used()), [0, 3, 6, 9].map(|at| Some((at, 0))));
    assert_eq!((rig.writes.len(), rig.writes[0].clone(), rig.written), (1, 2..3, data));
}

#[test]
fn merging_changes_neither_the_data_nor_the_order_of_writes() {
    let pool = BufferPool::new(1 << 20);
    let mut rng = shoal_types::rng::SeededRng::new(1);
    let mut expected = vec![0; 4 * BLOCK as usize];
    let mut actual = vec![0; 4 * BLOCK as usize];
    let mut merger = Merger::default();
    let mut submitted = Vec::new();
    let mut sector = 0;
    for request in 0..2_000 {
        sector = if sector >= 20 || rng.below(4) == 0 { rng.below(20) } else { sector };
        let sectors = [1, 1, 2, 3, 8, 9][rng.below(6) as usize];
        let offset = sector * 512;
        let data = vec![request as u8; sectors * 512];
        expected[offset as usize..][..data.len()].copy_from_slice(&data);
        sector += sectors as u64;
        let work = Work::Write { offset, data: data.into() };
        let ready = merger.push(request, work, &pool);
        let is_checked = request % 10 == 9;
        let rest = if is_checked { merger.take(&pool) } else { None };
        for Merged { request, others, work } in ready.into_iter().flatten().chain(rest) {
            let Work::Write { offset, data } = work else { unreachable!() };
            actual[offset as usize..][..data.len()].copy_from_slice(&data);
            submitted.push([vec![request], others].concat());
        }
        assert!(!is_checked || actual == expected, "after request {request}");
    }
    assert_eq!(submitted.concat(), Vec::from_iter(0..2_000));
    assert!(submitted.len() < 1_800, "some writes are merged");
}

#[test]
fn a_resubmitted_write_waits_for_that_of_the_previous_connection() {
    let (mut rig, address, mut first) = started(Route::Head);
    rig.hold_writes();
    first.submit(0, 2);
    rig.run();
    let mut second = Machine::start(&mut rig, &address, first.into_guest());
    assert_eq!((rig.writes.len(), rig.report().status.ops_in_flight), (1, 1));
    rig.release_writes();
    assert_eq!((second.outcome(&mut rig), rig.writes.len()), (Outcome::Done, 2));
}

#[test]
fn the_guest_of_an_earlier_attachment_neither_writes_nor_counts_as_a_client() {
    let (mut rig, _, mut old) = started(Route::Head);
    old.submit(0, 2);
    let guest = old.into_guest();
    let address = export(&mut rig, 3);
    rig.run();
    let mut old = Machine::start(&mut rig, &address, guest);
    old.submit(3, 2);
    rig.run();
    assert_eq!([old.guest.take_used(), old.guest.take_used()], [Some((0, 1)), Some((3, 1))]);
    assert_eq!((rig.report().clients, rig.writes.len()), (0, 0));
    // The region has shown where this process comes from, so a reset of the guest does not help it.
    let mut reset = Machine::start(&mut rig, &address, Guest::default());
    reset.submit(0, 2);
    rig.run();
    assert_eq!(reset.outcome(&mut rig), Outcome::Failed);
}

#[test]
fn a_process_gets_a_later_export_only_if_it_has_removed_its_disk() {
    for (has_removed_disk, expected) in [(true, Outcome::Done), (false, Outcome::Failed)] {
        let (mut rig, _, old) = started(Route::Head);
        if has_removed_disk {
            while_running(&mut rig, || old.frontend.get_vring_base(0)).unwrap();
        }
        drop(old);
        rig.run();
        let address = export_as(&mut rig, 2, 3, false);
        // After a reset, a guest has no in-flight region.
        let mut machine = Machine::start(&mut rig, &address, Guest::default());
        machine.submit(0, 2);
        rig.run();
        assert_eq!(machine.outcome(&mut rig), expected);
        assert_eq!(rig.writes.len(), usize::from(has_removed_disk));
    }
}

#[test]
fn growth_is_announced_at_once_or_after_a_reconnection() {
    let (mut rig, address, mut first) = started(Route::Head);
    assert_eq!(first.announced_blocks(&mut rig), Some(VOLUME_BLOCKS));
    assert_eq!(first.announced_blocks(&mut rig), None);
    rig.grow(20 * BLOCK);
    rig.run();
    assert_eq!(first.announced_blocks(&mut rig), Some(20));
    let guest = first.into_guest();
    rig.run();
    rig.grow(30 * BLOCK);
    assert_eq!(Machine::start(&mut rig, &address, guest).announced_blocks(&mut rig), Some(30));
}

#[test]
fn a_queue_that_stops_drains_without_the_limits() {
    for route in [Route::Head, Route::Forwarder] {
        let (mut rig, _, mut machine) = started(route);
        let limits = RateLimits { iops: std::num::NonZeroU64::new(1), ..RateLimits::default() };
        let chain = Box::new(Chain { limits, ..head_config().chain });
        rig.send_to_head(HeadEvent::Chain { chain, views: Vec::new() });
        (0..5).for_each(|request| machine.submit(3 * request, request.into()));
        rig.run();
        assert!(rig.writes.len() < 5, "the limit holds some requests back");
        // The rig's clock does not advance, so this returns only if the limit is lifted.
        assert_eq!(while_running(&mut rig, || machine.frontend.get_vring_base(0)).unwrap(), 5);
        assert_eq!((machine.guest.index(USED + 2), rig.writes.len()), (5, 5));
    }
}

#[test]
fn a_hostile_client_loses_only_its_own_connection() {
    let attacks: [fn(&mut Machine); 3] = [
        |machine| machine.guest.make_available(ENTRIES),
        |machine| machine.guest.memory.set_len(0).unwrap(),
        |machine| machine.guest.region.as_ref().unwrap().set_len(0).unwrap(),
    ];
    for attack in attacks {
        let (mut rig, address, mut hostile) = started(Route::Head);
        rig.hold_writes();
        hostile.submit(0, 1);
        rig.run();
        attack(&mut hostile);
        hostile.kick.write(1).unwrap();
        rig.release_writes();
        assert!(!hostile.is_connected(&mut rig));
        assert_eq!(rig.warnings.try_recv().unwrap().code, "vhost_violation");
        let mut next = Machine::start(&mut rig, &address, Guest::default());
        next.submit(0, 2);
        rig.run();
        assert_eq!(next.outcome(&mut rig), Outcome::Done);
    }
}

#[test]
fn a_notifier_must_be_an_eventfd() {
    assert!(socket::require_eventfd(memory_file(8).unwrap().into()).is_err());
}
