//! Delivers the findings of scrubs and reads to the cluster state. A store reports each
//! finding only once, and an operator may be waiting for it, so [`Reports`] repeats each proposal
//! until the cluster has answered.

use std::collections::VecDeque;
use std::rc::Rc;

use shoal_meta::hex::{Hex, ProposalId};
use shoal_meta::state::{Command, ScrubResult, Severity};
use shoal_types::DiskId;

use super::IntegrityEvent;
use crate::supervisor::Context;

/// The reports that the cluster has not recorded yet.
pub(super) struct Reports {
    context: Rc<Context>,
    queue: Queue,
}

impl Reports {
    pub fn new(context: Rc<Context>) -> Self {
        Self { context, queue: Queue::default() }
    }

    /// Sends an event to the control process, and queues it for the cluster.
    pub fn add_event(&mut self, severity: Severity, code: &str, message: String, subject: String) {
        self.queue.push(self.context.publish_event(severity, code, message, subject), None);
    }

    /// Queues a command that records or clears lost or disputed blocks.
    pub fn add_command(&mut self, command: Command) {
        self.queue.push(command, None);
    }

    /// Queues the result of a scrub on one disk.
    pub fn add_result(&mut self, scrub: u64, disk: DiskId, result: ScrubResult) {
        self.queue.push(Command::RecordScrubResult { scrub, disk, result }, Some((scrub, disk)));
    }

    /// Returns the IDs of the disk's scrubs whose results are still queued.
    pub fn pending_results(&self, disk: DiskId) -> impl Iterator<Item = u64> + '_ {
        self.queue.pending_results(disk)
    }

    /// Proposes the queued reports about scrubs and lost blocks that may be sent now.
    pub fn flush(&mut self) {
        for (id, command) in self.queue.take_due() {
            let events = self.context.events.clone();
            self.context.meta.propose(id, command, move |result| {
                events.post(IntegrityEvent::Reported { id, succeeded: result.is_ok() });
            });
        }
    }

    /// Handles the end of a report's proposal. A failed one is repeated on the next tick.
    pub fn on_result(&mut self, id: ProposalId, succeeded: bool) {
        self.queue.complete(id, succeeded);
        if succeeded {
            self.flush();
        }
    }
}

#[derive(Default)]
struct Queue(VecDeque<Report>);

struct Report {
    /// The ID of the proposal. Every attempt uses the same one, so the cluster applies the command
    /// only once.
    id: ProposalId,
    command: Command,
    /// The scrub and the disk, if the command is the result of a scrub.
    result_of: Option<(u64, DiskId)>,
    is_in_flight: bool,
}

impl Queue {
    fn push(&mut self, command: Command, result_of: Option<(u64, DiskId)>) {
        let id = Hex(crate::os::random::bytes());
        self.0.push_back(Report { id, command, result_of, is_in_flight: false });
    }

    fn pending_results(&self, disk: DiskId) -> impl Iterator<Item = u64> + '_ {
        let results = self.0.iter().filter_map(|report| report.result_of);
        results.filter(move |(_, of)| *of == disk).map(|(scrub, _)| scrub)
    }

    /// Returns the reports to propose now. A scrub's result waits until all earlier reports are
    /// recorded, so that a reader who sees the result also sees which blocks are lost.
    fn take_due(&mut self) -> Vec<(ProposalId, Command)> {
        let is_ready = |(at, report): &(usize, &mut Report)| *at == 0 || report.result_of.is_none();
        let ready = self.0.iter_mut().enumerate().take_while(is_ready);
        let due = ready.filter(|(_, report)| !report.is_in_flight);
        due.map(|(_, report)| {
            report.is_in_flight = true;
            (report.id, report.command.clone())
        })
        .collect()
    }

    fn complete(&mut self, id: ProposalId, succeeded: bool) {
        if succeeded {
            self.0.retain(|report| report.id != id)
        } else {
            self.0.iter_mut().filter(|r| r.id == id).for_each(|r| r.is_in_flight = false)
        }
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    fn event(code: &str) -> Command {
        let code = code.to_owned();
        let message = String::new();
        let subject = String::new();
        Command::RecordEvent { severity: Severity::Info, code, message, subject }
    }

    #[test]
    fn failed_reports_are_repeated_and_a_result_follows_its_findings() {
        let mut queue = Queue::default();
        let disk = DiskId(1);
        queue.push(event("lost 1"), None);
        queue.push(event("lost 2"), None);
        queue.push(event("done"), Some((7, disk)));
        let first = queue.take_due();
        assert_eq!(
            first.iter().map(|(_, command)| command).collect::<Vec<_>>(),
            [&event("lost 1"), &event("lost 2")]
        );
        assert!(queue.take_due().is_empty(), "both are in flight");
        queue.complete(first[0].0, true);
        queue.complete(first[1].0, false);
        assert_eq!(queue.take_due(), first[1..], "the same proposal");
        queue.complete(first[1].0, true);
        let last = queue.take_due();
        assert_eq!(last[0].1, event("done"));
        queue.complete(last[0].0, false);
        assert_eq!(queue.pending_results(disk).collect::<Vec<_>>(), [7]);
        assert_eq!(queue.take_due(), last);
        queue.complete(last[0].0, true);
        assert!(queue.take_due().is_empty() && queue.pending_results(disk).next().is_none());
    }
}
