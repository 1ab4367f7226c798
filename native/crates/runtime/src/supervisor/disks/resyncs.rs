//! Turns the progress of resyncs into proposals: a joining member becomes in sync, starts again, or
//! is cancelled. The stores run the resyncs and report each result only once, so [`Resyncs`]
//! repeats a proposal until the cluster state reflects it. It also owns the backoff of restarts.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::rc::Rc;

use shoal_engine::member::{JoinFailure, ResyncNeeded};
use shoal_meta::local::{self, ResyncBackoff};
use shoal_meta::state::{Command, InSyncItem, JoinItem, Severity};
use shoal_types::{DiskId, PgEpoch, PgId, VolumeId};
use tracing::{info, warn};

use crate::os::clock;
use crate::supervisor::Context;
use crate::supervisor::context::ProposalResult;

/// The most volumes that the event of a lost index page names.
const NAMES_MAX: usize = 4;

/// One attempt to resync a member, identified by the PG epoch in which the member began to join.
#[derive(Clone, Copy)]
pub struct Resync {
    disk: DiskId,
    pg: PgId,
    join_at: PgEpoch,
}

/// The results of the proposals that [`Resyncs`] makes.
pub enum ResyncEvent {
    Completion { item: InSyncItem, result: ProposalResult },
    Cancellation { resync: Resync, reason: JoinFailure, result: ProposalResult },
    Restart(Resync),
    Emptied(JoinItem),
}

/// Proposes the outcomes of resyncs.
pub struct Resyncs {
    context: Rc<Context>,
    backoff: ResyncBackoff,
    /// The disks whose rollback this process has reported to the operator.
    rolled_back: HashSet<DiskId>,
    /// The volumes of each disk's last event about a lost index page.
    damaged: HashMap<DiskId, BTreeSet<VolumeId>>,
}

impl Resyncs {
    pub fn new(context: Rc<Context>) -> Self {
        let (rolled_back, damaged) = Default::default();
        Self { context, backoff: ResyncBackoff::default(), rolled_back, damaged }
    }

    pub fn handle(&mut self, event: ResyncEvent) {
        match event {
            ResyncEvent::Completion { item, result } => self.on_completion(item, result),
            ResyncEvent::Cancellation { resync, reason, result } => match result {
                Ok(Ok(applied)) if local::has_changed(&applied) => {
                    self.on_cancelled(resync, reason)
                }
                _ => self.cancel(resync, reason),
            },
            ResyncEvent::Restart(resync) => self.restart(resync),
            ResyncEvent::Emptied(item) => self.restart_abandoned(item),
        }
    }

    /// Restarts the resyncs whose backoff has ended.
    pub fn tick(&mut self) {
        for (disk, pg, join_at) in self.backoff.take_due(clock::now_ms()) {
            self.restart(Resync { disk, pg, join_at });
        }
    }

    /// Requests a resync of a member that a head has found to be behind.
    pub fn request(&self, disk: DiskId, pg: PgId) {
        let command = self.context.meta.read(|state| local::evict_for_resync(state, disk, pg));
        if let Some(Some(command)) = command {
            self.context.propose_best_effort(command);
        }
    }

    /// Evicts the replicas that a store could not verify after its start, so that they are resynced
    /// (docs/internals/protocol.md, rule 34). The store repeats its request until they have left.
    pub fn evict_unverified(&mut self, disk: DiskId, replicas: &[ResyncNeeded]) {
        let command = self.context.meta.read(|s| local::evict_unverified(s, disk, replicas));
        let Some(Some(command)) = command else { return };
        self.context.propose_best_effort(command);
        if replicas.iter().any(|replica| replica.has_lost_writes) && self.rolled_back.insert(disk) {
            let message = format!(
                "{disk} lacks writes that it had acknowledged, as after a restore from a snapshot"
            );
            self.context.record_disk_event(disk, Severity::Warn, "replica_rolled_back", message);
        }
    }

    /// Has the replicas that lost an index page rebuilt (docs/internals/protocol.md, rule 42). The
    /// store repeats its request until it has dropped them.
    pub fn rebuild_damaged(&mut self, disk: DiskId, pgs: &[PgId], volumes: BTreeSet<VolumeId>) {
        let command = self.context.meta.read(|state| local::rebuild_damaged(state, disk, pgs));
        if let Some(Some(command)) = command {
            self.context.propose_best_effort(command);
        }
        if !volumes.is_empty() && self.damaged.get(&disk) != Some(&volumes) {
            let names = self.context.meta.read(|state| {
                let known = volumes.iter().filter_map(|volume| state.volumes().get(volume));
                let names: Vec<&str> = known.take(NAMES_MAX).map(|one| one.name.as_str()).collect();
                names.join(", ") + if volumes.len() > NAMES_MAX { " and more" } else { "" }
            });
            self.damaged.insert(disk, volumes);
            let message = format!(
                "{disk} has an unreadable index page (volumes: {}); the affected replica is rebuilt \
                 once another one is in sync",
                names.unwrap_or_default()
            );
            self.context.record_disk_event(disk, Severity::Error, "index_page_lost", message);
        }
    }

    /// Proposes that a joining member is in sync (docs/internals/protocol.md, rule 26).
    pub fn complete(&self, item: InSyncItem) {
        let command = Command::PgInSync { items: vec![item] };
        self.context.propose(command, move |result| ResyncEvent::Completion { item, result });
    }

    /// Restarts an abandoned PG on the disk that was emptied for it (docs/internals/protocol.md, rule 40).
    pub fn restart_abandoned(&self, item: JoinItem) {
        if let Some(Some(command)) = self.context.meta.read(|state| local::restart_pg(state, item))
        {
            self.context.propose(command, move |_| ResyncEvent::Emptied(item));
        }
    }

    /// Handles a store's report that a resync has failed.
    pub fn on_failed(&mut self, disk: DiskId, pg: PgId, join_at: PgEpoch, reason: JoinFailure) {
        if reason.is_persistent() {
            return self.abandon(disk, pg, reason);
        }
        info!(%pg, %disk, ?reason, "a resync must start over");
        self.restart_with_backoff(Resync { disk, pg, join_at });
    }

    /// Cancels the resync of one PG because it lacks space or a reachable source. The disk's other
    /// resyncs continue.
    pub fn abandon(&self, disk: DiskId, pg: PgId, reason: JoinFailure) {
        let join_at = self.context.meta.read(|state| local::join_epoch(state, disk, pg));
        if let Some(Some(join_at)) = join_at {
            self.cancel(Resync { disk, pg, join_at }, reason);
        }
    }

    fn on_completion(&mut self, item: InSyncItem, result: ProposalResult) {
        let InSyncItem { pg, disk, join_at, .. } = item;
        let is_joining = || self.context.meta.read(|s| local::is_joining(s, &item)) == Some(true);
        match result {
            Ok(Ok(applied)) if local::has_changed(&applied) => {}
            // The cluster did not accept the resync. An invalid source stays invalid, so the next
            // attempt backs off.
            Ok(Ok(_)) => self.restart_with_backoff(Resync { disk, pg, join_at }),
            Ok(Err(rejection)) => warn!(%pg, %disk, ?rejection, "a completed resync was rejected"),
            Err(_) if is_joining() => self.complete(item),
            Err(_) => {}
        }
    }

    /// This repeats while the resync exists, because the PG may change before the commit.
    fn cancel(&self, resync: Resync, reason: JoinFailure) {
        let Resync { disk, pg, join_at } = resync;
        let command = self.context.meta.read(|state| local::cancel_join(state, disk, pg, join_at));
        if let Some(Some(command)) = command {
            let done = move |result| ResyncEvent::Cancellation { resync, reason, result };
            self.context.propose(command, done);
        }
    }

    /// Records the failure on which the control plane bases its backoff. If several peers propose the
    /// same cancellation, only the one whose proposal took effect gets here.
    fn on_cancelled(&self, resync: Resync, reason: JoinFailure) {
        let Resync { disk, pg, .. } = resync;
        self.context.propose_best_effort(Command::RecordFailedJoin { disk });
        let (code, problem) = match reason {
            JoinFailure::SourceUnreachable { source } => {
                ("join_without_source", format!("{disk} cannot reach {source} for {pg}"))
            }
            _ => ("join_without_room", format!("{disk} has no room for {pg}")),
        };
        let message = format!("{problem}: the resync will be retried later");
        self.context.record_disk_event(disk, Severity::Warn, code, message);
    }

    fn restart_with_backoff(&mut self, resync: Resync) {
        if self.backoff.record_failure((resync.disk, resync.pg), resync.join_at, clock::now_ms()) {
            self.restart(resync);
        }
    }

    /// Proposes a new joining epoch (docs/internals/protocol.md, rule 25). This repeats while the
    /// old resync exists, because the PG may change before the commit.
    fn restart(&self, resync: Resync) {
        let Resync { disk, pg, join_at } = resync;
        let command = self.context.meta.read(|state| local::restart_join(state, disk, pg, join_at));
        if let Some(Some(command)) = command {
            self.context.propose(command, move |_| ResyncEvent::Restart(resync));
        }
    }
}
