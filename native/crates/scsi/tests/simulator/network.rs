//! The simulated time, the queue of events, and the delays of ordered connections.

use std::collections::BTreeMap;

use shoal_types::rng::SeededRng;

use crate::world::Event;

pub const SECOND: u64 = 1_000_000;
/// No fault begins after this time.
pub const FAULTS_END_US: u64 = 60 * SECOND;

/// One direction of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Channel {
    ToGateway(u64),
    ToInitiator(u64),
    ToHead(u64),
    ToForwarder(u64),
    /// The cluster state, on its way to this peer.
    State(usize),
}

/// The kind of a run. Unit attentions end most late writes before these can show a missing rule, so
/// some runs have none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scenario {
    Plain,
    /// The run has reservation commands, resets and frequent failures of the head.
    Eventful,
    /// The volume grows, and the initiators read its end.
    Growing,
    /// Peers lose their leases. There is no other fault, so it is known which paths work.
    Outages,
}

pub struct Network {
    pub now_us: u64,
    pub rng: SeededRng,
    queue: BTreeMap<(u64, u64), Event>,
    last_number: u64,
    /// When the last message of each channel arrives.
    arrivals: BTreeMap<Channel, u64>,
    /// One in this many messages is held up for seconds.
    stall_odds: u64,
    pub scenario: Scenario,
}

impl Network {
    pub fn new(seed: u64) -> Self {
        let mut rng = SeededRng::new(seed);
        let stall_odds = 50 << rng.below(4);
        let scenario = match seed % 10 {
            4 => Scenario::Growing,
            8 => Scenario::Outages,
            0 | 2 | 6 => Scenario::Plain,
            _ => Scenario::Eventful,
        };
        let (queue, arrivals) = Default::default();
        Self { now_us: 0, rng, queue, last_number: 0, arrivals, stall_odds, scenario }
    }

    /// Returns a number that has not been used for anything.
    pub fn fresh_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    pub fn is_fault(&mut self, odds: u64) -> bool {
        self.scenario != Scenario::Outages && self.now_us < FAULTS_END_US && self.rng.one_in(odds)
    }

    pub fn after(&mut self, delay_us: u64, event: Event) {
        let number = self.fresh_number();
        self.queue.insert((self.now_us + delay_us, number), event);
    }

    /// Delivers an event within `limit_us`, in no particular order.
    pub fn within(&mut self, limit_us: u64, event: Event) {
        let delay_us = self.rng.below(limit_us);
        self.after(delay_us, event);
    }

    pub fn send(&mut self, channel: Channel, event: Event) {
        let limit_us = match channel {
            _ if self.is_fault(self.stall_odds) => 10 * SECOND,
            Channel::State(_) if self.is_fault(4) => SECOND,
            _ => 10_000,
        };
        let arrival_us = self.arrivals.entry(channel).or_default();
        *arrival_us = (self.now_us + self.rng.below(limit_us)).max(*arrival_us);
        let delay_us = *arrival_us - self.now_us;
        self.after(delay_us, event);
    }

    pub fn next_event(&mut self) -> Event {
        let ((at_us, _), event) = self.queue.pop_first().expect("the initiators never stop");
        self.now_us = at_us;
        event
    }
}
