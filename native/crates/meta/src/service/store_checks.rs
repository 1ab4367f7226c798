//! WHO WOULD BE LEFT IS ASKED FIRST. Before a copy is given up, others that have its data answered a moment ago,
//! each on a connection to its very store. What the state says of them is older: their peer may have died just
//! now, or have come back without the disk.

use std::collections::{BTreeMap, BTreeSet};

use shoal_engine::insync::{PgRecord, Probe};
use shoal_engine::mutants::{Mutant, is_enabled};
use shoal_types::{DiskId, PgEpoch, PgId};

use super::api::Output;
use super::meta_service::MetaService;
use crate::log_store::LogStore;
use crate::state::ClusterState;

/// An answer is worth something for so long, and only to who wanted to know before it was asked for.
const FRESH_MS: u64 = 600;
/// A store that has said nothing for so long does not serve.
const PATIENCE_MS: u64 = 400;

#[derive(Debug)]
struct Check {
    asked_ms: u64,
    serves: Option<bool>,
}

/// As the leader, by disk.
#[derive(Debug, Default)]
pub struct StoreChecks(BTreeMap<DiskId, Check>);

impl StoreChecks {
    fn find(&self, disk: DiskId, since_ms: u64, now_ms: u64) -> Option<&Check> {
        let is_fresh =
            |check: &&Check| check.asked_ms >= since_ms && now_ms < check.asked_ms + FRESH_MS;
        self.0.get(&disk).filter(is_fresh)
    }

    /// `None`: not asked since then, or not answered yet.
    fn serves(&self, disk: DiskId, since_ms: u64, now_ms: u64) -> Option<bool> {
        let check = self.find(disk, since_ms, now_ms)?;
        check.serves.or((now_ms >= check.asked_ms + PATIENCE_MS).then_some(false))
    }

    fn ask(&mut self, disk: DiskId, now_ms: u64) {
        self.0.retain(|_, check| now_ms < check.asked_ms + FRESH_MS);
        self.0.insert(disk, Check { asked_ms: now_ms, serves: None });
    }

    /// Some store has still time to answer.
    pub fn is_waiting(&self, now_ms: u64) -> bool {
        self.0.values().any(|check| check.serves.is_none() && now_ms < check.asked_ms + PATIENCE_MS)
    }

    pub fn note(&mut self, disk: DiskId, probe: Probe) {
        if let Some(check) = self.0.get_mut(&disk) {
            check.serves = Some(probe == Probe::Reached);
        }
    }
}

/// A group that is to lose copies, and who has to serve it then.
#[derive(Debug)]
pub struct Loss {
    pub pg: PgId,
    pub epoch: PgEpoch,
    /// In sync, whole, and there as far as the state says.
    others: Vec<DiskId>,
    /// So many of them.
    needed: usize,
}

impl Loss {
    /// `leaves`: of its members in sync.
    pub fn of(
        state: &ClusterState,
        record: &PgRecord,
        leaves: impl Fn(DiskId) -> bool,
        needed: usize,
    ) -> Self {
        let is_left = |disk: &DiskId| {
            !leaves(*disk) && record.has_valid_data(*disk) && state.is_disk_available(*disk)
        };
        let others = record.in_sync.iter().copied().filter(is_left).collect();
        Self { pg: record.pg, epoch: record.epoch, others, needed }
    }

    /// With one that only joins, or whose data is worth nothing.
    pub fn of_nothing(record: &PgRecord) -> Self {
        Self { pg: record.pg, epoch: record.epoch, others: Vec::new(), needed: 0 }
    }

    fn count(&self, answer: impl Fn(DiskId) -> bool) -> usize {
        self.others.iter().filter(|disk| answer(**disk)).count()
    }
}

impl<S: LogStore> MetaService<S> {
    /// The groups that go on without what they lose, as was asked since then. `None`: stores are being asked.
    pub(super) fn bearable(
        &mut self,
        losses: Vec<Loss>,
        since_ms: u64,
    ) -> Option<Vec<(PgId, PgEpoch)>> {
        if is_enabled(Mutant::EvictionWithoutProbe) {
            let borne = losses.iter().filter(|loss| loss.others.len() >= loss.needed);
            return Some(borne.map(|loss| (loss.pg, loss.epoch)).collect());
        }
        losses.iter().for_each(|loss| self.ask_enough(loss, since_ms));
        let (checks, now_ms) = (&self.store_checks, self.now.boot_ms);
        let answer = |disk| checks.serves(disk, since_ms, now_ms);
        let mut borne = Vec::new();
        for loss in &losses {
            let serving = loss.count(|disk| answer(disk) == Some(true));
            if serving >= loss.needed {
                borne.push((loss.pg, loss.epoch));
            } else if serving + loss.count(|disk| answer(disk).is_none()) >= loss.needed {
                return None;
            }
        }
        Some(borne)
    }

    /// Those that do not. `None`: stores are being asked.
    pub(super) fn unbearable(
        &mut self,
        losses: Vec<Loss>,
        since_ms: u64,
    ) -> Option<BTreeSet<PgId>> {
        let mut lost: BTreeSet<PgId> = losses.iter().map(|loss| loss.pg).collect();
        for (pg, _) in self.bearable(losses, since_ms)? {
            lost.remove(&pg);
        }
        Some(lost)
    }

    /// Which of these do not answer. `None`: they are being asked.
    pub(super) fn silent_among(
        &mut self,
        disks: &BTreeSet<DiskId>,
        since_ms: u64,
    ) -> Option<Vec<DiskId>> {
        disks.iter().for_each(|disk| self.ask_store(*disk, since_ms));
        let now_ms = self.now.boot_ms;
        let answer = |disk: &DiskId| {
            self.store_checks.serves(*disk, since_ms, now_ms).map(|serves| (*disk, serves))
        };
        let answers = disks.iter().map(answer).collect::<Option<Vec<_>>>()?;
        Some(answers.into_iter().filter(|(_, serves)| !serves).map(|(disk, _)| disk).collect())
    }

    /// No more than have to serve, as long as none of these fails.
    fn ask_enough(&mut self, loss: &Loss, since_ms: u64) {
        let (checks, now_ms) = (&self.store_checks, self.now.boot_ms);
        let answer = |disk| checks.serves(disk, since_ms, now_ms);
        let count = match loss.count(|disk| answer(disk) == Some(false)) {
            0 => loss.needed,
            _ => loss.others.len(),
        };
        let chosen: Vec<DiskId> = loss.others.iter().copied().take(count).collect();
        chosen.into_iter().for_each(|disk| self.ask_store(disk, since_ms));
    }

    fn ask_store(&mut self, disk: DiskId, since_ms: u64) {
        let now_ms = self.now.boot_ms;
        if self.store_checks.find(disk, since_ms, now_ms).is_none() {
            self.store_checks.ask(disk, now_ms);
            let record = self.state().and_then(|state| state.disks().get(&disk));
            let peer = record.map(|record| record.peer);
            self.outputs.extend(peer.map(|peer| Output::Probe { disk, peer }));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_is_believed_for_a_while_and_silence_is_one() {
        let (mut checks, disk) = (StoreChecks::default(), DiskId(1));
        checks.note(disk, Probe::Reached);
        assert_eq!(checks.serves(disk, 0, 0), None, "nobody asked");
        checks.ask(disk, 0);
        assert_eq!(checks.serves(disk, 0, PATIENCE_MS - 1), None);
        assert_eq!(checks.serves(disk, 0, PATIENCE_MS), Some(false));
        checks.note(disk, Probe::Reached);
        assert_eq!(checks.serves(disk, 0, FRESH_MS - 1), Some(true));
        assert_eq!(checks.serves(disk, 1, FRESH_MS - 1), None, "somebody may have died since");
        assert_eq!(checks.serves(disk, 0, FRESH_MS), None, "asked again");
    }
}
