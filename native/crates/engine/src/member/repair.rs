//! Repairs corrupt blocks, and protects the last good data of lost ones
//! (`docs/internals/protocol.md`, "Bad blocks").
//!
//! A repair fetches the block from another replica. The store accepts the data only if it matches
//! the checksum that was recorded when the block was written. Neither the other member's epochs nor
//! ordering matter, and the version and stamp stay unchanged. A block that is overwritten meanwhile
//! keeps the newer data.
//!
//! A block that no reachable member could read is written or copied as *lost*: a checksum without
//! data. This disk may have been unreachable at the time and still hold the last good data. The
//! member therefore reads its own block first, and if the checksum matches, it updates only the
//! version and stamp.

use shoal_types::message::{Encoding, WriteRequest};
use shoal_types::{
    BlockState, Body, DiskId, LayerId, PgEpoch, PgId, PgView, Refusal, Reply, Request, StoreError,
    StoreOp, Version, checksum, mutant,
};

use super::job::Job;
use super::resync::{CallPurpose, RemoteCall};
use super::{Member, MemberOutput, RepairOutcome, ReplyTo};
use crate::common::Key;
use crate::cover::cover;

/// The maximum number of concurrent repairs. Further ones are postponed.
pub(super) const REPAIRS_MAX: usize = 256;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(super) struct BlockAt {
    pub(super) pg: PgId,
    pub(super) layer: LayerId,
    pub(super) block: u64,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Repair {
    /// The outstanding request to another member.
    call: Option<Key>,
    tried: Vec<DiskId>,
    /// The members that reported their replica as corrupt too.
    corrupt: Vec<DiskId>,
    /// The reads that wait for the outcome.
    waiters: Vec<Job>,
}

impl Member {
    /// Returns whether another [`MemberEvent::Repair`](super::MemberEvent::Repair) would start now
    /// rather than be postponed.
    pub fn can_repair(&self) -> bool {
        self.repairs.len() < REPAIRS_MAX
    }

    /// Returns whether any repair is in progress.
    pub fn is_repairing(&self) -> bool {
        !self.repairs.is_empty()
    }

    /// Starts repairing a block, unless that is already in progress. `waiter` is answered once the
    /// outcome is known.
    pub(super) fn start_repair(&mut self, at: BlockAt, waiter: Option<Job>) {
        if let Some(repair) = self.repairs.get_mut(&at) {
            return repair.waiters.extend(waiter);
        }
        let has_capacity = self.can_repair() || waiter.is_some();
        let waiters = waiter.into_iter().collect();
        self.repairs.insert(at, Repair { waiters, ..Repair::default() });
        if self.fenced || !has_capacity {
            return self.finish_repair(at, RepairOutcome::Postponed);
        }
        match self.shards.contains_key(&at.pg) {
            true => self.repair_shard(at),
            false => self.request_repair_data(at),
        }
    }

    /// Requests the block from the next untried member. The in-sync members come first. The joiner
    /// comes last, because it may still have what the others lost.
    ///
    /// If this member is not in sync itself, the repair is postponed: its resync brings the data.
    fn request_repair_data(&mut self, at: BlockAt) {
        let view = self.pgs.get(&at.pg).and_then(|p| p.view.as_ref());
        let Some(view) = view.filter(|view| view.is_in_sync(self.config.disk)) else {
            return self.finish_repair(at, RepairOutcome::Postponed);
        };
        let repair = &self.repairs[&at];
        let others = || view.in_sync.iter().copied().filter(|d| *d != self.config.disk);
        // These requests carry no epoch, because any data that matches the checksum is correct.
        let copies = others().map(|disk| (disk, PgEpoch::ZERO));
        let copies = copies.chain(view.joining.map(|joining| (joining.disk, joining.join_at)));
        let is_candidate = |(disk, _): &(DiskId, PgEpoch)| {
            !repair.tried.contains(disk) && !self.disconnected.contains(disk)
        };
        let Some((disk, join_at)) = { copies }.find(is_candidate) else {
            let all_corrupt = others().all(|disk| repair.corrupt.contains(&disk));
            let outcome = match all_corrupt && self.is_view_current(view) {
                true => RepairOutcome::Lost,
                false => RepairOutcome::Postponed,
            };
            return self.finish_repair(at, outcome);
        };
        let BlockAt { pg, layer, block } = at;
        let request = Request::CopyRead { pg, join_at, layer, block, blocks: 1 };
        let purpose = CallPurpose::Repair(at);
        let key = self.remote_calls.insert(RemoteCall {
            pg,
            join_at,
            disk,
            request: request.clone(),
            purpose,
        });
        let repair = self.repairs.get_mut(&at).expect("checked above");
        repair.tried.push(disk);
        repair.call = Some(key);
        self.out.push(MemberOutput::RemoteRequest { disk, request_id: key.0, request });
    }

    /// Returns whether the view is as new as the epoch seen. A joiner's request can deliver an
    /// epoch before its view arrives, and a member with good data may have become in sync in
    /// between.
    fn is_view_current(&self, view: &PgView) -> bool {
        if view.epoch < self.pg_epoch(view.pg) {
            cover!("block not declared lost under a stale view");
            return false;
        }
        true
    }

    /// Handles another member's reply to a repair read. `in_sync` is whether it was queried as an
    /// in-sync member.
    pub(super) fn on_repair_reply(
        &mut self,
        at: BlockAt,
        disk: DiskId,
        in_sync: bool,
        reply: Reply,
    ) {
        let Some(repair) = self.repairs.get_mut(&at) else { return };
        repair.call = None;
        match reply {
            Reply::CopyBlocks { mut blocks } if blocks.len() == 1 => {
                let BlockState::Data { data, crc } = blocks.remove(0).state else {
                    return self.request_repair_data(at);
                };
                if checksum::block_crc(at.layer, at.block, &data) != crc {
                    return self.request_repair_data(at);
                }
                let BlockAt { pg, layer, block } = at;
                cover!("repair from another replica");
                let op = StoreOp::Repair { pg, layer, block, data, crc, in_sync };
                self.submit(Job::Repair(at), op);
            }
            Reply::Refused(Refusal::BadBlock) => {
                repair.corrupt.push(disk);
                self.request_repair_data(at);
            }
            _ => self.request_repair_data(at),
        }
    }

    /// Handles the store's rejection of the repair data.
    pub(super) fn on_repair_rejected(&mut self, at: BlockAt, error: StoreError) {
        match error {
            // The data does not match the recorded checksum. Another replica's may.
            StoreError::BadBlock { .. } if !self.shards.contains_key(&at.pg) => {
                self.request_repair_data(at)
            }
            StoreError::NoLayer => self.finish_repair(at, RepairOutcome::Repaired),
            _ => self.finish_repair(at, RepairOutcome::Postponed),
        }
    }

    pub(super) fn finish_repair(&mut self, at: BlockAt, outcome: RepairOutcome) {
        let repair = self.repairs.remove(&at).expect("a repair ends only once");
        let BlockAt { pg, layer, block } = at;
        self.out.push(MemberOutput::RepairEnded { pg, layer, block, outcome });
        for job in repair.waiters {
            // A takeover eventually declares the block lost, so it needs the checksum even now.
            // Without it, the lost block would overwrite the good data of a disk that returns.
            if outcome == RepairOutcome::Postponed && !matches!(job, Job::Entry { .. }) {
                self.refuse_job(&job, Refusal::BadBlock);
            } else {
                // Return the repaired block, or else its expected checksum.
                self.submit(job, StoreOp::Describe { pg, layer, block });
            }
        }
    }

    /// Redirects the outstanding repair reads that match `is_lost` to the next member.
    pub(super) fn redirect_repairs(&mut self, is_lost: impl Fn(&RemoteCall) -> bool) {
        let call = self.repairs.iter().filter_map(|(at, repair)| Some((*at, repair.call?)));
        let mut lost: Vec<(BlockAt, Key)> =
            call.filter(|(_, key)| self.remote_calls.get(*key).is_some_and(&is_lost)).collect();
        lost.sort_unstable();
        for (at, key) in lost {
            self.remote_calls.remove(key);
            self.repairs.get_mut(&at).expect("listed above").call = None;
            self.request_repair_data(at);
        }
    }

    /// Reads the local block before a write marks it as lost. The write counts as not yet received
    /// until `on_own_block_checked` validates it.
    pub(super) fn check_own_block(&mut self, to: ReplyTo, write: WriteRequest) {
        let (pg, layer, block) = (write.pg, write.layer, write.block);
        let write = Box::new(write);
        self.submit(Job::CheckOwnBlock { to, write }, StoreOp::Describe { pg, layer, block });
    }

    pub(super) fn on_own_block_checked(
        &mut self,
        to: ReplyTo,
        mut write: WriteRequest,
        own: Vec<(Version, PgEpoch, BlockState)>,
    ) {
        let Body::Lost { crc } = write.body else { unreachable!("only lost blocks are checked") };
        if let BlockState::Data { data, crc } = state_for_lost_block(own, crc) {
            write.body = Body::Data { data, crcs: vec![crc], encoding: Encoding::PLAIN };
        }
        self.accept_write(to, write);
    }
}

/// Returns the state to store for a block that other members consider lost: the local data if it
/// has the expected checksum, and `Lost` otherwise.
pub(super) fn state_for_lost_block(
    own: Vec<(Version, PgEpoch, BlockState)>,
    lost_crc: u32,
) -> BlockState {
    mutant!(LostBlockOverwritesData => return BlockState::Lost { crc: lost_crc });
    match own.into_iter().next() {
        Some((_, _, BlockState::Data { data, crc })) if crc == lost_crc => {
            cover!("local data kept for a lost block");
            BlockState::Data { data, crc }
        }
        _ => BlockState::Lost { crc: lost_crc },
    }
}
