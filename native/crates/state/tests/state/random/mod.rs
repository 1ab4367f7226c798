//! Generates random commands of every kind, with arguments that mostly name existing objects and
//! match their current revisions, so that long sequences reach the states in which features meet.
//!
//! [`Generator`] chooses a subject, and the submodules draw one command for it. A few commands are
//! then distorted, to cover the arguments that no well-behaved caller sends.

mod distort;
mod fills;
mod sites;
mod topology;
mod volumes;

use shoal_engine::insync::PgRecord;
use shoal_state::hex::Hex;
use shoal_state::*;
use shoal_types::rng::SeededRng;
use shoal_types::{DiskId, PeerId, PgEpoch, PgId, PolicyId, SnapshotId, VolumeId};

type Subject = fn(&mut Draw<'_>) -> Command;

/// Each subject with its usual weight.
const SUBJECTS: [(Subject, u64); 17] = [
    (topology::cluster, 2),
    (topology::peers, 2),
    (topology::disks, 2),
    (topology::policies, 3),
    (topology::pgs, 3),
    (topology::recovery, 3),
    (topology::access, 2),
    (topology::alerts, 1),
    (volumes::life_cycle, 6),
    (volumes::attachments, 6),
    (volumes::snapshots, 8),
    (volumes::options, 4),
    (volumes::integrity, 1),
    (sites::iscsi, 5),
    (sites::services, 3),
    (sites::mirrors, 10),
    (sites::backups, 4),
];

/// A source of commands for one sequence. Each sequence stresses other subjects.
pub struct Generator {
    pub random: SeededRng,
    /// Every subject, repeated by its weight.
    subjects: Vec<Subject>,
}

impl Generator {
    pub fn new(seed: u64) -> Self {
        let mut random = SeededRng::new(seed);
        let mut subjects = Vec::new();
        for (subject, weight) in SUBJECTS {
            let factor = [0, 1, 1, 4][random.below(4) as usize];
            subjects.extend(std::iter::repeat_n(subject, (1 + weight * factor) as usize));
        }
        Self { random, subjects }
    }

    /// Makes two in three commands concern the restores that serve clients, which take many steps.
    pub fn with_fills(mut self) -> Self {
        let fills: Subject = fills::fills;
        self.subjects.extend(std::iter::repeat_n(fills, 2 * self.subjects.len()));
        self
    }

    /// Returns a command that is likely, but not certain, to be accepted in `state`.
    pub fn command(&mut self, state: &ClusterState) -> Command {
        if self.random.percent(4) {
            return crate::batches::batch(self.commands(state));
        }
        self.single(state)
    }

    /// Returns two or three commands, none of which is a batch.
    pub fn commands(&mut self, state: &ClusterState) -> Vec<Command> {
        (0..2 + self.random.below(2)).map(|_| self.single(state)).collect()
    }

    fn single(&mut self, state: &ClusterState) -> Command {
        let subject = *self.random.pick(&self.subjects).expect("there are subjects");
        let command = subject(&mut Draw { random: &mut self.random, state });
        if self.random.percent(4) { distort::distort(&mut self.random, command) } else { command }
    }
}

/// Draws the arguments of one command.
struct Draw<'a> {
    random: &'a mut SeededRng,
    state: &'a ClusterState,
}

impl<'a> Draw<'a> {
    fn below(&mut self, end: u64) -> u64 {
        self.random.below(end)
    }

    fn percent(&mut self, chance: u64) -> bool {
        self.random.percent(chance)
    }

    fn flag(&mut self) -> bool {
        self.percent(50)
    }

    fn maybe<T>(&mut self, chance: u64, value: T) -> Option<T> {
        self.percent(chance).then_some(value)
    }

    fn any<T>(&mut self, items: impl IntoIterator<Item = T>) -> Option<T> {
        let mut items: Vec<T> = items.into_iter().collect();
        if items.is_empty() {
            return None;
        }
        Some(items.swap_remove(self.below(items.len() as u64) as usize))
    }

    fn one_of<T, const N: usize>(&mut self, items: [T; N]) -> T {
        self.any(items).expect("the list is not empty")
    }

    fn some<T>(&mut self, chance: u64, items: impl IntoIterator<Item = T>) -> Vec<T> {
        items.into_iter().filter_map(|item| self.maybe(chance, item)).collect()
    }

    /// Returns one of `count` names, so that names collide and are reused.
    fn name(&mut self, prefix: &str, count: u64) -> String {
        format!("{prefix}{}", self.below(count))
    }

    fn hex<const N: usize>(&mut self, count: u64) -> Hex<N> {
        Hex([self.below(count) as u8; N])
    }

    fn size(&mut self) -> u64 {
        (1 << 20) << self.below(4)
    }

    /// Returns a duration that can end within a sequence.
    fn duration_ms(&mut self) -> u64 {
        self.one_of([0, 50, 1_000, 60_000])
    }

    fn peer(&mut self) -> PeerId {
        self.any(self.state.peers().keys().copied()).expect("a cluster has a peer")
    }

    fn disk(&mut self) -> DiskId {
        self.any(self.state.disks().keys().copied()).unwrap_or_default()
    }

    fn policy(&mut self) -> PolicyId {
        self.any(self.state.policies().keys().copied()).unwrap_or_default()
    }

    fn pg_record(&mut self) -> Option<&'a PgRecord> {
        self.any(self.state.tables().values().flat_map(PgTable::records))
    }

    /// Returns a PG with its epoch and one of its members, preferably one that is not in sync.
    fn pg_member(&mut self) -> JoinItem {
        let Some(record) = self.pg_record() else {
            return JoinItem { pg: PgId::new(1, 0), disk: self.disk(), expected: PgEpoch::ZERO };
        };
        let members = || record.members.iter().map(|member| member.disk);
        let stale = self.any(members().filter(|disk| !record.is_in_sync(*disk)));
        let disk = stale.or_else(|| self.any(members())).expect("a PG has a member");
        JoinItem { pg: record.pg, disk, expected: record.epoch }
    }

    /// Returns the record of a volume, preferably one that `prefer` accepts.
    fn volume_where(&mut self, prefer: impl Fn(&Volume) -> bool) -> Option<&'a Volume> {
        let all = self.state.volumes().values();
        if self.percent(90)
            && let Some(volume) = self.any(all.clone().filter(|volume| prefer(volume)))
        {
            return Some(volume);
        }
        self.any(all)
    }

    fn volume(&mut self) -> VolumeId {
        let is_usable = |volume: &Volume| volume.is_active() && volume.recycled.is_none();
        self.volume_where(is_usable).map_or(VolumeId(1), |volume| volume.id)
    }

    fn snapshot(&mut self) -> (VolumeId, SnapshotId) {
        let Some(volume) = self.volume_where(|one| !one.tree.snapshots.is_empty()) else {
            return Default::default();
        };
        (volume.id, self.any(&volume.tree.snapshots).map_or(SnapshotId(0), |one| one.id))
    }

    /// Returns a key that the current cluster key wraps, if there is one.
    fn key(&mut self) -> WrappedKey {
        let wrapper = self.state.keys().current.unwrap_or(Hex([0; 8]));
        WrappedKey { id: self.hex(250), wrapper, sealed: Hex([3; 92]) }
    }

    fn optional_key(&mut self) -> Option<WrappedKey> {
        let is_encrypted = self.state.keys().current.is_some() && self.flag();
        is_encrypted.then(|| self.key())
    }
}
