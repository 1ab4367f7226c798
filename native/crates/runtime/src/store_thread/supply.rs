//! Holds back what resyncs of other disks read here, while clients use this store: whoever is filled may
//! have no clients of its own, and several may be filled from this one.

use std::collections::VecDeque;

use shoal_engine::member::ReplyTo;
use shoal_types::Request;

use super::pace::copied_bytes;
use super::turns::Turns;

/// Read in one turn. Less than is stored in one: a client's read is short, and shows every wait.
const TURN_BYTES: u64 = 32 << 10;

#[derive(Default)]
pub(super) struct Supply {
    held: VecDeque<(ReplyTo, Request)>,
    /// Those of this turn that have no answer yet.
    served: Vec<ReplyTo>,
    turns: Turns<TURN_BYTES>,
}

impl Supply {
    pub fn note_client(&mut self, now_us: u64) {
        self.turns.note_client(now_us);
    }

    pub fn push(&mut self, to: ReplyTo, request: Request) {
        self.held.push_back((to, request));
    }

    /// The next one whose turn it is.
    pub fn pop(&mut self, now_us: u64) -> Option<(ReplyTo, Request)> {
        self.due_us().filter(|due_us| *due_us <= now_us)?;
        let (to, request) = self.held.pop_front()?;
        if self.turns.give_up_late(now_us) {
            self.served.clear();
        }
        match self.turns.take(now_us, copied_bytes(&request)) {
            true => self.served.push(to),
            false => self.served.clear(),
        }
        Some((to, request))
    }

    /// When the next one may go; nothing if none waits.
    pub fn due_us(&self) -> Option<u64> {
        (!self.held.is_empty()).then(|| self.turns.due_us())
    }

    /// Of any request.
    pub fn answered(&mut self, to: ReplyTo, now_us: u64) {
        let Some(at) = self.served.iter().position(|served| *served == to) else { return };
        self.served.swap_remove(at);
        if self.served.is_empty() {
            self.turns.end(now_us);
        }
    }
}

#[cfg(test)]
mod tests {
    use shoal_types::{LayerId, PgEpoch, PgId};

    use super::*;

    fn asked(count: u64) -> Supply {
        let (pg, join_at, layer) = (PgId::new(1, 0), PgEpoch(2), LayerId(1));
        let request = Request::CopyRead { pg, join_at, layer, block: 0, blocks: 4 };
        let mut supply = Supply::default();
        (0..count).for_each(|to| supply.push(ReplyTo(to), request.clone()));
        supply
    }

    fn served(supply: &mut Supply, now_us: u64) -> Vec<u64> {
        std::iter::from_fn(|| supply.pop(now_us)).map(|(to, _)| to.0).collect()
    }

    #[test]
    fn beside_clients_it_reads_a_little_and_rests_as_long_as_that_took() {
        let mut supply = asked(6);
        supply.note_client(1_000);
        assert_eq!(served(&mut supply, 1_000), [0, 1]);
        supply.answered(ReplyTo(0), 2_000);
        supply.answered(ReplyTo(77), 2_500);
        assert!(served(&mut supply, 9_000).is_empty(), "the turn is not over");
        supply.answered(ReplyTo(1), 9_000);
        assert_eq!(supply.due_us(), Some(17_000));
        assert!(served(&mut supply, 16_999).is_empty());
        assert_eq!(served(&mut supply, 17_000), [2, 3]);
    }

    #[test]
    fn without_clients_nothing_waits() {
        assert_eq!(served(&mut asked(40), 1_000).len(), 40);
        let mut supply = asked(40);
        supply.note_client(1_000);
        assert_eq!(served(&mut supply, 1_000).len(), 2);
        let gone_us = supply.due_us().unwrap();
        assert_eq!(served(&mut supply, gone_us).len(), 38);
    }

    #[test]
    fn a_turn_that_never_ends_starves_nobody() {
        let mut supply = asked(6);
        let mut at = |now_us| {
            supply.note_client(now_us);
            served(&mut supply, now_us).len()
        };
        assert_eq!([at(1_000), at(900_000), at(1_001_000)], [2, 0, 2]);
        [2, 3].into_iter().for_each(|to| supply.answered(ReplyTo(to), 1_002_000));
        assert_eq!(supply.due_us(), Some(1_003_000), "nor does it hold up later ones");
    }
}
