//! The first half of a takeover: the collect round (rules 12, 13).
//!
//! A round belongs to one pair of head epoch and PG epoch. The head installs both on every target
//! of the PG and gathers their unsettled entries, which it then passes to `roll_forward`.

use std::collections::BTreeMap;

use shoal_types::message::EntryInfo;
use shoal_types::{DiskId, LayerId, Reply, Request, Role, Version, mutant};

use super::Head;
use super::api::ReportReason;

use super::links::{Purpose, RefusalAction};
use super::pg::{PgPhase, PgRef};
use super::sub_request::{Confirmation, Fetch, Owner, Stage, Work};
use crate::common::Key;
use crate::cover::cover;
use crate::insync::RECOVERY_JUMP;

/// The in-sync members that listed a block as unsettled, each with its entry. The list is empty if
/// only the joiner listed the block (rule 14).
pub(super) type Holders = Vec<(DiskId, EntryInfo)>;

/// The state of one collect round.
#[derive(Clone, Debug)]
pub(super) struct Collect {
    targets: Vec<Target>,
    items: BTreeMap<(LayerId, u64), Holders>,
}

/// The progress of a collect round at one member.
#[derive(Clone, Debug)]
struct Target {
    disk: DiskId,
    role: Role,
    request: Option<Key>,
    /// The paging cursor: the last entry received.
    after: Option<(LayerId, u64)>,
    /// The time at which to resend the request after a transient refusal.
    retry_at_us: u64,
    /// The member's newest version and watermark, once all pages have arrived.
    done: Option<(Version, Version)>,
}

impl Collect {
    /// Implements the mutant `H2RepliesOutliveEpoch`: reuses the results of an earlier round.
    fn reuse_replies(&mut self, previous: Option<Box<Self>>) {
        let Some(old) = previous else { return };
        self.items = old.items;
        let done = |d: DiskId| old.targets.iter().find(|t| t.disk == d).and_then(|t| t.done);
        self.targets.iter_mut().for_each(|target| target.done = done(target.disk));
        self.targets[0].done = None;
    }
}

impl Head {
    /// Starts a collect round under the PG's current view.
    ///
    /// The results of any earlier round or roll-forward of this takeover are discarded entirely
    /// (H2). Every target refuses their outstanding requests once it has installed the new epoch.
    pub(super) fn start_collect(&mut self, pg_ref: PgRef) {
        let previous = self.discard_round(pg_ref);
        self.extents.invalidate(pg_ref);
        let pg = &mut self.pgs[pg_ref];
        pg.seqs.clear();
        pg.uncommitted.clear();
        if pg.view.as_ref().is_some_and(|view| pg.redundancy < view.needed()) {
            // The PG is being salvaged. No write can be judged until it has k shards again (rule E14).
            return;
        }
        let target = |disk: &DiskId| Target {
            disk: *disk,
            role: pg.role(*disk),
            request: None,
            after: None,
            retry_at_us: u64::MAX,
            done: None,
        };
        let targets = pg.targets.iter().map(target).collect();
        let mut collect = Collect { targets, items: BTreeMap::new() };
        mutant!(H3JoinerLeftOut => collect.targets.retain(|target| target.role == Role::InSync));
        mutant!(H2RepliesOutliveEpoch => collect.reuse_replies(previous));
        pg.phase = PgPhase::Collecting(Box::new(collect));
        for disk in self.pgs[pg_ref].targets.clone() {
            self.open_layer(disk, self.layers.written());
            if self.collect_target(pg_ref, disk).is_some_and(|target| target.done.is_none()) {
                self.send_install(pg_ref, disk);
            }
        }
    }

    /// Repeats the collect round in an active PG, because an in-sync member has not installed this
    /// head's epoch (rule 12). Returns whether a round was started.
    ///
    /// The member was either promoted from a stale replica after the takeover (`volume recover`) or
    /// lost writes. The round installs the epoch or detects the loss, and reads wait for it. No
    /// round starts while a write is in flight: the write also installs the epoch, and a loss is
    /// left to the next scrub.
    pub(super) fn recollect(&mut self, pg_ref: PgRef) -> bool {
        let reads = |key: &Key| {
            let work = self.sub_requests.get(*key).map(|sub| &sub.work);
            matches!(
                work,
                Some(
                    Work::Read
                        | Work::Allocation
                        | Work::List(_)
                        | Work::Merge(_)
                        | Work::Sweep { .. }
                )
            )
        };
        let waiting = self.pgs[pg_ref].active.clone();
        if !self.pgs[pg_ref].is_active() || !waiting.iter().all(reads) {
            return false;
        }
        for key in waiting {
            self.leave_active(key);
            let sub = self.sub_requests.get_mut(key).expect("sub-request exists");
            (sub.fetch, sub.confirm) = (Fetch::default(), Confirmation::None);
            sub.stage = Stage::Parked;
            self.pgs[pg_ref].parked.push(key);
        }
        self.start_collect(pg_ref);
        true
    }

    /// Cancels the PG's collect round or roll-forward. Returns the round, if one was in progress.
    fn discard_round(&mut self, pg_ref: PgRef) -> Option<Box<Collect>> {
        let phase = std::mem::replace(&mut self.pgs[pg_ref].phase, PgPhase::Waiting);
        let dropped = match phase {
            PgPhase::Collecting(collect) => Some(collect),
            _ => None,
        };
        if dropped.is_some() {
            cover!("collect round discarded by a new view");
        }
        for target in dropped.iter().flat_map(|collect| &collect.targets) {
            target.request.map(|key| self.forget_sent(key));
        }
        for key in self.pgs[pg_ref].active.clone() {
            let sub = self.sub_requests.get(key).expect("sub-request exists");
            assert!(
                sub.owner == Owner::RollForward,
                "a client request is active during a takeover"
            );
            self.leave_active(key);
            self.sub_requests.remove(key);
        }
        dropped
    }

    pub(super) fn install_request(
        &self,
        pg_ref: PgRef,
        disk: DiskId,
        after: Option<(LayerId, u64)>,
    ) -> Request {
        let pg = &self.pgs[pg_ref];
        Request::Install {
            volume: self.config.volume,
            pg: pg.id,
            head_epoch: self.head_epoch,
            pg_epoch: pg.epoch(),
            role: pg.role(disk),
            after,
        }
    }

    fn send_install(&mut self, pg_ref: PgRef, disk: DiskId) {
        let Some(target) = self.collect_target(pg_ref, disk) else { return };
        target.retry_at_us = u64::MAX;
        let after = target.after;
        let request = self.install_request(pg_ref, disk, after);
        let key = self.send(disk, Purpose::Install { pg: pg_ref, after }, request);
        self.collect_target(pg_ref, disk).expect("checked above").request = Some(key);
    }

    fn collect_target(&mut self, pg_ref: PgRef, disk: DiskId) -> Option<&mut Target> {
        match &mut self.pgs[pg_ref].phase {
            PgPhase::Collecting(collect) => collect.targets.iter_mut().find(|t| t.disk == disk),
            _ => None,
        }
    }

    pub(super) fn on_install_reply(&mut self, pg_ref: PgRef, disk: DiskId, reply: Reply) {
        let retry_at_us = self.now_us + self.config.timing.retry_us;
        let Some(target) = self.collect_target(pg_ref, disk) else { return };
        target.request = None;
        match reply {
            Reply::Installed { entries, watermark, newest, more } => {
                self.on_install_page(pg_ref, disk, entries, (newest, watermark), more);
            }
            Reply::Refused(refusal) => {
                if self.handle_refusal(pg_ref, disk, &refusal, self.layers.written())
                    == RefusalAction::Retry
                {
                    let target =
                        self.collect_target(pg_ref, disk).expect("the round is in progress");
                    target.retry_at_us = retry_at_us;
                }
            }
            _ => target.retry_at_us = retry_at_us,
        }
    }

    fn on_install_page(
        &mut self,
        pg_ref: PgRef,
        disk: DiskId,
        entries: Vec<EntryInfo>,
        versions: (Version, Version),
        more: bool,
    ) {
        let PgPhase::Collecting(collect) = &mut self.pgs[pg_ref].phase else { return };
        let target = collect
            .targets
            .iter_mut()
            .find(|t| t.disk == disk)
            .expect("the disk is a target of the round");
        let is_erasure_coded = self.config.layout.is_some();
        let last = entries.last().map(|e| (e.layer, e.block));
        for entry in entries {
            let holders = collect.items.entry((entry.layer, entry.block)).or_default();
            // A joiner's entries only select blocks. Values come from in-sync members (rule 14).
            if target.role == Role::InSync || is_erasure_coded {
                holders.push((disk, entry));
            }
        }
        // Request the next page only if the cursor advanced. Otherwise the round would never end.
        if more && last.is_some() && last > target.after {
            target.after = last;
            return self.send_install(pg_ref, disk);
        }
        target.done = Some(versions);
        if collect.targets.iter().all(|t| t.done.is_some()) {
            self.finish_collect(pg_ref);
        }
    }

    fn finish_collect(&mut self, pg_ref: PgRef) {
        let stale = self.find_rolled_back_member(pg_ref);
        mutant!(StaleReplicaTrusted => let stale = stale.filter(|m| !self.predates_recovery(m.1)));
        if let Some((disk, settled)) = stale {
            // None of this member's replies can be trusted, so the PG waits for its eviction.
            let retry_at_us = self.now_us + self.config.timing.report_after_us;
            let target = self.collect_target(pg_ref, disk).expect("the disk replied in this round");
            target.done = None;
            target.after = None;
            target.retry_at_us = retry_at_us;
            let pg = self.pgs[pg_ref].id;
            return self.report(
                disk,
                match self.predates_recovery(settled) {
                    true => {
                        cover!("stale replica found by a takeover");
                        ReportReason::Behind { pg }
                    }
                    false => ReportReason::LostWrites,
                },
            );
        }
        let phase = std::mem::replace(&mut self.pgs[pg_ref].phase, PgPhase::Waiting);
        let PgPhase::Collecting(collect) = phase else {
            unreachable!("only a round in progress can finish")
        };
        if self.config.layout.is_some() {
            let watermark = collect.targets.iter().filter_map(|target| Some(target.done?.1)).max();
            return self.resolve_pending(pg_ref, collect.items, watermark.unwrap_or_default());
        }
        let in_sync = collect.targets.iter().filter(|t| t.role == Role::InSync);
        let watermarks = in_sync.filter_map(|t| Some((t.disk, t.done?.1))).collect();
        self.start_roll_forward(pg_ref, collect.items, watermarks);
    }

    /// Returns whether the cluster was recovered after `version` was written.
    ///
    /// The lost voters may have granted head epochs that the surviving voter never saw, so the gap
    /// can be smaller than the full `RECOVERY_JUMP`.
    fn predates_recovery(&self, version: Version) -> bool {
        self.head_epoch.0 - version.head_epoch.0 >= RECOVERY_JUMP / 2
    }

    /// Finds an in-sync member that lost writes, and returns it with the highest watermark.
    ///
    /// An in-sync member has stored every write up to any other member's watermark. If its newest
    /// version is older, it lost writes (`docs/internals/protocol.md`, "Rolled-back stores").
    fn find_rolled_back_member(&self, pg_ref: PgRef) -> Option<(DiskId, Version)> {
        let PgPhase::Collecting(collect) = &self.pgs[pg_ref].phase else { return None };
        let in_sync = || collect.targets.iter().filter(|t| t.role == Role::InSync);
        let settled = in_sync().filter_map(|t| t.done).map(|(_, wm)| wm).max()?;
        let lost = |t: &&Target| t.done.is_some_and(|(newest, wm)| newest.max(wm) < settled);
        in_sync().find(lost).map(|t| (t.disk, settled))
    }

    /// Resends the `Install` requests whose retry time has come.
    pub(super) fn retry_installs(&mut self, pg_ref: PgRef) {
        let now = self.now_us;
        let PgPhase::Collecting(collect) = &self.pgs[pg_ref].phase else { return };
        let due: Vec<DiskId> =
            collect.targets.iter().filter(|t| t.retry_at_us <= now).map(|t| t.disk).collect();
        due.into_iter().for_each(|disk| self.send_install(pg_ref, disk));
    }
}
