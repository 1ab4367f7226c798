//! Which copies a group goes on from after a recovery of the cluster. The survivor's word on who is in sync may be old;
//! what stores hold is not. EVERY ACKNOWLEDGED WRITE IS, WITH ITS STAMP, ON ALL THAT WERE IN SYNC THEN: a store that was
//! not used as one in sync up to the newest stamp anywhere may lack writes, and one that was has all of them.

use std::cmp::Reverse;

use shoal_types::{DiskId, PgEpoch};

use super::record::{MemberRecord, PgRecord, RECOVERY_JUMP};
use crate::cover::cover;
use crate::mutants::{Mutant, is_enabled};

/// What the store of one member says of the group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicaState {
    /// Nothing yet.
    Unreported,
    /// It lost writes, was made anew, or was just being filled.
    Invalid,
    /// All that was acknowledged up to the epoch `until`; a group that was never written has `PgEpoch::ZERO` in both.
    Valid { until: PgEpoch, newest: PgEpoch },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CompareOutcome {
    Unchanged,
    Changed,
    /// Who may have the data has said nothing yet; nobody else has it.
    Pending,
}

impl PgRecord {
    /// Those in sync that lack something leave. Where all of them do, the best of the others take their place: they had
    /// joined unheard of by the survivor, or nobody has anything newer.
    pub fn compare(&mut self, held: impl Fn(DiskId) -> ReplicaState) -> CompareOutcome {
        let Some(stay) = self.best(&held) else {
            self.block();
            return CompareOutcome::Pending;
        };
        let waits = stay.iter().all(|disk| held(*disk) == ReplicaState::Unreported);
        let before = std::mem::replace(&mut self.in_sync, stay);
        let epoch = self.epoch;
        for member in &mut self.members {
            match (self.in_sync.contains(&member.disk), before.contains(&member.disk)) {
                (true, _) if waits => continue,
                // They were compared: nothing that one of them has is missing in another.
                (true, _) => {
                    *member = MemberRecord { out_at: PgEpoch::ZERO, full: false, ..*member };
                    continue;
                }
                (false, true) => {
                    cover!("older copy leaves after a recovery");
                    member.out_at = member.sure_until(epoch);
                }
                (false, false) => {}
            }
            member.full |= held(member.disk) == ReplicaState::Invalid;
        }
        self.sort_in_sync();
        self.rank_stale(&held);
        let is_same = self.in_sync == before;
        if !is_same {
            self.joining = None;
            self.advance();
        }
        match (waits, is_same) {
            (true, _) => CompareOutcome::Pending,
            (false, true) => CompareOutcome::Unchanged,
            (false, false) => CompareOutcome::Changed,
        }
    }

    /// Of two stale copies people go on from the one with the later `out_at`, which the survivor may have known the
    /// other way round, or not at all. IT IS ONLY EVER LOWERED: then more is copied, never less.
    fn rank_stale(&mut self, held: &impl Fn(DiskId) -> ReplicaState) {
        let is_stale = |member: &&mut MemberRecord| {
            let joins = self.joining.is_some_and(|joining| joining.disk == member.disk);
            // One that is the last anyway, as who is distrusted, must not pull the others down to it.
            let has_rank = !member.full && member.out_at != PgEpoch::ZERO;
            has_rank && !joins && !self.in_sync.contains(&member.disk)
        };
        let heard = |member: &MemberRecord| match held(member.disk) {
            ReplicaState::Valid { until, .. } => Some(until),
            ReplicaState::Unreported | ReplicaState::Invalid => None,
        };
        let stale = self.members.iter_mut().filter(is_stale);
        let mut stale: Vec<_> = stale.filter_map(|member| Some((heard(member)?, member))).collect();
        stale.sort_by_key(|(until, member)| Reverse((*until, member.out_at)));
        for at in 1..stale.len() {
            let is_older = stale[at].0 < stale[at - 1].0;
            let most = PgEpoch(stale[at - 1].1.out_at.0.saturating_sub(u32::from(is_older)));
            stale[at].1.out_at = stale[at].1.out_at.min(most);
        }
    }

    /// An empty or half-filled copy must not be read as if it were whole: marked, it serves nothing (`mark_full`).
    fn block(&mut self) {
        let in_sync = &self.in_sync;
        let mut unmarked =
            self.members.iter_mut().filter(|m| in_sync.contains(&m.disk) && !m.full).peekable();
        if unmarked.peek().is_some() {
            unmarked.for_each(|member| member.full = true);
            self.advance();
        }
    }

    /// `None`: nobody has the data, and nobody is left who may.
    fn best(&self, held: &impl Fn(DiskId) -> ReplicaState) -> Option<Vec<DiskId>> {
        if is_enabled(Mutant::StaleReplicaTrusted) {
            return Some(self.in_sync.clone());
        }
        let whole = |member: &MemberRecord| match held(member.disk) {
            ReplicaState::Valid { until, newest } if self.counts(member, until) => {
                Some((until, newest))
            }
            _ => None,
        };
        let newest = self.members.iter().filter_map(whole).map(|(_, newest)| newest).max();
        let is_complete =
            |m: &&MemberRecord| whole(m).is_some_and(|(until, _)| Some(until) >= newest);
        let complete: Vec<DiskId> =
            self.members.iter().filter(is_complete).map(|m| m.disk).collect();
        let of_survivor = |disk: &DiskId| self.in_sync.contains(disk);
        let counted: Vec<DiskId> = complete.iter().copied().filter(of_survivor).collect();
        if !counted.is_empty() {
            return Some(counted);
        }
        let unheard =
            self.in_sync.iter().copied().filter(|disk| held(*disk) == ReplicaState::Unreported);
        let unheard: Vec<DiskId> = unheard.collect();
        let is_served = self.members.iter().any(|m| of_survivor(&m.disk) && whole(m).is_some());
        match (is_served || unheard.is_empty(), complete.is_empty()) {
            (true, false) => {
                cover!("a copy counts of which the survivor never heard");
                Some(complete)
            }
            (_, _) if !unheard.is_empty() => Some(unheard),
            (_, _) => None,
        }
    }

    /// What was worth nothing when the survivor heard of it last may have been filled since: then it knows a newer epoch.
    fn counts(&self, member: &MemberRecord, until: PgEpoch) -> bool {
        !member.full || until.0 + RECOVERY_JUMP > self.epoch.0
    }
}
