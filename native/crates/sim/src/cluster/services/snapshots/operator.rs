//! The operator's use of snapshots: it takes, attaches, clones and deletes them, flattens clones, and
//! rolls volumes back. Like all its commands, these may commit late or never.

use shoal_meta::hex::Hex;
use shoal_meta::state::{
    CancellableTask, CloneOptions, ClusterState, Command, NewSnapshot, PausableTask, Via, Volume,
};
use shoal_types::{PolicyId, SnapshotId, VolumeId};

use super::Taken;
use crate::cluster::SimCluster;
use crate::cluster::services::operator::VolumeStatus;
use crate::cluster::services::sim_peer::Continuation;
use crate::cluster::services::{id_of, number_of};
use crate::plan::SnapshotPlan;

/// The number of volumes from which the operator creates no more clones.
const VOLUMES_MAX: usize = 4;
/// The number of readers from which the operator opens no more.
const READERS_MAX: usize = 3;

/// The reason why the operator keeps a volume detached.
#[derive(Clone, Copy, Debug)]
pub enum OfflineAction {
    Snapshot,
    Rollback,
    /// Leaves the volume to its job head until this time.
    Wait {
        until_us: u64,
    },
}

impl SimCluster {
    /// Runs in each reconciliation pass.
    pub fn operate_snapshots(&mut self) {
        let Some(plan) = self.plan.snapshots else { return };
        if !self.services().is_set_up {
            return;
        }
        if self.healing {
            self.snapshots()
                .offline
                .values_mut()
                .for_each(|action| *action = OfflineAction::Wait { until_us: 0 });
            self.require_final_reads();
            self.resume_sweeps();
        } else if self.rng.percent(plan.action_percent) {
            self.start_action(plan);
        }
        self.manage_readers();
        self.read_snapshots();
    }

    fn start_action(&mut self, plan: SnapshotPlan) {
        let Some(volume) = self.random_volume() else { return };
        if plan.controls_tasks && self.rng.percent(30) {
            return self.control_sweep(volume);
        }
        if let Some(policy) = self.random_policy()
            && self.rng.percent(30)
        {
            return self.propose_anywhere(Command::ConvertVolume { volume, policy });
        }
        // A recovery that misses a new key makes the volume unreadable (rule K8).
        let may_rekey = self.plan.scenario.weights.lost_voters == 0;
        if let Some(key) = self.new_volume_key(if may_rekey { 20 } else { 0 }) {
            return self.propose_anywhere(Command::RekeyVolume { volume, key });
        }
        let own = self.snapshots_where(|taken| taken.timeline.0 == volume);
        let is_full = own.len() >= plan.snapshots_max;
        let offline = match self.rng.below(20) {
            0..8 if !is_full => return self.begin_snapshots(volume),
            0..11 => return self.delete_snapshot(volume, &own),
            11..13 if plan.has_branches => return self.clone_snapshot(volume),
            13 if plan.has_branches => {
                return self.propose_anywhere(Command::FlattenVolume { volume });
            }
            14 if self.committed.volumes.len() > 2 => {
                self.services().to_delete.insert(volume);
                return;
            }
            15 if plan.has_branches && !own.is_empty() => OfflineAction::Rollback,
            16..18 if !is_full => OfflineAction::Snapshot,
            18 => OfflineAction::Wait { until_us: self.now_us + self.rng.below(5_000_000) },
            _ => return,
        };
        self.snapshots().offline.insert(volume, offline);
    }

    /// Pauses, resumes or cancels a sweep. It also starts more flattens than the other runs have.
    fn control_sweep(&mut self, volume: VolumeId) {
        let is_paused = self.rng.percent(60);
        let command = match self.rng.below(6) {
            0..2 => Command::PauseTask { task: PausableTask::Merge { volume }, is_paused },
            2 => Command::PauseTask { task: PausableTask::Copy { volume }, is_paused },
            3 => Command::CancelTask { task: CancellableTask::Flatten { volume } },
            _ => Command::FlattenVolume { volume },
        };
        self.propose_anywhere(command);
    }

    fn resume_sweeps(&mut self) {
        let paused = |state: &ClusterState| {
            let of_volume = |&Volume { id: volume, sweeps, .. }: &Volume| {
                let merge = sweeps.merge.is_paused.then_some(PausableTask::Merge { volume });
                merge.or(sweeps.copy.is_paused.then_some(PausableTask::Copy { volume }))
            };
            state.volumes().values().filter_map(of_volume).collect::<Vec<_>>()
        };
        for task in self.newest(paused).unwrap_or_default() {
            self.propose_anywhere(Command::PauseTask { task, is_paused: false });
        }
    }

    /// Picks one of the two policies, in the runs that have two.
    fn random_policy(&mut self) -> Option<PolicyId> {
        self.plan.second_policy.map(|_| PolicyId(self.rng.range(1, 3) as u32))
    }

    fn snapshots_where(&mut self, is_wanted: impl Fn(&Taken) -> bool) -> Vec<SnapshotId> {
        let all = self.snapshots().taken.iter();
        all.filter(|(_, taken)| taken.exists && is_wanted(taken)).map(|(id, _)| *id).collect()
    }

    fn pick_known_snapshot(&mut self, volume: VolumeId) -> Option<SnapshotId> {
        let known = self.snapshots_where(|taken| taken.timeline.0 == volume && taken.is_known());
        self.rng.pick(&known).copied()
    }

    fn propose_anywhere(&mut self, command: Command) {
        let peer = self.random_peer();
        self.propose(peer, command, Continuation::Nothing);
    }

    fn fresh_name(&mut self, prefix: &str) -> String {
        self.services().names += 1;
        format!("{prefix}{}", self.services().names)
    }

    /// Takes a snapshot of `volume`, and often of the other volumes at the same instant.
    fn begin_snapshots(&mut self, volume: VolumeId) {
        let (name, now, is_group) =
            (self.fresh_name("s"), self.clients.tick(), self.rng.percent(50));
        // Nothing in the simulator compares identities, so they need not be random.
        let identity = Hex::from_u128(u128::from(now));
        let volumes = self.committed.volumes.keys().filter(|other| is_group || **other == volume);
        let snapshots = volumes
            .map(|volume| NewSnapshot {
                volume: *volume,
                name: name.clone(),
                identity,
                labels: [].into(),
            })
            .collect();
        self.snapshots().requested.insert(name, now);
        self.propose_anywhere(Command::BeginSnapshots {
            snapshots,
            keep_ms: None,
            lock_ms: None,
            schedule_ms: None,
        });
    }

    fn delete_snapshot(&mut self, volume: VolumeId, own: &[SnapshotId]) {
        let Some(snapshot) = self.rng.pick(own).copied() else { return };
        // Its readers are detached by force, so their heads may continue to read.
        for reader in
            self.readers().iter().filter(|r| r.parent.is_some_and(|p| p.snapshot == snapshot))
        {
            self.close_reader(reader);
        }
        self.propose_anywhere(Command::DeleteSnapshots { snapshots: vec![(volume, snapshot)] });
    }

    fn clone_snapshot(&mut self, volume: VolumeId) {
        let Some(snapshot) = self.pick_known_snapshot(volume) else { return };
        if self.committed.volumes.len() >= VOLUMES_MAX {
            return;
        }
        let (names, policy, labels) = (vec![self.fresh_name("c")], self.random_policy(), [].into());
        let options = CloneOptions { key: self.new_volume_key(50), ..CloneOptions::default() };
        self.propose_anywhere(Command::CloneSnapshot {
            volume,
            snapshot,
            names,
            policy,
            labels,
            options,
        });
    }

    /// Takes the next step with a volume that is to be detached. Returns `false` for any other volume.
    pub fn advance_offline_action(&mut self, volume: VolumeId, status: &VolumeStatus) -> bool {
        let Some(action) = self.snapshots().offline.get(&volume).copied() else { return false };
        if let Some(held) = status.attachment {
            if self.healing {
                self.snapshots().offline.remove(&volume);
                return false;
            }
            self.detach(volume, held.peer, held.generation);
            return true;
        }
        // Once the faults have ended, a job head must finish its work without help from an attachment.
        let job = self.newest(|state| state.volumes().get(&volume)?.job).flatten();
        let awaits_job = self.healing && job.is_some() && !self.plan.can_run_full();
        match action {
            OfflineAction::Wait { until_us } if self.now_us < until_us || awaits_job => {
                return true;
            }
            OfflineAction::Wait { .. } => {
                self.snapshots().offline.remove(&volume);
                return false;
            }
            OfflineAction::Snapshot => self.begin_snapshots(volume),
            OfflineAction::Rollback => self.roll_back(volume),
        }
        let until_us = self.now_us + self.rng.below(2_000_000);
        self.snapshots().offline.insert(volume, OfflineAction::Wait { until_us });
        true
    }

    fn roll_back(&mut self, volume: VolumeId) {
        // Rollbacks that commit together must have one target, because their order is not observed.
        let super::Snapshots { rollbacks, taken, .. } = self.snapshots();
        let open = rollbacks.iter().map(|(_, id)| *id).find(|id| taken[id].timeline.0 == volume);
        let Some(snapshot) = open.or_else(|| self.pick_known_snapshot(volume)) else { return };
        let (peer, id) = (self.random_peer(), self.services().fresh_id());
        let command = Command::RollbackVolume { volume, snapshot };
        self.note(|| format!("peer {peer} proposes {command:?}"));
        self.snapshots().rollbacks.push((id, snapshot));
        self.drive(peer, |service, now| service.propose(id, command, now));
    }

    /// Makes every snapshot be read once more, now that the faults have ended.
    fn require_final_reads(&mut self) {
        for taken in
            self.snapshots().taken.values_mut().filter(|t| t.unread.is_empty() && !t.is_read_again)
        {
            taken.unread = (0..taken.used).collect();
            taken.is_read_again = true;
        }
    }

    fn readers(&self) -> Vec<Volume> {
        let of = |state: &ClusterState| {
            state.volumes().values().filter(|v| super::is_open_reader(state, v)).cloned().collect()
        };
        self.newest(of).unwrap_or_default()
    }

    /// Attaches the snapshots that have unread blocks and sometimes others, and detaches the rest.
    fn manage_readers(&mut self) {
        let (readers, unread) =
            (self.readers(), self.snapshots_where(|t| t.is_trusted && !t.unread.is_empty()));
        let snapshot_of = |reader: &Volume| reader.parent.expect("a reader has a parent").snapshot;
        for reader in &readers {
            let (volume, peer) = (reader.id, reader.reader.expect("only readers are listed"));
            let is_wanted = unread.contains(&snapshot_of(reader));
            let is_fenced = self.is_fenced_at(number_of(peer), volume);
            if reader.attachments.is_empty() {
                let (via, read_only, queues, takeover) = (Via::Ublk, true, 1, None);
                self.propose_anywhere(Command::Attach {
                    volume,
                    peer,
                    via,
                    read_only,
                    queues,
                    takeover,
                    options: Default::default(),
                });
            } else if is_fenced
                || (self.healing && !is_wanted)
                || (!self.healing && self.rng.percent(3))
            {
                self.close_reader(reader);
            }
        }
        let is_open = |id: &SnapshotId| readers.iter().any(|reader| snapshot_of(reader) == *id);
        let mut candidates: Vec<SnapshotId> =
            unread.into_iter().filter(|id| !is_open(id)).collect();
        if candidates.is_empty() && !self.healing && self.rng.percent(10) {
            candidates = self.snapshots_where(|taken| taken.is_trusted);
        }
        let may_open = readers.len() < READERS_MAX && self.rng.percent(50);
        if let Some(snapshot) = self.rng.pick(&candidates).copied()
            && may_open
        {
            let (volume, peer) =
                (self.snapshots().taken[&snapshot].timeline.0, id_of(self.random_peer()));
            self.propose_anywhere(Command::OpenSnapshot { volume, snapshot, peer });
        }
    }

    fn close_reader(&mut self, reader: &Volume) {
        if let Some(held) = reader.attachments.first() {
            self.detach(reader.id, held.peer, held.generation);
        }
    }
}
