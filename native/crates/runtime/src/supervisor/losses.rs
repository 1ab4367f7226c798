//! Stores of which nothing can be had: the cluster is told, so that nobody waits for them.
//!
//! One that has not served since this process began may only be late, after all of the cluster was
//! without power. IT IS NOT COMPLAINED OF BEFORE OTHERS THAT HAVE ITS DATA SERVE: the complaint takes it
//! out of its groups at once, and who is left in sync there may never come back.

use shoal_engine::head::ReportReason;
use shoal_meta::local;
use shoal_meta::state::ClusterState;
use shoal_types::DiskId;

use super::Supervisor;
use super::stores::StoreEntry;
use crate::os::clock;

/// Pause before it is asked again who else has the data.
const ASK_AGAIN_MS: u64 = 2_000;

/// Whether the cluster knows of it.
pub(super) enum Loss {
    Untold,
    /// Who else has the data is being asked.
    Asked,
    /// Not all of it is served by others; asked again then.
    Missed {
        again_ms: u64,
    },
    Told,
}

#[derive(Debug, PartialEq, Eq)]
enum Step {
    Ask,
    Complain,
}

impl StoreEntry {
    /// The last try showed that what is on the disk cannot be had.
    pub(super) fn lose(&mut self) {
        if !matches!(self.loss, Some(Loss::Asked | Loss::Missed { .. })) {
            self.loss = Some(Loss::Untold);
        }
    }

    /// ALSO AGAIN, where the cluster counts on the disk all the same: one that was given up with its peer
    /// is taken back with it.
    fn step_of_loss(&mut self, is_counted_on: bool, now_ms: u64) -> Option<Step> {
        let is_due = match self.loss.as_ref()? {
            Loss::Untold => true,
            Loss::Asked => false,
            Loss::Missed { again_ms } => *again_ms <= now_ms,
            Loss::Told => is_counted_on,
        };
        let (next, step) = match self.is_replaceable {
            true => (Loss::Told, Step::Complain),
            false => (Loss::Asked, Step::Ask),
        };
        is_due.then(|| {
            self.loss = Some(next);
            step
        })
    }

    /// `others_serve`: all that it may have.
    fn end_question(&mut self, others_serve: bool, now_ms: u64) {
        self.is_replaceable |= others_serve;
        // It may have opened meanwhile.
        if matches!(self.loss, Some(Loss::Asked)) {
            let again_ms = now_ms + ASK_AGAIN_MS;
            self.loss = Some(if others_serve { Loss::Untold } else { Loss::Missed { again_ms } });
        }
    }
}

impl Supervisor {
    /// Whoever counts on it must not go on doing so; from then on it is counted as gone.
    pub(super) fn tell_lost_stores(&mut self) {
        if !self.is_current() {
            return;
        }
        let now_ms = clock::now_ms();
        let mut steps: Vec<(DiskId, Step)> = Vec::new();
        for (disk, entry) in self.stores.iter_mut().filter(|(_, entry)| entry.loss.is_some()) {
            let counts = |state: &ClusterState| local::set_down(state, *disk, true).is_some();
            let is_counted_on = self.context.meta.read(counts) == Some(true);
            steps.extend(entry.step_of_loss(is_counted_on, now_ms).map(|step| (*disk, step)));
        }
        for (disk, step) in steps {
            match step {
                Step::Ask => self.ask_for_sources(disk, move |supervisor, answered| {
                    if let Some(entry) = supervisor.stores.get_mut(&disk) {
                        entry.end_question(answered.is_ok(), clock::now_ms());
                    }
                }),
                Step::Complain => self.context.meta.report(disk, ReportReason::StoreFenced),
            }
            // That alone takes it out of no group, and others may be made in its place in time.
            self.set_down(disk, true);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn a_store_that_never_served_is_complained_of_only_once_others_do() {
        let mut entry = StoreEntry::new(Path::new("disk"));
        assert_eq!(entry.step_of_loss(true, 0), None, "nothing is wrong with it");
        entry.lose();
        assert_eq!(entry.step_of_loss(true, 1_000), Some(Step::Ask));
        entry.lose();
        assert_eq!(entry.step_of_loss(true, 1_500), None, "one question at a time");
        entry.end_question(false, 2_000);
        entry.lose();
        assert_eq!(entry.step_of_loss(true, 2_500), None, "the other copies do not serve yet");
        assert_eq!(entry.step_of_loss(true, 2_000 + ASK_AGAIN_MS), Some(Step::Ask));
        entry.end_question(true, 5_000);
        assert_eq!(entry.step_of_loss(true, 5_000), Some(Step::Complain));
    }

    #[test]
    fn a_store_that_opened_while_others_were_asked_is_not_complained_of() {
        let mut entry = StoreEntry::new(Path::new("disk"));
        entry.lose();
        assert_eq!(entry.step_of_loss(true, 0), Some(Step::Ask));
        entry.loss = None;
        entry.end_question(true, 1_000);
        assert_eq!(entry.step_of_loss(true, 1_000), None);
    }

    #[test]
    fn a_lost_store_is_told_again_when_the_cluster_counts_on_its_disk() {
        let mut entry = StoreEntry::new(Path::new("disk"));
        entry.is_replaceable = true;
        entry.lose();
        // Given up, with its peer, before that came back; taken back with it; and down after that.
        let told = [false, false, true, false, false].map(|is_in| entry.step_of_loss(is_in, 0));
        let told = told.map(|step| step == Some(Step::Complain));
        assert_eq!(told, [true, false, true, false, false]);
    }
}
