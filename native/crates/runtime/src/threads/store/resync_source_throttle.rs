//! Holds back what resyncs of other disks read here, while clients use this store: whoever is filled may
//! have no clients of its own, and several may be filled from this one. BESIDE READERS A TURN IS ONE
//! SMALL PIECE: a read is over sooner than a chunk is read, and would show every wait for one.

use std::collections::VecDeque;

use shoal_engine::member::ReplyTo;
use shoal_types::message::CopyBlock;
use shoal_types::{Reply, Request};

use super::duty_cycle::{GONE_US, TURN_BYTES, Turns};
use super::resync_throttle::copied_bytes;

const PIECE_BLOCKS: u32 = 8;
/// No resync asks for more. A longer request goes on whole: in pieces it would pass every bound.
const RUN_BLOCKS_MAX: u32 = 32;

#[derive(Default)]
pub(super) struct Supply {
    held: VecDeque<(ReplyTo, Request)>,
    /// Those of this turn that have no answer yet.
    served: Vec<ReplyTo>,
    turns: Turns,
    readers_until_us: u64,
    /// Its disk seeks: a piece would take as long as a whole turn, and win readers nothing.
    pub is_rotating: bool,
    parted: Vec<Parted>,
}

/// A request that is read piece by piece. Each block has its own version: they need not be of one moment.
struct Parted {
    to: ReplyTo,
    read: Vec<CopyBlock>,
    /// Behind the piece that is under way.
    rest: Option<Request>,
}

impl Supply {
    pub fn note_client(&mut self, now_us: u64) {
        self.turns.note_client(now_us);
    }

    pub fn note_reader(&mut self, now_us: u64) {
        if !self.is_rotating {
            self.readers_until_us = now_us + GONE_US;
            self.turns.lengthen_rest(now_us);
        }
    }

    pub fn push(&mut self, to: ReplyTo, request: Request) {
        self.held.push_back((to, request));
    }

    /// The next one whose turn it is.
    pub fn pop(&mut self, now_us: u64) -> Option<(ReplyTo, Request)> {
        self.due_us().filter(|due_us| *due_us <= now_us)?;
        let (to, mut request) = self.held.pop_front()?;
        if self.turns.give_up_late(now_us) {
            self.served.clear();
        }
        let mut bytes = copied_bytes(&request);
        if now_us < self.readers_until_us {
            self.part(to, &mut request);
            bytes = TURN_BYTES;
        }
        match self.turns.take(now_us, bytes) {
            true => self.served.push(to),
            false => self.served.clear(),
        }
        Some((to, request))
    }

    /// Leaves its first piece.
    fn part(&mut self, to: ReplyTo, request: &mut Request) {
        let Request::CopyRead { pg, join_at, layer, block, blocks } = *request else { return };
        if blocks <= PIECE_BLOCKS || blocks > RUN_BLOCKS_MAX {
            return;
        }
        let Some(next) = block.checked_add(u64::from(PIECE_BLOCKS)) else { return };
        let run = |block, blocks| Request::CopyRead { pg, join_at, layer, block, blocks };
        *request = run(block, PIECE_BLOCKS);
        let rest = Some(run(next, blocks - PIECE_BLOCKS));
        match self.parted.iter_mut().find(|parted| parted.to == to) {
            Some(parted) => parted.rest = rest,
            None => self.parted.push(Parted { to, read: Vec::new(), rest }),
        }
    }

    /// When the next one may go; nothing if none waits.
    pub fn due_us(&self) -> Option<u64> {
        (!self.held.is_empty()).then(|| self.turns.due_us())
    }

    /// Of any request. Gives what its asker is to hear: nothing while pieces are missing.
    pub fn answered(&mut self, to: ReplyTo, reply: Reply, now_us: u64) -> Option<Reply> {
        self.end_served(to, now_us);
        let Some(at) = self.parted.iter().position(|parted| parted.to == to) else {
            return Some(reply);
        };
        let Parted { mut read, rest, .. } = self.parted.swap_remove(at);
        let Reply::CopyBlocks { blocks } = reply else { return Some(reply) };
        read.extend(blocks);
        let Some(rest) = rest else { return Some(Reply::CopyBlocks { blocks: read }) };
        self.parted.push(Parted { to, read, rest: None });
        self.held.push_front((to, rest));
        None
    }

    fn end_served(&mut self, to: ReplyTo, now_us: u64) {
        let Some(at) = self.served.iter().position(|served| *served == to) else { return };
        self.served.swap_remove(at);
        if self.served.is_empty() {
            self.turns.end(now_us);
        }
    }
}

#[cfg(test)]
mod tests {
    use shoal_types::{BlockState, LayerId, PgEpoch, PgId, Refusal, Version};

    use super::*;

    fn asked(count: u64) -> Supply {
        let (pg, join_at, layer) = (PgId::new(1, 0), PgEpoch(2), LayerId(1));
        let request = Request::CopyRead { pg, join_at, layer, block: 0, blocks: 32 };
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
        supply.end_served(ReplyTo(0), 2_000);
        supply.end_served(ReplyTo(77), 2_500);
        assert!(served(&mut supply, 9_000).is_empty(), "the turn is not over");
        supply.end_served(ReplyTo(1), 9_000);
        assert_eq!(supply.due_us(), Some(17_000));
        assert!(served(&mut supply, 16_999).is_empty());
        assert_eq!(served(&mut supply, 17_000), [2, 3]);
    }

    /// As a store would, whose blocks have their numbers for versions.
    fn read(request: &Request) -> Reply {
        let Request::CopyRead { block, blocks, .. } = *request else { panic!("{request:?}") };
        let (stamp, state) = (PgEpoch(1), BlockState::Zero);
        let of = |at| CopyBlock { version: Version::new(1, at), stamp, state: state.clone() };
        Reply::CopyBlocks { blocks: (block..block + u64::from(blocks)).map(of).collect() }
    }

    #[test]
    fn beside_readers_it_reads_piece_by_piece_and_answers_as_one() {
        for (reads, pieces) in [(9, vec![8, 8, 8, 8]), (1, vec![8, 24])] {
            let mut supply = asked(1);
            let whole = read(&supply.held[0].1);
            let (mut sizes, mut heard) = (Vec::new(), Vec::new());
            for turn in 0..9 {
                let now_us = 1_000 + turn * 2 * GONE_US;
                if turn < reads {
                    supply.note_client(now_us);
                    supply.note_reader(now_us);
                }
                let Some((to, request)) = supply.pop(now_us) else { break };
                sizes.push(copied_bytes(&request) / 4096);
                heard.extend(supply.answered(to, read(&request), now_us + 100));
            }
            assert_eq!((sizes, heard), (pieces, vec![whole]));
            assert!(supply.parted.is_empty());
        }
    }

    /// After a first turn of `turn_us`, with a read every `read_us`.
    fn rest_us(turn_us: u64, read_us: usize) -> u64 {
        let mut supply = asked(2);
        supply.note_client(0);
        supply.note_reader(0);
        assert_eq!(served(&mut supply, 0), [0]);
        supply.end_served(ReplyTo(0), turn_us);
        for now_us in (turn_us..30_000).step_by(read_us) {
            supply.note_client(now_us);
            supply.note_reader(now_us);
        }
        supply.due_us().unwrap() - turn_us
    }

    #[test]
    fn the_more_is_read_the_longer_it_rests_within_bounds() {
        assert_eq!([10_000, 500, 50].map(|read_us| rest_us(300, read_us)), [600, 900, 2_100]);
        assert_eq!([2_000, 20_000].map(|turn_us| rest_us(turn_us, 50)), [5_000, 20_000]);
    }

    #[test]
    fn a_disk_that_seeks_reads_whole_turns_beside_readers() {
        let mut supply = Supply { is_rotating: true, ..asked(6) };
        supply.note_client(1_000);
        supply.note_reader(1_000);
        assert_eq!(served(&mut supply, 1_000), [0, 1]);
        assert!(supply.parted.is_empty());
    }

    #[test]
    fn a_request_of_hostile_length_is_not_gathered() {
        let (pg, join_at, layer) = (PgId::new(1, 0), PgEpoch(2), LayerId(1));
        let request = Request::CopyRead { pg, join_at, layer, block: 0, blocks: u32::MAX };
        let mut supply = Supply::default();
        supply.note_reader(1_000);
        supply.push(ReplyTo(0), request.clone());
        assert_eq!(supply.pop(1_000), Some((ReplyTo(0), request)));
    }

    #[test]
    fn a_piece_that_is_refused_ends_its_request() {
        let mut supply = asked(2);
        supply.note_client(1_000);
        supply.note_reader(1_000);
        assert_eq!(served(&mut supply, 1_000), [0]);
        let refused = Reply::Refused(Refusal::BadBlock);
        assert_eq!(supply.answered(ReplyTo(0), refused.clone(), 2_000), Some(refused));
        assert_eq!(served(&mut supply, 3_000), [1]);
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
        [2, 3].into_iter().for_each(|to| supply.end_served(ReplyTo(to), 1_002_000));
        assert_eq!(supply.due_us(), Some(1_003_000), "nor does it hold up later ones");
    }
}
