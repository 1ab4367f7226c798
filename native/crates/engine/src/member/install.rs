//! The member's handlers for a head's control requests: collect rounds (rule 12), confirmations
//! (rule 29) and the watermarks of idle PGs (rule 10).

use shoal_types::message::EntryInfo;
use shoal_types::{
    HeadEpoch, LayerId, PgEpoch, PgId, Raise, Refusal, Reply, Role, StoreOp, Version, VolumeId,
};

use super::job::Job;
use super::{JoinPhase, Marks, Member, ReplyTo};

/// The number of entries in one page of a collect reply.
const PAGE_ENTRIES: u32 = 1024;

/// The fields of an `Install` request.
#[derive(Clone, Debug)]
pub(super) struct Round {
    pub(super) volume: VolumeId,
    pub(super) pg: PgId,
    pub(super) head_epoch: HeadEpoch,
    pub(super) pg_epoch: PgEpoch,
    pub(super) role: Role,
    pub(super) after: Option<(LayerId, u64)>,
}

impl Member {
    pub(super) fn on_install(&mut self, to: ReplyTo, round: Round) {
        let checked = self
            .check_fit(round.pg)
            .and_then(|()| self.check_head(round.volume, round.head_epoch))
            .and_then(|()| self.check_pg(round.pg, round.pg_epoch))
            .and_then(|()| self.check_volume(round.volume));
        if let Err(refusal) = checked {
            return self.refuse(to, refusal);
        }
        if round.role == Role::InSync {
            self.record_in_sync(round.pg, round.pg_epoch);
        }
        self.raise_head(round.volume, round.head_epoch);
        self.raise_pg(round.pg, round.pg_epoch);
        let raise = Raise {
            volumes: vec![(round.volume, round.head_epoch)],
            pgs: vec![(round.pg, round.pg_epoch)],
            ..Raise::default()
        };
        self.submit(Job::Install { to, round }, StoreOp::Raise(raise));
    }

    /// Lists the unsettled entries, now that the epochs are durable.
    ///
    /// The order is essential. Every write that was admitted before the epochs is durable by now
    /// and appears in the list, so an older head cannot complete a write that the list omits.
    pub(super) fn on_installed(&mut self, to: ReplyTo, round: Round) {
        let Round { volume, pg, head_epoch, role, after, .. } = round;
        if let Role::Joining { join_at } = role
            && self.resyncs.get(&pg).is_none_or(|s| s.join_at != join_at)
        {
            return match self.check_not_joined(&round, join_at) {
                Ok(()) => self.reply(to, nothing_unsettled()),
                Err(refusal) => self.refuse(to, refusal),
            };
        }
        if self.shards.contains_key(&pg) {
            return self.list_pending(to, &round);
        }
        let op = StoreOp::Unsettled { volume, pg, after, limit: PAGE_ENTRIES };
        self.submit(Job::List { to, volume, pg, head_epoch }, op);
    }

    /// Lists the pending writes of an erasure-coded PG (rule E7). A joiner has none until it has
    /// discarded those from before its resync.
    fn list_pending(&mut self, to: ReplyTo, round: &Round) {
        let Round { volume, pg, head_epoch, role, after, .. } = *round;
        if let Err(refusal) = self.check_head(volume, head_epoch) {
            return self.refuse(to, refusal);
        }
        if role != Role::InSync && self.resyncs[&pg].phase == JoinPhase::Opening {
            return self.reply(to, nothing_unsettled());
        }
        let mut entries = self.shards[&pg].entries(volume);
        entries.retain(|entry| Some((entry.layer, entry.block)) > after);
        let more = entries.len() > PAGE_ENTRIES as usize;
        entries.truncate(PAGE_ENTRIES as usize);
        let newest = self.marks.get(&(pg, volume)).map_or(Version::ZERO, Marks::latest);
        let watermark = self.shard_watermark(pg, volume);
        self.reply(to, Reply::Installed { entries, watermark, newest, more });
    }

    /// Checks that the resync `join_at` has not run yet, in which case the joiner has nothing to
    /// list.
    ///
    /// After the resync, this member may hold live writes that no other member accepted, and may
    /// already be in sync under an epoch that the head has not seen. The round must not finish
    /// without those writes.
    fn check_not_joined(&self, round: &Round, join_at: PgEpoch) -> Result<(), Refusal> {
        let Some(state) = self.pgs.get(&round.pg) else { return Ok(()) };
        let view_epoch = state.view.as_ref().map_or(PgEpoch::ZERO, |view| view.epoch);
        if view_epoch > round.pg_epoch {
            return Err(Refusal::StalePg { seen: view_epoch });
        }
        let may_have_run = view_epoch >= join_at || state.seen_at_start >= join_at;
        if may_have_run { Err(Refusal::NoResync) } else { Ok(()) }
    }

    pub(super) fn on_unsettled_listed(
        &mut self,
        to: ReplyTo,
        (volume, pg, head_epoch): (VolumeId, PgId, HeadEpoch),
        entries: Vec<EntryInfo>,
        more: bool,
    ) {
        if let Err(refusal) = self.check_head(volume, head_epoch) {
            return self.refuse(to, refusal);
        }
        let Marks { watermark, newest } =
            self.marks.get(&(pg, volume)).copied().unwrap_or_default();
        let newest = newest.max(watermark);
        self.reply(to, Reply::Installed { entries, watermark, newest, more });
    }

    pub(super) fn on_confirm(
        &mut self,
        to: ReplyTo,
        volume: VolumeId,
        head_epoch: HeadEpoch,
        pgs: &[(PgId, PgEpoch)],
    ) {
        let mut newer = Vec::new();
        for (pg, pg_epoch) in pgs {
            let checked = self
                .check_fit(*pg)
                .and_then(|()| self.check_head(volume, head_epoch))
                .and_then(|()| self.check_pg(*pg, *pg_epoch));
            if let Err(refusal) = checked {
                return self.refuse(to, refusal);
            }
            if *pg_epoch > self.pg_epoch(*pg) {
                newer.push((*pg, *pg_epoch));
            }
        }
        if newer.is_empty() {
            return self.reply(to, Reply::Confirmed);
        }
        newer.iter().for_each(|(pg, pg_epoch)| self.raise_pg(*pg, *pg_epoch));
        let raise = Raise { pgs: newer, ..Raise::default() };
        self.submit(Job::Reply { to, reply: Reply::Confirmed }, StoreOp::Raise(raise));
    }

    /// Raises the watermarks of PGs in which this member is in sync. Outdated entries are skipped
    /// rather than refused, because the others in the message are still valid.
    pub(super) fn on_settle(
        &mut self,
        to: ReplyTo,
        volume: VolumeId,
        head_epoch: HeadEpoch,
        pgs: Vec<(PgId, PgEpoch, Version)>,
    ) {
        let checked = self.check_head(volume, head_epoch).and_then(|()| self.check_volume(volume));
        if let Err(refusal) = checked {
            return self.refuse(to, refusal);
        }
        if self.fenced {
            return self.refuse(to, Refusal::Fenced);
        }
        // The volume may have been deleted. Nothing would remove a watermark without a head epoch.
        if !self.heads.contains_key(&volume) {
            return self.reply(to, Reply::Settled);
        }
        let mut watermarks = Vec::new();
        for (pg, pg_epoch, watermark) in pgs {
            let current = self.check_fit(pg).and_then(|()| self.check_pg(pg, pg_epoch)).is_ok();
            if !current || self.resyncs.contains_key(&pg) {
                continue;
            }
            let marks = self.marks.entry((pg, volume)).or_default();
            if watermark > marks.watermark {
                marks.watermark = watermark;
                watermarks.push((volume, pg, watermark));
            }
            if self.shards.contains_key(&pg) {
                self.advance_watermark(pg, volume, watermark);
            }
        }
        if watermarks.is_empty() {
            return self.reply(to, Reply::Settled);
        }
        let raise = Raise { watermarks, ..Raise::default() };
        self.submit(Job::Reply { to, reply: Reply::Settled }, StoreOp::Raise(raise));
    }
}

fn nothing_unsettled() -> Reply {
    let (watermark, newest) = (Version::ZERO, Version::ZERO);
    Reply::Installed { entries: Vec::new(), watermark, newest, more: false }
}
