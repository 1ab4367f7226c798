//! The first half of a takeover: the collect round (rules 12, 13).
//!
//! A round belongs to one pair of head epoch and PG epoch. The head installs both on every target
//! of the PG and gathers their unsettled entries, which it then passes to `roll_forward`.

use std::collections::BTreeMap;

use shoal_types::message::EntryInfo;
use shoal_types::{DiskId, LayerId, Reply, Request, Role, Version, mutant};

use super::Head;
use super::api::ReportReason;
use super::extents::Listed;
use super::links::{Next, What};
use super::pg::{PgPhase, Slot};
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
    asks: Vec<Ask>,
    items: BTreeMap<(LayerId, u64), Holders>,
}

/// The progress of a collect round at one member.
#[derive(Clone, Debug)]
struct Ask {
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
        let done = |d: DiskId| old.asks.iter().find(|a| a.disk == d).and_then(|a| a.done);
        self.asks.iter_mut().for_each(|ask| ask.done = done(ask.disk));
        self.asks[0].done = None;
    }
}

impl Head {
    /// Starts a collect round under the PG's current view.
    ///
    /// The results of any earlier round or roll-forward of this takeover are discarded entirely
    /// (H2). Every target refuses their outstanding requests once it has installed the new epoch.
    pub(super) fn start_collect(&mut self, slot: Slot) {
        let previous = self.drop_round(slot);
        let pg = &mut self.pgs[slot];
        pg.seqs.clear();
        pg.listed = Listed::No;
        let ask = |disk: &DiskId| Ask {
            disk: *disk,
            role: pg.role(*disk),
            request: None,
            after: None,
            retry_at_us: u64::MAX,
            done: None,
        };
        let asks = pg.targets.iter().map(ask).collect();
        let mut collect = Collect { asks, items: BTreeMap::new() };
        mutant!(H3JoinerLeftOut => collect.asks.retain(|ask| ask.role == Role::InSync));
        mutant!(H2RepliesOutliveEpoch => collect.reuse_replies(previous));
        pg.phase = PgPhase::Collecting(Box::new(collect));
        for disk in self.pgs[slot].targets.clone() {
            self.open_layer(disk);
            if self.ask_of(slot, disk).is_some_and(|ask| ask.done.is_none()) {
                self.ask_install(slot, disk);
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
    pub(super) fn collect_anew(&mut self, slot: Slot) -> bool {
        let reads = |key: &Key| {
            let work = self.pieces.get(*key).map(|piece| &piece.work);
            matches!(work, Some(Work::Read | Work::List(_) | Work::Merge(_)))
        };
        let waiting = self.pgs[slot].active.clone();
        if !self.pgs[slot].is_active() || !waiting.iter().all(reads) {
            return false;
        }
        for key in waiting {
            self.leave_active(key);
            let piece = self.pieces.get_mut(key).expect("sub-request exists");
            (piece.fetch, piece.confirm) = (Fetch::default(), Confirmation::None);
            piece.stage = Stage::Parked;
            self.pgs[slot].parked.push(key);
        }
        self.start_collect(slot);
        true
    }

    /// Cancels the PG's collect round or roll-forward. Returns the round, if one was in progress.
    fn drop_round(&mut self, slot: Slot) -> Option<Box<Collect>> {
        let phase = std::mem::replace(&mut self.pgs[slot].phase, PgPhase::Waiting);
        let dropped = match phase {
            PgPhase::Collecting(collect) => Some(collect),
            _ => None,
        };
        if dropped.is_some() {
            cover!("collect round discarded by a new view");
        }
        for ask in dropped.iter().flat_map(|collect| &collect.asks) {
            ask.request.map(|key| self.forget_sent(key));
        }
        for key in self.pgs[slot].active.clone() {
            let piece = self.pieces.get(key).expect("sub-request exists");
            assert!(piece.owner == Owner::Roll, "a client request is active during a takeover");
            self.leave_active(key);
            self.pieces.remove(key);
        }
        dropped
    }

    pub(super) fn install_request(
        &self,
        slot: Slot,
        disk: DiskId,
        after: Option<(LayerId, u64)>,
    ) -> Request {
        let pg = &self.pgs[slot];
        Request::Install {
            volume: self.config.volume,
            pg: pg.id,
            head_epoch: self.head_epoch,
            pg_epoch: pg.epoch(),
            role: pg.role(disk),
            after,
        }
    }

    fn ask_install(&mut self, slot: Slot, disk: DiskId) {
        let Some(ask) = self.ask_of(slot, disk) else { return };
        ask.retry_at_us = u64::MAX;
        let after = ask.after;
        let request = self.install_request(slot, disk, after);
        let key = self.send(disk, What::Install { pg: slot, after }, request);
        self.ask_of(slot, disk).expect("checked above").request = Some(key);
    }

    fn ask_of(&mut self, slot: Slot, disk: DiskId) -> Option<&mut Ask> {
        match &mut self.pgs[slot].phase {
            PgPhase::Collecting(collect) => collect.asks.iter_mut().find(|a| a.disk == disk),
            _ => None,
        }
    }

    pub(super) fn on_install_reply(&mut self, slot: Slot, disk: DiskId, reply: Reply) {
        let retry_at_us = self.now_us + self.config.timing.retry_us;
        let Some(ask) = self.ask_of(slot, disk) else { return };
        ask.request = None;
        match reply {
            Reply::Installed { entries, watermark, newest, more } => {
                self.take_page(slot, disk, entries, (newest, watermark), more);
            }
            Reply::Refused(refusal) => {
                if self.judge_refusal(slot, disk, &refusal) == Next::Retry {
                    let ask = self.ask_of(slot, disk).expect("the round is in progress");
                    ask.retry_at_us = retry_at_us;
                }
            }
            _ => ask.retry_at_us = retry_at_us,
        }
    }

    fn take_page(
        &mut self,
        slot: Slot,
        disk: DiskId,
        entries: Vec<EntryInfo>,
        versions: (Version, Version),
        more: bool,
    ) {
        let PgPhase::Collecting(collect) = &mut self.pgs[slot].phase else { return };
        let ask = collect
            .asks
            .iter_mut()
            .find(|a| a.disk == disk)
            .expect("the disk is a target of the round");
        let last = entries.last().map(|e| (e.layer, e.block));
        for entry in entries {
            let holders = collect.items.entry((entry.layer, entry.block)).or_default();
            // A joiner's entries only select blocks. Values come from in-sync members (rule 14).
            if ask.role == Role::InSync {
                holders.push((disk, entry));
            }
        }
        // Request the next page only if the cursor advanced. Otherwise the round would never end.
        if more && last.is_some() && last > ask.after {
            ask.after = last;
            return self.ask_install(slot, disk);
        }
        ask.done = Some(versions);
        if collect.asks.iter().all(|a| a.done.is_some()) {
            self.end_collect(slot);
        }
    }

    fn end_collect(&mut self, slot: Slot) {
        let stale = self.loser_of_writes(slot);
        mutant!(StaleReplicaTrusted => let stale = stale.filter(|m| !self.is_of_before(m.1)));
        if let Some((disk, settled)) = stale {
            // None of this member's replies can be trusted, so the PG waits for its eviction.
            let retry_at_us = self.now_us + self.config.timing.report_after_us;
            let ask = self.ask_of(slot, disk).expect("the disk replied in this round");
            ask.done = None;
            ask.after = None;
            ask.retry_at_us = retry_at_us;
            let pg = self.pgs[slot].id;
            return self.report(
                disk,
                match self.is_of_before(settled) {
                    true => {
                        cover!("stale replica found by a takeover");
                        ReportReason::Behind { pg }
                    }
                    false => ReportReason::LostWrites,
                },
            );
        }
        let phase = std::mem::replace(&mut self.pgs[slot].phase, PgPhase::Waiting);
        let PgPhase::Collecting(collect) = phase else {
            unreachable!("only a round in progress can finish")
        };
        let in_sync = collect.asks.iter().filter(|a| a.role == Role::InSync);
        let watermarks = in_sync.filter_map(|a| Some((a.disk, a.done?.1))).collect();
        self.start_roll(slot, collect.items, watermarks);
    }

    /// Returns whether the cluster was recovered after `version` was written.
    ///
    /// The lost voters may have granted head epochs that the surviving voter never saw, so the gap
    /// can be smaller than the full `RECOVERY_JUMP`.
    fn is_of_before(&self, version: Version) -> bool {
        self.head_epoch.0 - version.head_epoch.0 >= RECOVERY_JUMP / 2
    }

    /// Finds an in-sync member that lost writes, and returns it with the highest watermark.
    ///
    /// An in-sync member has stored every write up to any other member's watermark. If its newest
    /// version is older, it lost writes (`docs/internals/protocol.md`, "Rolled-back stores").
    fn loser_of_writes(&self, slot: Slot) -> Option<(DiskId, Version)> {
        let PgPhase::Collecting(collect) = &self.pgs[slot].phase else { return None };
        let in_sync = || collect.asks.iter().filter(|a| a.role == Role::InSync);
        let settled = in_sync().filter_map(|a| a.done).map(|(_, wm)| wm).max()?;
        let lost = |a: &&Ask| a.done.is_some_and(|(newest, wm)| newest.max(wm) < settled);
        in_sync().find(lost).map(|a| (a.disk, settled))
    }

    /// Resends the `Install` requests whose retry time has come.
    pub(super) fn retry_installs(&mut self, slot: Slot) {
        let now = self.now_us;
        let PgPhase::Collecting(collect) = &self.pgs[slot].phase else { return };
        let due: Vec<DiskId> =
            collect.asks.iter().filter(|a| a.retry_at_us <= now).map(|a| a.disk).collect();
        due.into_iter().for_each(|disk| self.ask_install(slot, disk));
    }
}
