//! Confirmation rounds, which prove that the head is still current when it has no valid lease (rule
//! 29).
//!
//! One round runs at a time. It covers all reads that are waiting when it starts, and a read may
//! complete once every target of its PG has confirmed the head epoch and the PG epoch.

use std::collections::BTreeMap;

use shoal_types::{DiskId, PgId, Refusal, Reply, Request, mutant};

use super::Head;
use super::links::Purpose;
use super::pg::PgRef;
use super::sub_request::{Confirmation, SubRequest};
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
    sub_requests: Vec<Key>,
    /// For each PG, the number of members that have not confirmed yet. A PG is removed if its view
    /// changes.
    missing: BTreeMap<PgRef, u32>,
    /// The PGs in the request to each disk; `None` once the disk has replied.
    requests: Vec<Option<Vec<PgRef>>>,
    failed: bool,
}

impl Confirm {
    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }

    /// Discards the confirmations of a PG whose view changed.
    pub(super) fn invalidate_pg(&mut self, pg_ref: PgRef) {
        if let Some(round) = &mut self.round {
            round.missing.remove(&pg_ref);
        }
    }
}

impl Head {
    pub(super) fn start_confirm_round(&mut self) {
        let due = self.now_us >= self.confirm.not_before_us;
        if self.confirm.round.is_some() || self.confirm.waiting.is_empty() || !due {
            return;
        }
        let mut sub_requests = std::mem::take(&mut self.confirm.waiting);
        sub_requests.retain(|key| {
            let sub = self.sub_requests.get_mut(*key);
            let waits = |p: &&mut SubRequest| p.confirm == Confirmation::Waiting;
            sub.filter(waits).map(|p| p.confirm = Confirmation::Requested).is_some()
        });
        let mut by_disk: BTreeMap<DiskId, Vec<PgRef>> = BTreeMap::new();
        let mut missing = BTreeMap::new();
        for key in &sub_requests {
            let pg_ref = self.sub_requests.get(*key).expect("checked above").pg;
            if missing.contains_key(&pg_ref) {
                continue;
            }
            let targets = &self.pgs[pg_ref].targets[..];
            mutant!(H13ConfirmWithoutJoiner => let targets = self.pgs[pg_ref].in_sync());
            missing.insert(pg_ref, targets.len() as u32);
            targets.iter().for_each(|disk| by_disk.entry(*disk).or_default().push(pg_ref));
        }
        if sub_requests.is_empty() {
            return;
        }
        let started_us = self.now_us;
        let requests = by_disk.values().cloned().map(Some).collect();
        self.confirm.round =
            Some(Round { started_us, sub_requests, missing, requests, failed: false });
        for (index, (disk, pg_refs)) in by_disk.into_iter().enumerate() {
            self.send_confirm(index as u32, disk, &pg_refs);
        }
    }

    fn send_confirm(&mut self, index: u32, disk: DiskId, pg_refs: &[PgRef]) {
        let epoch =
            |pg_ref: &PgRef| -> (PgId, _) { (self.pgs[*pg_ref].id, self.pgs[*pg_ref].epoch()) };
        let request = Request::Confirm {
            volume: self.config.volume,
            head_epoch: self.head_epoch,
            pgs: pg_refs.iter().map(epoch).collect(),
        };
        self.send(disk, Purpose::Confirm { index }, request);
    }

    pub(super) fn on_confirm_reply(&mut self, index: u32, disk: DiskId, reply: Reply) {
        match reply {
            Reply::Confirmed => self.on_confirmed(index),
            Reply::Refused(Refusal::StaleHead { installed }) if installed > self.head_epoch => {
                self.fence(installed);
            }
            Reply::Refused(refusal) => {
                match refusal {
                    Refusal::StalePg { .. } | Refusal::NotMember | Refusal::Unfit => {
                        self.refresh_confirm_views(index);
                    }
                    // The remaining refusals concern the whole disk, so the PG does not matter.
                    _ => {
                        self.handle_refusal(0, disk, &refusal, self.layers.written());
                    }
                }
                if !self.is_stopped() {
                    self.on_confirm_failed(index);
                }
            }
            _ => self.on_confirm_failed(index),
        }
    }

    /// Refreshes the view of every PG in a request, because the refusal does not identify the PG
    /// that has a newer epoch or a different store.
    fn refresh_confirm_views(&mut self, index: u32) {
        let round = self.confirm.round.as_ref();
        let pg_refs = round.and_then(|r| r.requests.get(index as usize)).cloned().flatten();
        pg_refs.into_iter().flatten().for_each(|pg_ref| self.refresh_view(pg_ref));
    }

    /// Records the wait for `disk` in the trace of every read that depends on this request.
    pub(super) fn record_confirm_wait(&mut self, index: u32, disk: DiskId, waited_us: u64) {
        let Some(round) = &self.confirm.round else { return };
        let Some(Some(pg_refs)) = round.requests.get(index as usize) else { return };
        for key in &round.sub_requests {
            let waits = |p: &&mut SubRequest| {
                p.confirm == Confirmation::Requested && pg_refs.contains(&p.pg)
            };
            if let Some(sub) = self.sub_requests.get_mut(*key).filter(waits) {
                sub.times.record_wait(disk, waited_us);
            }
        }
    }

    fn on_confirmed(&mut self, index: u32) {
        let Some(round) = &mut self.confirm.round else { return };
        let Some(pg_refs) = round.requests[index as usize].take() else { return };
        let mut complete = Vec::new();
        for pg_ref in pg_refs {
            let Some(left) = round.missing.get_mut(&pg_ref) else { continue };
            *left -= 1;
            if *left == 0 {
                complete.push(pg_ref);
            }
        }
        let done: Vec<Key> = round.sub_requests.clone();
        for key in done {
            let Some(sub) = self.sub_requests.get_mut(key) else { continue };
            if sub.confirm == Confirmation::Requested && complete.contains(&sub.pg) {
                sub.confirm = Confirmation::Done;
                self.try_finish_read(key);
            }
        }
        self.end_confirm_round(false);
    }

    pub(super) fn on_confirm_failed(&mut self, index: u32) {
        let Some(round) = &mut self.confirm.round else { return };
        round.requests[index as usize] = None;
        cover!("confirm round failed");
        round.failed = true;
        self.end_confirm_round(false);
    }

    /// Ends the round if every disk has replied, or unconditionally if `force` is set. Unconfirmed
    /// reads move to the next round.
    fn end_confirm_round(&mut self, force: bool) {
        let open = |r: &Round| !force && r.requests.iter().any(Option::is_some);
        if self.confirm.round.as_ref().is_none_or(open) {
            return;
        }
        let round = self.confirm.round.take().expect("checked above");
        if force || round.failed {
            self.confirm.not_before_us = self.now_us + self.config.timing.retry_us;
        }
        for key in round.sub_requests {
            let Some(sub) = self.sub_requests.get_mut(key) else { continue };
            if sub.confirm == Confirmation::Requested {
                sub.confirm = Confirmation::Waiting;
                self.confirm.waiting.push(key);
            }
        }
    }

    /// Ends a round that has timed out, so that one unresponsive member does not block reads in PGs
    /// to which it does not belong.
    pub(super) fn expire_confirm_round(&mut self) {
        let timeout_us = self.config.timing.read_retry_us;
        let late = |r: &Round| self.now_us >= r.started_us + timeout_us;
        if self.confirm.round.as_ref().is_some_and(late) {
            // Drop the requests first, because the next round reuses their indexes.
            self.forget_sent_where(|s| matches!(s.purpose, Purpose::Confirm { .. }));
            self.end_confirm_round(true);
        }
    }
}
