//! Tests of a divided head, for the rules that the simulator's clients cannot observe.

use std::collections::VecDeque;

use shoal_engine::cache::{CacheCommand, CacheEvent};
use shoal_engine::client::OpResult;
use shoal_engine::head::*;
use shoal_types::chain::{ChainQuery, ChainRequest};
use shoal_types::*;

use super::harness::*;

const PGS: u32 = 4;
const EXTENT_BLOCKS: u64 = 32;
const EXTENT: u64 = EXTENT_BLOCKS * 4096;
const EXTENTS: u64 = 64;
const LEASE_US: u64 = 60_000_000;

/// A head and its lanes, whose messages and whose members' replies arrive when `run` is called.
struct Rig {
    head: DivisibleHead,
    lanes: Vec<Lane>,
    now_us: u64,
    /// The time on the clocks of the lanes' threads, if those lag.
    lane_us: Option<u64>,
    /// The commands of the head (`None`) and of each lane that have not been executed.
    commands: VecDeque<(Option<usize>, HeadCommand)>,
    /// Whether the members leave reads and writes unanswered, and those requests.
    holds_io: bool,
    held: Vec<(Option<usize>, HeadCommand)>,
    sent: Vec<(Option<usize>, Request)>,
    cache: Vec<CacheCommand>,
    done: Vec<(u64, OpResult)>,
    other: Vec<HeadCommand>,
}

fn pg_of(extent: u64) -> u32 {
    placement_hash::pg_index(VolumeId(1), extent, PGS)
}

/// Returns the offset of the first extent of one of two lanes.
fn offset_in(lane: u32) -> u64 {
    (0..).find(|extent| pg_of(*extent) % 2 == lane).expect("each PG has extents") * EXTENT
}

fn write(offset: u64) -> ClientOp {
    ClientOp::Write { offset, data: vec![7; 4096].into() }
}

fn is_io(request: &Request) -> bool {
    matches!(
        request,
        Request::Write(_)
            | Request::Read { .. }
            | Request::Chain(ChainRequest { query: ChainQuery::Read { .. }, .. })
    )
}

fn new_chain(change: impl FnOnce(&mut Chain)) -> HeadEvent {
    let mut chain = Box::new(Chain::flat(LAYER));
    change(&mut chain);
    HeadEvent::Chain { chain, views: Vec::new() }
}

impl Rig {
    /// Returns an active head with two lanes.
    fn divided() -> Self {
        let config = HeadConfig { pg_count: PGS, size_bytes: EXTENTS * EXTENT, ..config() };
        let mut rig = Self {
            head: DivisibleHead::new(config),
            lanes: Vec::new(),
            now_us: 1,
            lane_us: None,
            commands: VecDeque::new(),
            holds_io: false,
            held: Vec::new(),
            sent: Vec::new(),
            cache: Vec::new(),
            done: Vec::new(),
            other: Vec::new(),
        };
        let view = |index| PgView { pg: PgId::new(1, index), ..view(1, &[A, B, C], None) };
        let views = (0..PGS).map(view).collect();
        rig.event(HeadEvent::Lease { valid_until_us: LEASE_US });
        rig.event(HeadEvent::Cache(CacheEvent::Available(true)));
        rig.event(HeadEvent::Granted { head_epoch: HeadEpoch(4), reads: ReadMode::Lease, views });
        rig.at_head(|head, now_us, commands| head.divide(now_us, 2, commands));
        rig.run();
        assert_eq!(rig.head.status().lanes, 2);
        rig.sent.clear();
        rig.other.clear();
        rig
    }

    fn at_head(&mut self, act: impl FnOnce(&mut DivisibleHead, u64, &mut Vec<HeadCommand>)) {
        let mut commands = Vec::new();
        act(&mut self.head, self.now_us, &mut commands);
        self.commands.extend(commands.into_iter().map(|command| (None, command)));
    }

    fn at_lane(&mut self, index: usize, act: impl FnOnce(&mut Lane, u64, &mut Vec<HeadCommand>)) {
        let mut commands = Vec::new();
        act(&mut self.lanes[index], self.lane_us.unwrap_or(self.now_us), &mut commands);
        self.commands.extend(commands.into_iter().map(|command| (Some(index), command)));
        for report in self.lanes[index].take_reports().collect::<Vec<_>>() {
            self.at_head(|head, now_us, commands| head.on_report(now_us, report, commands));
        }
    }

    fn deliver(&mut self, to: Option<usize>, event: HeadEvent) {
        match to {
            None => self.at_head(|head, now_us, commands| head.handle(now_us, event, commands)),
            Some(at) => {
                self.at_lane(at, |lane, now_us, commands| lane.handle(now_us, event, commands))
            }
        }
    }

    fn event(&mut self, event: HeadEvent) {
        self.deliver(None, event);
        self.run();
    }

    fn request(&mut self, op_id: u64, op: ClientOp) {
        self.event(HeadEvent::Request { op_id, op });
    }

    fn advance(&mut self, us: u64) {
        self.now_us += us;
        self.event(HeadEvent::Tick);
    }

    fn join(&mut self) {
        self.head.join(self.now_us);
        self.run();
    }

    fn release_io(&mut self) {
        self.holds_io = false;
        self.commands.extend(self.held.drain(..));
        self.run();
    }

    fn done_ids(&self) -> Vec<u64> {
        self.done.iter().map(|(op_id, _)| *op_id).collect()
    }

    fn run(&mut self) {
        while self.head.has_orders() || !self.commands.is_empty() {
            for (index, order) in self.head.take_orders().collect::<Vec<_>>() {
                match order {
                    LaneOrder::Start(lane) => {
                        self.lanes.truncate(index.into());
                        self.lanes.push(*lane);
                    }
                    LaneOrder::Instruct(one) => {
                        self.at_lane(index.into(), |lane, now_us, commands| {
                            lane.obey(now_us, one, commands)
                        });
                    }
                }
            }
            if let Some((from, command)) = self.commands.pop_front() {
                self.execute(from, command);
            }
        }
    }

    /// Answers as members would that hold data in the extents 3, 4 and 40.
    fn execute(&mut self, from: Option<usize>, command: HeadCommand) {
        match command {
            HeadCommand::Send { ref request, .. } if self.holds_io && is_io(request) => {
                self.held.push((from, command));
            }
            HeadCommand::Send { disk, request_id, request } => {
                let reply = match &request {
                    Request::OpenLayer { .. } => Some(Reply::LayerOpened),
                    Request::Install { .. } => Some(installed(vec![])),
                    Request::Read { blocks, .. } => {
                        Some(Reply::Blocks { blocks: vec![BlockState::Absent; *blocks as usize] })
                    }
                    Request::Extents { pg, .. } => {
                        let held: Vec<u64> =
                            [3, 4, 40].into_iter().filter(|at| pg_of(*at) == pg.index).collect();
                        extents(&request, &held)
                    }
                    // The upper layer of a merge is empty.
                    Request::Chain(ChainRequest { query: ChainQuery::Extents { .. }, .. }) => {
                        Some(Reply::Extents { extents: Vec::new(), after: None })
                    }
                    Request::Chain(ChainRequest { query: ChainQuery::Read { .. }, .. }) => {
                        Some(Reply::ChainBlocks { blocks: vec![(LAYER, BlockState::Absent)] })
                    }
                    Request::Chain(_) => Some(Reply::Allocation {
                        blocks: vec![Presence::Data; EXTENT_BLOCKS as usize],
                    }),
                    _ => written(&request),
                };
                self.sent.push((from, request));
                if let Some(reply) = reply {
                    self.deliver(from, HeadEvent::Reply { disk, request_id, reply });
                }
            }
            HeadCommand::Cache(command) => {
                if let CacheCommand::Lookup { lookup_id, .. } = command {
                    self.deliver(
                        from,
                        HeadEvent::Cache(CacheEvent::LookedUp { lookup_id, blocks: None }),
                    );
                }
                self.cache.push(command);
            }
            HeadCommand::Complete { op_id, result, .. } => self.done.push((op_id, result)),
            other => self.other.push(other),
        }
    }
}

#[test]
fn a_flush_waits_for_the_earlier_writes_of_all_lanes() {
    let mut rig = Rig::divided();
    rig.holds_io = true;
    rig.request(1, write(offset_in(0)));
    rig.request(2, write(offset_in(1)));
    rig.request(3, ClientOp::Flush);
    assert_eq!(rig.done, []);
    assert_eq!(rig.head.status().ops_in_flight, 3);
    rig.release_io();
    assert_eq!(rig.done_ids(), [1, 2, 3]);
}

#[test]
fn no_part_of_a_write_beyond_the_end_takes_effect() {
    let mut rig = Rig::divided();
    let data = vec![7; 9 * EXTENT as usize].into();
    rig.request(1, ClientOp::Write { offset: (EXTENTS - 8) * EXTENT, data });
    assert_eq!(rig.done, [(1, Err(ClientError::OutOfRange))]);
    assert!(rig.sent.is_empty());
}

#[test]
fn a_block_status_and_a_discard_of_the_whole_volume_visit_only_its_data() {
    let mut rig = Rig::divided();
    rig.request(1, ClientOp::Allocation { offset: 0, len: EXTENTS * EXTENT });
    let [zeros, data] = [Segment::Zeros, Segment::Allocated]
        .map(|kind| move |extents| kind(extents * EXTENT as usize));
    let expected = vec![zeros(3), data(2), zeros(35), data(1), zeros(23)];
    assert_eq!(rig.done, [(1, Ok(ClientReply::Read(expected)))]);

    rig.sent.clear();
    rig.request(2, ClientOp::Zero { offset: 0, len: EXTENTS * EXTENT });
    assert_eq!(rig.done[1], (2, Ok(ClientReply::Written)));
    let mut discarded: Vec<_> = (rig.sent.iter())
        .map(|(lane, request)| match request {
            Request::Write(write) => (write.block / EXTENT_BLOCKS, *lane),
            other => panic!("{other:?}"),
        })
        .collect();
    discarded.sort_unstable();
    discarded.dedup();
    assert_eq!(discarded, [3, 4, 40].map(|extent| (extent, Some(pg_of(extent) as usize % 2))));
}

#[test]
fn the_limits_apply_to_all_lanes_together() {
    let mut rig = Rig::divided();
    rig.advance(1_000_000);
    rig.event(new_chain(|chain| chain.limits.iops = std::num::NonZeroU64::new(100)));
    (0..400).for_each(|op_id| rig.request(op_id, write(op_id % EXTENTS * EXTENT)));
    (0..50).for_each(|_| rig.advance(20_000));
    // The burst is a tenth of a second.
    assert!((100..=112).contains(&rig.done.len()), "{} writes in a second", rig.done.len());
    rig.join();
    assert_eq!(rig.head.lanes(), 0);
    (0..150).for_each(|_| rig.advance(20_000));
    assert_eq!(rig.done_ids(), (0..400).collect::<Vec<_>>());
}

#[test]
fn a_scan_across_lanes_bypasses_the_cache() {
    let mut rig = Rig::divided();
    rig.event(new_chain(|chain| chain.is_cached = true));
    for extent in 0..EXTENTS {
        rig.request(extent, ClientOp::Read { offset: extent * EXTENT, len: EXTENT as u32 });
    }
    let lookups = rig.cache.iter().filter(|one| matches!(one, CacheCommand::Lookup { .. }));
    assert_eq!(lookups.count() as u64, (4 << 20) / EXTENT);
}

#[test]
fn a_joined_head_invalidates_what_its_lanes_have_cached() {
    let mut rig = Rig::divided();
    rig.event(new_chain(|chain| chain.is_cached = true));
    rig.request(1, ClientOp::Read { offset: offset_in(1), len: 4096 });
    rig.join();
    rig.cache.clear();
    rig.request(2, write(offset_in(1)));
    assert!(matches!(rig.cache[..], [CacheCommand::Invalidate { .. }]), "{:?}", rig.cache);
}

#[test]
fn the_entries_are_dropped_if_a_lane_has_had_another_cache_device() {
    let mut rig = Rig::divided();
    rig.event(new_chain(|chain| chain.is_cached = true));
    rig.deliver(Some(1), HeadEvent::Cache(CacheEvent::Available(false)));
    rig.run();
    rig.cache.clear();
    rig.join();
    assert!(matches!(rig.cache[..], [CacheCommand::Forget(_)]), "{:?}", rig.cache);
    // The lane may have filled a device of which the head learns only now.
    rig.event(HeadEvent::Cache(CacheEvent::Available(true)));
    assert!(matches!(rig.cache[1..], [CacheCommand::Forget(_)]), "{:?}", rig.cache);
}

#[test]
fn a_lane_whose_clock_lags_does_not_read_under_an_expired_lease() {
    let mut rig = Rig::divided();
    rig.lane_us = Some(rig.now_us);
    rig.now_us = LEASE_US;
    rig.request(1, ClientOp::Read { offset: 0, len: 4096 });
    assert_eq!(rig.done, []);
    assert!(rig.sent.iter().any(|(_, request)| matches!(request, Request::Confirm { .. })));
}

#[test]
fn a_stuck_write_delays_the_others_for_one_pause_at_most() {
    let mut rig = Rig::divided();
    rig.holds_io = true;
    rig.request(1, write(offset_in(0)));
    rig.holds_io = false;
    rig.join();
    rig.request(2, write(offset_in(1)));
    assert_eq!(rig.done, []);
    assert_eq!(
        rig.head.next_deadline_us().map(|at_us| at_us <= rig.now_us + PAUSE_US_MAX),
        Some(true)
    );
    rig.advance(PAUSE_US_MAX);
    assert_eq!(rig.done_ids(), [2]);

    rig.advance(10_000_000);
    rig.join();
    rig.request(3, write(offset_in(1)));
    assert_eq!((rig.done_ids(), rig.head.lanes()), (vec![2, 3], 2));
    rig.release_io();
    rig.join();
    assert_eq!((rig.done_ids(), rig.head.lanes()), (vec![2, 3, 1], 0));
}

#[test]
fn a_release_at_its_deadline_fails_the_requests_of_the_lanes_first() {
    let mut rig = Rig::divided();
    rig.holds_io = true;
    rig.request(1, write(offset_in(1)));
    rig.event(HeadEvent::Close { deadline_us: 1_000 });
    assert!(rig.done.is_empty() && rig.other.is_empty());
    let mut commands = Vec::new();
    rig.head.handle(1_000, HeadEvent::Tick, &mut commands);
    let is_in_order = matches!(
        commands[..],
        [
            HeadCommand::Complete { op_id: 1, result: Err(ClientError::Closed), .. },
            HeadCommand::Released
        ]
    );
    assert!(is_in_order, "{commands:?}");
    rig.release_io();
    assert!(rig.done.is_empty() && rig.lanes.iter().all(Lane::has_ended));
}

#[test]
fn a_merge_ends_although_every_read_takes_longer_than_a_pause() {
    let mut rig = Rig::divided();
    let upper = LayerId(LAYER.0 + 1);
    let task = SweepTask::Merge { upper, lower: LAYER };
    let read = ClientOp::Read { offset: 0, len: 4096 };
    rig.holds_io = true;
    rig.request(0, read.clone());
    rig.advance(2 * PAUSE_US_MAX);
    rig.event(new_chain(|chain| {
        chain.live.push(upper);
        chain.readable = LayerSet::single(upper);
        chain.sweep = Some(task);
    }));
    let is_swept = |one: &HeadCommand| {
        matches!(one, HeadCommand::Report { report: ChainReport::Swept(_), .. })
    };
    for op_id in 1..100 {
        // Whenever the lanes report, a read is older than the usual pause.
        let answered = std::mem::take(&mut rig.held);
        rig.request(op_id, read.clone());
        rig.holds_io = false;
        rig.commands.extend(answered);
        let newer = std::mem::take(&mut rig.held);
        rig.run();
        rig.held = newer;
        rig.holds_io = true;
        if rig.other.iter().any(is_swept) {
            return assert!(op_id > 5, "the lanes were paused behind a read that might be stuck");
        }
        rig.advance(2 * PAUSE_US_MAX);
        (0..2).for_each(|lane| rig.deliver(Some(lane), HeadEvent::Tick));
        rig.run();
    }
    panic!("the merge has not ended");
}
