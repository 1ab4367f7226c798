//! Decides when a gateway records a login or a logout, and when it may answer a login (rule C4).

use std::collections::BTreeMap;

use shoal_types::{VolumeId, mutant};

use super::{Commit, RETRY_MS};

/// An initiator as the user of one volume. Its document exists from a login until a logout.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Login {
    pub volume: VolumeId,
    pub initiator: String,
}

/// A compare-and-set of the document of a login.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoginWrite {
    pub login: Login,
    pub expected: u64,
    /// Whether the document is written, and not deleted.
    pub is_open: bool,
    /// The number of the newest session that this write records.
    newest: u64,
}

#[derive(Debug, Default)]
struct Entry {
    sessions: u32,
    /// The number of the newest session, and that of the newest which may be answered.
    newest: u64,
    answerable: u64,
    has_logged_out: bool,
    /// The version of the document that a logout may delete. A later one belongs to a login elsewhere.
    /// It is `None` until the result of this gateway's last write has been read.
    version: Option<u64>,
    is_committing: bool,
    retry_at_ms: u64,
}

/// The sessions of one gateway that may write, and what remains to be recorded about them.
#[derive(Debug, Default)]
pub struct Logins {
    entries: BTreeMap<Login, Entry>,
    has_news: bool,
}

impl Logins {
    /// Begins a session. Its `number` must exceed those of all earlier ones.
    pub fn begin(&mut self, login: Login, number: u64) {
        let entry = self.entries.entry(login).or_default();
        entry.sessions += 1;
        entry.newest = entry.newest.max(number);
        entry.has_logged_out = false;
    }

    /// Returns whether the login of a session that has begun may be answered.
    pub fn may_answer(&self, login: &Login, number: u64) -> bool {
        mutant!(LoginAnsweredUnrecorded => return true);
        self.entries[login].answerable >= number
    }

    pub fn end(&mut self, login: &Login, has_logged_out: bool) {
        let entry = self.entries.get_mut(login).expect("a session keeps its entry");
        entry.sessions -= 1;
        entry.has_logged_out = has_logged_out;
    }

    /// Returns the writes to propose. `version_of` returns the version of a login's document, which is 0
    /// if that does not exist, or `None` if its volume cannot be written.
    pub fn plan(
        &mut self,
        version_of: impl Fn(&Login) -> Option<u64>,
        has_lease: bool,
        now_ms: u64,
    ) -> Vec<LoginWrite> {
        let mut writes = Vec::new();
        self.entries.retain(|login, entry| {
            let current = version_of(login);
            let cannot_commit = !has_lease || entry.retry_at_ms > 0;
            // A host that reconnects must not depend on a quorum.
            if current.is_none_or(|version| version > 0 && cannot_commit) {
                self.has_news |= entry.answerable < entry.newest;
                entry.answerable = entry.newest;
            }
            let Some(current) = current else { return entry.sessions > 0 || entry.is_committing };
            if entry.is_committing {
                return true;
            }
            let is_open = entry.sessions > 0;
            if is_open || entry.version.is_none() {
                entry.version = Some(current);
            }
            mutant!(LogoutDeletesLaterLogin => entry.version = Some(current));
            let is_due = if is_open {
                current == 0 || entry.answerable < entry.newest
            } else {
                entry.has_logged_out && current > 0 && entry.version == Some(current)
            };
            if is_due && now_ms >= entry.retry_at_ms {
                entry.is_committing = true;
                let Entry { newest, .. } = *entry;
                writes.push(LoginWrite {
                    login: login.clone(),
                    expected: current,
                    is_open,
                    newest,
                });
            } else if !is_due {
                entry.retry_at_ms = 0;
            }
            is_open || is_due
        });
        writes
    }

    /// Records the outcome of a write from [`Self::plan`]. The local state has applied it by then.
    pub fn finish(&mut self, write: &LoginWrite, commit: Commit, now_ms: u64) {
        let entry = self.entries.get_mut(&write.login).expect("a write keeps its entry");
        entry.is_committing = false;
        entry.retry_at_ms = if commit == Commit::Failed { now_ms + RETRY_MS } else { 0 };
        if commit == Commit::Done && write.is_open {
            entry.version = None;
            entry.answerable = entry.answerable.max(write.newest);
            self.has_news = true;
        }
    }

    /// Returns whether a login has become answerable since the last call.
    pub fn take_news(&mut self) -> bool {
        std::mem::take(&mut self.has_news)
    }
}
