//! What this peer kept of the cluster's state may be old when it starts: it may lack what the peer
//! itself did shortly before. NOTHING HERE IS MADE TO AGREE WITH AN OLD STATE. So the cluster is
//! asked first, again and again until it answers; whoever only wants to see is shown what is known.

use super::Supervisor;
use super::params::StateQuery;
use crate::control::{ControlError, Responder};
use crate::os::clock;

/// How long somebody who asks for the state waits for the newest: enough for an election.
const PATIENCE_MS: u64 = 4_000;

#[derive(Default)]
pub(super) struct FirstLook {
    /// The state is at least as new as the cluster's at some time since the start.
    is_current: bool,
    is_asking: bool,
    /// Who asked for the state, and when.
    waiting: Vec<(u64, StateQuery, Responder)>,
}

impl Supervisor {
    /// Whether the state may be acted on. If not, the cluster is asked.
    pub(super) fn is_current(&mut self) -> bool {
        let is_member = self.peer_id().is_some() && !self.is_removed();
        let look = &mut self.first_look;
        if !look.is_current && !look.is_asking && is_member {
            look.is_asking = true;
            let inlet = self.context.inlet.clone();
            self.context.meta.barrier(move |result| {
                inlet.go_on(move |supervisor| supervisor.end_first_look(result.is_ok()));
            });
        }
        self.first_look.is_current
    }

    /// What this peer had asked for was decided, and applied here: THEN THE STATE IS AS NEW AS A LOOK WOULD SHOW IT, and
    /// whoever is answered may count on what follows from it.
    pub(super) fn see_as_current(&mut self) {
        if !self.first_look.is_current {
            self.end_first_look(true);
        }
    }

    fn end_first_look(&mut self, has_answered: bool) {
        self.first_look.is_asking = false;
        if has_answered {
            self.first_look.is_current = true;
            self.strike_off_removed_disks();
            self.list_added_disks();
            self.sync();
            self.show_state(u64::MAX);
        }
    }

    pub(super) fn state_for(&mut self, query: StateQuery, responder: Responder) {
        if self.peer_id().is_none() || self.is_removed() || self.is_current() {
            return responder.answer(self.state(&query));
        }
        self.first_look.waiting.push((clock::now_ms(), query, responder));
    }

    pub(super) fn tick_first_look(&mut self) {
        if !self.is_current() {
            self.show_state(clock::now_ms().saturating_sub(PATIENCE_MS));
        }
    }

    /// Answer those who have asked up to `asked_ms`.
    fn show_state(&mut self, asked_ms: u64) {
        let waiting = std::mem::take(&mut self.first_look.waiting);
        let (due, rest): (Vec<_>, Vec<_>) =
            waiting.into_iter().partition(|(at, ..)| *at <= asked_ms);
        self.first_look.waiting = rest;
        for (_, query, responder) in due {
            responder.answer(self.state(&query).map_err(|_| unavailable()));
        }
    }
}

fn unavailable() -> ControlError {
    ControlError::new("unavailable", "no voter of the cluster can be reached")
}
