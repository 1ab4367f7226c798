//! Reads snapshots through the heads of their readers, including heads that were detached and whose
//! snapshot was deleted. Every sector must always read the same, and a list of changes must cover
//! every difference.

use shoal_engine::client::OpResult;
use shoal_engine::head::{ClientError, ClientOp, ClientReply, HeadEvent, Segment};
use shoal_types::rng::SeededRng;
use shoal_types::{BLOCK_BYTES, SnapshotId};

use super::Snapshots;
use crate::checks::Checks;
use crate::checks::guarantees::recoveries_before;
use crate::checks::histories::{is_sampled, sector_values};
use crate::context::Context;
use crate::history::value::{SECTOR_BYTES, SECTORS};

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
pub enum Query {
    /// Reads the used block with this index.
    Block(u64),
    /// Lists the changes of the whole volume since this snapshot.
    Changes(SnapshotId),
}

impl Query {
    /// Returns its kind of request in the report.
    pub fn name(self) -> &'static str {
        match self {
            Self::Block(_) => "snapshot read",
            Self::Changes(_) => "snapshot diff",
        }
    }
}

impl Snapshots {
    /// Returns the heads of readers that have no request in flight, each with its snapshot.
    pub fn idle_readers(&self, cx: &Context) -> Vec<(u64, SnapshotId)> {
        let is_busy = |head: u64| self.reads.values().any(|read| read.head == head);
        let idle = cx
            .heads
            .iter()
            .filter(|(id, head)| !is_busy(**id) && cx.remaining_pause_us(head.peer).is_none());
        idle.filter_map(|(id, head)| Some((*id, *self.readers.get(&head.volume)?))).collect()
    }

    pub fn choose_queries(
        &self,
        snapshot: SnapshotId,
        is_healing: bool,
        rng: &mut SeededRng,
    ) -> Vec<Query> {
        let all = &self.taken;
        let taken = &all[&snapshot];
        if self.is_given_up || !taken.is_readable() {
            return Vec::new();
        }
        if !taken.unread.is_empty() || is_healing {
            return taken.unread.iter().copied().map(Query::Block).collect();
        }
        let earlier = all.range(..snapshot).filter(|(_, other)| {
            other.exists && other.is_known() && other.timeline.0 == taken.timeline.0
        });
        let earlier: Vec<SnapshotId> = earlier.map(|(id, _)| *id).collect();
        match rng.pick(&earlier).copied() {
            Some(since) if rng.percent(30) => vec![Query::Changes(since)],
            _ => vec![Query::Block(rng.below(taken.used))],
        }
    }

    /// Records a read, and returns its request to the head.
    pub fn begin_read(
        &mut self,
        head: u64,
        snapshot: SnapshotId,
        query: Query,
        cx: &Context,
    ) -> HeadEvent {
        let read = PendingRead { head, snapshot, query };
        let used = self.taken[&read.snapshot].used;
        let bytes = |blocks: u64| blocks * BLOCK_BYTES as u64;
        let op = match read.query {
            Query::Block(at) => {
                ClientOp::Read { offset: bytes(at * cx.plan.stride), len: BLOCK_BYTES as u32 }
            }
            Query::Changes(since) => {
                ClientOp::Changes { since, offset: 0, len: bytes(cx.plan.blocks_spanned(used)) }
            }
        };
        self.next_read += 1;
        let op_id = READ_ID_BIT | self.next_read;
        self.reads.insert(op_id, read);
        cx.note(|| format!("op {op_id}: {read:?}"));
        HeadEvent::Request { op_id, op }
    }

    pub fn abort_snapshot_reads_of(&mut self, head: u64) {
        self.reads.retain(|_, read| read.head != head);
    }

    fn compare_block(
        &mut self,
        snapshot: SnapshotId,
        at: u64,
        segments: &[Segment],
        cx: &Context,
    ) -> Option<String> {
        let Some(values) = sector_values(segments).filter(|all| all.len() as u64 == SECTORS) else {
            return Some("returned wrong bytes".to_owned());
        };
        let first = at * cx.plan.stride * SECTORS;
        let taken = self.taken.get_mut(&snapshot).expect("it was sealed");
        taken.unread.remove(&at);
        let content =
            if taken.is_trusted { &mut taken.content } else { &mut taken.content_after_loss };
        for (sector, value) in (first..).zip(values).filter(|(sector, _)| is_sampled(*sector)) {
            let known = *content.entry(sector).or_insert(value);
            if known != value {
                return Some(format!("returned {value} for sector {sector}, which was {known}"));
            }
        }
        None
    }

    fn compare_changes(
        &self,
        since: SnapshotId,
        snapshot: SnapshotId,
        segments: &[Segment],
    ) -> Option<String> {
        let all = &self.taken;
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
                if implied != *value && old.is_trusted && new.is_trusted {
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

impl Checks {
    /// Checks the reply to a request of this module.
    pub fn on_snapshot_read(&mut self, op_id: u64, result: OpResult, cx: &Context) {
        let Some(read) = self.snapshots.reads.remove(&op_id) else { return };
        let taken = &self.snapshots.taken[&read.snapshot];
        let volume = taken.timeline.0;
        let head = cx.heads.get(&read.head).expect("the reads of a head end with it");
        // The read after a loss must come from the recovered cluster.
        let is_ignored = self.snapshots.is_given_up
            || !taken.is_readable()
            || (!taken.is_trusted && self.guarantees.is_old(head.volume, head.head_epoch))
            || self.guarantees.is_in_old_cluster(recoveries_before(head.volume, head.head_epoch));
        let problem = match (read.query, result) {
            _ if is_ignored => None,
            (Query::Block(at), Ok(ClientReply::Read(segments))) => {
                self.snapshots.compare_block(read.snapshot, at, &segments, cx)
            }
            (Query::Changes(since), Ok(ClientReply::Read(segments))) => {
                self.snapshots.compare_changes(since, read.snapshot, &segments)
            }
            (_, Err(ClientError::Fenced | ClientError::Closed)) => None,
            // The base may be on another branch, or the head may not know it yet.
            (Query::Changes(_), Err(ClientError::Deleted)) => None,
            (_, Err(ClientError::BadBlock { offset }))
                if self.atlas.may_return_eio(volume, offset / BLOCK_BYTES as u64, cx) =>
            {
                None
            }
            (_, result) => Some(format!("was answered with {result:?}")),
        };
        if let Some(problem) = problem {
            cx.fail(format!("{read:?} {problem}"));
        }
    }
}

pub fn is_snapshot_read(op_id: u64) -> bool {
    op_id & READ_ID_BIT != 0
}
