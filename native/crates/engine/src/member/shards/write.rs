//! Stages the shards that heads send, and commits them when the watermark passes (rules E3 to E5).

use shoal_types::erasure::{AREA_BLOCKS, MESSAGE_ROWS_MAX, ShardWrite};
use shoal_types::store_op::Assignment;
use shoal_types::{
    HeadEpoch, LayerId, PgEpoch, PgId, Raise, Refusal, Reply, Request, Role, StoreError, StoreOp,
    StoreReply, Version, VolumeId, mutant,
};

use super::pending::{Pending, PgShards, Rows, Stage};
use crate::cover::cover;
use crate::member::job::{Job, refusal_of};
use crate::member::verify::Trust;
use crate::member::write::is_valid_body;
use crate::member::{JoinPhase, Member, ReplyTo};

/// The continuation of a store operation that changes or loads pending shards.
#[derive(Clone, Debug)]
pub(in crate::member) enum ShardJob {
    /// Stages the writes `ids`. `to` is `None` if a resync has copied them.
    Stage {
        to: Option<ReplyTo>,
        volume: VolumeId,
        ids: Vec<u64>,
        version: Version,
        stamp: PgEpoch,
    },
    Commit {
        volume: VolumeId,
        id: u64,
    },
    /// Lists the areas after a start.
    List,
    /// Reads one entry of an area after a start.
    Load {
        volume: VolumeId,
        layer: LayerId,
        address: u64,
    },
}

impl Member {
    pub(super) fn pg_shards(&mut self, pg: PgId) -> &mut PgShards {
        self.shards.get_mut(&pg).expect("the PG is erasure-coded")
    }

    pub(in crate::member) fn on_write_shard(&mut self, to: ReplyTo, write: ShardWrite) {
        if let Err(refusal) = self.check_shard_write(&write) {
            cover!("stale or invalid write refused");
            return self.refuse(to, refusal);
        }
        let ShardWrite { volume, pg, version, pg_epoch: stamp, .. } = write;
        match (write.role, self.resyncs.get_mut(&pg)) {
            (Role::InSync, _) => self.record_in_sync(pg, stamp),
            (Role::Joining { join_at }, Some(resync)) if resync.join_at == join_at => {
                if !resync.accepts_live {
                    let parked = resync.park(to, Request::WriteShard(write));
                    return parked.unwrap_or_else(|to| self.refuse(to, Refusal::NoResync));
                }
            }
            (Role::Joining { .. }, _) => return self.refuse(to, Refusal::NoResync),
        }
        self.chain_epochs.raise(volume, write.chain_epoch);
        self.raise_head(volume, write.head_epoch);
        self.raise_pg(pg, stamp);
        self.pgs.entry(pg).or_default().trust = Trust::Current;
        self.advance_watermark(pg, volume, write.watermark);
        if version <= self.shard_watermark(pg, volume) {
            let raise = Raise {
                volumes: vec![(volume, write.head_epoch)],
                pgs: vec![(pg, stamp)],
                ..Raise::default()
            };
            let reply = Reply::Written { version, pg_epoch: stamp, free_blocks: self.free_blocks };
            self.submit(Job::Reply { to, reply }, StoreOp::Raise(raise));
            return;
        }
        self.stage_write(to, write);
    }

    fn check_shard_write(&self, write: &ShardWrite) -> Result<(), Refusal> {
        self.check_fit(write.pg)?;
        self.shards.get(&write.pg).ok_or(Refusal::Unfit)?;
        self.check_head(write.volume, write.head_epoch)?;
        self.check_pg(write.pg, write.pg_epoch)?;
        if self.layers.get(&write.layer) != Some(&write.volume) {
            return Err(Refusal::Deleted);
        }
        let fits = |body| {
            write.rows == shoal_types::Body::blocks(body)
                && is_valid_body(write.layer, write.row, body)
        };
        let is_valid = (1..=MESSAGE_ROWS_MAX).contains(&write.rows)
            && write.row < AREA_BLOCKS - u64::from(MESSAGE_ROWS_MAX)
            && write.body.as_ref().is_none_or(fits);
        if is_valid { Ok(()) } else { Err(Refusal::BadBlock) }
    }

    /// Stages a write above the watermark. A write that the member already has only gets the new stamp:
    /// its own shard may differ from the committed one although the sender no longer knows that.
    fn stage_write(&mut self, to: ReplyTo, write: ShardWrite) {
        let ShardWrite { volume, pg, version, pg_epoch: stamp, head_epoch, .. } = write;
        let rows = Rows::new(write.layer, write.row, write.rows);
        let others = || {
            self.shards[&pg]
                .of(volume)
                .iter()
                .filter(|one| one.stage != Stage::Committing && one.rows.overlaps(&rows))
        };
        let is_late = others().any(|one| one.version > version);
        mutant!(VoidWithoutTrace => let is_late = false);
        if is_late || others().any(|one| one.version == version && one.stage == Stage::Staging) {
            return self.refuse(to, Refusal::NotFound);
        }
        let mut own: Vec<Pending> =
            others().filter(|one| one.version == version).cloned().collect();
        let is_restamp = own.iter().map(|one| one.rows.len()).sum::<u32>() >= rows.len();
        if is_restamp {
            own.iter_mut().for_each(|one| (one.stage, one.stamp) = (Stage::Staging, stamp));
        } else if write.body.is_some()
            && self.refused.get(&(pg, volume)).is_some_and(|all| all.contains(version, stamp))
        {
            return self.refuse_no_space(to, volume, pg, version, stamp);
        } else {
            own = vec![Pending {
                id: 0,
                stage: Stage::Staging,
                rows,
                version,
                stamp,
                body: write.body,
            }];
        }
        self.stage(Some(to), (pg, volume, head_epoch), own, is_restamp);
    }

    /// Submits parts of one write, which replace the pending writes of their rows. `is_held` means that
    /// the store has them already.
    pub(super) fn stage(
        &mut self,
        to: Option<ReplyTo>,
        (pg, volume, head_epoch): (PgId, VolumeId, HeadEpoch),
        parts: Vec<Pending>,
        is_held: bool,
    ) -> crate::common::Key {
        let Pending { rows: Rows { layer, .. }, version, stamp, .. } = parts[0];
        let needs_room = |part: &Pending| {
            use shoal_types::Body::{Clear, Pass};
            !matches!(part.body, None | Some(Clear { .. } | Pass { .. }))
        };
        let is_reserved = is_held || !parts.iter().any(needs_room);
        let (watermark, shards) = (self.durable_watermark(pg, volume), self.pg_shards(pg));
        let removals = replaced_runs(shards.of(volume), &parts);
        let writes = parts.iter().map(Pending::stored).collect();
        let ids = parts.into_iter().map(|part| shards.add(volume, part)).collect();
        let marks = self.marks.entry((pg, volume)).or_default();
        marks.newest = marks.newest.max(version);
        let op = Assignment {
            volume,
            pg,
            layer,
            head_epoch,
            version,
            stamp,
            watermark,
            removals,
            writes,
            is_reserved,
        };
        let job = ShardJob::Stage { to, volume, ids, version, stamp };
        self.submit(Job::Shards { pg, job }, StoreOp::Assign(Box::new(op)))
    }

    /// Returns the watermark that decides which writes are committed. A joiner has a separate one for
    /// each resync, which begins without pending writes (rule E10).
    pub(in crate::member) fn shard_watermark(&self, pg: PgId, volume: VolumeId) -> Version {
        match self.resyncs.get(&pg).filter(|resync| resync.phase != JoinPhase::Opening) {
            Some(resync) => resync.rebuild().watermark(volume),
            None => self.marks.get(&(pg, volume)).map_or(Version::ZERO, |marks| marks.watermark),
        }
    }

    /// Returns the watermark to store. It does not advance until a resync is clean (rule 21).
    fn durable_watermark(&self, pg: PgId, volume: VolumeId) -> Option<Version> {
        let watermark = self.marks.get(&(pg, volume))?.watermark;
        (watermark != Version::ZERO).then_some(watermark)
    }

    /// Raises the watermark in memory, and commits the writes that it passes. The caller's next store
    /// operation makes it durable, unless a commit does.
    pub(in crate::member) fn advance_watermark(
        &mut self,
        pg: PgId,
        volume: VolumeId,
        watermark: Version,
    ) {
        let resync = self.resyncs.get_mut(&pg).filter(|resync| resync.phase != JoinPhase::Opening);
        let is_durable = resync.as_ref().is_none_or(|resync| resync.clean);
        if let Some(resync) = resync {
            resync.rebuild_mut().raise_watermark(volume, watermark);
        }
        if is_durable && watermark != Version::ZERO {
            let marks = self.marks.entry((pg, volume)).or_default();
            marks.watermark = marks.watermark.max(watermark);
        }
        let (watermark, mut due) = (self.shard_watermark(pg, volume), Vec::new());
        for write in self.pg_shards(pg).of_mut(volume) {
            let is_passed = write.version <= watermark;
            mutant!(CommittedAtOnce => let is_passed = is_passed || write.stage == Stage::Staged);
            // A commit that waited for the staging would remove the next write of its rows.
            let is_due = write.stage != Stage::Committing;
            mutant!(CommitAfterNextWrite => let is_due = write.stage == Stage::Staged);
            if is_passed && is_due {
                write.stage = Stage::Committing;
                due.push(write.clone());
            }
        }
        due.into_iter().for_each(|write| self.commit(pg, volume, write));
    }

    fn commit(&mut self, pg: PgId, volume: VolumeId, write: Pending) {
        let removals = vec![write.rows.in_area(write.area())];
        let Pending { id, rows, version, stamp, body, .. } = write;
        let (layer, has_content) = (rows.layer, body.is_some());
        let op = Assignment {
            volume,
            pg,
            layer,
            head_epoch: version.head_epoch,
            version,
            stamp,
            watermark: self.durable_watermark(pg, volume),
            removals,
            writes: body.map(|body| (rows.range.start, body)).into_iter().collect(),
            is_reserved: true,
        };
        let key = self.submit(
            Job::Shards { pg, job: ShardJob::Commit { volume, id } },
            StoreOp::Assign(Box::new(op)),
        );
        let is_live = has_content;
        mutant!(VoidCountsAsLive => let is_live = true);
        let resync = self.resyncs.get_mut(&pg).filter(|resync| resync.phase != JoinPhase::Opening);
        if let Some(resync) = resync.filter(|_| is_live) {
            resync.mark_written_live(layer, rows.range.start, rows.len());
            resync.live_open.insert(key);
        }
    }

    pub(in crate::member) fn on_shard_job(
        &mut self,
        pg: PgId,
        job: ShardJob,
        result: Result<StoreReply, StoreError>,
    ) {
        match (job, result) {
            (ShardJob::Stage { to, volume, ids, version, stamp }, Ok(_)) => {
                ids.into_iter().for_each(|id| self.pg_shards(pg).finish_staging(volume, id));
                let free_blocks = self.free_blocks;
                to.into_iter().for_each(|to| {
                    self.reply(to, Reply::Written { version, pg_epoch: stamp, free_blocks })
                });
                mutant!(CommitAfterNextWrite => self.advance_watermark(pg, volume, Version::ZERO));
                mutant!(CommittedAtOnce => self.advance_watermark(pg, volume, Version::ZERO));
            }
            (ShardJob::Stage { to, volume, ids, version, stamp }, Err(error)) => {
                self.pg_shards(pg).remove(volume, |write| ids.contains(&write.id));
                self.fail_live_write(pg, error);
                match to {
                    Some(to) if error == StoreError::NoSpace => {
                        self.remember_refusal(volume, pg, version, stamp);
                        self.refuse_no_space(to, volume, pg, version, stamp);
                    }
                    _ => to.into_iter().for_each(|to| self.refuse(to, refusal_of(error))),
                }
            }
            // A commit fails only with its layer or with the whole store.
            (ShardJob::Commit { volume, id }, _) => {
                self.pg_shards(pg).remove(volume, |write| write.id == id)
            }
            (ShardJob::List, result) => self.on_areas_listed(pg, result),
            (ShardJob::Load { volume, layer, address }, result) => {
                self.on_entry_loaded(pg, (volume, layer, address), result)
            }
        }
    }
}

/// Returns the stored runs of the writes that `parts` replace, except where they are overwritten.
fn replaced_runs(writes: &[Pending], parts: &[Pending]) -> Vec<(u64, u32)> {
    let is_replaced = |old: &&Pending| {
        old.stage != Stage::Committing && parts.iter().any(|part| part.rows.overlaps(&old.rows))
    };
    let mut addresses = Vec::new();
    for old in writes.iter().filter(is_replaced) {
        let is_overwritten = |row: &u64| {
            parts.iter().any(|part| part.area() == old.area() && part.rows.range.contains(row))
        };
        addresses.extend(
            old.rows
                .range
                .clone()
                .filter(|row| !is_overwritten(row))
                .map(|row| old.area().address(row)),
        );
    }
    addresses.sort_unstable();
    addresses.dedup();
    let runs = addresses
        .chunk_by(|one, next| one + 1 == *next)
        .flat_map(|run| run.chunks(MESSAGE_ROWS_MAX as usize));
    runs.map(|run| (run[0], run.len() as u32)).collect()
}
