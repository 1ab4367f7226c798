//! Tests that no limit delays the checks and locks of a gateway (rule G18). The test acts as a head
//! whose limits hold back every request that is not expedited.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use shoal_engine::client::{ClientOp, ClientReply, Segment};
use shoal_engine::shared::*;
use shoal_types::{HeadEpoch, PeerId};

const MIB: u64 = 1 << 20;
const SIZE_BYTES: u64 = 64 * MIB;

struct LimitedVolume {
    shared: SharedVolume,
    held: BTreeMap<u64, ClientOp>,
    /// The IDs of the gateway's requests that have ended.
    ended: Vec<u64>,
    is_committing: bool,
}

impl LimitedVolume {
    fn new() -> Self {
        let peer = PeerId(1);
        let forwarder = ForwarderId { generation: 1, epoch: 1 };
        let roster = Roster {
            size_bytes: SIZE_BYTES,
            head_epoch: HeadEpoch(1),
            owner: Some(peer),
            forwarders: vec![(forwarder, peer)],
            ..Roster::default()
        };
        let shared = SharedVolume::new(peer, SIZE_BYTES, SharedTiming::default());
        let mut volume =
            Self { shared, held: BTreeMap::new(), ended: Vec::new(), is_committing: false };
        volume.handle(SharedEvent::Start(forwarder));
        volume.handle(SharedEvent::Roster(roster));
        volume.handle(SharedEvent::HeadStarted);
        volume
    }

    fn handle(&mut self, event: SharedEvent) {
        let mut events = VecDeque::from([event]);
        while let Some(event) = events.pop_front() {
            let mut commands = Vec::new();
            self.shared.handle(1, event, &mut commands);
            for command in commands {
                match command {
                    SharedCommand::Submit { op_id, op } => drop(self.held.insert(op_id, op)),
                    SharedCommand::Expedite { op_id } => {
                        let result = Ok(match self.held.remove(&op_id).unwrap() {
                            op if op.is_write() => ClientReply::Written,
                            op => ClientReply::Read(vec![Segment::Zeros(op.data_bytes() as usize)]),
                        });
                        events.push_back(SharedEvent::Completed { op_id, result });
                    }
                    SharedCommand::Verdict { op_id, .. } => self.ended.push(op_id),
                    SharedCommand::Notify(Notice::Commit { .. }) => self.is_committing = true,
                    _ => {}
                }
            }
        }
    }

    fn submit(&mut self, op_id: u64, op: GuardedOp) {
        let request =
            GatewayRequest::Submit { op_id, session: 1, fresh_until_us: u64::MAX, guard: 0, op };
        self.handle(SharedEvent::Gateway(request));
    }

    fn read(&mut self, op_id: u64, offset: u64, len: u64) {
        self.submit(op_id, GuardedOp::Io(ClientOp::Read { offset, len: len as u32 }));
    }
}

fn lock_at(offset: u64) -> GuardedOp {
    let expected = Bytes::from(vec![0; 512]);
    let data = Bytes::from(vec![1; 512]);
    GuardedOp::CompareAndWrite { offset, expected, data }
}

#[test]
fn checks_and_locks_pass_a_window_that_is_full_of_requests_or_of_bytes() {
    for (count, len) in [(300, 4096), (30, MIB)] {
        let mut volume = LimitedVolume::new();
        (0..count).for_each(|id| volume.read(id, id * len, len));
        volume.submit(1000, GuardedOp::Check { size_bytes: SIZE_BYTES });
        volume.submit(1001, GuardedOp::Probe { offset: 0 });
        volume.submit(1002, lock_at(40 * MIB));
        assert_eq!(volume.ended, [1000, 1001, 1002]);
    }
}

#[test]
fn a_lock_expedites_the_requests_that_it_waits_for_and_no_others() {
    let mut volume = LimitedVolume::new();
    volume.read(1, 0, 4096);
    volume.read(2, MIB, 4096);
    volume.submit(3, GuardedOp::Io(ClientOp::Zero { offset: 0, len: 8192 }));
    volume.submit(4, lock_at(4096));
    assert_eq!(volume.ended, [1, 3, 4]);
}

#[test]
fn a_change_of_the_reservations_does_not_wait_for_the_limits() {
    let mut volume = LimitedVolume::new();
    (0..30).for_each(|id| volume.read(id, id * MIB, MIB));
    volume.submit(1000, GuardedOp::Change(Bytes::new()));
    assert!(volume.is_committing);
}
