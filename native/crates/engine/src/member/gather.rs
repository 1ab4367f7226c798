//! Reads the same rows from several members, for a resync, a repair or a parity check. The
//! [`Outbox`] sends the requests, and keeps the gather until all of
//! them are answered.

use shoal_types::erasure::ShardRow;
use shoal_types::{
    BlockState, DiskId, Layout, PgEpoch, Refusal, Reply, Request, Version, checksum, mutant,
};

use crate::common::Key;
use crate::member::blocks::{ABSENT, Run, is_valid_state};
use crate::member::outbox::Outbox;
use crate::member::resync::RowCopy;
use crate::member::state::{Replica, Volumes};

/// The purpose for which a member reads erasure-coded rows from the other members.
#[derive(Clone, Copy, Debug)]
pub enum Goal {
    Rebuild(RowCopy),
    Repair,
    Scrub,
    /// Verifies every row of a chunk in which a scrub has found a difference (rule 62).
    Suspicion,
}

/// One read of a run of rows from several members. The public fields are fixed at its start.
#[derive(Clone, Debug)]
pub struct Gather {
    pub run: Run,
    pub goal: Goal,
    /// This member's watermark when the requests were sent. Every write up to it was resolved on all
    /// in-sync members by then.
    pub watermark: Version,
    /// The epoch of the view under which the members were chosen.
    pub epoch: PgEpoch,
    pub layout: Layout,
    /// The position of this member.
    pub position: u8,
    /// The outstanding requests, each with its disk and that disk's position.
    calls: Vec<(Key, DiskId, u8)>,
    /// The replies so far, each with the position of its sender.
    replies: Vec<(u8, Vec<ShardRow>)>,
    /// The highest watermark in those replies.
    newest_watermark: Version,
    /// The members that refused or were unreachable.
    failures: Vec<(DiskId, Refusal)>,
}

impl Gather {
    /// Prepares a read under the current view, of which this disk must be a member.
    pub fn new(run: Run, goal: Goal, replica: &Replica, volumes: &Volumes) -> Self {
        let view = replica.current_view();
        let volume = volumes.owner(run.layer);
        Self {
            run,
            goal,
            watermark: volume.map_or(Version::ZERO, |volume| replica.commit_watermark(volume)),
            epoch: view.epoch,
            layout: view.shards.as_ref().expect("the PG is erasure-coded").layout,
            position: view.position(replica.disk()).expect("this disk is a member"),
            calls: Vec::new(),
            replies: Vec::new(),
            newest_watermark: Version::ZERO,
            failures: Vec::new(),
        }
    }

    /// Sends the read to all other in-sync members that are connected, and returns `None`. If there
    /// is no such member, the read is already complete, and is returned.
    #[must_use]
    pub fn send_to_others(self, replica: &Replica, outbox: &mut Outbox) -> Option<Self> {
        let others: Vec<DiskId> =
            replica.others_in_sync().filter(|disk| outbox.is_connected(*disk)).collect();
        if others.is_empty() {
            return Some(self);
        }
        outbox.gather(self, &others, replica.current_view());
        None
    }

    /// Returns the request that each member gets.
    pub fn request(&self) -> Request {
        let Run { pg, layer, block: row, blocks: rows } = self.run;
        let join_at = match self.goal {
            Goal::Rebuild(copy) => copy.id.join_at,
            Goal::Repair | Goal::Scrub | Goal::Suspicion => PgEpoch::ZERO,
        };
        Request::ReadShards { pg, join_at, layer, row, rows }
    }

    pub fn add_call(&mut self, call: Key, disk: DiskId, position: u8) {
        self.calls.push((call, disk, position));
    }

    /// Iterates over the outstanding requests.
    pub fn calls(&self) -> impl Iterator<Item = (Key, DiskId)> {
        self.calls.iter().map(|(call, disk, _)| (*call, *disk))
    }

    /// Validates and records the reply to an outstanding request.
    pub fn add_reply(&mut self, disk: DiskId, reply: Reply) {
        let at = self.calls.iter().position(|(_, of, _)| *of == disk);
        let (.., position) = self.calls.remove(at.expect("the call is outstanding"));
        let Run { layer, block: first, blocks, .. } = self.run;
        let is_intact = |(row, held): (u64, &ShardRow)| {
            let pending = held.pending.iter().filter_map(|pending| pending.state.as_ref());
            pending.chain([&held.committed.state]).all(|state| is_valid_state(layer, row, state))
        };
        match reply {
            Reply::Shards { watermark, rows }
                if rows.len() == blocks as usize && (first..).zip(&rows).all(is_intact) =>
            {
                self.newest_watermark = self.newest_watermark.max(watermark);
                self.replies.push((position, rows));
            }
            // A member opens a layer only when it has to store something in it.
            Reply::Refused(Refusal::Deleted) => {
                let nothing = ShardRow { committed: ABSENT, pending: None };
                self.replies.push((position, vec![nothing; blocks as usize]));
            }
            Reply::Refused(refusal) => self.failures.push((disk, refusal)),
            _ => self.failures.push((disk, Refusal::NotFound)),
        }
    }

    /// Adds this member's own shards as if it had replied.
    pub fn add_own(&mut self, rows: Vec<ShardRow>) {
        assert_eq!(rows.len(), self.run.blocks as usize, "the store reads a whole run");
        self.replies.push((self.position, rows));
    }

    pub fn reply_count(&self) -> usize {
        self.replies.len()
    }

    /// Returns the highest watermark that any member has reported.
    pub fn newest_watermark(&self) -> Version {
        self.newest_watermark
    }

    /// Returns the members that refused or were unreachable.
    pub fn failures(&self) -> &[(DiskId, Refusal)] {
        &self.failures
    }

    /// Iterates over what each member holds of a row, with its shard number.
    pub fn row(&self, row: u64) -> impl Iterator<Item = (u8, &ShardRow)> + Clone {
        let index = (row - self.run.block) as usize;
        self.replies
            .iter()
            .map(move |(position, rows)| (self.layout.shard_at(*position, row), &rows[index]))
    }

    /// Returns whether all members' replies show a row as of [`Self::watermark`], with no write to
    /// it in progress. Only then do their shards belong together.
    pub fn is_settled(&self, row: u64) -> bool {
        mutant!(RepairFromChangingRow => return true);
        self.row(row)
            .all(|(_, held)| held.pending.is_none() && held.committed.version <= self.watermark)
    }

    /// Returns the shards of a row as they are once all writes up to `version` are committed.
    pub fn shards_at(&self, row: u64, version: Version) -> Vec<Option<&BlockState>> {
        let mut shards = vec![None; self.layout.width().into()];
        for (shard, held) in self.row(row) {
            let pending = held.pending.as_ref().filter(|pending| pending.version <= version);
            let state =
                pending.and_then(|pending| pending.state.as_ref()).unwrap_or(&held.committed.state);
            let slot = &mut shards[usize::from(shard)];
            if slot.is_none_or(|other| matches!(other, &BlockState::Lost { .. })) {
                *slot = Some(state);
            }
        }
        shards
    }

    /// Reconstructs this member's shard of a row from the replies. It copies the shard if the
    /// member that held the same position before has replied, and decodes it otherwise. Returns
    /// `None` if too few shards are readable.
    pub fn own_shard(&self, row: u64, shards: &[Option<&BlockState>]) -> Option<BlockState> {
        let own = self.layout.shard_at(self.position, row);
        if let Some(state) =
            shards[usize::from(own)].filter(|state| !matches!(state, BlockState::Lost { .. }))
        {
            return Some(state.clone());
        }
        let has = |wanted: BlockState| shards.contains(&Some(&wanted));
        Some(match self.layout.decode(shards, own)? {
            BlockState::Data { data, .. } => {
                BlockState::Data { crc: checksum::block_crc(self.run.layer, row, &data), data }
            }
            _ if has(BlockState::Pass) => BlockState::Pass,
            _ if shards.iter().flatten().all(|state| **state == BlockState::Absent) => {
                BlockState::Absent
            }
            zeros => zeros,
        })
    }
}
