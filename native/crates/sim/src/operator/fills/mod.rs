//! Restores that fill their volumes while clients use them (`docs/internals/backups.md`, rules P1 to P8).
//!
//! This models the operator and the control plane's job. The operator replaces volumes by restores or rolls
//! them back to a backup, and cancels and resumes those restores. Their target fails, and loses parts.

mod attempt;

use std::collections::BTreeMap;

use shoal_meta::hex::Hex;
use shoal_meta::state::{
    BackupPlace, BackupTarget, ClusterState, Command, Fill, FillWriter, InPlaceRestore,
    PlannedSnapshot, RestoreSource, RestoreStep, VolumeCopy,
};
use shoal_types::VolumeId;

use super::{Operator, observe_volume};
use crate::cluster::SimCluster;
use crate::context::{Context, id_of};
use attempt::Attempt;

const TARGET: &str = "target";
/// The number of superseded attempts of a restore that keep running.
const SUPERSEDED_MAX: usize = 2;

#[derive(Default)]
pub struct FillOperator {
    jobs: BTreeMap<VolumeId, Job>,
    /// The ID of the last attempt.
    last_attempt: u64,
}

/// What the operator and the control plane keep of one restore, also after its end.
struct Job {
    backup: u32,
    /// Oldest first.
    attempts: Vec<Attempt>,
    target: Target,
    /// Until this time, the operator does not attach the volume.
    unused_until_us: u64,
}

/// The faults of the target, each with its end.
#[derive(Default)]
struct Target {
    down_until_us: u64,
    /// A block whose newest part is damaged.
    damage: Option<(u64, u64)>,
}

/// A restore, as the newest state has it.
struct Record {
    volume: VolumeId,
    /// The number of its backup.
    backup: u32,
    fill: Fill,
    /// Whether an existing volume has yet to be saved in a snapshot.
    is_unsaved: bool,
}

/// Returns the command that adds the target from which the volumes are restored.
pub fn backup_target() -> Command {
    let target = BackupTarget {
        name: TARGET.into(),
        place: BackupPlace::Directory { path: "/backups".into() },
        is_encrypted: false,
        sealed: "box".into(),
        lock_ms: None,
        as_of_ms: None,
    };
    Command::SetBackupTarget { target }
}

/// Returns the command that creates a volume from the backup with this number.
pub(super) fn start_restore(volume: VolumeCopy, backup: u64, cx: &mut Context) -> Command {
    let start = Command::StartRestore { volume, source: source_of(backup), origin: None };
    serving(start, VolumeId(0), cx)
}

fn source_of(backup: u64) -> RestoreSource {
    RestoreSource {
        target: TARGET.into(),
        volume: "lost".into(),
        chain: "chain".into(),
        sequence: backup as u32,
        snapshot: "last".into(),
        skips_damage: false,
        digest: None,
    }
}

fn serving(start: Command, volume: VolumeId, cx: &mut Context) -> Command {
    let change = RestoreStep::Serve { is_on_demand: cx.rng.percent(25), skips_damage: false };
    let commands = vec![start, Command::ChangeRestore { volume, change }];
    Command::Batch { commands: commands.try_into().expect("no batch is nested"), guard: None }
}

impl FillOperator {
    /// Runs in each reconciliation pass, before the operator can attach a new volume.
    pub fn operate(&mut self, operator: &mut Operator, cluster: &mut SimCluster, cx: &mut Context) {
        if !cx.plan.has_fills || !cx.is_set_up {
            return;
        }
        let is_lacking = (cx.committed.volumes.len() as u64) < cx.plan.volumes;
        if is_lacking && happens(50, cx) {
            operator.propose_volume(cluster, cx);
        }
        self.jobs.retain(|volume, _| cx.committed.volumes.contains_key(volume));
        for volume in cx.committed.volumes.keys().copied().collect::<Vec<_>>() {
            let record = cx.newest(|state| Record::of(volume, state)).flatten();
            match &record {
                Some(record) => self.steer(record, cluster, cx),
                None if happens(15, cx) => restore_again(volume, operator, cluster, cx),
                None => {}
            }
            let Some(job) = self.jobs.get_mut(&volume) else { continue };
            // A recovery should often miss the first use of a volume, or the handover of a range.
            if cluster.checks.guarantees.is_recovery_unresolved() && cx.rng.percent(20) {
                job.unused_until_us = 0;
                job.target.down_until_us = 0;
            }
            job.run_attempts(record.as_ref(), cluster, cx);
        }
    }

    /// Returns whether the operator leaves the volume of a restore detached for now.
    pub fn keeps_unused(&self, volume: VolumeId, cx: &Context) -> bool {
        !cx.is_calm() && self.jobs.get(&volume).is_some_and(|job| cx.now_us < job.unused_until_us)
    }

    /// Begins attempts, changes the restore's mode, and ends it.
    fn steer(&mut self, record: &Record, cluster: &mut SimCluster, cx: &mut Context) {
        let Record { volume, backup, ref fill, is_unsaved } = *record;
        if self.jobs.get(&volume).is_none_or(|job| job.backup != backup) {
            self.jobs.insert(volume, Job::new(backup, cx));
        }
        let job = self.jobs.get_mut(&volume).expect("inserted above");
        job.target.disturb(volume, cx);
        let has_stopped = !fill.damaged.is_empty();
        let change = if happens(3, cx) {
            cx.counts.add_fault("restore cancelled");
            RestoreStep::Cancel {}
        } else if is_unsaved {
            if !cx.rng.percent(30) {
                return;
            }
            // A thick volume may lack the space for the snapshot.
            if cx.healing && cx.rng.percent(10) {
                RestoreStep::Cancel {}
            } else {
                RestoreStep::Save {}
            }
        } else if fill.missing.is_empty() {
            RestoreStep::Finish {}
        } else if (has_stopped && cx.rng.percent(3)) || (fill.is_on_demand && happens(10, cx)) {
            cx.counts.add_fault("restore resumed");
            RestoreStep::Serve { is_on_demand: false, skips_damage: false }
        } else if !job.target.is_down(cx) && job.needs_attempt(cx) {
            self.last_attempt += 1;
            job.attempts.drain(..job.attempts.len().saturating_sub(SUPERSEDED_MAX));
            let attempt = Attempt::new(self.last_attempt, volume, backup, cx);
            let writer =
                FillWriter { peer: id_of(Attempt::draw_peer(cx)), transfer: attempt.transfer() };
            job.attempts.push(attempt);
            RestoreStep::Claim { writer, restarts: happens(100, cx) }
        } else {
            return;
        };
        cluster.propose(Attempt::draw_peer(cx), Command::ChangeRestore { volume, change }, cx);
    }
}

impl Job {
    fn new(backup: u32, cx: &mut Context) -> Self {
        let unused_us = if cx.rng.percent(40) { cx.rng.below(10_000_000) } else { 0 };
        let unused_until_us = cx.now_us + unused_us;
        Self { backup, attempts: Vec::new(), target: Target::default(), unused_until_us }
    }

    /// Returns whether the newest attempt has ended, or is superseded as if its peer were suspected.
    fn needs_attempt(&self, cx: &mut Context) -> bool {
        self.attempts.last().is_none_or(|newest| {
            newest.has_ended(self.target.down_until_us, cx)
                || happens(if newest.is_held_up() { 100 } else { 5 }, cx)
        })
    }

    fn run_attempts(
        &mut self,
        record: Option<&Record>,
        cluster: &mut SimCluster,
        cx: &mut Context,
    ) {
        let complete = self.attempts.last().and_then(Attempt::completed_block);
        for attempt in &mut self.attempts {
            // A write of a superseded attempt does the most harm just before its block is handed over.
            complete.into_iter().for_each(|block| attempt.wake_if_at(block));
            attempt.advance(record.map(|record| &record.fill), &self.target, cluster, cx);
        }
    }
}

impl Target {
    fn disturb(&mut self, volume: VolumeId, cx: &mut Context) {
        if !self.is_down(cx) && happens(15, cx) {
            cx.counts.add_fault("target down");
            self.down_until_us = cx.now_us + cx.rng.below(6_000_000);
        }
        if happens(10, cx) {
            let block = cx.rng.below(cx.committed.volumes[&volume].used) * cx.plan.stride;
            self.damage = Some((block, cx.now_us + cx.rng.below(6_000_000)));
        }
    }

    fn is_down(&self, cx: &Context) -> bool {
        !cx.is_calm() && cx.now_us < self.down_until_us
    }

    fn is_damaged(&self, block: u64, cx: &Context) -> bool {
        !cx.is_calm()
            && self.damage.is_some_and(|(at, until_us)| at == block && cx.now_us < until_us)
    }
}

impl Record {
    fn of(volume: VolumeId, state: &ClusterState) -> Option<Self> {
        let job = state.sites().restores.iter().find(|job| job.volume == volume)?;
        let record = &state.volumes()[&volume];
        let is_saved = |plan: &InPlaceRestore| {
            record.tree.sealed().any(|snapshot| snapshot.identity == plan.saved.identity)
        };
        let is_unsaved = !job.in_place.as_ref().is_none_or(is_saved);
        Some(Self { volume, backup: job.source.sequence, fill: record.fill.clone()?, is_unsaved })
    }
}

/// Rolls an ordinary volume back to a backup, or deletes it, so that a restore replaces it.
fn restore_again(
    volume: VolumeId,
    operator: &mut Operator,
    cluster: &mut SimCluster,
    cx: &mut Context,
) {
    // The histories follow neither a recovery that misses the rollback, nor the forwarders through it.
    let may_roll_back =
        cx.plan.snapshots.is_some() && cx.plan.shared.is_none() && !cx.plan.scenario.recovers;
    if !may_roll_back || cx.rng.percent(20) {
        return operator.delete(volume);
    }
    let by = cx.random_peer();
    if let Some(held) = observe_volume(volume, cx).and_then(|status| status.attachment) {
        let detach = Command::Detach { volume, peer: held.peer, generation: held.generation };
        cluster.propose(by, detach, cx);
    }
    let name = operator.fresh_name("saved");
    let now = cluster.checks.histories.tick();
    cluster.checks.snapshots.note_requested(name.clone(), now);
    let saved = PlannedSnapshot { identity: Hex::from_u128(now.into()), name };
    let in_place = InPlaceRestore { saved, result: None };
    let start =
        Command::StartRestoreInPlace { volume, source: source_of(operator.names), in_place };
    let command = serving(start, volume, cx);
    cluster.propose(by, command, cx);
}

/// Draws whether something happens that only happens among the faults.
fn happens(permille: u64, cx: &mut Context) -> bool {
    !cx.is_calm() && cx.rng.permille(permille)
}
