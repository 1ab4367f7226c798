//! Verifies each replica against the other in-sync members after a start (rule 34).
//!
//! A store that was restored together with its machine looks exactly like one that crashed, so only
//! other members can verify that it still has every write that it acknowledged. Until they have,
//! the member serves nothing in the PG. This module also answers the comparisons of other members.

use std::collections::{BTreeMap, BTreeSet};

use shoal_types::{
    DiskId, HeadEpoch, PgEpoch, PgId, PgView, Raise, Refusal, Reply, Request, StoreOp, Version,
    VolumeId, mutant,
};

use super::job::Job;
use super::join::RAISE_ITEMS;
use super::resync::{CallPurpose, RemoteCall};
use super::source::VolumePage;
use super::{Marks, Member, MemberOutput, ReplyTo, ResyncNeeded};
use crate::common::Key;
use crate::cover::cover;

/// The interval at which the caller sends [`MemberEvent::RetryComparisons`](super::MemberEvent).
pub const COMPARISON_RETRY_US: u64 = 250_000;
/// After this many retries, a comparison that has one answer stops waiting for the others. A broken
/// link between two members would otherwise block the PG, although the head reaches both.
const RETRIES_MAX: u32 = 20;

/// What is known about a replica since the store started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Trust {
    /// The replica may lack acknowledged writes, and serves nothing.
    #[default]
    Unverified,
    /// Another member has proven that the replica lacks complete writes. It serves nothing.
    RolledBack,
    /// The replica passed its comparison, and has accepted no write since.
    Compared,
    /// The replica has accepted a write or started a resync in this run.
    Current,
}

/// The comparison of one unverified replica with the other in-sync members of one view.
#[derive(Clone, Debug)]
pub(super) struct Comparison {
    epoch: PgEpoch,
    others: BTreeMap<DiskId, Answer>,
    retries: u32,
    /// Whether the member has asked to leave the in-sync set.
    is_leaving: bool,
}

#[derive(Clone, Debug)]
enum Answer {
    /// No request is outstanding, because none was sent yet or the last one was refused.
    Missing,
    /// A request is outstanding. `marks` holds the earlier pages.
    Awaited { call: Key, marks: BTreeMap<VolumeId, Marks> },
    /// The other member has nothing that this one must have.
    Passed,
}

impl Member {
    /// Returns whether any replica is being compared. The caller must then send
    /// [`MemberEvent::RetryComparisons`](super::MemberEvent) periodically.
    pub fn is_comparing(&self) -> bool {
        !self.comparisons.is_empty()
    }

    /// Returns the disks whose answer a comparison is waiting for.
    pub fn awaited_disks(&self) -> BTreeSet<DiskId> {
        let others = self.comparisons.values().flat_map(|comparison| &comparison.others);
        others.filter(|(_, answer)| !matches!(answer, Answer::Passed)).map(|(d, _)| *d).collect()
    }

    fn trust(&self, pg: PgId) -> Trust {
        match self.config.verify_replicas {
            true => self.pgs.get(&pg).map_or(Trust::Unverified, |state| state.trust),
            false => Trust::Current,
        }
    }

    pub(super) fn is_verified(&self, pg: PgId) -> bool {
        matches!(self.trust(pg), Trust::Compared | Trust::Current)
    }

    /// Lets an unverified replica take part in the PG from `epoch` on. A restored store has
    /// forgotten the epochs with which it would refuse older views.
    pub(super) fn set_verified(&mut self, pg: PgId, epoch: PgEpoch, trust: Trust) {
        if !self.is_verified(pg) {
            self.cancel_comparison(pg);
            self.raise_pg(pg, epoch);
        }
        self.pgs.entry(pg).or_default().trust = trust;
    }

    /// Starts the comparison of an unverified replica under the PG's current view, and discards any
    /// earlier one.
    pub(super) fn start_comparison(&mut self, pg: PgId) {
        if self.is_verified(pg) {
            return;
        }
        self.cancel_comparison(pg);
        let state = self.pgs.get_mut(&pg).expect("the PG has a view");
        let view = state.view.as_ref().expect("the PG has a view");
        if !view.is_in_sync(self.config.disk) {
            // The replica returns by a resync, or because the operator accepts its loss.
            state.trust = Trust::Unverified;
            return;
        }
        let others = view.in_sync.iter().filter(|disk| **disk != self.config.disk);
        let others: BTreeMap<_, _> = others.map(|disk| (*disk, Answer::Missing)).collect();
        let (epoch, is_alone) = (view.epoch, others.is_empty());
        mutant!(ReplicaNotVerified => return self.pass_comparison(pg, epoch));
        self.comparisons.insert(pg, Comparison { epoch, others, retries: 0, is_leaving: false });
        match (is_alone, state.trust) {
            (true, Trust::RolledBack) => self.leave(pg),
            (true, _) => self.pass_comparison(pg, epoch),
            (false, _) => self.request_missing_answers(pg),
        }
    }

    fn cancel_comparison(&mut self, pg: PgId) {
        let Some(comparison) = self.comparisons.remove(&pg) else { return };
        for answer in comparison.others.into_values() {
            if let Answer::Awaited { call, .. } = answer {
                self.remote_calls.remove(call);
            }
        }
    }

    /// Repeats refused requests. A request to leave is repeated only after a new answer, so that a
    /// replica never leaves in favor of a member that has failed meanwhile.
    pub(super) fn retry_comparisons(&mut self) {
        for pg in self.comparisons.keys().copied().collect::<Vec<_>>() {
            let comparison = self.comparisons.get_mut(&pg).expect("listed above");
            comparison.retries += 1;
            if comparison.is_leaving {
                self.start_comparison(pg);
            } else {
                self.request_missing_answers(pg);
                self.finish_comparison(pg);
            }
        }
    }

    fn request_missing_answers(&mut self, pg: PgId) {
        let Some(comparison) = self.comparisons.get(&pg).filter(|c| !c.is_leaving) else { return };
        let missing = comparison.others.iter().filter(|(_, a)| matches!(a, Answer::Missing));
        for disk in missing.map(|(disk, _)| *disk).collect::<Vec<_>>() {
            self.request_page(pg, disk, None, BTreeMap::new());
        }
    }

    fn request_page(
        &mut self,
        pg: PgId,
        disk: DiskId,
        after: Option<VolumeId>,
        marks: BTreeMap<VolumeId, Marks>,
    ) {
        let comparison = self.comparisons.get_mut(&pg).expect("the comparison is running");
        let request = Request::Compare { pg, pg_epoch: comparison.epoch, after };
        let (join_at, purpose) = (PgEpoch::ZERO, CallPurpose::Compare { after });
        let call = RemoteCall { pg, join_at, disk, request: request.clone(), purpose };
        let call = self.remote_calls.insert(call);
        comparison.others.insert(disk, Answer::Awaited { call, marks });
        self.out.push(MemberOutput::RemoteRequest { disk, request_id: call.0, request });
    }

    pub(super) fn on_compare_reply(
        &mut self,
        pg: PgId,
        disk: DiskId,
        after: Option<VolumeId>,
        reply: Reply,
    ) {
        let comparison = self.comparisons.get_mut(&pg).expect("its calls end with a comparison");
        let Some(Answer::Awaited { marks: mut theirs, .. }) =
            comparison.others.insert(disk, Answer::Missing)
        else {
            unreachable!("only an awaited answer has a call")
        };
        let Reply::Compared { is_current, heads, marks, more } = reply else { return };
        let volumes = heads.iter().map(|(volume, _)| *volume);
        let last = volumes.chain(marks.iter().map(|(volume, ..)| *volume)).max();
        theirs.extend(
            marks.into_iter().map(|(v, watermark, newest)| (v, Marks { watermark, newest })),
        );
        self.adopt_head_epochs(heads);
        // Continue only if the cursor advanced. Otherwise paging would never end.
        if more && last > after {
            return self.request_page(pg, disk, last, theirs);
        }
        if self.must_leave(pg, is_current, theirs) {
            return self.leave(pg);
        }
        let comparison = self.comparisons.get_mut(&pg).expect("checked above");
        comparison.others.insert(disk, Answer::Passed);
        self.finish_comparison(pg);
    }

    /// Installs the head epochs that a restored store may have forgotten, or it would accept writes
    /// from a deposed head.
    fn adopt_head_epochs(&mut self, mut volumes: Vec<(VolumeId, HeadEpoch)>) {
        volumes.retain(|(v, epoch)| *epoch > self.head_epoch(*v) && self.has_layer_of(*v));
        if volumes.is_empty() {
            return;
        }
        volumes.iter().for_each(|(volume, epoch)| self.raise_head(*volume, *epoch));
        for part in (Raise { volumes, ..Raise::default() }).split(RAISE_ITEMS) {
            self.submit(Job::Background, StoreOp::Raise(part));
        }
    }

    /// Decides whether this replica must be resynced, given the marks of another in-sync member.
    fn must_leave(
        &mut self,
        pg: PgId,
        is_current: bool,
        mut theirs: BTreeMap<VolumeId, Marks>,
    ) -> bool {
        let latest = |marks: Option<&Marks>| marks.map_or(Version::ZERO, Marks::latest);
        let own = |volume: &VolumeId| latest(self.marks.get(&(pg, *volume)));
        let (lacks_complete, is_older) = {
            // A restored store may hold a volume that the other one has purged and forgotten.
            let is_purged = self.is_deleted();
            let is_deleted = |volume| is_purged(volume) || self.chain_epochs.is_deleted(volume);
            theirs.retain(|volume, _| !is_deleted(*volume));
            mutant!(VersionsNotCompared => theirs.clear());
            let is_newer = |v: &VolumeId| !is_deleted(*v) && own(v) > latest(theirs.get(v));
            let lacks_any = theirs.iter().any(|(volume, marks)| own(volume) < marks.latest());
            (
                theirs.iter().any(|(volume, marks)| own(volume) < marks.watermark),
                lacks_any && !self.layers.values().any(is_newer),
            )
        };
        let state = self.pgs.get_mut(&pg).expect("the PG has a view");
        if lacks_complete {
            cover!("rolled-back replica found at its start");
            state.trust = Trust::RolledBack;
        }
        // Equal marks prove nothing while a head is writing: a write may be missing below the
        // newest version, or may have been acknowledged here and still be on its way to the other.
        mutant!(CurrentReplicaIgnored => let is_current = false);
        // One of the last k shards cannot leave, so only a proven loss keeps it from serving.
        let is_spare =
            |view: &PgView| view.count_in_sync(|disk| disk != self.config.disk) >= view.needed();
        let may_leave = state.view.as_ref().is_some_and(is_spare);
        state.trust == Trust::RolledBack
            || (may_leave && (is_current || is_older || state.history.is_partial()))
    }

    fn leave(&mut self, pg: PgId) {
        let has_lost_writes = self.trust(pg) == Trust::RolledBack;
        let comparison = self.comparisons.get_mut(&pg).expect("the comparison is running");
        if !std::mem::replace(&mut comparison.is_leaving, true) {
            let epoch = comparison.epoch;
            self.out.push(MemberOutput::ResyncNeeded(ResyncNeeded { pg, epoch, has_lost_writes }));
        }
    }

    fn finish_comparison(&mut self, pg: PgId) {
        let Comparison { epoch, others, retries, is_leaving } = &self.comparisons[&pg];
        let passed = others.values().filter(|answer| matches!(answer, Answer::Passed)).count();
        let has_enough = passed == others.len() || (passed > 0 && *retries >= RETRIES_MAX);
        if has_enough && !is_leaving {
            cover!("replica passes its comparison");
            self.pass_comparison(pg, *epoch);
        }
    }

    fn pass_comparison(&mut self, pg: PgId, epoch: PgEpoch) {
        self.set_verified(pg, epoch, Trust::Compared);
        self.record_resync_end(pg, epoch);
    }

    /// Answers another member's comparison. An unverified replica answers too, because all members
    /// may have started at once.
    pub(super) fn on_compare(
        &mut self,
        to: ReplyTo,
        pg: PgId,
        pg_epoch: PgEpoch,
        after: Option<VolumeId>,
    ) {
        if let Err(refusal) = self.check_compare(pg, pg_epoch) {
            return self.refuse(to, refusal);
        }
        let is_current = self.trust(pg) == Trust::Current;
        let VolumePage { heads, marks, more, .. } = self.volume_page(pg, after, false);
        self.reply(to, Reply::Compared { is_current, heads, marks, more });
        // The sender has this view now, so it no longer refuses for lack of it.
        self.request_missing_answers(pg);
    }

    fn check_compare(&self, pg: PgId, pg_epoch: PgEpoch) -> Result<(), Refusal> {
        if self.fenced {
            return Err(Refusal::Fenced);
        }
        let view = self.pgs.get(&pg).and_then(|state| state.view.as_ref());
        let view_epoch = view.map_or(PgEpoch::ZERO, |view| view.epoch);
        let seen = view_epoch.max(self.pg_epoch(pg));
        if seen > pg_epoch {
            return Err(Refusal::StalePg { seen });
        }
        // A store that has not caught up with the cluster may still hold deleted volumes.
        let is_outdated = view_epoch < pg_epoch && !self.is_verified(pg);
        if is_outdated || self.unfit_pgs.contains(&pg) { Err(Refusal::Unfit) } else { Ok(()) }
    }
}
