//! Repair of single blocks that this store cannot read any more.
//!
//! The bytes come from any in-sync member, and the store takes them only if they fit the checksum
//! that it recorded for the block when it was written: so neither the asked member's epochs nor the
//! order of anything else matters, and versions and stamps stay what they are. A block that is
//! written meanwhile keeps the newer content (docs/internals/protocol.md, "Bad blocks").

use shoal_types::{
    BlockState, DiskId, LayerId, PgEpoch, PgId, PgView, Refusal, Reply, Request, StoreError,
    StoreOp, checksum,
};

use super::job::Job;
use super::session::{Asked, AskedWhat};
use super::{Member, MemberOutput, RepairOutcome};
use crate::common::Key;
use crate::cover::cover;

/// Blocks under repair at once; more are postponed.
pub(super) const REPAIRS_MAX: usize = 256;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(super) struct BlockAt {
    pub(super) pg: PgId,
    pub(super) layer: LayerId,
    pub(super) block: u64,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Repair {
    /// The question that is out.
    asked: Option<Key>,
    tried: Vec<DiskId>,
    /// Those that said that their copy is bad, too.
    bad: Vec<DiskId>,
    /// Reads that wait for the outcome.
    askers: Vec<Job>,
}

impl Member {
    /// Room for more repairs.
    pub fn can_repair(&self) -> bool {
        self.repairs.len() < REPAIRS_MAX
    }

    /// Some are under way.
    pub fn is_repairing(&self) -> bool {
        !self.repairs.is_empty()
    }

    /// `asker` is answered once it is known what became of the block.
    pub(super) fn repair_for(&mut self, at: BlockAt, asker: Option<Job>) {
        if let Some(repair) = self.repairs.get_mut(&at) {
            return repair.askers.extend(asker);
        }
        let has_room = self.can_repair() || asker.is_some();
        let askers = asker.into_iter().collect();
        self.repairs.insert(at, Repair { askers, ..Repair::default() });
        if self.fenced || !has_room {
            return self.repair_ended(at, RepairOutcome::Postponed);
        }
        self.ask_for_repair(at);
    }

    /// The next one that was not asked yet: a member in sync, in the end the one that is being filled, which may
    /// have kept what the others lost. A member that is not in sync itself waits: its resync brings what it needs.
    fn ask_for_repair(&mut self, at: BlockAt) {
        let view = self.pgs.get(&at.pg).and_then(|p| p.view.as_ref());
        let Some(view) = view.filter(|view| view.is_in_sync(self.config.disk)) else {
            return self.repair_ended(at, RepairOutcome::Postponed);
        };
        let repair = &self.repairs[&at];
        let others = || view.in_sync.iter().copied().filter(|d| *d != self.config.disk);
        // Of no epoch: whoever has bytes that fit will do.
        let copies = others().map(|disk| (disk, PgEpoch::ZERO));
        let copies = copies.chain(view.joining.map(|joining| (joining.disk, joining.join_at)));
        let may = |(disk, _): &(DiskId, PgEpoch)| {
            !repair.tried.contains(disk) && !self.disconnected.contains(disk)
        };
        let Some((disk, join_at)) = { copies }.find(may) else {
            let all_bad = others().all(|disk| repair.bad.contains(&disk));
            let outcome = match all_bad && self.is_newest_known(view) {
                true => RepairOutcome::Lost,
                false => RepairOutcome::Postponed,
            };
            return self.repair_ended(at, outcome);
        };
        let BlockAt { pg, layer, block } = at;
        let request = Request::CopyRead { pg, join_at, layer, block, blocks: 1 };
        let what = AskedWhat::Repair(at);
        let key = self.asks.insert(Asked { pg, join_at, disk, request: request.clone(), what });
        let repair = self.repairs.get_mut(&at).expect("just seen");
        repair.tried.push(disk);
        repair.asked = Some(key);
        self.out.push(MemberOutput::RemoteRequest { disk, request_id: key.0, request });
    }

    /// SOMEBODY MAY HAVE COME IN SYNC SINCE AN OLDER VIEW, with good bytes: a joiner's request brings its epoch here
    /// before the view does.
    fn is_newest_known(&self, view: &PgView) -> bool {
        if view.epoch < self.pg_epoch(view.pg) {
            cover!("loss not judged by an older view");
            return false;
        }
        true
    }

    /// `in_sync`: the disk that answered was asked as a member in sync.
    pub(super) fn take_repair(&mut self, at: BlockAt, disk: DiskId, in_sync: bool, reply: Reply) {
        let Some(repair) = self.repairs.get_mut(&at) else { return };
        repair.asked = None;
        match reply {
            Reply::CopyBlocks { mut blocks } if blocks.len() == 1 => {
                let BlockState::Data { data, crc } = blocks.remove(0).state else {
                    return self.ask_for_repair(at);
                };
                if checksum::block_crc(at.layer, at.block, &data) != crc {
                    return self.ask_for_repair(at);
                }
                let BlockAt { pg, layer, block } = at;
                cover!("repair from another copy");
                let op = StoreOp::Repair { pg, layer, block, data, crc, in_sync };
                self.submit(Job::Repair(at), op);
            }
            Reply::Refused(Refusal::BadBlock) => {
                repair.bad.push(disk);
                self.ask_for_repair(at);
            }
            _ => self.ask_for_repair(at),
        }
    }

    /// The store would not have the bytes.
    pub(super) fn repair_refused(&mut self, at: BlockAt, error: StoreError) {
        match error {
            // Not what was recorded here: another copy may be.
            StoreError::BadBlock { .. } => self.ask_for_repair(at),
            StoreError::NoLayer => self.repair_ended(at, RepairOutcome::Repaired),
            _ => self.repair_ended(at, RepairOutcome::Postponed),
        }
    }

    pub(super) fn repair_ended(&mut self, at: BlockAt, outcome: RepairOutcome) {
        let repair = self.repairs.remove(&at).expect("it ends once");
        let BlockAt { pg, layer, block } = at;
        self.out.push(MemberOutput::RepairEnded { pg, layer, block, outcome });
        for job in repair.askers {
            // A TAKE-OVER GIVES THE BLOCK UP BY ITSELF in the end. Without its checksum that would go over the
            // good bytes of a disk that comes back.
            if outcome == RepairOutcome::Postponed && !matches!(job, Job::Entry { .. }) {
                self.refuse_job(&job, Refusal::BadBlock);
            } else {
                // The block as it is now, or what it should be.
                self.submit(job, StoreOp::Describe { pg, layer, block });
            }
        }
    }

    /// What was asked of disks like this one is asked of another.
    pub(super) fn repairs_lost_with(&mut self, is_lost: impl Fn(&Asked) -> bool) {
        let asked = self.repairs.iter().filter_map(|(at, repair)| Some((*at, repair.asked?)));
        let mut lost: Vec<(BlockAt, Key)> =
            asked.filter(|(_, key)| self.asks.get(*key).is_some_and(&is_lost)).collect();
        lost.sort_unstable();
        for (at, key) in lost {
            self.asks.remove(key);
            self.repairs.get_mut(&at).expect("just listed").asked = None;
            self.ask_for_repair(at);
        }
    }
}
