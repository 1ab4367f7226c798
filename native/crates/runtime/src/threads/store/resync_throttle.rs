//! Holds back what a resync asks for. All groups of a store together copy so much at once: a client's write
//! waits behind it, here and at the source. Data that only moves also goes at so many bytes per
//! second into this disk, and into all disks of its peer; GROUPS THAT LACK COPIES DO NOT WAIT FOR THAT. Beside
//! clients both copy in [`Turns`].

use std::collections::{BTreeMap, HashSet, VecDeque};
use std::sync::{Arc, Mutex};

use shoal_types::{BLOCK_BYTES, DiskId, PgEpoch, PgId, PgView, PolicyId, Request};

use super::duty_cycle::Turns;

/// What may go at once after a rest, in time at the set rate.
const BURST_US: u64 = 100_000;
/// Copied at once into one store: asked for, or on its way to the disk.
const WINDOW_BYTES: u64 = 1 << 20;
/// What has come no further for so long waits for a source that stands still, and holds up no other.
const STUCK_US: u64 = 1_000_000;

/// What people set, and how many members a group of each policy has when it is whole.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ThrottleSettings {
    /// Bytes per second; 0: no bound.
    pub disk_rate: u64,
    pub peer_rate: u64,
    pub widths: BTreeMap<PolicyId, PolicyWidth>,
}

/// Of a policy's groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PolicyWidth {
    pub replicas: u8,
    pub min_in_sync: u8,
}

impl PolicyWidth {
    /// Of a policy that is not known yet: nothing is held back.
    const UNKNOWN: Self = Self { replicas: u8::MAX, min_in_sync: 1 };

    /// Writes wait for a group with so few in sync, or it is down to its last copy, or lacks two.
    fn is_urgent(self, in_sync: usize) -> bool {
        let lacks = usize::from(self.replicas).saturating_sub(in_sync);
        in_sync < usize::from(self.min_in_sync) || lacks >= 2 || (lacks == 1 && in_sync == 1)
    }
}

/// One bound for all stores of a process.
#[derive(Clone, Default)]
pub struct PeerThrottle(Arc<Mutex<Bucket>>);

#[derive(Default)]
struct Bucket {
    rate: u64,
    /// The next one may go then.
    free_at_us: u64,
}

/// A question to a source that waits for its turn.
pub(super) struct Ask {
    pub disk: DiskId,
    pub request_id: u64,
    pub request: Request,
}

pub(super) struct Pace {
    own: DiskId,
    widths: BTreeMap<PolicyId, PolicyWidth>,
    bucket: Bucket,
    peer: PeerThrottle,
    /// Groups that are filled here and have all their copies without it.
    moving: HashSet<PgId>,
    /// What copies no blocks: nothing holds it back, for clients may wait until a session is open.
    free: VecDeque<Ask>,
    /// Blocks of groups that lack copies.
    lacking: VecDeque<Ask>,
    /// Blocks of the others: after those, and at the set rates.
    spare: VecDeque<Ask>,
    /// That both are to bring.
    held_bytes: u64,
    /// Under way when it was last looked at, and since when it is as much.
    under_way: (u64, u64),
    /// Of these, what does not count any more.
    stuck_bytes: u64,
    turns: Turns,
    /// Groups here that are being filled, and cannot wait.
    urgent: HashSet<PgId>,
}

impl PeerThrottle {
    fn with<R>(&self, then: impl FnOnce(&mut Bucket) -> R) -> R {
        then(&mut self.0.lock().expect("nobody panics with it"))
    }

    pub fn set(&self, rate: u64) {
        self.with(|bucket| bucket.set(rate));
    }
}

impl Bucket {
    fn set(&mut self, rate: u64) {
        if self.rate != rate {
            (self.rate, self.free_at_us) = (rate, 0);
        }
    }

    fn free_at_us(&self) -> u64 {
        if self.rate == 0 { 0 } else { self.free_at_us }
    }

    fn take(&mut self, now_us: u64, bytes: u64) {
        if let Some(cost_us) = (bytes * 1_000_000).checked_div(self.rate) {
            self.free_at_us = self.free_at_us.max(now_us.saturating_sub(BURST_US)) + cost_us;
        }
    }
}

impl Pace {
    pub fn new(own: DiskId, peer: PeerThrottle) -> Self {
        Self {
            own,
            widths: BTreeMap::new(),
            bucket: Bucket::default(),
            peer,
            moving: HashSet::new(),
            free: VecDeque::new(),
            lacking: VecDeque::new(),
            spare: VecDeque::new(),
            held_bytes: 0,
            under_way: (0, 0),
            stuck_bytes: 0,
            turns: Turns::default(),
            urgent: HashSet::new(),
        }
    }

    pub fn set(&mut self, order: ThrottleSettings) {
        self.widths = order.widths;
        self.urgent.retain(|pg| self.widths.contains_key(&pg.policy));
        self.bucket.set(order.disk_rate);
    }

    /// A group that lost a copy meanwhile stops waiting.
    pub fn note(&mut self, views: &[PgView]) {
        for view in views {
            let width = self.widths.get(&view.pg.policy).copied().unwrap_or(PolicyWidth::UNKNOWN);
            let is_urgent = width.is_urgent(view.in_sync.len());
            match is_urgent && view.joining.is_some() && view.members.contains(&self.own) {
                true => self.urgent.insert(view.pg),
                false => self.urgent.remove(&view.pg),
            };
            let joins = view.joining.is_some_and(|joining| joining.disk == self.own);
            if joins && view.in_sync.len() >= usize::from(width.replicas) {
                self.moving.insert(view.pg);
            } else if self.moving.remove(&view.pg) {
                let spare = std::mem::take(&mut self.spare);
                spare.into_iter().for_each(|ask| self.enqueue(ask));
            }
        }
    }

    /// Whether copies give way to it. NOT WHILE A GROUP IS URGENT: its loss is worse than a wait.
    pub fn note_client(&mut self, now_us: u64) -> bool {
        if self.urgent.is_empty() {
            self.turns.note_client(now_us);
        }
        self.urgent.is_empty()
    }

    pub fn push(&mut self, ask: Ask) {
        self.held_bytes += copied_bytes(&ask.request);
        self.enqueue(ask);
    }

    fn enqueue(&mut self, ask: Ask) {
        let queue = match &ask.request {
            request if copied_bytes(request) == 0 => &mut self.free,
            Request::CopyRead { pg, .. } if self.moving.contains(pg) => &mut self.spare,
            _ => &mut self.lacking,
        };
        queue.push_back(ask);
    }

    /// The next one whose turn it is. `copying`: bytes that all resyncs here asked for and that are not
    /// stored yet, those held here among them.
    pub fn pop(&mut self, now_us: u64, copying: u64) -> Option<Ask> {
        if let Some(ask) = self.free.pop_front() {
            return Some(ask);
        }
        self.look(now_us, copying);
        if self.due_us(copying)? > now_us {
            return None;
        }
        let ask = self.lacking.pop_front().or_else(|| self.pop_spare(now_us))?;
        self.held_bytes -= copied_bytes(&ask.request);
        self.turns.take(now_us, copied_bytes(&ask.request));
        Some(ask)
    }

    fn look(&mut self, now_us: u64, copying: u64) {
        let bytes = copying.saturating_sub(self.held_bytes);
        let (before, since_us) = self.under_way;
        if bytes != before {
            self.under_way = (bytes, now_us);
            self.stuck_bytes = self.stuck_bytes.min(bytes);
        } else if now_us >= since_us + STUCK_US {
            self.stuck_bytes = bytes;
        }
        if self.turns.give_up_late(now_us) {
            self.stuck_bytes = bytes;
        }
        if bytes <= self.stuck_bytes {
            self.turns.end(now_us);
        }
    }

    fn pop_spare(&mut self, now_us: u64) -> Option<Ask> {
        let ask = self.spare.pop_front()?;
        let cost = copied_bytes(&ask.request);
        self.bucket.take(now_us, cost);
        self.peer.with(|bucket| bucket.take(now_us, cost));
        Some(ask)
    }

    /// When the next one may go; nothing if none waits.
    pub fn due_us(&self, copying: u64) -> Option<u64> {
        if !self.free.is_empty() {
            return Some(0);
        }
        if self.lacking.is_empty() && self.spare.is_empty() {
            return None;
        }
        // What is stored makes room, too, and wakes the thread by itself.
        if copying.saturating_sub(self.held_bytes + self.stuck_bytes) >= WINDOW_BYTES {
            return Some(self.under_way.1 + STUCK_US);
        }
        if !self.lacking.is_empty() {
            return Some(self.turns.due_us());
        }
        let rates_us = self.bucket.free_at_us().max(self.peer.with(|bucket| bucket.free_at_us()));
        Some(rates_us.max(self.turns.due_us()))
    }
}

/// That the answer brings to a resync. The repair of a block is none, unless it asks a joiner.
pub(super) fn copied_bytes(request: &Request) -> u64 {
    match request {
        Request::CopyRead { join_at: PgEpoch::ZERO, .. } => 0,
        Request::CopyRead { blocks, .. } => u64::from(*blocks) * BLOCK_BYTES as u64,
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use shoal_types::LayerId;
    use shoal_types::pg::Joining;

    use super::*;

    const OWN: DiskId = DiskId(4);

    fn pg(index: u32) -> PgId {
        PgId { policy: PolicyId(1), index }
    }

    fn view(index: u32, in_sync: u64) -> PgView {
        let (join_at, out_at) = (PgEpoch(2), PgEpoch::ZERO);
        let joining = Some(Joining { disk: OWN, join_at, out_at, full: false });
        let in_sync: Vec<DiskId> = (1..=in_sync).map(DiskId).collect();
        PgView { pg: pg(index), epoch: PgEpoch(2), members: in_sync.clone(), in_sync, joining }
    }

    fn ask(index: u32, blocks: u32) -> Ask {
        let (pg, join_at, layer) = (pg(index), PgEpoch(2), LayerId(1));
        let request = Request::CopyRead { pg, join_at, layer, block: 0, blocks };
        Ask { disk: DiskId(1), request_id: u64::from(index), request }
    }

    fn pace(disk_rate: u64, peer: &PeerThrottle) -> Pace {
        let mut pace = Pace::new(OWN, peer.clone());
        let widths = [(PolicyId(1), PolicyWidth { replicas: 3, min_in_sync: 2 })].into();
        pace.set(ThrottleSettings { disk_rate, peer_rate: 0, widths });
        pace.note(&[view(1, 3), view(2, 2)]);
        pace
    }

    /// Runs it like a thread that wakes when it is told to; gives the time it took.
    fn drain(pace: &mut Pace, mut now_us: u64) -> u64 {
        let begun = now_us;
        while let Some(due) = pace.due_us(pace.held_bytes) {
            now_us = now_us.max(due);
            while pace.pop(now_us, pace.held_bytes).is_some() {}
        }
        now_us - begun
    }

    #[test]
    fn so_many_bytes_in_a_second() {
        let mut pace = pace(1 << 20, &PeerThrottle::default());
        (0..80).for_each(|_| pace.push(ask(1, 32)));
        let took_us = drain(&mut pace, 5_000_000);
        // 10 MiB at 1 MiB/s, less the burst and the last one's own time.
        assert!((9_700_000..10_000_001).contains(&took_us), "{took_us}");
    }

    #[test]
    fn all_stores_of_a_peer_share_its_bound() {
        let peer = PeerThrottle::default();
        peer.set(2 << 20);
        let (mut one, mut other) = (pace(0, &peer), pace(0, &peer));
        (0..80).for_each(|_| one.push(ask(1, 32)));
        (0..80).for_each(|_| other.push(ask(1, 32)));
        let (mut now_us, mut sent) = (1_000_000, 0u64);
        while now_us < 3_000_000 {
            sent += u64::from(one.pop(now_us, 0).is_some());
            sent += u64::from(other.pop(now_us, 0).is_some());
            now_us += 1_000;
        }
        assert!((31..=35).contains(&sent), "4 MiB in two seconds: {sent}");
        peer.set(0);
        assert_eq!(drain(&mut one, now_us) + drain(&mut other, now_us), 0);
    }

    #[test]
    fn groups_that_lack_copies_pass_by() {
        let mut pace = pace(4096, &PeerThrottle::default());
        (0..3).for_each(|_| pace.push(ask(1, 32)));
        assert_eq!(pace.pop(1_000_000, 0).unwrap().request_id, 1, "the burst");
        pace.push(ask(2, 32));
        assert_eq!(pace.pop(1_000_000, 0).unwrap().request_id, 2);
        assert!(pace.pop(1_000_000, 0).is_none());
        pace.note(&[view(1, 2)]);
        assert_eq!(drain(&mut pace, 1_000_000), 0, "it lost a copy meanwhile");
        assert!(pace.due_us(0).is_none());
    }

    #[test]
    fn all_groups_together_copy_so_much_at_once() {
        let mut pace = pace(0, &PeerThrottle::default());
        let ask_bytes = 32 * BLOCK_BYTES as u64;
        (0..20).for_each(|i| pace.push(ask(i, 32)));
        let open = |pace: &mut Pace, stored: u64| {
            (0..20).filter(|_| pace.pop(0, 20 * ask_bytes - stored * ask_bytes).is_some()).count()
        };
        assert_eq!(open(&mut pace, 0), 8);
        let (pg, join_at, after) = (pg(3), PgEpoch(2), None);
        let request = Request::JoinOpen { pg, join_at, joiner: OWN, after };
        pace.push(Ask { disk: DiskId(1), request_id: 99, request });
        assert_eq!(pace.pop(0, 20 * ask_bytes).unwrap().request_id, 99, "no block waits for it");
        assert_eq!(pace.due_us(20 * ask_bytes), Some(STUCK_US), "unless something is stored");
        assert_eq!(open(&mut pace, 3), 3);
    }

    #[test]
    fn a_source_that_stands_still_holds_up_no_other() {
        let mut pace = pace(0, &PeerThrottle::default());
        let copying = 20 * 32 * BLOCK_BYTES as u64;
        (0..20).for_each(|i| pace.push(ask(i, 32)));
        let mut open = |now_us| (0..20).filter(|_| pace.pop(now_us, copying).is_some()).count();
        assert_eq!([open(5), open(STUCK_US - 1), open(2 * STUCK_US)], [8, 0, 8]);
    }

    #[test]
    fn beside_clients_it_copies_in_turns_unless_a_group_lacks_two_copies() {
        let mut pace = pace(0, &PeerThrottle::default());
        let ask_bytes = 32 * BLOCK_BYTES as u64;
        (0..20).for_each(|_| pace.push(ask(2, 32)));
        let open = |pace: &mut Pace, now_us, stored: u64| {
            pace.note_client(now_us);
            (0..20).filter(|_| pace.pop(now_us, (20 - stored) * ask_bytes).is_some()).count()
        };
        assert_eq!(open(&mut pace, 1_000, 0), 2);
        assert_eq!(open(&mut pace, 3_000, 2), 0, "it rests");
        assert_eq!(open(&mut pace, 5_000, 2), 2);
        pace.note(&[PgView { members: vec![DiskId(1), DiskId(2), OWN], ..view(2, 1) }]);
        assert_eq!(open(&mut pace, 100_000, 4), 8);
    }

    #[test]
    fn what_writes_wait_for_is_urgent_and_so_is_a_last_copy() {
        let urgent = |replicas, min_in_sync, in_sync| {
            PolicyWidth { replicas, min_in_sync }.is_urgent(in_sync)
        };
        assert!(urgent(3, 3, 2) && urgent(2, 1, 1) && urgent(5, 2, 3));
        assert!(!urgent(3, 2, 2) && !urgent(1, 1, 1));
    }

    #[test]
    fn a_source_that_stands_still_makes_one_turn_long_and_not_all() {
        let mut pace = pace(0, &PeerThrottle::default());
        let ask_bytes = 32 * BLOCK_BYTES as u64;
        (0..20).for_each(|_| pace.push(ask(2, 32)));
        let mut open = |now_us, stored: u64| {
            pace.note_client(now_us);
            (0..20).filter(|_| pace.pop(now_us, (20 - stored) * ask_bytes).is_some()).count()
        };
        assert_eq!([open(1_000, 0), open(6_000, 1), open(1_001_000, 1)], [2, 0, 2]);
        assert_eq!([open(1_002_000, 3), open(1_003_000, 3)], [0, 2]);
    }

    #[test]
    fn a_repair_waits_behind_no_resync() {
        let mut pace = pace(0, &PeerThrottle::default());
        (0..20).for_each(|_| pace.push(ask(2, 32)));
        let (pg, join_at, layer) = (pg(2), PgEpoch::ZERO, LayerId(1));
        let request = Request::CopyRead { pg, join_at, layer, block: 0, blocks: 1 };
        pace.push(Ask { disk: DiskId(1), request_id: 99, request });
        assert_eq!(pace.pop(0, 0).unwrap().request_id, 99);
    }

    #[test]
    fn without_a_bound_nothing_waits() {
        let mut pace = pace(0, &PeerThrottle::default());
        (0..100).for_each(|_| pace.push(ask(1, 32)));
        assert_eq!(drain(&mut pace, 0), 0);
        let unknown = PgView { pg: PgId { policy: PolicyId(9), index: 1 }, ..view(1, 7) };
        pace.note(&[unknown]);
        assert!(pace.moving.len() == 1, "of a policy that is not known nothing is held back");
    }
}
