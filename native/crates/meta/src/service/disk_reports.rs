//! Remembers which disks this peer's heads have reported, so that a new leader learns of them at once
//! (`docs/internals/protocol.md`, "Reports from heads"). A leader forgets all reports with its term, and the heads
//! repeat theirs only after more than a second, during which their writes wait.

use std::collections::BTreeMap;

use shoal_types::{DiskId, PeerId, mutant};

use crate::log_store::LogStore;
use crate::service::context::Context;
use crate::service::{ReportKind, ServiceMessage};

#[derive(Debug)]
struct Sent {
    kind: ReportKind,
    at_ms: u64,
    /// The presumed leader, if there was one.
    to: Option<PeerId>,
}

/// The latest report about each disk, for as long as a leader would keep it.
#[derive(Debug, Default)]
pub struct DiskReports(BTreeMap<DiskId, Sent>);

impl DiskReports {
    /// Records a report that is sent now. The leader trusts a report about a store's own state without a
    /// probe, so such a report is never repeated in its sender's name.
    pub fn record<S: LogStore>(&mut self, cx: &Context<S>, disk: DiskId, kind: ReportKind) {
        mutant!(ReportsNotResent => return);
        if matches!(kind, ReportKind::Unreachable | ReportKind::Silent) {
            self.0.insert(disk, Sent { kind, at_ms: cx.now_ms(), to: cx.leader() });
        }
    }

    /// Returns the recent reports that the present leader has not been sent.
    pub fn take_unsent<S: LogStore>(&mut self, cx: &Context<S>) -> Vec<ServiceMessage> {
        self.0.retain(|_, sent| cx.now_ms() < sent.at_ms + cx.config.report_age_ms);
        let mut reports = Vec::new();
        for (disk, sent) in &mut self.0 {
            if cx.leader().is_some() && sent.to != cx.leader() {
                sent.to = cx.leader();
                reports.push(ServiceMessage::Report { disk: *disk, kind: sent.kind });
            }
        }
        reports
    }
}
