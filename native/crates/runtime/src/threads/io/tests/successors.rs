//! Simulates the death of a client, and checks that none of its writes outlives it
//! (`docs/internals/clients.md`, rule C6). The threads, the sockets, the head and the forwarder are real. A
//! seed decides where the writes are at that moment, whether the peer pauses, and when a successor comes.

use std::collections::{BTreeSet, VecDeque};

use shoal_engine::client::OpKind;
use shoal_types::rng::SeededRng;

use super::rig::{BUDGET_BYTES, Rig, Route};
use super::suite::{BURST, Outcome, QueueingClient, ROUTES};
use crate::clients::succession::CHECK_INTERVAL_US;
use crate::mutants::{ENABLED, Mutant};

const STEPS: usize = 12;
/// The predecessor writes this block first, and then those of a burst.
const FIRST_BLOCK: u64 = 6;
const SUCCESSOR_BLOCK: u64 = 7;

const LATE: &str = "a write reached a member long after its sender's death";
const OVERTAKEN: &str = "a successor was served before its predecessor's writes had ended";

/// Follows the writes that reach the store.
#[derive(Default)]
struct Checker {
    now_us: u64,
    /// The time from which no further write of the predecessor may arrive.
    deadline_us: Option<u64>,
    /// The blocks that have arrived. The head repeats a write that has no answer.
    arrived: BTreeSet<u64>,
    ended: BTreeSet<u64>,
    /// The block of each acknowledgement that the store holds.
    unacknowledged: VecDeque<u64>,
}

impl Checker {
    fn observe(&mut self, rig: &mut Rig) -> Result<(), &'static str> {
        for blocks in rig.writes.drain(..) {
            // A merged write has several blocks, and one acknowledgement.
            let block = blocks.end - 1;
            self.unacknowledged.push_back(block);
            if !self.arrived.insert(block) {
                continue;
            }
            if block == SUCCESSOR_BLOCK {
                if self.arrived.len() - 1 > self.ended.len() {
                    return Err(OVERTAKEN);
                }
            } else if self.arrived.contains(&SUCCESSOR_BLOCK) {
                return Err(OVERTAKEN);
            } else if self.deadline_us.is_some_and(|deadline_us| self.now_us >= deadline_us) {
                return Err(LATE);
            }
        }
        Ok(())
    }
}

struct World<C> {
    rig: Rig,
    checker: Checker,
    predecessor: Option<C>,
    successor: Option<C>,
    has_head: bool,
    /// Whether writes may wait behind the admission of a shared volume, whose locks have ordered them.
    waits_under_locks: bool,
}

impl<C: QueueingClient> World<C> {
    fn new(route: Route, rng: &mut SeededRng) -> Self {
        let mut rig = Rig::new(route);
        let is_limited = rng.below(2) == 0;
        if is_limited {
            rig.limit_iops(2);
        }
        let mut client = C::connect(&mut rig);
        client.start_write(&mut rig, FIRST_BLOCK);
        rig.run();
        assert_eq!(client.outcome(&mut rig), Outcome::Done);
        rig.writes.clear();
        rig.hold_writes();
        let has_head = route != Route::Forwarder || rng.below(2) == 0;
        if !has_head {
            rig.lose_shared_head();
        }
        let waits_under_locks = route == Route::Forwarder && is_limited && has_head;
        let predecessor = Some(client);
        let checker = Checker::default();
        Self { rig, checker, predecessor, successor: None, has_head, waits_under_locks }
    }

    fn step(&mut self, rng: &mut SeededRng) -> Result<(), &'static str> {
        match rng.below(8) {
            0 => self.rig.run(),
            // The requests are taken from the socket, but not submitted yet.
            1 => _ = self.rig.receive(),
            2 => self.acknowledge(),
            3 => self.pass_time(CHECK_INTERVAL_US / 5),
            4 => self.pass_time(3 * CHECK_INTERVAL_US),
            5 => self.restore_head(),
            _ if self.predecessor.is_some() => self.kill(),
            _ => self.start_successor(),
        }
        self.observe()
    }

    fn observe(&mut self) -> Result<(), &'static str> {
        self.checker.observe(&mut self.rig)
    }

    fn acknowledge(&mut self) {
        if let Some(block) = self.checker.unacknowledged.pop_front() {
            self.checker.ended.insert(block);
            self.rig.acknowledge_one_write();
            self.rig.run();
        }
    }

    fn pass_time(&mut self, duration_us: u64) {
        self.checker.now_us += duration_us;
        self.rig.pause(duration_us);
    }

    fn restore_head(&mut self) {
        if !std::mem::replace(&mut self.has_head, true) {
            self.rig.restore_shared_head();
        }
    }

    fn kill(&mut self) {
        self.predecessor = None;
        if !self.waits_under_locks {
            self.checker.deadline_us = Some(self.checker.now_us + CHECK_INTERVAL_US);
        }
    }

    fn start_successor(&mut self) {
        if self.successor.is_none() {
            let mut client = C::connect(&mut self.rig);
            client.start_write(&mut self.rig, SUCCESSOR_BLOCK);
            self.successor = Some(client);
            self.rig.run();
        }
    }

    /// Ends all faults, and checks that the client which is alive gets its answers.
    fn finish(mut self) -> Result<(), &'static str> {
        self.restore_head();
        if self.predecessor.is_none() {
            self.start_successor();
        }
        for _ in 0..STEPS {
            self.observe()?;
            while !self.checker.unacknowledged.is_empty() {
                self.acknowledge();
                self.observe()?;
            }
            self.pass_time(CHECK_INTERVAL_US);
        }
        let is_served = match (&mut self.predecessor, &mut self.successor) {
            (Some(client), _) => {
                client.take_outcomes(&mut self.rig) == [Outcome::Done; BURST as usize]
            }
            (None, successor) => {
                successor.as_mut().unwrap().outcome(&mut self.rig) == Outcome::Done
            }
        };
        if is_served { Ok(()) } else { Err("a client that is alive was not served") }
    }
}

fn run<C: QueueingClient>(seed: u64) -> Result<(), &'static str> {
    let mut rng = SeededRng::new(seed);
    let mut world = World::<C>::new(ROUTES[seed as usize % ROUTES.len()], &mut rng);
    // Without memory, the peer stops receiving after one request, and gets no notice of a close.
    let mut other_volumes = world.rig.budget.share();
    other_volumes.add(rng.below(2) * 2 * BUDGET_BYTES);
    world.predecessor.as_mut().unwrap().start_burst(&mut world.rig, OpKind::Write);
    (0..STEPS).try_for_each(|_| world.step(&mut rng))?;
    world.finish()
}

fn seeds() -> std::ops::Range<u64> {
    match std::env::var("SHOAL_SIM_LONG").as_deref() {
        Ok("1") => 0..20_000,
        Ok(_) => 0..2_000,
        Err(_) => 0..90,
    }
}

pub fn no_write_outlives_its_sender<C: QueueingClient>() {
    for seed in seeds() {
        assert_eq!(run::<C>(seed), Ok(()), "seed {seed}");
    }
}

pub fn each_mutant_of_the_succession_is_detected<C: QueueingClient>() {
    for (mutant, fault) in [
        (Mutant::SuccessorServedAtOnce, OVERTAKEN),
        (Mutant::PredecessorUnchecked, OVERTAKEN),
        (Mutant::AbandonedWriteKept, LATE),
        (Mutant::PauseUnnoticed, LATE),
    ] {
        ENABLED.set(Some(mutant));
        assert!((0..1_000).any(|seed| run::<C>(seed) == Err(fault)), "{mutant:?}");
    }
}
