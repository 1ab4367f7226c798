//! The trials of the addition `direct-reads` (`docs/internals/shared-volumes.md`, rules B16 to B21). Each
//! leads a reader to a replica that holds something which it must not see. The ordinary checkers of
//! linearizability and of fences judge what it has read.

use shoal_meta::state::{Command, FenceReason};
use shoal_types::PgId;

use super::{Stage, Trials};
use crate::cluster::schedule_shared;
use crate::context::{Context, Endpoint, Requester, SharedTask, id_of};
use crate::operator::eviction;

/// The number of kinds of trials, and how many of them one run has.
const KINDS: u64 = 14;
const TRIALS: u64 = 10;
/// A time in which a request of a healthy cluster ends.
const REQUEST_US: u64 = 50_000;
/// The time within which the reads of a block that nobody writes must become direct.
const WARM_UP_US: u64 = 5_000_000;
/// How long a trial waits for a write that has to outlast a lease, and for which a quorum may be lacking.
const WRITE_US_MAX: u64 = 12_000_000;
/// The time after which the links have forgotten their outages. Until then, the cut of a following trial of
/// the paths would count as a second outage, which excludes a peer (`docs/internals/paths.md`, rule 9).
const OUTAGE_MEMORY_US: u64 = 65_000_000;

/// What else happens while a reader is cut off together with its replica, which then misses a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Isolation {
    Alone,
    /// The reader's machine is suspended, with its clock.
    Suspended,
    /// The reader's attachment ends.
    Removed,
    /// That too, and the head stops.
    HeadReleased,
    /// That too, and the head's process restarts.
    HeadRestarted,
    /// The head is on the reader's side, and is taken over.
    WithHead,
}

/// How a reader gets near a write that is complete, but that a later head will repeat (rule B4).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Approach {
    /// Its read is on the way to the member when the write arrives.
    InFlight,
    /// It asks for a permit after the write.
    NewPermit,
    /// It has sent the write itself.
    OwnWrite,
    /// It has missed the recall and the end of its permit.
    Unreachable,
    /// It has missed them too, and its clock has stopped if it is a virtual machine.
    StoppedClock,
    /// It asks the next head for a permit.
    NextHead,
}

impl Trials<'_> {
    pub(super) fn try_direct_reads(&mut self, cx: &mut Context) {
        use Approach::{InFlight, NewPermit, NextHead, OwnWrite, StoppedClock, Unreachable};
        use Isolation::{Alone, HeadReleased, HeadRestarted, Removed, Suspended, WithHead};
        let isolations = [Alone, Suspended, Removed, HeadReleased, HeadRestarted, WithHead];
        let approaches = [InFlight, NewPermit, OwnWrite, Unreachable, StoppedClock, NextHead];
        let first = cx.rng.below(KINDS);
        for trial in 0..TRIALS {
            let Some(mut stage) = self.await_stage(cx) else { return };
            put_best_reader_first(&mut stage, cx);
            cx.joins_held_until_us = u64::MAX;
            if !self.warm_up(&stage, cx) {
                cx.joins_held_until_us = 0;
                continue;
            }
            match ((first + trial) % KINDS) as usize {
                at @ 0..6 => self.try_isolation(&stage, isolations[at], cx),
                at @ 6..12 => self.try_repeated_write(&stage, approaches[at - 6], cx),
                12 => self.try_unfinished_write(&stage, cx),
                _ => self.try_outdated_map(&stage, cx),
            }
            cx.net.unblock_all();
            cx.joins_held_until_us = 0;
        }
        if cx.plan.paths.is_some_and(|paths| paths.trial.is_some()) {
            self.sim.pass(OUTAGE_MEMORY_US, cx);
        }
    }

    /// Writes the block, and reads it until a read is direct. Returns false if the head has moved meanwhile,
    /// or a late fence of the previous trial has ended the reader.
    fn warm_up(&mut self, stage: &Stage, cx: &mut Context) -> bool {
        self.access_at(stage.head, true, WARM_UP_US, cx);
        let before = cx.counts.direct_reads;
        let deadline_us = cx.now_us + WARM_UP_US;
        while cx.is_running()
            && cx.endpoints.get(&stage.head).is_some_and(|one| one.head.is_some())
            && cx.endpoints.contains_key(&stage.others[0])
        {
            if cx.counts.direct_reads > before {
                return true;
            }
            if cx.now_us > deadline_us {
                cx.fail(format!("no read of {stage:?} is direct"));
            }
            self.sim.pass(REQUEST_US, cx);
            self.access_at(stage.others[0], false, WARM_UP_US, cx);
        }
        false
    }

    fn try_isolation(&mut self, stage: &Stage, kind: Isolation, cx: &mut Context) {
        let (reader, writer) = (stage.others[0], stage.others[1]);
        let (Some(peer), Some(head_peer)) = (peer_of(reader, cx), peer_of(stage.head, cx)) else {
            return;
        };
        cx.note(|| format!("trial: the reader of {stage:?} is cut off: {kind:?}"));
        cx.counts.add_fault("trial of an isolated reader");
        let side = if kind == Isolation::WithHead { vec![peer, head_peer] } else { vec![peer] };
        let rest: Vec<u64> = (0..cx.plan.machines()).filter(|one| !side.contains(one)).collect();
        separate(&side, &rest, cx);
        match kind {
            Isolation::Suspended if cx.plan.is_virtual(peer) => {
                let (now_us, duration_us) = (cx.now_us, 3 * cx.plan.permit_us());
                cx.peers[peer].paused_until_us = now_us + duration_us;
                cx.peers[peer].clock.stop(now_us, duration_us);
            }
            Isolation::Removed | Isolation::HeadReleased | Isolation::HeadRestarted => {
                self.remove_attachment(reader, cx);
            }
            _ => {}
        }
        self.evict_peers(&side, stage, cx);
        match kind {
            Isolation::HeadReleased => fail_head(stage, cx),
            Isolation::HeadRestarted => self.sim.cluster.crash_for(head_peer, 1_000, 2_000, cx),
            _ => {}
        }
        let write = self.issue(writer, true, cx);
        let deadline_us = cx.now_us + WRITE_US_MAX;
        let mut read = None;
        while cx.is_running() && cx.now_us < deadline_us {
            let is_pending =
                |op: Option<u64>| op.is_some_and(|id| self.sim.cluster.clients.is_in_flight(id));
            let is_last = !is_pending(write) && cx.remaining_pause_us(peer).is_none();
            if is_last || !is_pending(read) {
                read = self.issue(reader, false, cx);
            }
            self.sim.pass(20_000, cx);
            if is_last {
                break;
            }
        }
    }

    /// The reader's replica is evicted while its peer follows no new state. It then reads what it has written.
    fn try_outdated_map(&mut self, stage: &Stage, cx: &mut Context) {
        let reader = stage.others[0];
        let Some(peer) = peer_of(reader, cx) else { return };
        cx.counts.add_fault("trial of a reader with an old view");
        self.sim.cluster.meta.stall(peer, cx.now_us + 20 * REQUEST_US);
        self.evict_peers(&[peer], stage, cx);
        for _ in 0..3 {
            self.access_at(reader, true, REQUEST_US, cx);
            self.access_at(reader, false, REQUEST_US, cx);
        }
    }

    /// The answer to a write is held back. After the reads, a second write waits for its lock, and the next
    /// head performs that one first. A read that has seen the first write then makes it take effect twice.
    fn try_repeated_write(&mut self, stage: &Stage, approach: Approach, cx: &mut Context) {
        cx.note(|| format!("trial: a write of {stage:?} is repeated: {approach:?}"));
        cx.counts.add_fault("trial of a repeated write");
        let reader = stage.others[0];
        let writer = if approach == Approach::OwnWrite { reader } else { stage.others[1] };
        let until_us = cx.now_us + 5 * cx.plan.permit_us();
        match approach {
            Approach::InFlight => {
                let held_until_us = cx.now_us + REQUEST_US;
                self.sim.cluster.connections.hold_requests(Requester::Head(reader), held_until_us);
                self.issue(reader, false, cx);
            }
            Approach::NewPermit => self.sim.pass(2 * cx.plan.permit_us(), cx),
            Approach::Unreachable => self.sim.cluster.links.stall_answers_to(reader, until_us, cx),
            Approach::StoppedClock => {
                self.sim.cluster.links.stall_answers_to(reader, until_us, cx);
                // The peer keeps running, so that its replica receives the write.
                if let Some(peer) = peer_of(reader, cx).filter(|peer| cx.plan.is_virtual(*peer)) {
                    let (now_us, duration_us) = (cx.now_us, 2 * cx.plan.permit_us());
                    cx.peers[peer].clock.stop(now_us, duration_us);
                }
            }
            Approach::OwnWrite | Approach::NextHead => {}
        }
        self.sim.cluster.links.stall_answers_to(writer, until_us, cx);
        cx.endpoints.entry(writer).and_modify(|one| one.stalled_until_us = until_us);
        self.issue(writer, true, cx);
        self.sim.pass(REQUEST_US, cx);
        match approach {
            Approach::Unreachable | Approach::StoppedClock => {
                self.sim.pass(cx.plan.permit_us(), cx)
            }
            Approach::NextHead => {
                fail_head(stage, cx);
                self.sim.pass(cx.plan.permit_us(), cx);
            }
            _ => {}
        }
        for _ in 0..3 {
            self.access_at(reader, false, REQUEST_US, cx);
        }
        self.issue(stage.head, true, cx);
        self.sim.pass(REQUEST_US, cx);
        fail_head(stage, cx);
        self.sim.pass(until_us.saturating_sub(cx.now_us) + REQUEST_US, cx);
        self.access_at(stage.head, false, WRITE_US_MAX, cx);
    }

    /// A write reaches only the replicas of two peers, and its sender's attachment ends. The next head cannot
    /// finish its takeover without the reader's replica, which lacks the write. Each of the two reads.
    fn try_unfinished_write(&mut self, stage: &Stage, cx: &mut Context) {
        let (reader, other) = (stage.others[0], stage.others[1]);
        let (Some(peer), Some(head_peer)) = (peer_of(reader, cx), peer_of(stage.head, cx)) else {
            return;
        };
        cx.counts.add_fault("trial of an unfinished write");
        self.sim.pass(2 * cx.plan.permit_us(), cx);
        separate(&[peer], &[head_peer], cx);
        self.issue(stage.head, true, cx);
        self.sim.pass(REQUEST_US, cx);
        self.remove_attachment(stage.head, cx);
        for _ in 0..10 {
            self.access_at(other, false, REQUEST_US, cx);
            self.access_at(reader, false, REQUEST_US, cx);
        }
    }

    /// Fences an attachment, or detaches it without the consent of its peer.
    fn remove_attachment(&mut self, endpoint: u64, cx: &mut Context) {
        let Some(&Endpoint { peer, volume, generation, .. }) = cx.endpoints.get(&endpoint) else {
            return;
        };
        let reason = FenceReason::Ordered;
        let command = if cx.rng.percent(50) {
            Command::FenceAttachment { volume, generation, reason, head_epoch: None }
        } else {
            Command::Detach { volume, peer: id_of(peer), generation }
        };
        self.sim.cluster.propose_at_leader(command, cx);
    }

    /// Evicts the disks of these peers from the PG of the block, if the leader can do that at once.
    fn evict_peers(&mut self, peers: &[u64], stage: &Stage, cx: &mut Context) {
        let pg = pg_of(stage, cx);
        for disk in Vec::from_iter(peers.iter().flat_map(|peer| cx.plan.disks_of(*peer))) {
            let record = &cx.committed.records[&pg];
            if record.is_in_sync(disk) && record.in_sync.len() > cx.plan.min_in_sync as usize {
                self.sim.cluster.propose_at_leader(eviction(disk, pg, record.epoch), cx);
                self.sim.pass(REQUEST_US, cx);
            }
        }
    }
}

fn peer_of(endpoint: u64, cx: &Context) -> Option<u64> {
    cx.endpoints.get(&endpoint).map(|one| one.peer)
}

fn pg_of(stage: &Stage, cx: &Context) -> PgId {
    cx.pg_of(stage.volume, 0)
}

/// A reader needs a replica of its own to read while it is cut off, and the others need the leader.
fn put_best_reader_first(stage: &mut Stage, cx: &Context) {
    let in_sync = &cx.committed.records[&pg_of(stage, cx)].in_sync;
    stage.others.sort_by_key(|id| {
        let peer = cx.endpoints[id].peer;
        (cx.leader() == Some(peer), in_sync.iter().all(|disk| cx.plan.peer_of(*disk) != peer))
    });
}

fn separate(side: &[u64], others: &[u64], cx: &mut Context) {
    for (&one, &other) in side.iter().flat_map(|one| others.iter().map(move |other| (one, other))) {
        cx.net.block(one, other);
        cx.net.block(other, one);
    }
}

/// Stops the volume's head, wherever it runs now.
fn fail_head(stage: &Stage, cx: &mut Context) {
    for endpoint in cx.endpoints_where(|one| one.volume == stage.volume && one.head.is_some()) {
        schedule_shared(cx.endpoints[&endpoint].peer, 0, SharedTask::FailHead { endpoint }, cx);
    }
}
