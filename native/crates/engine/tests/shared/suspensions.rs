//! Tests what becomes of the writes in flight of a suspended forwarder (rules B11 and B12). Peer 1 runs
//! the head, and peer 2 is suspended with one write of which it has no answer.

use std::collections::VecDeque;

use bytes::Bytes;
use shoal_engine::client::{ClientError, ClientOp, ClientReply};
use shoal_engine::shared::*;
use shoal_types::{HeadEpoch, PeerId};

const BLOCK: u64 = 4096;
const SIZE_BYTES: u64 = 64 * BLOCK;
const OWN: ForwarderId = ForwarderId { generation: 1, epoch: 1 };
const IN_DOUBT: u64 = 77;

struct Pair {
    peers: [SharedVolume; 2],
    roster: Roster,
    now_us: u64,
    link: u64,
    is_cut: bool,
    /// The block and the content of each write that the head has performed.
    written: Vec<(u64, u8)>,
    /// The result of the write of peer 2.
    result: Option<Result<(), ClientError>>,
}

impl Pair {
    /// Returns the peers after the suspension. `has_arrived` is whether the head has performed the write.
    fn suspended(has_arrived: bool, repeats_writes: bool) -> Self {
        let other = ForwarderId { generation: 2, epoch: 1 };
        let roster = Roster {
            size_bytes: SIZE_BYTES,
            head_epoch: HeadEpoch(1),
            owner: Some(PeerId(1)),
            forwarders: vec![(OWN, PeerId(1)), (other, PeerId(2))],
            repeats_writes,
            ..Roster::default()
        };
        let peer = |id| SharedVolume::new(PeerId(id), SIZE_BYTES, SharedTiming::default());
        let (written, result) = (Vec::new(), None);
        let peers = [peer(1), peer(2)];
        let mut pair = Self { peers, roster, now_us: 1, link: 0, is_cut: false, written, result };
        pair.handle(0, SharedEvent::Start(OWN));
        pair.publish();
        pair.handle(0, SharedEvent::HeadStarted);
        pair.handle(1, SharedEvent::Start(other));
        pair.is_cut = true;
        let op = write(3, 0xaa);
        pair.handle(1, SharedEvent::Request { op_id: IN_DOUBT, op: op.clone() });
        if has_arrived {
            let message = ToHead::Request { number: 1, op };
            pair.handle(0, SharedEvent::ToHead { link: pair.link, peer: PeerId(2), message });
        }
        pair.roster.forwarders.pop();
        pair.handle(1, SharedEvent::Suspend);
        pair.publish();
        pair
    }

    fn publish(&mut self) {
        (0..2).for_each(|peer| self.handle(peer, SharedEvent::Roster(self.roster.clone())));
    }

    fn write_on_head(&mut self, block: u64) {
        self.handle(0, SharedEvent::Request { op_id: block, op: write(block, 0xbb) });
    }

    fn resume(&mut self) -> Option<Result<(), ClientError>> {
        let id = ForwarderId { generation: 2, epoch: 2 };
        self.is_cut = false;
        self.roster.forwarders.push((id, PeerId(2)));
        self.publish();
        self.handle(1, SharedEvent::Start(id));
        self.result
    }

    fn handle(&mut self, peer: usize, event: SharedEvent) {
        let mut events = VecDeque::from([(peer, event)]);
        while let Some((peer, event)) = events.pop_front() {
            let mut commands = Vec::new();
            self.peers[peer].handle(self.now_us, event, &mut commands);
            events.extend(commands.into_iter().filter_map(|command| self.execute(command)));
        }
    }

    fn execute(&mut self, command: SharedCommand) -> Option<(usize, SharedEvent)> {
        match command {
            SharedCommand::Submit { op_id, op } => {
                if let ClientOp::Write { offset, data } = op {
                    self.written.push((offset / BLOCK, data[0]));
                }
                Some((0, SharedEvent::Completed { op_id, result: Ok(ClientReply::Written) }))
            }
            SharedCommand::Dial { attempt, .. } => {
                self.link = attempt;
                Some((1, SharedEvent::Connected { attempt }))
            }
            SharedCommand::Send(message) if !self.is_cut => {
                Some((0, SharedEvent::ToHead { link: self.link, peer: PeerId(2), message }))
            }
            SharedCommand::Reply { link, message } if !self.is_cut => {
                Some((1, SharedEvent::FromHead { attempt: link, message }))
            }
            SharedCommand::Complete { op_id: IN_DOUBT, result, .. } => {
                self.result = Some(result.map(drop));
                None
            }
            _ => None,
        }
    }
}

fn write(block: u64, byte: u8) -> ClientOp {
    ClientOp::Write { offset: block * BLOCK, data: Bytes::from(vec![byte; BLOCK as usize]) }
}

#[test]
fn a_write_succeeds_if_the_others_have_written_only_elsewhere() {
    for has_arrived in [false, true] {
        let mut pair = Pair::suspended(has_arrived, true);
        [2, 4, 9].into_iter().for_each(|block| pair.write_on_head(block));
        assert_eq!(pair.resume(), Some(Ok(())));
        assert_eq!(pair.written.last(), Some(&(3, 0xaa)));
    }
}

#[test]
fn a_write_never_undoes_a_newer_one() {
    let mut pair = Pair::suspended(true, true);
    [3, 2, 4].into_iter().for_each(|block| pair.write_on_head(block));
    assert_eq!(pair.resume(), Some(Err(ClientError::Interrupted)));
    assert_eq!(pair.written, [(3, 0xaa), (3, 0xbb), (2, 0xbb), (4, 0xbb)]);
}

#[test]
fn a_write_fails_at_a_head_that_has_not_seen_the_suspension() {
    let mut pair = Pair::suspended(true, true);
    pair.write_on_head(3);
    pair.handle(0, SharedEvent::HeadStopped);
    pair.roster.head_epoch = HeadEpoch(2);
    pair.publish();
    pair.handle(0, SharedEvent::HeadStarted);
    assert_eq!(pair.resume(), Some(Err(ClientError::Interrupted)));
    assert_eq!(pair.written, [(3, 0xaa), (3, 0xbb)]);
}

#[test]
fn a_write_fails_once_the_head_has_forgotten_the_suspension() {
    let mut pair = Pair::suspended(true, true);
    pair.now_us += SharedTiming::default().repeat_us;
    [9, 3].into_iter().for_each(|block| pair.write_on_head(block));
    assert_eq!(pair.resume(), Some(Err(ClientError::Interrupted)));
}

#[test]
fn a_write_fails_at_once_if_the_head_may_be_of_an_older_release() {
    assert_eq!(Pair::suspended(true, false).result, Some(Err(ClientError::Interrupted)));
}

#[test]
fn the_write_of_a_client_that_has_died_is_not_repeated() {
    let mut pair = Pair::suspended(false, true);
    pair.handle(1, SharedEvent::Abandon { op_id: IN_DOUBT });
    assert_eq!(pair.resume(), Some(Err(ClientError::Interrupted)));
    assert_eq!(pair.written, []);
}

#[cfg(feature = "mutants")]
#[test]
fn the_mutants_are_detected() {
    use shoal_engine::mutants::{Mutant, enable};
    let cases: [(Mutant, fn()); 4] = [
        (Mutant::SuspendedWritesResent, a_write_never_undoes_a_newer_one),
        (Mutant::RepeatedOverNewerWrite, a_write_never_undoes_a_newer_one),
        (Mutant::RepeatedWithoutHistory, a_write_fails_at_a_head_that_has_not_seen_the_suspension),
        (Mutant::AbandonedWriteResent, the_write_of_a_client_that_has_died_is_not_repeated),
    ];
    for (mutant, test) in cases {
        enable(Some(mutant));
        assert!(std::panic::catch_unwind(test).is_err(), "{mutant:?}");
        enable(None);
    }
}
