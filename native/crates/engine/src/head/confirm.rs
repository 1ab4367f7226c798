//! Confirmation rounds, which prove that the head is still current when it has no valid lease (rule
//! 29).
//!
//! One round runs at a time. It covers all reads that are waiting when it starts, and a read may
//! complete once every target of its PG has confirmed the head epoch and the PG epoch.

use std::collections::BTreeMap;

use shoal_types::{DiskId, PgId, Refusal, Reply, Request, mutant};

use super::Head;
use super::links::What;
use super::pg::Slot;
use super::sub_request::{Confirmation, Piece};
use crate::common::Key;
use crate::cover::cover;

#[derive(Clone, Debug, Default)]
pub(super) struct Confirm {
    /// The reads that wait for the next round. A round is valid only for reads that arrived before
    /// it started.
    pub(super) waiting: Vec<Key>,
    round: Option<Round>,
    /// The earliest start of the next round, after one that partly failed.
    not_before_us: u64,
}

#[derive(Clone, Debug)]
struct Round {
    started_us: u64,
    pieces: Vec<Key>,
    /// For each PG, the number of members that have not confirmed yet. A PG is removed if its view
    /// changes.
    missing: BTreeMap<Slot, u32>,
    /// The PGs in the request to each disk; `None` once the disk has replied.
    asks: Vec<Option<Vec<Slot>>>,
    failed: bool,
}

impl Confirm {
    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }

    /// Discards the confirmations of a PG whose view changed.
    pub(super) fn drop_slot(&mut self, slot: Slot) {
        if let Some(round) = &mut self.round {
            round.missing.remove(&slot);
        }
    }
}

impl Head {
    pub(super) fn start_confirm_round(&mut self) {
        let due = self.now_us >= self.confirm.not_before_us;
        if self.confirm.round.is_some() || self.confirm.waiting.is_empty() || !due {
            return;
        }
        let mut pieces = std::mem::take(&mut self.confirm.waiting);
        pieces.retain(|key| {
            let piece = self.pieces.get_mut(*key);
            let waits = |p: &&mut Piece| p.confirm == Confirmation::Waiting;
            piece.filter(waits).map(|p| p.confirm = Confirmation::Asked).is_some()
        });
        let mut by_disk: BTreeMap<DiskId, Vec<Slot>> = BTreeMap::new();
        let mut missing = BTreeMap::new();
        for key in &pieces {
            let slot = self.pieces.get(*key).expect("checked above").pg;
            if missing.contains_key(&slot) {
                continue;
            }
            let targets = &self.pgs[slot].targets[..];
            mutant!(H13ConfirmWithoutJoiner => let targets = self.pgs[slot].in_sync());
            missing.insert(slot, targets.len() as u32);
            targets.iter().for_each(|disk| by_disk.entry(*disk).or_default().push(slot));
        }
        if pieces.is_empty() {
            return;
        }
        let started_us = self.now_us;
        let asks = by_disk.values().cloned().map(Some).collect();
        self.confirm.round = Some(Round { started_us, pieces, missing, asks, failed: false });
        for (ask, (disk, slots)) in by_disk.into_iter().enumerate() {
            self.ask_confirm(ask as u32, disk, &slots);
        }
    }

    fn ask_confirm(&mut self, ask: u32, disk: DiskId, slots: &[Slot]) {
        let epoch = |slot: &Slot| -> (PgId, _) { (self.pgs[*slot].id, self.pgs[*slot].epoch()) };
        let request = Request::Confirm {
            volume: self.config.volume,
            head_epoch: self.head_epoch,
            pgs: slots.iter().map(epoch).collect(),
        };
        self.send(disk, What::Confirm { ask }, request);
    }

    pub(super) fn on_confirm_reply(&mut self, ask: u32, disk: DiskId, reply: Reply) {
        match reply {
            Reply::Confirmed => self.confirmed(ask),
            Reply::Refused(Refusal::StaleHead { installed }) if installed > self.head_epoch => {
                self.fence(installed);
            }
            Reply::Refused(refusal) => {
                match refusal {
                    Refusal::StalePg { .. } | Refusal::NotMember | Refusal::Unfit => {
                        self.refresh_asked(ask);
                    }
                    // The remaining refusals concern the whole disk, so the PG does not matter.
                    _ => {
                        self.judge_refusal(0, disk, &refusal);
                    }
                }
                if !self.is_over() {
                    self.confirm_failed(ask);
                }
            }
            _ => self.confirm_failed(ask),
        }
    }

    /// Refreshes the view of every PG in a request, because the refusal does not identify the PG
    /// that has a newer epoch or a different store.
    fn refresh_asked(&mut self, ask: u32) {
        let round = self.confirm.round.as_ref();
        let slots = round.and_then(|r| r.asks.get(ask as usize)).cloned().flatten();
        slots.into_iter().flatten().for_each(|slot| self.refresh_view(slot));
    }

    /// Records the wait for `disk` in the trace of every read that depends on this request.
    pub(super) fn note_confirm_wait(&mut self, ask: u32, disk: DiskId, waited_us: u64) {
        let Some(round) = &self.confirm.round else { return };
        let Some(Some(slots)) = round.asks.get(ask as usize) else { return };
        for key in &round.pieces {
            let waits = |p: &&mut Piece| p.confirm == Confirmation::Asked && slots.contains(&p.pg);
            if let Some(piece) = self.pieces.get_mut(*key).filter(waits) {
                piece.times.waited(disk, waited_us);
            }
        }
    }

    fn confirmed(&mut self, ask: u32) {
        let Some(round) = &mut self.confirm.round else { return };
        let Some(slots) = round.asks[ask as usize].take() else { return };
        let mut whole = Vec::new();
        for slot in slots {
            let Some(left) = round.missing.get_mut(&slot) else { continue };
            *left -= 1;
            if *left == 0 {
                whole.push(slot);
            }
        }
        let done: Vec<Key> = round.pieces.clone();
        for key in done {
            let Some(piece) = self.pieces.get_mut(key) else { continue };
            if piece.confirm == Confirmation::Asked && whole.contains(&piece.pg) {
                piece.confirm = Confirmation::Done;
                self.try_finish_read(key);
            }
        }
        self.end_confirm_round(false);
    }

    pub(super) fn confirm_failed(&mut self, ask: u32) {
        let Some(round) = &mut self.confirm.round else { return };
        round.asks[ask as usize] = None;
        cover!("confirm round failed");
        round.failed = true;
        self.end_confirm_round(false);
    }

    /// Ends the round if every disk has replied, or unconditionally if `force` is set. Unconfirmed
    /// reads move to the next round.
    fn end_confirm_round(&mut self, force: bool) {
        let open = |r: &Round| !force && r.asks.iter().any(Option::is_some);
        if self.confirm.round.as_ref().is_none_or(open) {
            return;
        }
        let round = self.confirm.round.take().expect("checked above");
        if force || round.failed {
            self.confirm.not_before_us = self.now_us + self.config.timing.retry_us;
        }
        for key in round.pieces {
            let Some(piece) = self.pieces.get_mut(key) else { continue };
            if piece.confirm == Confirmation::Asked {
                piece.confirm = Confirmation::Waiting;
                self.confirm.waiting.push(key);
            }
        }
    }

    /// Ends a round that has timed out, so that one unresponsive member does not block reads in PGs
    /// to which it does not belong.
    pub(super) fn expire_confirm_round(&mut self) {
        let patience = self.config.timing.read_retry_us;
        let late = |r: &Round| self.now_us >= r.started_us + patience;
        if self.confirm.round.as_ref().is_some_and(late) {
            // Drop the requests first, because the next round reuses their indexes.
            self.forget_sent_where(|s| matches!(s.what, What::Confirm { .. }));
            self.end_confirm_round(true);
        }
    }
}
