//! The tests that every front end must pass. A front end supplies a [`TestClient`] that speaks its
//! protocol, and invokes [`front_end_suite`]. Each test runs with a whole head, a divided one and a forwarder.

use std::sync::Arc;
use std::sync::mpsc::channel;

use shoal_budget::Share;
use shoal_engine::client::OpKind;

use super::rig::{BLOCK, BUDGET_BYTES, Rig, Route, VOLUME_BLOCKS};
use crate::threads::io::IoMessage;
use crate::threads::io::fronts::load::{self, Load, LoadError, LoadRequest};

pub const ROUTES: [Route; 3] = [Route::Head, Route::Lanes, Route::Forwarder];
/// The number of requests in a burst.
pub const BURST: u32 = 3;

/// What a client knows about its latest write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Pending,
    Done,
    /// An application would see an error.
    Failed,
    /// The connection has ended without a reply, so the client may resend the write.
    Disconnected,
}

/// How far a write has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Received,
    /// The request is queued on the I/O thread.
    Postponed,
    Stored,
}

/// A client of one front end, which has at most one write in flight.
pub trait TestClient {
    /// Whether the client outlives its port, and continues on the volume's next one.
    const OUTLIVES_PORT: bool = false;
    /// Whether it can use the new space of a grown volume without reconnecting.
    const FOLLOWS_GROWTH: bool = true;
    /// Whether it is a user, whose data a benchmark must not overwrite.
    const IS_USER: bool = true;
    /// Whether it counts as a client of the volume's export.
    const USES_EXPORT: bool = false;

    /// Connects to the rig's current port.
    fn connect(rig: &mut Rig) -> Self;

    /// Sends a write that ends with `block`, without running the rig.
    fn start_write(&mut self, rig: &mut Rig, block: u64);

    /// Returns the outcome of the latest write. Any outcome but `Pending` is requested only once.
    fn outcome(&mut self, rig: &mut Rig) -> Outcome;
}

/// A client that can have several requests in flight, and so is subject to the memory budget.
pub trait QueueingClient: TestClient {
    /// Sends a read or a write for each of the first [`BURST`] blocks, without running the rig.
    fn start_burst(&mut self, rig: &mut Rig, kind: OpKind);

    /// Returns the outcomes of the writes that have ended since the previous call.
    fn take_outcomes(&mut self, rig: &mut Rig) -> Vec<Outcome>;
}

/// Defines a module `$name` that runs the tests of the memory budget with a [`QueueingClient`].
macro_rules! memory_budget_suite {
    ($name:ident, $client:ty) => {
        $crate::threads::io::tests::suite::front_end_suite!(
            $name,
            $client,
            requests_count_against_the_budget_and_wait_when_it_is_used_up,
            waiting_writes_complete_although_another_client_never_releases_the_budget,
            waiting_writes_never_run_after_a_fence,
            the_removal_of_a_port_releases_the_memory_and_fails_no_waiting_write
        );
    };
}
pub(crate) use memory_budget_suite;

/// Defines a module `$name` that runs the suite with a [`TestClient`].
macro_rules! front_end_suite {
    ($name:ident, $client:ty) => {
        $crate::threads::io::tests::suite::front_end_suite!(
            $name,
            $client,
            a_write_is_acknowledged_after_the_store_and_measured_once,
            the_removal_of_a_port_neither_fails_nor_acknowledges_a_write,
            a_fenced_client_never_writes_again,
            a_grown_volume_keeps_serving,
            a_client_continues_when_its_volume_becomes_shared,
            a_stopped_thread_fails_nothing_and_submits_nothing,
            a_write_load_yields_to_a_user
        );
    };
    ($name:ident, $client:ty, $($test:ident),+) => {
        mod $name {
            use super::*;
            $(
                #[test]
                fn $test() {
                    $crate::threads::io::tests::suite::$test::<$client>();
                }
            )+
        }
    };
}
pub(crate) use front_end_suite;

fn connect<C: TestClient>(route: Route) -> (Rig, C) {
    let mut rig = Rig::new(route);
    let client = C::connect(&mut rig);
    rig.run();
    (rig, client)
}

fn write(rig: &mut Rig, client: &mut impl TestClient, block: u64) -> Outcome {
    client.start_write(rig, block);
    rig.run();
    client.outcome(rig)
}

/// Starts a write that reaches the store, and gets no acknowledgement until `release_writes`.
fn write_and_hold(rig: &mut Rig, client: &mut impl TestClient, block: u64) {
    rig.hold_writes();
    assert_eq!(write(rig, client, block), Outcome::Pending);
    assert_eq!(take_written(rig), [block]);
}

/// Returns the last block of each write that has reached the store since the previous call.
fn take_written(rig: &mut Rig) -> Vec<u64> {
    rig.writes.drain(..).map(|blocks| blocks.end - 1).collect()
}

pub fn a_write_is_acknowledged_after_the_store_and_measured_once<C: TestClient>() {
    for route in ROUTES {
        let (mut rig, mut client) = connect::<C>(route);
        write_and_hold(&mut rig, &mut client, 3);
        let report = rig.report();
        assert_eq!((report.port, report.status.ops_in_flight), (rig.port, 1), "{route:?}");
        assert_eq!(report.clients, u32::from(C::USES_EXPORT));
        assert_eq!(rig.measured_writes(), 0);
        rig.release_writes();
        assert_eq!(client.outcome(&mut rig), Outcome::Done, "{route:?}");
        assert_eq!(rig.measured_writes(), 1, "{route:?}");
    }
}

pub fn the_removal_of_a_port_neither_fails_nor_acknowledges_a_write<C: TestClient>() {
    for route in ROUTES {
        for stage in [Stage::Received, Stage::Postponed, Stage::Stored] {
            let case = format!("{route:?}, {stage:?}");
            let (mut rig, mut client) = connect::<C>(route);
            if stage == Stage::Stored {
                write_and_hold(&mut rig, &mut client, 2);
            } else {
                rig.hold_writes();
                client.start_write(&mut rig, 2);
                rig.receive();
            }
            if stage == Stage::Postponed {
                rig.postpone_requests();
            }
            rig.remove();
            rig.run();
            // The store's acknowledgement arrives after its head is gone.
            rig.release_writes();
            let expected = if C::OUTLIVES_PORT { Outcome::Pending } else { Outcome::Disconnected };
            assert_eq!(client.outcome(&mut rig), expected, "{case}");
            take_written(&mut rig);
            rig.open();
            if C::OUTLIVES_PORT {
                assert_eq!(take_written(&mut rig), [2], "{case}");
                assert_eq!(client.outcome(&mut rig), Outcome::Done, "{case}");
            } else {
                assert!(rig.writes.is_empty(), "{case}");
                let mut next = C::connect(&mut rig);
                assert_eq!(write(&mut rig, &mut next, 2), Outcome::Done, "{case}");
            }
        }
    }
}

pub fn a_fenced_client_never_writes_again<C: TestClient>() {
    let is_refused = |outcome| matches!(outcome, Outcome::Failed | Outcome::Disconnected);
    for route in ROUTES {
        for has_write_in_flight in [true, false] {
            let case = format!("{route:?}, has_write_in_flight: {has_write_in_flight}");
            let (mut rig, mut client) = connect::<C>(route);
            if has_write_in_flight {
                write_and_hold(&mut rig, &mut client, 1);
            }
            rig.fence();
            rig.run();
            assert_eq!(rig.report().clients, 0, "{case}");
            if has_write_in_flight {
                rig.release_writes();
                assert!(is_refused(client.outcome(&mut rig)), "{case}");
            }
            // The volume returns to this peer under a new attachment.
            rig.remove();
            rig.open();
            assert!(is_refused(write(&mut rig, &mut client, 1)), "{case}");
            assert!(rig.writes.is_empty(), "{case}");
        }
    }
}

pub fn a_grown_volume_keeps_serving<C: TestClient>() {
    for route in ROUTES {
        let (mut rig, mut client) = connect::<C>(route);
        assert_eq!(write(&mut rig, &mut client, VOLUME_BLOCKS), Outcome::Failed, "{route:?}");
        write_and_hold(&mut rig, &mut client, VOLUME_BLOCKS - 1);
        assert!(rig.grow(2 * VOLUME_BLOCKS * BLOCK), "{route:?}");
        rig.release_writes();
        assert_eq!(client.outcome(&mut rig), Outcome::Done, "{route:?}");
        let expected = if C::FOLLOWS_GROWTH { Outcome::Done } else { Outcome::Failed };
        assert_eq!(write(&mut rig, &mut client, 2 * VOLUME_BLOCKS - 1), expected, "{route:?}");
        assert_eq!(write(&mut rig, &mut client, 2 * VOLUME_BLOCKS), Outcome::Failed, "{route:?}");
    }
}

pub fn a_client_continues_when_its_volume_becomes_shared<C: TestClient>() {
    let (mut rig, mut client) = connect::<C>(Route::Head);
    write_and_hold(&mut rig, &mut client, 1);
    rig.add_forwarder();
    rig.release_writes();
    assert_eq!(client.outcome(&mut rig), Outcome::Done, "the old head completes its write");
    assert_eq!(write(&mut rig, &mut client, 2), Outcome::Pending, "and gets no other");
    assert!(rig.writes.is_empty());
    rig.add_shared_head();
    rig.run();
    assert_eq!(client.outcome(&mut rig), Outcome::Done);
    assert_eq!((take_written(&mut rig), rig.measured_writes()), (vec![2], 2));
}

pub fn a_stopped_thread_fails_nothing_and_submits_nothing<C: TestClient>() {
    let expected = if C::OUTLIVES_PORT { Outcome::Pending } else { Outcome::Disconnected };
    for route in ROUTES {
        for has_write_in_flight in [true, false] {
            let case = format!("{route:?}, has_write_in_flight: {has_write_in_flight}");
            let (mut rig, mut client) = connect::<C>(route);
            if has_write_in_flight {
                write_and_hold(&mut rig, &mut client, 1);
            }
            rig.send(IoMessage::Stop);
            rig.send_elsewhere(IoMessage::Stop);
            if !has_write_in_flight {
                client.start_write(&mut rig, 1);
            }
            rig.run();
            assert_eq!(client.outcome(&mut rig), expected, "{case}");
            assert!(rig.writes.is_empty() && rig.is_finished(), "{case}");
        }
    }
}

pub fn a_write_load_yields_to_a_user<C: TestClient>() {
    for route in ROUTES {
        let (mut rig, _client) = connect::<C>(route);
        let load = Load {
            writes: true,
            is_random: false,
            block_bytes: BLOCK as u32,
            depth: 2,
            seconds: 0,
            size_bytes: VOLUME_BLOCKS * BLOCK,
        };
        let (sender, answer) = channel();
        let done = move |result| sender.send(result).unwrap();
        rig.send(IoMessage::Front(load::start(LoadRequest::new(
            rig.port,
            load,
            Arc::default(),
            done,
        ))));
        rig.run();
        let error = answer.try_recv().unwrap().err();
        if C::IS_USER {
            assert_eq!((error, rig.writes.len()), (Some(LoadError::InUse), 0), "{route:?}");
        } else {
            assert_eq!((error, rig.writes.len()), (None, 2), "{route:?}");
        }
    }
}

/// Returns a client that has sent a burst, which the store does not answer, and the share of a blocked
/// client of another volume, which holds `taken_bytes`.
fn burst<C: QueueingClient>(route: Route, kind: OpKind, taken_bytes: u64) -> (Rig, C, Share) {
    let (mut rig, mut client) = connect::<C>(route);
    let mut blocked = rig.budget.share();
    blocked.add(taken_bytes);
    rig.hold_writes();
    client.start_burst(&mut rig, kind);
    rig.run();
    (rig, client, blocked)
}

pub fn requests_count_against_the_budget_and_wait_when_it_is_used_up<C: QueueingClient>() {
    for route in ROUTES {
        for kind in [OpKind::Read, OpKind::Write] {
            for (taken_bytes, started) in [(0, BURST), (2 * BUDGET_BYTES, 1)] {
                let case = format!("{route:?}, {kind:?}, {taken_bytes}");
                let (mut rig, _client, blocked) = burst::<C>(route, kind, taken_bytes);
                assert_eq!(rig.report().status.ops_in_flight, started, "{case}");
                drop(blocked);
                assert_eq!(rig.budget.used_bytes(), u64::from(started - 1) * BLOCK, "{case}");
            }
        }
    }
}

pub fn waiting_writes_complete_although_another_client_never_releases_the_budget<
    C: QueueingClient,
>() {
    for route in ROUTES {
        let (mut rig, mut client, blocked) = burst::<C>(route, OpKind::Write, 2 * BUDGET_BYTES);
        assert_eq!(client.take_outcomes(&mut rig), [], "{route:?}");
        rig.release_writes();
        assert_eq!(take_written(&mut rig), [0, 1, 2], "{route:?}");
        assert_eq!(client.take_outcomes(&mut rig), [Outcome::Done; 3], "{route:?}");
        drop(blocked);
        assert_eq!(rig.budget.used_bytes(), 0, "{route:?}");
    }
}

pub fn waiting_writes_never_run_after_a_fence<C: QueueingClient>() {
    for route in ROUTES {
        let (mut rig, mut client, _blocked) = burst::<C>(route, OpKind::Write, 2 * BUDGET_BYTES);
        rig.fence();
        rig.run();
        rig.release_writes();
        rig.remove();
        rig.open();
        assert_eq!(take_written(&mut rig), [0], "{route:?}");
        let outcomes = client.take_outcomes(&mut rig);
        assert!(!outcomes.contains(&Outcome::Done), "{route:?}");
        assert!(outcomes.len() == 3 || outcomes.contains(&Outcome::Disconnected), "{route:?}");
    }
}

pub fn the_removal_of_a_port_releases_the_memory_and_fails_no_waiting_write<C: QueueingClient>() {
    for route in ROUTES {
        for taken_bytes in [0, 2 * BUDGET_BYTES] {
            let case = format!("{route:?}, {taken_bytes}");
            let (mut rig, mut client, _blocked) = burst::<C>(route, OpKind::Write, taken_bytes);
            rig.remove();
            rig.run();
            assert_eq!(rig.budget.used_bytes(), taken_bytes.saturating_sub(BLOCK), "{case}");
            rig.release_writes();
            rig.open();
            let expected: &[Outcome] =
                if C::OUTLIVES_PORT { &[Outcome::Done; 3] } else { &[Outcome::Disconnected] };
            assert_eq!(client.take_outcomes(&mut rig), expected, "{case}");
        }
    }
}

/// Checks that a block device holds its writes while the pool is briefly full, and only that long.
pub fn a_write_waits_a_limited_time_for_space<C: TestClient>() {
    use crate::threads::io::fronts::space_wait::{SPACE_RETRY_US, SPACE_WAIT_US};

    let rig = &mut Rig::new(Route::Head);
    let mut client = C::connect(rig);
    rig.run();
    // The head then asks this store first, and has no write to undo.
    rig.free_blocks = 0;
    client.start_write(rig, 7);
    rig.run();
    assert_eq!(client.outcome(rig), Outcome::Done);
    let wait = |rig: &mut Rig, duration_us: u64| {
        (0..duration_us / SPACE_RETRY_US).for_each(|_| rig.advance(SPACE_RETRY_US));
    };
    let start = |client: &mut C, rig: &mut Rig, block| {
        rig.is_full = true;
        client.start_write(rig, block);
        rig.run();
    };
    // Each shortage has the whole time.
    for block in 1..3 {
        start(&mut client, rig, block);
        wait(rig, SPACE_WAIT_US - SPACE_RETRY_US);
        assert_eq!(client.outcome(rig), Outcome::Pending);
        rig.is_full = false;
        wait(rig, SPACE_RETRY_US);
        assert_eq!(client.outcome(rig), Outcome::Done);
    }
    start(&mut client, rig, 3);
    wait(rig, SPACE_WAIT_US);
    assert_eq!(client.outcome(rig), Outcome::Failed);
    start(&mut client, rig, 4);
    assert_eq!(client.outcome(rig), Outcome::Failed, "a pool that stays full stalls no reads");
    wait(rig, SPACE_WAIT_US);
    start(&mut client, rig, 5);
    assert_eq!(client.outcome(rig), Outcome::Pending);
}
