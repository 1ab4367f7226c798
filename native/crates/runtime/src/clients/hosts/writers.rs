//! Decides which host may write to a volume that is exported over NBD with TLS (rule C11).

use std::collections::{BTreeMap, BTreeSet};

use shoal_types::{VolumeId, mutant};

use super::{Commit, RETRY_MS};

/// The answer to a session that wants to write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Turn {
    Granted,
    /// Its host has become the writer, which has yet to be recorded.
    Recording,
    /// The write waits, because this other host is the writer.
    After(String),
    /// This other host has written since the session began to wait.
    Refused(String),
}

#[derive(Debug)]
struct Writer {
    host: String,
    /// Its sessions that have written, or have replaced one that had.
    sessions: BTreeSet<u64>,
    is_recorded: bool,
}

#[derive(Debug, Default)]
struct Claim {
    writer: Option<Writer>,
    /// Whether the export has several hosts that may write.
    is_contested: bool,
    /// The sessions that wait for the writer to leave, and those that it has overtaken with a write.
    waiting: BTreeSet<u64>,
    overtaken: BTreeMap<u64, String>,
    is_committing: bool,
    retry_at_ms: u64,
}

/// The writers of this peer's exports with TLS. A volume that is not listed admits any number.
#[derive(Debug, Default)]
pub struct Writers {
    claims: BTreeMap<VolumeId, Claim>,
    has_waiters: bool,
}

impl Writers {
    /// Notes a new session that may write. It replaces a broken one of the writer, so that its orderly
    /// close frees the volume.
    pub fn open(&mut self, volume: VolumeId, host: &str, session: u64) {
        let writer = self.claims.get_mut(&volume).and_then(|claim| claim.writer.as_mut());
        if let Some(writer) = writer.filter(|one| one.host == host && one.sessions.is_empty()) {
            writer.sessions.insert(session);
        }
    }

    /// Decides one write of a session. A session that has to wait asks again when it is revisited.
    pub fn request(&mut self, volume: VolumeId, host: &str, session: u64) -> Turn {
        let Some(claim) = self.claims.get_mut(&volume) else { return Turn::Granted };
        if let Some(rival) = claim.overtaken.get(&session) {
            return Turn::Refused(rival.clone());
        }
        let new = || Writer { host: host.to_owned(), sessions: [].into(), is_recorded: false };
        let writer = claim.writer.get_or_insert_with(new);
        if writer.host != host {
            claim.waiting.insert(session);
            self.has_waiters = true;
            return Turn::After(writer.host.clone());
        }
        writer.sessions.insert(session);
        claim.waiting.remove(&session);
        mutant!(WriterUnrecorded => return Turn::Granted);
        if claim.is_contested && !writer.is_recorded {
            self.has_waiters = true;
            return Turn::Recording;
        }
        mutant!(OvertakenWriterWaits => return Turn::Granted);
        let waiting = std::mem::take(&mut claim.waiting);
        claim.overtaken.extend(waiting.into_iter().map(|other| (other, host.to_owned())));
        Turn::Granted
    }

    /// Notes that a session waits for a writer on this peer, so that it is revisited.
    pub fn wait_for_process(&mut self) {
        self.has_waiters = true;
    }

    /// Ends a session, and returns whether that has freed the volume. Only a client that `has_departed`
    /// in an orderly way frees it, because any other may reconnect and resend its writes.
    pub fn close(&mut self, volume: VolumeId, session: u64, has_departed: bool) -> bool {
        let Some(claim) = self.claims.get_mut(&volume) else { return false };
        claim.waiting.remove(&session);
        claim.overtaken.remove(&session);
        mutant!(BreakFreesVolume => let has_departed = true);
        let is_last = |one: &mut Writer| one.sessions.remove(&session) && one.sessions.is_empty();
        claim.writer.take_if(|writer| is_last(writer) && has_departed).is_some()
    }

    /// Returns the host that writes to a volume, even if it is not connected at the moment.
    pub fn writer_of(&self, volume: VolumeId) -> Option<&str> {
        Some(&self.claims.get(&volume)?.writer.as_ref()?.host)
    }

    /// Forgets the volumes that no longer have such an export here, or have become shared.
    pub fn retain(&mut self, is_kept: impl Fn(VolumeId) -> bool) {
        self.claims.retain(|volume, _| is_kept(*volume));
    }

    /// Follows the cluster state, which has `recorded` as the writer of a volume, and the `hosts` that
    /// may write. Returns whether [`Self::writer_of`] has to be recorded.
    pub fn follow(
        &mut self,
        volume: VolumeId,
        recorded: Option<&str>,
        hosts: &[&str],
        now_ms: u64,
    ) -> bool {
        let restore =
            |host: &str| Writer { host: host.into(), sessions: [].into(), is_recorded: true };
        let restored = || Claim { writer: recorded.map(restore), ..Claim::default() };
        let claim = self.claims.entry(volume).or_insert_with(restored);
        claim.is_contested = hosts.len() > 1;
        if claim.is_committing {
            return false;
        }
        // The operator frees the volume by removing the host, or by deleting its record.
        claim.writer.take_if(|Writer { host, sessions, is_recorded }| {
            let is_deleted = *is_recorded && recorded != Some(host.as_str());
            sessions.is_empty() && (is_deleted || !hosts.contains(&host.as_str()))
        });
        let is_recorded = claim.writer.as_ref().map(|writer| writer.host.as_str()) == recorded;
        claim.writer.iter_mut().for_each(|writer| writer.is_recorded = is_recorded);
        claim.is_committing = !is_recorded && now_ms >= claim.retry_at_ms;
        claim.is_committing
    }

    /// Records the outcome of a write that [`Self::follow`] has asked for.
    pub fn finish(&mut self, volume: VolumeId, commit: Commit, now_ms: u64) {
        let Some(claim) = self.claims.get_mut(&volume) else { return };
        claim.is_committing = false;
        claim.retry_at_ms = if commit == Commit::Failed { now_ms + RETRY_MS } else { 0 };
    }

    /// Returns whether a write has had to wait since the last call.
    pub fn take_waiters(&mut self) -> bool {
        std::mem::take(&mut self.has_waiters)
    }
}
