//! What scrubs and reads of clients found, on its way into the cluster. SOMEBODY WAITS FOR IT, and it is
//! found only once: each event is told until the cluster has it.

use std::collections::VecDeque;

use shoal_meta::hex::{Hex, ProposalId};
use shoal_meta::state::Command;
use shoal_types::DiskId;

use super::Supervisor;

#[derive(Default)]
pub(super) struct Findings(VecDeque<Finding>);

struct Finding {
    /// The same each time: the cluster takes it once.
    id: ProposalId,
    event: Command,
    /// It is the result of this scrub of this disk.
    result_of: Option<(u64, DiskId)>,
    is_asked: bool,
}

impl Findings {
    pub fn add(&mut self, event: Command, result_of: Option<(u64, DiskId)>) {
        let id = Hex(crate::os::random::bytes());
        self.0.push_back(Finding { id, event, result_of, is_asked: false });
    }

    /// Scrubs of the disk whose result the cluster does not know yet.
    pub fn scrubs_of(&self, disk: DiskId) -> impl Iterator<Item = u64> + '_ {
        let results = self.0.iter().filter_map(|finding| finding.result_of);
        results.filter(move |(_, of)| *of == disk).map(|(scrub, _)| scrub)
    }

    /// What is to be told now. A RESULT COMES LAST: whoever sees it also sees which blocks are lost.
    fn due(&mut self) -> Vec<(ProposalId, Command)> {
        let is_ready =
            |(at, finding): &(usize, &mut Finding)| *at == 0 || finding.result_of.is_none();
        let ready = self.0.iter_mut().enumerate().take_while(is_ready);
        let news = ready.filter(|(_, finding)| !finding.is_asked);
        news.map(|(_, finding)| {
            finding.is_asked = true;
            (finding.id, finding.event.clone())
        })
        .collect()
    }

    fn answered(&mut self, id: ProposalId, is_heard: bool) {
        match is_heard {
            true => self.0.retain(|finding| finding.id != id),
            false => self.0.iter_mut().filter(|f| f.id == id).for_each(|f| f.is_asked = false),
        }
    }
}

impl Supervisor {
    pub(super) fn tell_findings(&mut self) {
        for (id, event) in self.scrubs.findings.due() {
            let inlet = self.context.inlet.clone();
            self.context.meta.propose(id, event, move |result| {
                let is_heard = result.is_ok();
                inlet.go_on(move |supervisor| supervisor.on_finding_told(id, is_heard));
            });
        }
    }

    /// What was not heard is told again with the next tick.
    fn on_finding_told(&mut self, id: ProposalId, is_heard: bool) {
        self.scrubs.findings.answered(id, is_heard);
        if is_heard {
            self.tell_findings();
        }
    }
}

#[cfg(test)]
mod tests {
    use shoal_meta::state::Severity;

    use super::*;

    fn event(code: &str) -> Command {
        let (code, message, subject) = (code.to_owned(), String::new(), String::new());
        Command::RecordEvent { severity: Severity::Info, code, message, subject }
    }

    #[test]
    fn what_is_not_heard_is_told_again_and_a_result_comes_after_what_was_found() {
        let (mut findings, disk) = (Findings::default(), DiskId(1));
        findings.add(event("lost 1"), None);
        findings.add(event("lost 2"), None);
        findings.add(event("done"), Some((7, disk)));
        let first = findings.due();
        assert_eq!(
            first.iter().map(|(_, told)| told).collect::<Vec<_>>(),
            [&event("lost 1"), &event("lost 2")]
        );
        assert!(findings.due().is_empty(), "they are being told");
        findings.answered(first[0].0, true);
        findings.answered(first[1].0, false);
        assert_eq!(findings.due(), first[1..], "the same proposal");
        findings.answered(first[1].0, true);
        let last = findings.due();
        assert_eq!(last[0].1, event("done"));
        findings.answered(last[0].0, false);
        assert_eq!(findings.scrubs_of(disk).collect::<Vec<_>>(), [7]);
        assert_eq!(findings.due(), last);
        findings.answered(last[0].0, true);
        assert!(findings.due().is_empty() && findings.scrubs_of(disk).next().is_none());
    }
}
