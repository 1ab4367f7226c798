//! Reads snapshots through the heads of their readers, including heads that were detached and whose
//! snapshot was deleted. Every sector must always read the same, and a list of changes must cover every
//! difference.

use shoal_engine::head::{ClientError, ClientOp, ClientReply, HeadEvent, Segment};
use shoal_types::{BLOCK_BYTES, SnapshotId};

use crate::check::value::{SECTOR_BYTES, SECTORS};
use crate::cluster::SimCluster;
use crate::cluster::clients::{is_sampled, sector_values};

/// Marks the IDs of these requests, which share the heads with those of the clients.
const READ_ID_BIT: u64 = 1 << 62;

/// A request to the head of a reader.
#[derive(Clone, Copy, Debug)]
pub struct PendingRead {
    head: u64,
    snapshot: SnapshotId,
    query: Query,
}

#[derive(Clone, Copy, Debug)]
enum Query {
    /// Reads the used block with this index.
    Block(u64),
    /// Lists the changes of the whole volume since this snapshot.
    Changes(SnapshotId),
}

impl SimCluster {
    /// Sends new requests to each reader's head that has none in flight.
    pub(super) fn read_snapshots(&mut self) {
        let snapshots = &self.meta.services().expect("the run has metadata services").snapshots;
        let is_busy = |head: u64| snapshots.reads.values().any(|read| read.head == head);
        let idle = self
            .heads
            .iter()
            .filter(|(id, head)| !is_busy(**id) && self.remaining_pause_us(head.peer).is_none());
        let readers =
            idle.filter_map(|(id, head)| Some((*id, *snapshots.readers.get(&head.volume)?)));
        for (head, snapshot) in readers.collect::<Vec<_>>() {
            for query in self.choose_queries(snapshot) {
                self.submit_read(PendingRead { head, snapshot, query });
            }
        }
    }

    fn choose_queries(&mut self, snapshot: SnapshotId) -> Vec<Query> {
        let all = &self.meta.services().expect("the run has metadata services").snapshots.taken;
        let taken = &all[&snapshot];
        if !taken.is_trusted {
            return Vec::new();
        }
        if !taken.unread.is_empty() || self.healing {
            return taken.unread.iter().copied().map(Query::Block).collect();
        }
        let earlier = all.range(..snapshot).filter(|(_, other)| {
            other.exists && other.is_known() && other.timeline.0 == taken.timeline.0
        });
        let earlier: Vec<SnapshotId> = earlier.map(|(id, _)| *id).collect();
        match self.rng.pick(&earlier).copied() {
            Some(since) if self.rng.percent(30) => vec![Query::Changes(since)],
            _ => vec![Query::Block(self.rng.below(taken.used))],
        }
    }

    fn submit_read(&mut self, read: PendingRead) {
        if !self.heads.contains_key(&read.head) {
            return;
        }
        let used = self.snapshots().taken[&read.snapshot].used;
        let bytes = |blocks: u64| blocks * BLOCK_BYTES as u64;
        let (name, op) = match read.query {
            Query::Block(at) => (
                "snapshot read",
                ClientOp::Read { offset: bytes(at * self.plan.stride), len: BLOCK_BYTES as u32 },
            ),
            Query::Changes(since) => (
                "snapshot diff",
                ClientOp::Changes { since, offset: 0, len: bytes(self.plan.blocks_spanned(used)) },
            ),
        };
        *self.counts.op_kinds.entry(name).or_default() += 1;
        let snapshots = self.snapshots();
        snapshots.next_read += 1;
        let op_id = READ_ID_BIT | snapshots.next_read;
        snapshots.reads.insert(op_id, read);
        self.note(|| format!("op {op_id}: {read:?}"));
        self.head_event(read.head, HeadEvent::Request { op_id, op });
    }

    pub fn is_snapshot_read(&self, op_id: u64) -> bool {
        op_id & READ_ID_BIT != 0
    }

    pub fn abort_snapshot_reads_of(&mut self, head: u64) {
        if let Some(services) = self.meta.services_mut() {
            services.snapshots.reads.retain(|_, read| read.head != head);
        }
    }

    /// Checks the reply to a request of this module.
    pub fn on_snapshot_read(&mut self, op_id: u64, result: Result<ClientReply, ClientError>) {
        let Some(read) = self.snapshots().reads.remove(&op_id) else { return };
        let taken = &self.snapshots().taken[&read.snapshot];
        let volume = taken.timeline.0;
        let is_trusted = taken.is_trusted;
        let problem = match (read.query, result) {
            _ if !is_trusted => None,
            (Query::Block(at), Ok(ClientReply::Read(segments))) => {
                self.compare_block(read.snapshot, at, &segments)
            }
            (Query::Changes(since), Ok(ClientReply::Read(segments))) => {
                self.compare_changes(since, read.snapshot, &segments)
            }
            (_, Err(ClientError::Fenced | ClientError::Closed)) => None,
            // The base may be on another branch, or the head may not know it yet.
            (Query::Changes(_), Err(ClientError::Deleted)) => None,
            (_, Err(ClientError::BadBlock { offset }))
                if self.may_return_eio(volume, offset / BLOCK_BYTES as u64) =>
            {
                None
            }
            (_, result) => Some(format!("was answered with {result:?}")),
        };
        if let Some(problem) = problem {
            self.fail(format!("{read:?} {problem}"));
        }
    }

    fn compare_block(
        &mut self,
        snapshot: SnapshotId,
        at: u64,
        segments: &[Segment],
    ) -> Option<String> {
        let Some(values) = sector_values(segments).filter(|all| all.len() as u64 == SECTORS) else {
            return Some("returned wrong bytes".to_owned());
        };
        let first = at * self.plan.stride * SECTORS;
        let volume = self.snapshots().taken[&snapshot].timeline.0;
        let may_be_stale = self.may_be_stale(volume, first);
        let taken = self.snapshots().taken.get_mut(&snapshot).expect("it was sealed");
        taken.unread.remove(&at);
        for (sector, value) in (first..).zip(values).filter(|(sector, _)| is_sampled(*sector)) {
            let known = *taken.content.entry(sector).or_insert(value);
            if known != value && !may_be_stale {
                return Some(format!("returned {value} for sector {sector}, which was {known}"));
            }
        }
        None
    }

    fn compare_changes(
        &mut self,
        since: SnapshotId,
        snapshot: SnapshotId,
        segments: &[Segment],
    ) -> Option<String> {
        let all = &self.meta.services()?.snapshots.taken;
        let old = &all[&since];
        let new = &all[&snapshot];
        let mut from = 0;
        for segment in segments {
            let to = from + (segment.len() / SECTOR_BYTES) as u64;
            for (sector, value) in new.content.range(from..to) {
                let implied = match segment {
                    Segment::Unchanged(_) => old.content.get(sector).copied().unwrap_or(0),
                    Segment::Zeros(_) => 0,
                    Segment::Allocated(_) | Segment::Data(_) => *value,
                };
                if implied != *value
                    && old.is_trusted
                    && !self.may_be_stale(new.timeline.0, *sector)
                {
                    return Some(format!(
                        "reported sector {sector} as {segment:?}, but it holds {value}"
                    ));
                }
            }
            from = to;
        }
        (from == 0).then(|| "covered nothing".to_owned())
    }
}
