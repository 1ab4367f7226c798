//! Verifies that the remaining replicas of a PG are serving before another is dropped (rule 18).
//! The leader probes each of their stores on a connection of its own. The state alone is not
//! enough: a peer may have just died, may have restarted without the disk, or may have been restored
//! from an old image (rule 57).

use std::collections::{BTreeMap, BTreeSet};

use shoal_engine::insync::{PgRecord, Probe};
use shoal_local::Sources;
use shoal_state::ClusterState;
use shoal_types::{DiskId, PgEpoch, PgId, mutant};

use super::departures::Departures;
use crate::service::Output;
use crate::service::leader::Leader;

/// The lifetime of a probe's result. It counts only for decisions that were pending before the
/// probe was sent.
const RESULT_TTL_MS: u64 = 600;
/// A store that has not responded within this time counts as not serving.
const PROBE_TIMEOUT_MS: u64 = 400;

#[derive(Debug)]
struct Check {
    started_ms: u64,
    serves: Option<bool>,
    /// Whether the store has reported that it is still verifying its replicas.
    is_unverified: bool,
}

/// What the leader knows about the stores on which an eviction would rely.
#[derive(Debug, Default)]
pub struct StoreChecks {
    /// The recent probes, by disk.
    probes: BTreeMap<DiskId, Check>,
    pub departures: Departures,
}

impl StoreChecks {
    fn find(&self, disk: DiskId, since_ms: u64, now_ms: u64) -> Option<&Check> {
        let is_fresh = |check: &&Check| {
            check.started_ms >= since_ms && now_ms < check.started_ms + RESULT_TTL_MS
        };
        self.probes.get(&disk).filter(is_fresh)
    }

    /// Returns whether a probe has found the disk's store serving, or `None` if no probe was sent
    /// since `since_ms`, or if its result is still outstanding.
    fn serves(&self, disk: DiskId, since_ms: u64, now_ms: u64) -> Option<bool> {
        let check = self.find(disk, since_ms, now_ms)?;
        check.serves.or((now_ms >= check.started_ms + PROBE_TIMEOUT_MS).then_some(false))
    }

    fn start(&mut self, disk: DiskId, now_ms: u64) {
        self.probes.retain(|_, check| now_ms < check.started_ms + RESULT_TTL_MS);
        self.probes.insert(disk, Check { started_ms: now_ms, serves: None, is_unverified: false });
    }

    /// Returns whether any probe is outstanding and has not timed out.
    pub fn is_waiting(&self, now_ms: u64) -> bool {
        self.probes
            .values()
            .any(|check| check.serves.is_none() && now_ms < check.started_ms + PROBE_TIMEOUT_MS)
    }

    /// Returns whether the last probe has found the disk's store unverified.
    pub fn is_unverified(&self, disk: DiskId) -> bool {
        self.probes.get(&disk).is_some_and(|check| check.is_unverified)
    }

    /// Records that the store which a probe has reached is still verifying its replicas.
    pub fn record_unverified(&mut self, disk: DiskId) {
        if let Some(check) = self.probes.get_mut(&disk) {
            check.is_unverified = true;
        }
    }

    pub fn record(&mut self, disk: DiskId, probe: Probe) {
        if let Some(check) = self.probes.get_mut(&disk) {
            check.serves = Some(probe == Probe::Reached);
        }
    }
}

/// A PG that is about to lose replicas, with the members that would have to serve it.
#[derive(Debug)]
pub struct Loss {
    pub pg: PgId,
    pub epoch: PgEpoch,
    /// The remaining members that are in sync, valid and available according to the state.
    others: Sources,
    /// Whether the replica that leaves has compared itself with the only other one, and found it no older.
    is_compared: bool,
}

impl Loss {
    /// Describes what a PG would be left with if it lost the in-sync members for which `leaves` is
    /// true.
    pub fn of(
        state: &ClusterState,
        record: &PgRecord,
        leaves: impl Fn(DiskId) -> bool,
        needed: usize,
    ) -> Self {
        let others =
            Sources::of(record, |disk| !leaves(disk) && state.is_disk_available(disk), needed);
        Self { pg: record.pg, epoch: record.epoch, others, is_compared: false }
    }

    /// Returns whether enough replicas remain according to the state, before any probe.
    pub fn seems_safe(&self) -> bool {
        self.others.suffice(|_| true)
    }

    /// Describes the loss of a joiner or of an invalid replica, which is always safe.
    pub fn harmless(record: &PgRecord) -> Self {
        Self { pg: record.pg, epoch: record.epoch, others: Sources::default(), is_compared: false }
    }

    /// Notes that the replica has asked to leave as the result of a comparison (rule 34). If only one
    /// other member is in sync, that comparison vouches for it. Without this, two stores that are each
    /// behind in some PG would wait for each other.
    pub fn after_comparison(&mut self, state: &ClusterState) {
        self.is_compared = state.pg(self.pg).is_some_and(|record| record.in_sync.len() == 2);
    }
}

impl StoreChecks {
    /// Returns the PGs in which enough other replicas have responded to probes sent since
    /// `since_ms`, or `None` while that depends on an outstanding probe or an unapplied eviction.
    pub fn safe_pgs(
        &mut self,
        leader: &mut Leader<'_>,
        losses: Vec<Loss>,
        since_ms: u64,
    ) -> Option<Vec<(PgId, PgEpoch)>> {
        mutant!(EvictionWithoutProbe => {
            let safe = losses.iter().filter(|loss| loss.seems_safe());
            return Some(safe.map(|loss| (loss.pg, loss.epoch)).collect());
        });
        losses.iter().for_each(|loss| self.probe_enough(leader, loss, since_ms));
        let now_ms = leader.now.boot_ms;
        let answer = |disk| self.serves(disk, since_ms, now_ms);
        let is_leaving = self.departures.lookup(leader);
        let mut safe = Vec::new();
        for loss in &losses {
            let is_unverified =
                |disk| !loss.is_compared && answer(disk).is_some() && self.is_unverified(disk);
            let remains = |disk| answer(disk) == Some(true) && !is_leaving(disk, loss.pg);
            if loss.others.suffice_verified(remains, is_unverified) {
                safe.push((loss.pg, loss.epoch));
            } else if loss
                .others
                .suffice_verified(|disk| answer(disk) != Some(false), is_unverified)
            {
                return None;
            }
        }
        Some(safe)
    }

    /// Returns those of `disks` that failed their probe, or `None` while probes are outstanding.
    pub fn unresponsive_among(
        &mut self,
        leader: &mut Leader<'_>,
        disks: &BTreeSet<DiskId>,
        since_ms: u64,
    ) -> Option<Vec<DiskId>> {
        disks.iter().for_each(|disk| self.probe_store(leader, *disk, since_ms));
        let now_ms = leader.now.boot_ms;
        let answer =
            |disk: &DiskId| self.serves(*disk, since_ms, now_ms).map(|serves| (*disk, serves));
        let answers = disks.iter().map(answer).collect::<Option<Vec<_>>>()?;
        Some(answers.into_iter().filter(|(_, serves)| !serves).map(|(disk, _)| disk).collect())
    }

    /// Probes the stores that would have to serve a PG after an eviction. It probes only as many as
    /// the PG needs, or all of them once one has failed or is unverified.
    fn probe_enough(&mut self, leader: &mut Leader<'_>, loss: &Loss, since_ms: u64) {
        let now_ms = leader.now.boot_ms;
        let answer = |disk| self.serves(disk, since_ms, now_ms);
        let is_doubtful =
            |disk| answer(disk).is_some_and(|serves| !serves || self.is_unverified(disk));
        let chosen = if loss.others.disks().any(is_doubtful) {
            loss.others.disks().collect()
        } else {
            loss.others.fewest()
        };
        chosen.into_iter().for_each(|disk| self.probe_store(leader, disk, since_ms));
    }

    fn probe_store(&mut self, leader: &mut Leader<'_>, disk: DiskId, since_ms: u64) {
        let now_ms = leader.now.boot_ms;
        if self.find(disk, since_ms, now_ms).is_none() {
            self.start(disk, now_ms);
            if let Some(record) = leader.state.disks().get(&disk) {
                leader.outbox.push(Output::Probe { disk, peer: record.peer });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_probe_result_expires_and_a_timeout_counts_as_failure() {
        let mut checks = StoreChecks::default();
        let disk = DiskId(1);
        checks.record(disk, Probe::Reached);
        assert_eq!(checks.serves(disk, 0, 0), None, "no probe was started");
        checks.start(disk, 0);
        assert_eq!(checks.serves(disk, 0, PROBE_TIMEOUT_MS - 1), None);
        assert_eq!(checks.serves(disk, 0, PROBE_TIMEOUT_MS), Some(false));
        checks.record(disk, Probe::Reached);
        assert_eq!(checks.serves(disk, 0, RESULT_TTL_MS - 1), Some(true));
        assert_eq!(
            checks.serves(disk, 1, RESULT_TTL_MS - 1),
            None,
            "the probe predates the decision"
        );
        assert_eq!(checks.serves(disk, 0, RESULT_TTL_MS), None, "the result has expired");
    }
}
