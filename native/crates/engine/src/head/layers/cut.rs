//! Seals a layer for a snapshot (`docs/internals/snapshots.md`, rules S5–S7).
//!
//! The head switches new writes to the top layer, waits for the writes that had started, and
//! reports the cut. Only a group of several attached volumes holds new writes meanwhile.

use shoal_types::mutant;

use super::{ChainReport, CutOrder, CutPhase, REPORT_INTERVAL_US};
use crate::common::Key;
use crate::cover::cover;
use crate::head::{Head, HeadCommand};

/// The longest time for which a head holds writes for the other volumes of a group.
const HOLD_US_MAX: u64 = 1_000_000;

/// The progress of one [`CutOrder`].
#[derive(Clone, Debug)]
pub(super) struct Cut {
    order: CutOrder,
    stage: CutStage,
    hold: Option<Hold>,
    report_at_us: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum CutStage {
    /// Writes still go to the old layer.
    Waiting,
    /// These writes started before the switch.
    Draining(Vec<Key>),
    Reporting(ChainReport),
}

/// The writes that wait for the rest of a group.
#[derive(Clone, Debug)]
struct Hold {
    writes: Vec<Key>,
    deadline_us: u64,
}

impl Cut {
    fn report(&mut self, report: ChainReport) {
        (self.stage, self.report_at_us) = (CutStage::Reporting(report), 0);
    }

    fn release(&mut self) -> Vec<Key> {
        self.hold.take().map_or(Vec::new(), |hold| hold.writes)
    }
}

impl Head {
    /// Adopts the chain's order. Without one, writes go to the top layer: the snapshot was sealed
    /// or aborted.
    pub(in crate::head) fn update_cut(&mut self) {
        let (order, layers) = (self.layers.chain.cut, &mut self.layers);
        let is_over = |cut: &mut Cut| Some(cut.order.group) != order.map(|order| order.group);
        if let Some(mut cut) = layers.cut.take_if(is_over) {
            self.ready.extend(cut.release());
        }
        match (order, &mut layers.cut) {
            (None, _) => layers.written = layers.top(),
            (Some(order), Some(cut)) => cut.order = order,
            (Some(order), None) => {
                let stage = CutStage::Waiting;
                layers.cut = Some(Cut { order, stage, hold: None, report_at_us: 0 });
                // An earlier snapshot may have been aborted before this head had cut for it.
                layers.written = layers.written.max(order.layer.min(layers.top()));
                layers.skip_merged_layer();
            }
        }
    }

    /// Queues a client's write that is about to start, and returns whether it did.
    pub(in crate::head) fn hold_write(&mut self, key: Key) -> bool {
        let hold = self.layers.cut.as_mut().and_then(|cut| cut.hold.as_mut());
        hold.map(|hold| hold.writes.push(key)).is_some()
    }

    pub(super) fn advance_cut(&mut self) {
        let Some(mut cut) = self.layers.cut.take() else { return };
        let CutOrder { group, phase, .. } = cut.order;
        // Until the takeover is complete, a deposed head may still write to some PG (rule S6).
        let is_ready = self.is_granted() && self.is_active_everywhere();
        mutant!(CutBeforeTakeover => let is_ready = self.is_granted());
        if cut.stage == CutStage::Waiting && phase != CutPhase::Wait && is_ready {
            self.switch_to_top(&mut cut);
        }
        if let CutStage::Draining(writes) = &mut cut.stage {
            writes.retain(|key| self.sub_requests.get(*key).is_some());
            mutant!(SealBeforeDrain => writes.clear());
            if writes.is_empty() {
                cut.report(ChainReport::Cut(group));
            }
        }
        if cut.hold.is_some() && phase == CutPhase::Release {
            self.ready.extend(cut.release());
            cut.report(ChainReport::Held(group));
        } else if cut.hold.as_ref().is_some_and(|hold| self.now_us >= hold.deadline_us) {
            cover!("group snapshot missed");
            self.ready.extend(cut.release());
            cut.report(ChainReport::Missed(group));
        }
        if let CutStage::Reporting(report) = cut.stage
            && self.now_us >= cut.report_at_us
        {
            cut.report_at_us = self.now_us + REPORT_INTERVAL_US;
            self.out.push(HeadCommand::Report { head_epoch: self.head_epoch, report });
        }
        self.layers.cut = Some(cut);
    }

    fn switch_to_top(&mut self, cut: &mut Cut) {
        self.layers.written = self.layers.top();
        let started = self.sub_requests.iter().filter(|(_, sub)| sub.is_started_client_write());
        cut.stage = CutStage::Draining(started.map(|(key, _)| key).collect());
        if cut.order.phase == CutPhase::Hold {
            cut.hold = Some(Hold { writes: Vec::new(), deadline_us: self.now_us + HOLD_US_MAX });
        }
    }
}
