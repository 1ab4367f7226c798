//! Reads the same rows from several members, for a resync, a repair or a parity check.

use shoal_types::erasure::ShardRow;
use shoal_types::message::CopyBlock;
use shoal_types::{
    BlockState, DiskId, Layout, PgEpoch, PgId, PgView, Refusal, Reply, Request, Version, checksum,
};

use crate::common::Key;
use crate::member::copy::is_valid;
use crate::member::read::Run;
use crate::member::resync::{CallPurpose, CopyRun, RemoteCall};
use crate::member::{Member, MemberOutput};

/// What the rows are read for.
#[derive(Clone, Copy, Debug)]
pub(super) enum Goal {
    /// Copies a run in the resync `join_at`. `attempt` counts the earlier reads of a single row that
    /// could not be decoded.
    Rebuild {
        run: CopyRun,
        join_at: PgEpoch,
        attempt: u8,
    },
    Repair,
    Scrub,
}

/// One read of a run of rows from several members.
#[derive(Clone, Debug)]
pub(in crate::member) struct Gather {
    pub(super) run: Run,
    pub(super) goal: Goal,
    /// This member's watermark when the requests were sent. Every write up to it was resolved on all
    /// in-sync members by then.
    pub(super) watermark: Version,
    /// The replies so far, each with the position of its sender.
    pub(super) replies: Vec<(u8, Vec<ShardRow>)>,
    /// The highest watermark in those replies.
    pub(super) newest_watermark: Version,
    /// The members that refused or were unreachable.
    pub(super) failures: Vec<(DiskId, Refusal)>,
    /// The epoch of the view under which the members were chosen.
    pub(super) epoch: PgEpoch,
    pub(super) layout: Layout,
    /// The position of this member.
    pub(super) position: u8,
    /// The outstanding requests, each with its disk and that disk's position.
    calls: Vec<(Key, DiskId, u8)>,
}

impl Gather {
    /// Iterates over what each member holds of a row, with its shard number.
    pub(super) fn row(&self, row: u64) -> impl Iterator<Item = (u8, &ShardRow)> + Clone {
        let index = (row - self.run.block) as usize;
        self.replies
            .iter()
            .map(move |(position, rows)| (self.layout.shard_at(*position, row), &rows[index]))
    }

    /// Returns the shards of a row as they are once all writes up to `version` are committed.
    pub(super) fn shards_at(&self, row: u64, version: Version) -> Vec<Option<&BlockState>> {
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

    /// Returns this member's shard of a row, by a plain copy if its predecessor has replied and by
    /// decoding otherwise. Returns `None` if too few shards are readable.
    pub(super) fn own_shard(&self, row: u64, shards: &[Option<&BlockState>]) -> Option<BlockState> {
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

impl Member {
    pub(super) fn shard_view(&self, pg: PgId) -> Option<&PgView> {
        self.pgs.get(&pg)?.view.as_ref().filter(|view| view.position(self.config.disk).is_some())
    }

    /// Reads `run` from `disks`, which must be members under the current view.
    pub(super) fn gather(&mut self, run: Run, goal: Goal, disks: &[DiskId]) {
        let Run { pg, layer, block: row, blocks: rows } = run;
        let view = self.shard_view(pg).expect("this disk is a member").clone();
        let position = |disk| view.position(disk).expect("the disk is a member");
        let watermark = self
            .layers
            .get(&layer)
            .map_or(Version::ZERO, |volume| self.shard_watermark(pg, *volume));
        let key = self.gathers.insert(Gather {
            run,
            goal,
            watermark,
            replies: Vec::new(),
            newest_watermark: Version::ZERO,
            failures: Vec::new(),
            epoch: view.epoch,
            layout: view.shards.as_ref().expect("the PG is erasure-coded").layout,
            position: position(self.config.disk),
            calls: Vec::new(),
        });
        let join_at =
            if let Goal::Rebuild { join_at, .. } = goal { join_at } else { PgEpoch::ZERO };
        for &disk in disks {
            let request = Request::ReadShards { pg, join_at, layer, row, rows };
            let purpose = CallPurpose::Gather(key);
            let call = self.remote_calls.insert(RemoteCall {
                pg,
                join_at,
                disk,
                request: request.clone(),
                purpose,
            });
            self.gathers.get_mut(key).expect("inserted above").calls.push((
                call,
                disk,
                position(disk),
            ));
            self.out.push(MemberOutput::RemoteRequest { disk, request_id: call.0, request });
        }
        self.finish_gather(key);
    }

    pub(in crate::member) fn on_gather_reply(&mut self, key: Key, disk: DiskId, reply: Reply) {
        let Some(gather) = self.gathers.get_mut(key) else { return };
        let at = gather
            .calls
            .iter()
            .position(|(_, of, _)| *of == disk)
            .expect("the call is outstanding");
        let (.., position) = gather.calls.remove(at);
        let Run { layer, block: first, blocks, .. } = gather.run;
        let is_intact = |(row, held): (u64, &ShardRow)| {
            let pending = held.pending.iter().filter_map(|pending| pending.state.as_ref());
            pending.chain([&held.committed.state]).all(|state| is_valid(layer, row, state))
        };
        match reply {
            Reply::Shards { watermark, rows }
                if rows.len() == blocks as usize && (first..).zip(&rows).all(is_intact) =>
            {
                gather.newest_watermark = gather.newest_watermark.max(watermark);
                gather.replies.push((position, rows));
            }
            // A member opens a layer only when it has to store something in it.
            Reply::Refused(Refusal::Deleted) => {
                let committed = CopyBlock {
                    version: Version::ZERO,
                    stamp: PgEpoch::ZERO,
                    state: BlockState::Absent,
                };
                gather
                    .replies
                    .push((position, vec![ShardRow { committed, pending: None }; blocks as usize]));
            }
            Reply::Refused(refusal) => gather.failures.push((disk, refusal)),
            _ => gather.failures.push((disk, Refusal::NotFound)),
        }
        self.finish_gather(key);
    }

    /// Ends the outstanding reads that match `is_lost`, because their members may never reply.
    pub(in crate::member) fn abandon_gathers(&mut self, is_lost: impl Fn(PgId, DiskId) -> bool) {
        let calls = self.gathers.iter().flat_map(|(key, gather)| {
            let lost = gather.calls.iter().filter(|(_, disk, _)| is_lost(gather.run.pg, *disk));
            lost.map(move |(call, disk, _)| (key, *call, *disk))
        });
        for (key, call, disk) in calls.collect::<Vec<_>>() {
            self.remote_calls.remove(call);
            self.on_gather_reply(key, disk, Reply::Refused(Refusal::NotMember));
        }
    }

    fn finish_gather(&mut self, key: Key) {
        if self.gathers.get(key).is_some_and(|gather| gather.calls.is_empty()) {
            let gather = self.gathers.remove(key).expect("checked above");
            match gather.goal {
                Goal::Rebuild { run, join_at, attempt }
                    if self.is_current(gather.run.pg, join_at) =>
                {
                    self.on_rows_gathered(gather, run, attempt);
                }
                Goal::Rebuild { .. } => {}
                Goal::Repair => self.on_repair_gathered(&gather),
                Goal::Scrub => self.on_scrub_gathered(gather),
            }
        }
    }
}
