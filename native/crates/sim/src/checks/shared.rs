//! The checkers of shared volumes: an attachment that is neither fenced nor suspended sees no error, and no
//! read or write of a fenced one takes effect after the fence has completed. The histories hold each write once, so
//! they check that a resent write takes effect once. Few repetitions become visible there, so the
//! writes that enter a head are checked too.

use std::collections::{BTreeMap, BTreeSet};

use shoal_engine::client::{ClientError, ClientOp, OpResult};
use shoal_meta::state::{ClusterState, Fenced};
use shoal_types::{HeadEpoch, VolumeId};

use super::Checks;
use crate::context::Context;
use crate::history::value::{SECTOR_BYTES, value_of};

/// An attachment, by its volume and generation.
type AttachmentId = (VolumeId, u64);

/// What the checkers know of fences and writes.
#[derive(Default)]
pub struct Ledger {
    /// The fences that the committed state lists as incomplete.
    pending: Vec<(VolumeId, Fenced)>,
    /// The logical time and the head epoch at which each fence completed.
    completed: BTreeMap<AttachmentId, (u64, HeadEpoch)>,
    /// The attachment through which each value was written.
    writers: BTreeMap<u64, AttachmentId>,
    /// The requests that were submitted after their attachment's fence had completed.
    late: Vec<u64>,
    /// The requests that endpoints have submitted and that have not completed, by head.
    submitted: BTreeSet<(u64, u64)>,
    /// The value of each write that a head is running, by head and request.
    running: BTreeMap<(u64, u64), u64>,
    /// Each value with each head that it has entered.
    entered: BTreeSet<(u64, u64)>,
    /// The logical time at which a head first completed the write of each value.
    applied: BTreeMap<u64, u64>,
    /// The value of each write that its client waits for, by request.
    unanswered: BTreeMap<u64, u64>,
    /// The values whose clients have a successful reply.
    answered: BTreeSet<u64>,
    /// The values that were unanswered when their forwarder was suspended (rule B12).
    repeatable: BTreeSet<u64>,
    /// The value that has last entered each head, by head and sector. It is 0 for zeros.
    last_entered: BTreeMap<(u64, u64), u64>,
}

impl Ledger {
    fn completion_of(&self, value: u64) -> Option<(u64, HeadEpoch)> {
        self.completed.get(self.writers.get(&value)?).copied()
    }

    /// Records a client's request to an endpoint.
    pub fn note_request(&mut self, id: u64, op_id: u64, op: &ClientOp, cx: &Context) {
        let endpoint = cx.endpoints.get(&id).expect("clients use existing endpoints");
        let attachment = (endpoint.volume, endpoint.generation);

        if let Some(value) = written_value(op) {
            self.writers.insert(value, attachment);
            self.unanswered.insert(op_id, value);
        }
        // Even a deposed head completes an empty read, which reveals nothing.
        if written_value(op).is_some() || matches!(op, ClientOp::Read { len: 1.., .. }) {
            self.late.extend(self.completed.contains_key(&attachment).then_some(op_id));
        }
    }

    /// Records that the unanswered writes of an attachment may be repeated.
    pub fn note_suspension(&mut self, attachment: AttachmentId) {
        let is_own = |value: &&u64| self.writers[*value] == attachment;
        self.repeatable.extend(self.unanswered.values().filter(is_own));
    }

    /// Records a write that enters a head. Returns whether it replaces nothing but its own value there.
    fn note_entry(&mut self, head: u64, op: &ClientOp) -> bool {
        let value = written_value(op).unwrap_or(0);
        let bytes = op.range();
        let sectors = bytes.start / SECTOR_BYTES as u64..bytes.end / SECTOR_BYTES as u64;
        if value == 0 {
            let written = self.last_entered.range_mut((head, sectors.start)..(head, sectors.end));
            written.for_each(|(_, last)| *last = 0);
            return false;
        }
        let replaced = sectors.map(|sector| self.last_entered.insert((head, sector), value));
        replaced.filter(|last| *last != Some(value)).count() == 0
    }

    /// Returns whether the attachment of an endpoint has ever been out of the roster.
    pub fn was_suspended(&self, id: u64, cx: &Context) -> bool {
        let Some(endpoint) = cx.endpoints.get(&id) else { return false };
        let has_left = |state: &ClusterState| {
            let volume = state.volumes().get(&endpoint.volume);
            let mut forwarders = volume.into_iter().flat_map(|volume| &volume.forwarders);
            let own = forwarders.find(|one| one.generation == endpoint.generation);
            own.is_none_or(|one| !one.is_running || one.epoch > 1)
        };
        cx.read(endpoint.peer, has_left) != Some(false)
    }

    pub fn are_fences_complete(&self, cx: &Context) -> bool {
        self.pending.iter().all(|(volume, _)| !cx.committed.volumes.contains_key(volume))
    }

    /// Returns whether an endpoint has submitted this request to the head.
    pub fn is_forwarded(&self, head: u64, op_id: u64) -> bool {
        self.submitted.contains(&(head, op_id))
    }

    /// Returns whether a forwarder may have sent the write of `value` to several heads. Zeros are not
    /// told apart.
    pub fn may_be_resent(&self, value: u64, cx: &Context) -> bool {
        let heads = self.entered.range((value, 0)..=(value, u64::MAX));
        cx.plan.shared.is_some()
            && (value == 0 || heads.count() > 1 || self.repeatable.contains(&value))
    }

    pub fn check_forwarded_result(&mut self, id: u64, op_id: u64, result: &OpResult, cx: &Context) {
        let answered = self.unanswered.remove(&op_id);
        if result.is_ok() {
            self.answered.extend(answered);
        }
        if result.is_ok() && self.late.contains(&op_id) {
            return cx.fail(format!("op {op_id} succeeded although it began after its fence"));
        }
        let endpoint = cx.endpoints.get(&id).expect("it has commands");
        let is_attached = |state: &ClusterState| {
            let volume = state.volumes().get(&endpoint.volume);
            volume
                .is_some_and(|v| v.attachments.iter().any(|a| a.generation == endpoint.generation))
        };
        let is_refused =
            matches!(result, Err(ClientError::Fenced | ClientError::Closed | ClientError::Deleted));
        if !is_refused || endpoint.is_stopping {
            return;
        }
        // A restricted client has the newest state if the peers that have sent it are down.
        let view = |state: &ClusterState| (state.index(), is_attached(state));
        let views = cx.newest(view).max(cx.read(endpoint.peer, view));
        if views.is_some_and(|(_, is_attached)| is_attached) {
            cx.fail(format!("op {op_id} of an attachment that is not fenced got {result:?}"));
        }
    }
}

impl Checks {
    /// Records the fences that a newly committed state, which `peer` has, shows as complete.
    pub fn observe_fences(&mut self, peer: u64, cx: &Context) {
        if cx.plan.shared.is_none() {
            return;
        }
        let now = self.histories.tick();
        let state = cx.nodes[peer].state().expect("the peer has a state");

        for (id, fence) in std::mem::take(&mut self.ledger.pending) {
            let Some(volume) = state.volumes().get(&id) else { continue };
            match volume.fencing.iter().find(|pending| pending.peer == fence.peer) {
                // A later fence of the same peer has replaced this one.
                Some(pending) if *pending != fence => self.ledger.pending.push((id, fence)),
                Some(_) => {}
                None => {
                    _ = self
                        .ledger
                        .completed
                        .insert((id, fence.generation), (now, volume.head.epoch))
                }
            }
        }
        for volume in state.volumes().values() {
            self.ledger.pending.extend(volume.fencing.iter().map(|fence| (volume.id, *fence)));
        }
    }

    /// Checks that a write enters each head once, and the newest head only while it is unobserved. After a
    /// suspension, it may enter again where that changes nothing.
    pub fn check_submitted(&mut self, head: u64, op_id: u64, op: &ClientOp, cx: &Context) {
        self.ledger.submitted.insert((head, op_id));
        let changes_nothing = op.is_write() && self.ledger.note_entry(head, op);
        let (Some(value), Some(process)) = (written_value(op), cx.heads.get(&head)) else {
            return;
        };
        let volume = process.volume;
        let epoch = process.head_epoch;
        let is_newest = cx.committed.volumes.get(&volume).is_some_and(|v| v.head_epoch == epoch);

        self.ledger.running.insert((head, op_id), value);
        let is_answered = self.ledger.answered.contains(&value);
        let applied = self.ledger.applied.get(&value).copied();
        let is_repeatable = self.ledger.repeatable.contains(&value);
        let is_first = self.ledger.entered.insert((value, head));
        let is_harmless = is_repeatable && changes_nothing;
        if !is_first && !is_harmless {
            cx.fail(format!("the write of {value} entered head {head} twice"));
        } else if is_newest && is_answered {
            cx.fail(format!("the write of {value} is applied again after its client's reply"));
        } else if is_newest
            && !is_repeatable
            && applied.is_some_and(|time| self.snapshots.has_snapshot_after(volume, time))
        {
            cx.fail(format!("the write of {value} is applied again after a snapshot"));
        }
    }

    /// A deposed head may acknowledge late what landed in time, so only the current one counts.
    pub fn check_head_result(&mut self, head: u64, op_id: u64, result: &OpResult, cx: &Context) {
        let epoch = cx.heads.get(&head).map(|process| process.head_epoch);
        let now = self.histories.tick();

        self.ledger.submitted.remove(&(head, op_id));
        let Some(value) = self.ledger.running.remove(&(head, op_id)) else { return };
        if result.is_err() {
            return;
        }
        self.ledger.applied.entry(value).or_insert(now);
        if self.ledger.completion_of(value).is_some_and(|(_, by)| epoch >= Some(by)) {
            cx.fail(format!("the write of {value} landed after its fence had completed"));
        }
    }

    /// Ends the unanswered writes of fenced attachments in the histories when their fence completed.
    ///
    /// Such a write may have reached an evicted replica. It can then become visible after a
    /// recovery that counts this replica as in sync, as that of a deposed head can.
    pub fn limit_fenced_writes(&mut self, cx: &Context) {
        self.histories.limit(|volume, sector, value| {
            let (time, epoch) = self.ledger.completion_of(value)?;
            (!self.guarantees.predates_risky_recovery(volume, sector, epoch, cx)).then_some(time)
        });
    }
}

fn written_value(op: &ClientOp) -> Option<u64> {
    let ClientOp::Write { data, .. } = op else { return None };
    // Zeros, like a discard, do not identify their request.
    value_of(&data[..SECTOR_BYTES]).filter(|value| *value != 0)
}
