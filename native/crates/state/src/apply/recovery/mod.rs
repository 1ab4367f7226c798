//! Disaster recovery: restarts a cluster that permanently lost its quorum from the state of the
//! newest peer or disk that is present (rules 37 to 39).
//!
//! That state may lack the last entries that the lost voters committed. To avoid reusing any value
//! that they assigned, the incarnation is raised and the log index, all epochs and all IDs skip
//! ahead.

mod inventory;
mod late_disks;
mod restore;

use std::collections::BTreeMap;

use shoal_engine::insync::RECOVERY_JUMP;
use shoal_types::{HeadEpoch, PeerId, VolumeId, mutant};

use crate::apply::handlers::RecoveryHandler;
use crate::apply::restrictions::Restrictions;
use crate::hex::PublicKey;
use crate::records::recovery::history::{Ancestor, JUMP};
use crate::{Branch, ClusterState, RecoveryInventory, Severity};
pub use late_disks::NewerDisk;
use late_disks::fingerprint;

/// The amount by which a cluster recovery raises head epochs. Heads, like members, recognize a
/// recovery by a jump of this size.
const EPOCH_JUMP: u32 = RECOVERY_JUMP;
/// The cluster level from which a recovery withdraws grants and join tokens.
const WITHDRAWAL_LEVEL: u32 = 5;

impl ClusterState {
    /// Returns the first state of the next incarnation, with `survivor` as its only voter.
    /// `time_ms` is the wall clock in ms since the Unix epoch. It only orders rival recoveries, and
    /// does not advance the cluster time.
    ///
    /// # Panics
    /// If `survivor` is not a peer of the cluster, or if a 32-bit counter overflows.
    pub fn recover_from(
        mut self,
        survivor: PeerId,
        authority_key: PublicKey,
        time_ms: u64,
    ) -> Self {
        let is_key_new = self.authority_key != authority_key;
        self.authority_key = authority_key;
        self.access.authority.recover(survivor, is_key_new, &self.maintenance.voted);
        // The lost voters may have revoked a join token, or withdrawn a grant.
        if self.journal.level() >= WITHDRAWAL_LEVEL {
            self.access.revoke_join_tokens();
            Restrictions(&mut self).withdraw_all_grants();
        }
        // Peers follow a recovery whatever they have applied, and rule 39 protects their disks.
        self.timeline = Default::default();
        self.recovery_handler().begin_incarnation(survivor, time_ms);
        self
    }

    /// Prepares a recovery that replaces all incarnations up to `newest`, which descend from an older
    /// state than this one (rule 39).
    pub fn abandon_until(&mut self, newest: u32) {
        self.history.abandons = newest.saturating_sub(self.journal.incarnation());
    }
}

impl RecoveryHandler<'_> {
    fn begin_incarnation(&mut self, survivor: PeerId, time_ms: u64) {
        assert!(self.peers.contains_key(&survivor), "the survivor is a member");
        let skipped = std::mem::take(&mut self.history.abandons);
        self.unblock_shards();
        self.begin_inventory();
        // The certificates depend on the old authority, and the lost voters may have revoked tokens.
        self.access.reset_api();
        // A reservation key that the lost voters have preempted may be back.
        self.iscsi.targets.iter_mut().for_each(|target| target.is_enabled = false);
        self.history.branch = Branch::new(self.journal.time_ms().max(time_ms), survivor);
        // The inventory may find replicas of these PGs.
        self.losses.restarts.clear();
        self.peers.make_only_voter(survivor);
        self.maintenance.voted.insert(survivor);
        self.maintenance.never_vote.remove(&survivor);
        let skip_ids = true;
        mutant!(IdsNotSkipped => let skip_ids = false);
        if skip_ids {
            (0..=skipped).for_each(|_| self.jump_ids());
        }
        for group in self.snapshot_groups.keys().copied().collect::<Vec<_>>() {
            self.layer_handler().abort_group(group);
        }
        self.layer_handler().update_jobs();
        (0..=skipped).for_each(|_| self.jump_epochs());
        self.journal.skip_incarnations(skipped + 1, JUMP);
        self.layer_handler().interrupt_fills();
        let name = &self.peers[&survivor].name;
        let message = format!(
            "the cluster was recovered from the state of {name}, as incarnation {}",
            self.journal.incarnation()
        );
        self.journal.push_event(Severity::Error, "cluster_recovered", message, "cluster".into());
    }

    fn begin_inventory(&mut self) {
        let index = self.journal.index();
        let volumes = self.fingerprints();
        self.history.add_ancestor(Ancestor { branch: self.history.branch, index, volumes });
        self.history.inventory = RecoveryInventory::begin(self.disks.keys().copied());
    }

    fn fingerprints(&self) -> BTreeMap<VolumeId, u32> {
        let volumes = self.volumes.values().filter(|volume| volume.has_data());
        volumes.map(|volume| (volume.id, fingerprint(volume, self.losses))).collect()
    }

    /// Clears the marks with which an unfinished comparison of replicas has blocked erasure-coded
    /// PGs, because the comparison after this recovery starts afresh.
    fn unblock_shards(&mut self) {
        for (disk, pgs) in std::mem::take(&mut self.history.inventory.blocked) {
            for pg in pgs {
                let record = self.placement.pg_mut(pg);
                if let Some(record) = record {
                    record.unblock(disk);
                }
            }
        }
    }

    pub(crate) fn jump_ids(&mut self) {
        let ids = &mut self.journal.counters;
        let wide =
            [&mut ids.peer, &mut ids.disk, &mut ids.volume, &mut ids.lineage, &mut ids.layer];
        wide.into_iter().for_each(|id| *id += JUMP);
        ids.export += JUMP;
        ids.snapshot += JUMP;
        ids.policy = ids.policy.checked_add(EPOCH_JUMP).expect("policy ids exhausted");
    }

    fn jump_epochs(&mut self) {
        for record in self.placement.pgs_mut() {
            record.skip_epochs();
        }
        for volume in self.volumes.select_mut(|_| true) {
            volume.generation += u64::from(EPOCH_JUMP);
            volume.tree.epoch.0 =
                volume.tree.epoch.0.checked_add(EPOCH_JUMP).expect("epochs exhausted");
            let jumped = volume.head.epoch.0.checked_add(EPOCH_JUMP);
            volume.head.epoch = HeadEpoch(jumped.expect("epochs exhausted"));
            volume.forwarders.clear();
            for (at, attachment) in volume.attachments.iter_mut().enumerate() {
                volume.generation += u64::from(at > 0);
                attachment.generation = volume.generation;
            }
        }
    }
}
