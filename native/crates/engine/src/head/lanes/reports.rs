//! Combines what the lanes report about snapshots and sweeps, so that the cluster sees one head (rules L5, L6).

use shoal_types::{SnapshotId, mutant};

use crate::head::ChainReport;

/// The shortest interval at which the same report of a cut is passed on. Every lane repeats its own.
const REPEAT_US: u64 = 400_000;

/// The latest reports of each lane.
#[derive(Debug)]
pub(super) struct ChainReports {
    cuts: Vec<Option<ChainReport>>,
    sweeps: Vec<Option<ChainReport>>,
    /// The last report of a cut that was passed on, and when.
    cut: Option<(ChainReport, u64)>,
    progress: Option<ChainReport>,
    /// Since when all lanes have swept their units.
    swept_us: Option<u64>,
}

impl ChainReports {
    pub(super) fn new(lanes: usize) -> Self {
        Self {
            cuts: vec![None; lanes],
            sweeps: vec![None; lanes],
            cut: None,
            progress: None,
            swept_us: None,
        }
    }

    /// Records a lane's report, and returns the one that the cluster should receive now, if any.
    pub(super) fn add(
        &mut self,
        lane: usize,
        report: ChainReport,
        now_us: u64,
    ) -> Option<ChainReport> {
        match report {
            ChainReport::Cut(group) | ChainReport::Held(group) | ChainReport::Missed(group) => {
                self.cuts[lane] = Some(report);
                let combined = self.combine_cuts(group);
                mutant!(OneLaneReportsCut => let combined = Some(report));
                let combined = combined?;
                if self
                    .cut
                    .is_some_and(|(last, at_us)| last == combined && now_us < at_us + REPEAT_US)
                {
                    return None;
                }
                self.cut = Some((combined, now_us));
                Some(combined)
            }
            ChainReport::Swept(_) | ChainReport::Progress { .. } => {
                self.sweeps[lane] = Some(report);
                let progress = self.combine_progress()?;
                (self.progress.replace(progress) != Some(progress)).then_some(progress)
            }
            ChainReport::Drained(_) => unreachable!("only a whole head drains"),
            ChainReport::Wanted { .. } => unreachable!("a head is whole during a restore"),
        }
    }

    fn combine_cuts(&self, group: SnapshotId) -> Option<ChainReport> {
        let count = |report| self.cuts.iter().filter(|one| **one == Some(report)).count();
        let held = count(ChainReport::Held(group));
        if count(ChainReport::Missed(group)) > 0 {
            Some(ChainReport::Missed(group))
        } else if held == self.cuts.len() {
            Some(ChainReport::Held(group))
        } else {
            (held + count(ChainReport::Cut(group)) == self.cuts.len())
                .then_some(ChainReport::Cut(group))
        }
    }

    /// Returns the progress of the slowest lane, once every lane has reported and one is still at work.
    fn combine_progress(&self) -> Option<ChainReport> {
        let mut slowest = None;
        let mut first_stall = None;
        for report in &self.sweeps {
            if let ChainReport::Progress { percent, stall } = (*report)? {
                slowest = Some(slowest.map_or(percent, |other: u8| other.min(percent)));
                first_stall = first_stall.or(stall);
            }
        }
        Some(ChainReport::Progress { percent: slowest?, stall: first_stall })
    }

    /// Returns for how long every lane has had nothing left to sweep, or `None` if one has.
    pub(super) fn swept_for_us(&mut self, now_us: u64) -> Option<u64> {
        let is_swept = |report: &Option<ChainReport>| matches!(report, Some(ChainReport::Swept(_)));
        self.swept_us = self.sweeps.iter().all(is_swept).then(|| self.swept_us.unwrap_or(now_us));
        Some(now_us.saturating_sub(self.swept_us?))
    }

    /// Forgets which lanes have swept their units, because the chain orders another sweep. A lane for which
    /// that still holds repeats its report.
    pub(super) fn on_new_sweep(&mut self) {
        for report in &mut self.sweeps {
            report.take_if(|report| matches!(report, ChainReport::Swept(_)));
        }
        self.progress = None;
        self.swept_us = None;
    }
}

#[cfg(test)]
mod tests {
    use super::ChainReport::{Cut, Held, Missed, Progress, Swept};
    use super::*;
    use crate::head::{Stall, SweepTask};

    #[test]
    fn a_cut_needs_all_lanes_and_a_miss_needs_one() {
        let [old, new] = [SnapshotId(1), SnapshotId(2)];
        let mut reports = ChainReports::new(2);
        assert_eq!(reports.add(0, Cut(old), 0), None);
        assert_eq!(reports.add(1, Cut(old), 0), Some(Cut(old)));
        assert_eq!(reports.add(0, Held(old), 0), None);
        assert_eq!(reports.add(1, Cut(old), REPEAT_US), Some(Cut(old)));
        assert_eq!(reports.add(1, Held(old), REPEAT_US), Some(Held(old)));
        assert_eq!(reports.add(0, Cut(new), REPEAT_US), None, "the other lane is at the old one");
        assert_eq!(reports.add(1, Missed(new), REPEAT_US), Some(Missed(new)));
    }

    #[test]
    fn a_sweep_has_the_progress_of_its_slowest_lane_and_is_never_reported_as_done() {
        let swept = Swept(SweepTask::Flatten { root: shoal_types::LayerId(1) });
        let stalled = Progress { percent: 70, stall: Some(Stall::NoSpace) };
        let mut reports = ChainReports::new(2);
        assert_eq!(reports.add(0, stalled, 0), None);
        let both = Progress { percent: 20, stall: Some(Stall::NoSpace) };
        assert_eq!(reports.add(1, Progress { percent: 20, stall: None }, 0), Some(both));
        assert_eq!(reports.add(1, swept, 0), Some(stalled));
        assert_eq!(reports.swept_for_us(0), None);
        assert_eq!(reports.add(0, swept, 0), None);
        assert_eq!([5, 7].map(|now_us| reports.swept_for_us(now_us)), [Some(0), Some(2)]);
    }
}
