//! The tests of a front end that lets lanes copy its data (rule L10). It supplies a [`LendingClient`], and
//! invokes [`loan_suite`].

use super::rig::{BLOCK, Rig, Route};
use super::suite::{Outcome, QueueingClient};
use crate::mutants::{ENABLED, Mutant};

/// A client whose successive requests all use one buffer of one block.
pub trait LendingClient: QueueingClient {
    /// Sends a read of `block`, without running the rig.
    fn start_read(&mut self, rig: &mut Rig, block: u64);

    fn fill_buffer(&mut self, byte: u8);

    fn buffer(&self) -> Vec<u8>;
}

/// Defines a module `$name` that runs these tests with a [`LendingClient`].
macro_rules! loan_suite {
    ($name:ident, $client:ty) => {
        mod $name {
            use super::*;
            use $crate::threads::io::tests::loans as suite;

            #[test]
            fn a_lane_copies_the_data() {
                suite::a_lane_copies_the_data::<$client>();
            }

            #[test]
            fn a_late_lane_does_not_write_the_data_of_a_later_request() {
                suite::check_rule(suite::late_write::<$client>);
            }

            #[test]
            fn a_late_lane_does_not_overwrite_a_buffer_after_the_port_is_removed() {
                suite::check_rule(suite::late_read_after_removal::<$client>);
            }

            #[test]
            fn a_late_lane_does_not_overwrite_a_buffer_after_a_fence() {
                suite::check_rule(suite::late_read_after_fence::<$client>);
            }
        }
    };
}
pub(crate) use loan_suite;

/// Runs a test, and checks that it fails if a loan outlives its request.
pub fn check_rule(test: fn()) {
    test();
    ENABLED.set(Some(Mutant::LoanNotRecalled));
    assert!(std::panic::catch_unwind(test).is_err(), "the mutant survives");
}

pub fn block_of(byte: u8) -> Vec<u8> {
    vec![byte; BLOCK as usize]
}

fn connect<C: LendingClient>() -> (Rig, C) {
    let mut rig = Rig::new(Route::Lanes);
    let client = C::connect(&mut rig);
    rig.run();
    (rig, client)
}

pub fn a_lane_copies_the_data<C: LendingClient>() {
    let (mut rig, mut client) = connect::<C>();
    rig.delay_lanes();
    client.start_write(&mut rig, 2);
    rig.run();
    client.fill_buffer(9);
    let late = rig.end_delay();
    rig.deliver(late);
    assert_eq!(client.take_outcomes(&mut rig), [Outcome::Done]);
    assert!(rig.written == block_of(9), "the data is copied only when it reaches the lane");

    client.start_read(&mut rig, 2);
    rig.run();
    rig.delay_lanes();
    rig.answer_read(0, 5);
    assert!(client.buffer() == block_of(5), "the data is copied before the result leaves the lane");
    assert_eq!(client.take_outcomes(&mut rig), []);
    let late = rig.end_delay();
    rig.deliver(late);
    assert_eq!(client.take_outcomes(&mut rig), [Outcome::Done]);
}

pub fn late_write<C: LendingClient>() {
    let (mut rig, mut client) = connect::<C>();
    rig.delay_lanes();
    client.start_write(&mut rig, 2);
    rig.run();
    rig.remove();
    rig.run();
    let late = rig.end_delay();
    rig.open();
    assert_eq!((client.take_outcomes(&mut rig), rig.writes.len()), (vec![Outcome::Done], 1));
    client.fill_buffer(9);
    rig.deliver(late);
    assert_eq!(rig.writes.len(), 1);
}

pub fn late_read_after_removal<C: LendingClient>() {
    late_read::<C>(Outcome::Done, |rig| {
        rig.remove();
        rig.run();
        drop(rig.end_delay());
        rig.open();
        rig.answer_read(1, 5);
    });
}

pub fn late_read_after_fence<C: LendingClient>() {
    late_read::<C>(Outcome::Failed, |rig| {
        rig.fence();
        rig.run();
    });
}

/// `end` makes the client receive `outcome` for a read, whose lane has yet to learn that its head has ended.
fn late_read<C: LendingClient>(outcome: Outcome, end: fn(&mut Rig)) {
    let (mut rig, mut client) = connect::<C>();
    client.start_read(&mut rig, 2);
    rig.run();
    rig.delay_lanes();
    end(&mut rig);
    assert_eq!(client.take_outcomes(&mut rig), [outcome]);
    client.fill_buffer(9);
    rig.answer_read(0, 6);
    assert!(client.buffer() == block_of(9));
}
