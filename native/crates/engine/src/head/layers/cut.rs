//! Seals a layer for a snapshot (`docs/internals/snapshots.md`, rules S5–S7).
//!
//! The head switches new writes to the top layer, waits for the writes that had started, and
//! reports the cut. Only a group of several attached volumes holds new writes meanwhile.

use shoal_types::mutant;

use super::{REPORT_INTERVAL_US, Sweeper};
use crate::common::Key;
use crate::cover::cover;
use crate::head::chain::{ChainReport, CutOrder, CutPhase};
use crate::head::context::Context;
use crate::head::sub_request::SubRequests;

/// The longest time for which a head holds writes for the other volumes of a group.
const HOLD_US_MAX: u64 = 1_000_000;

/// Takes the snapshots of an attached volume. When the cluster state orders one ([`CutOrder`]), it
/// directs new writes to a fresh layer, so that the previous layer no longer changes.
#[derive(Clone, Debug, Default)]
pub(in crate::head) struct Cutter {
    cut: Option<Cut>,
}

/// The progress of the head in taking one snapshot (see [`CutOrder`]).
#[derive(Clone, Debug)]
struct Cut {
    order: CutOrder,
    stage: CutStage,
    hold: Option<Hold>,
    report_at_us: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum CutStage {
    /// The snapshot has not taken effect yet, so writes still go to the old layer.
    Waiting,
    /// The cut waits for these writes, which started before the switch to the new layer.
    Draining(Vec<Key>),
    Reporting(ChainReport),
}

/// The writes that are held back until every volume of a group snapshot has switched to its new
/// layer.
#[derive(Clone, Debug)]
struct Hold {
    writes: Vec<Key>,
    deadline_us: u64,
}

impl Cutter {
    pub(in crate::head) fn is_running(&self) -> bool {
        self.cut.is_some()
    }

    /// Adopts the snapshot order of a new chain. If the chain has none, the snapshot was sealed or
    /// aborted, and writes go to the top layer.
    pub(in crate::head) fn follow_chain(&mut self, sweeper: &Sweeper, cx: &mut Context) {
        let order = cx.layers.chain().cut;
        let is_over = |cut: &mut Cut| Some(cut.order.group) != order.map(|order| order.group);
        if let Some(mut cut) = self.cut.take_if(is_over) {
            cut.release_writes(cx);
        }
        let layers = &mut cx.layers;
        match (order, &mut self.cut) {
            (None, _) => layers.write_to(layers.top()),
            (Some(order), Some(cut)) => cut.order = order,
            (Some(order), None) => {
                let stage = CutStage::Waiting;
                self.cut = Some(Cut { order, stage, hold: None, report_at_us: 0 });
                // An earlier snapshot may have been aborted before this head had cut for it.
                layers.write_to(layers.written().max(order.layer.min(layers.top())));
                sweeper.skip_merged_layer(layers);
            }
        }
    }

    /// Holds back a client's write that is about to start, if a group snapshot is waiting for its
    /// other volumes. Returns whether it did.
    pub(in crate::head) fn hold_write(&mut self, key: Key) -> bool {
        match &mut self.cut {
            Some(Cut { hold: Some(hold), .. }) => {
                hold.writes.push(key);
                true
            }
            _ => false,
        }
    }

    /// Returns whether the head could switch to the new layer now. A lane waits for the others.
    pub(in crate::head) fn is_due(&self, cx: &Context) -> bool {
        self.cut.as_ref().is_some_and(|cut| cut.is_due(cx))
    }

    /// Switches a lane to the new layer. It does so even if it has begun to take a PG over again since
    /// it was due, as a whole head may just after its switch.
    pub(in crate::head) fn switch(&mut self, subs: &SubRequests, cx: &mut Context) {
        if let Some(cut) = self.cut.as_mut().filter(|cut| cut.is_ordered()) {
            cut.switch_to_top(subs, cx);
        }
    }

    pub(in crate::head) fn advance(&mut self, subs: &SubRequests, cx: &mut Context) {
        if let Some(cut) = &mut self.cut {
            cut.advance(subs, cx);
        }
    }
}

impl Cut {
    fn is_ordered(&self) -> bool {
        self.stage == CutStage::Waiting && self.order.phase != CutPhase::Wait
    }

    fn is_due(&self, cx: &Context) -> bool {
        mutant!(CutBeforeTakeover => return self.is_ordered() && cx.grant.is_granted());
        // Until the takeover is complete, a deposed head may still write to some PG (rule S6).
        self.is_ordered() && cx.has_taken_over()
    }

    fn advance(&mut self, subs: &SubRequests, cx: &mut Context) {
        let CutOrder { group, phase, .. } = self.order;
        let now_us = cx.env.now_us;
        if cx.pgs.share().is_none() && self.is_due(cx) {
            self.switch_to_top(subs, cx);
        }
        if let CutStage::Draining(writes) = &mut self.stage {
            writes.retain(|key| subs.get(*key).is_some());
            mutant!(SealBeforeDrain => writes.clear());
            if writes.is_empty() {
                self.report(ChainReport::Cut(group));
            }
        }
        if self.hold.is_some() && phase == CutPhase::Release {
            self.release_writes(cx);
            self.report(ChainReport::Held(group));
        } else if self.hold.as_ref().is_some_and(|hold| now_us >= hold.deadline_us) {
            cover!("group snapshot missed");
            self.release_writes(cx);
            self.report(ChainReport::Missed(group));
        }
        if let CutStage::Reporting(report) = self.stage
            && now_us >= self.report_at_us
        {
            self.report_at_us = now_us + REPORT_INTERVAL_US;
            cx.report_chain(report);
        }
    }

    fn switch_to_top(&mut self, subs: &SubRequests, cx: &mut Context) {
        cx.layers.write_to(cx.layers.top());
        let started = subs.iter().filter(|sub| sub.is_started_client_write());
        self.stage = CutStage::Draining(started.map(|sub| sub.key).collect());
        if self.order.phase == CutPhase::Hold {
            self.hold = Some(Hold { writes: Vec::new(), deadline_us: cx.env.now_us + HOLD_US_MAX });
        }
    }

    fn report(&mut self, report: ChainReport) {
        self.stage = CutStage::Reporting(report);
        self.report_at_us = 0;
    }

    fn release_writes(&mut self, cx: &mut Context) {
        if let Some(hold) = self.hold.take() {
            cx.ready.extend(hold.writes);
        }
    }
}
