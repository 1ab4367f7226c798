//! Decides which session may write to a volume that is exported over NBD with TLS (rules C5 and C7). A
//! session is one connection, because nothing else tells two clients on one host apart.

use std::collections::{BTreeMap, BTreeSet};

use shoal_control::reply::Hold;
use shoal_types::{VolumeId, mutant};

use super::{Commit, RETRY_MS};

/// How long a writer keeps its right after its host has closed the connection. A client that is still
/// running uses that time to reconnect.
pub const CLOSED_GRACE_MS: u64 = 5_000;
/// The same for a connection that has ended in any other way. QEMU tries again at least every 16 s.
pub const LOST_GRACE_MS: u64 = 20_000;

/// The answer to a session that wants to write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Turn {
    Granted,
    /// The write waits, and has to be decided again.
    Held(Hold),
    /// A client of this host has written data that the session does not know.
    Refused(String),
}

/// How a session has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// Its client has closed the export in an orderly way.
    Departed,
    /// Its host has closed the connection, as it does when the client dies.
    Closed,
    /// Its client may still be running, and may reconnect with old writes.
    Lost,
}

/// What the cluster state has about the writers of one volume.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Record {
    pub writer: Option<String>,
    /// The hosts that may still run a client which has lost the right to write.
    pub barred: BTreeSet<String>,
}

/// The connection of the writer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Link {
    Writing(u64),
    /// This session has presumably replaced a broken one, and has not written yet.
    Reopened(u64),
    Closed {
        at_ms: u64,
    },
    Lost {
        at_ms: u64,
    },
}

#[derive(Debug)]
struct Writer {
    host: String,
    link: Link,
    is_recorded: bool,
}

#[derive(Debug, Default)]
struct Session {
    host: String,
    /// The claim's `writes` at the session's first request.
    writes_seen: Option<u64>,
    /// The host that has made what the session has read outdated.
    outdated_by: Option<String>,
    has_tried_to_write: bool,
}

impl Session {
    fn is_refused(&self) -> bool {
        self.has_tried_to_write && self.outdated_by.is_some()
    }
}

#[derive(Debug, Default)]
struct Claim {
    writer: Option<Writer>,
    sessions: BTreeMap<u64, Session>,
    /// The sessions whose write is held, each with the reason and the start of its wait.
    waiting: BTreeMap<u64, (Hold, u64)>,
    /// Counts the writes that have ended.
    writes: u64,
    barred: BTreeSet<String>,
    /// Whether the export has several hosts that may write.
    is_contested: bool,
    /// Whether all peers respect [`Record::barred`].
    may_bar: bool,
    /// The record that the cluster state had last, and the one that this peer has proposed since.
    recorded: Record,
    proposed: Option<Record>,
    is_committing: bool,
    retry_at_ms: u64,
}

impl Claim {
    fn request(&mut self, host: &str, id: u64, now_ms: u64) -> Turn {
        if self.writer.as_ref().is_none_or(|writer| writer.link != Link::Writing(id))
            && let Err(turn) = self.take_right(host, id, now_ms)
        {
            return turn;
        }
        let is_recorded = self.writer.as_ref().is_some_and(|writer| writer.is_recorded);
        mutant!(WriterUnrecorded => let is_recorded = true);
        if self.is_contested && !is_recorded {
            return Turn::Held(Hold::Record { host: host.to_owned() });
        }
        mutant!(OvertakenWriterWaits => return Turn::Granted);
        while let Some((other, _)) = self.waiting.pop_first() {
            if other != id {
                self.sessions.entry(other).and_modify(|one| one.outdated_by = Some(host.into()));
            }
        }
        Turn::Granted
    }

    /// Makes a session the writer, or returns why it cannot be that now.
    fn take_right(&mut self, host: &str, id: u64, now_ms: u64) -> Result<(), Turn> {
        // A session that was opened while the volume was shared is not known yet.
        let new = || Session { host: host.to_owned(), ..Session::default() };
        let session = self.sessions.entry(id).or_insert_with(new);
        session.has_tried_to_write = true;
        if let Some(rival) = &session.outdated_by {
            return Err(Turn::Refused(rival.clone()));
        }
        if self.barred.contains(host) {
            return Err(Turn::Held(Hold::Barred { host: host.to_owned() }));
        }
        if let Some(writer) = &mut self.writer {
            let is_taken = matches!(writer.link, Link::Writing(_));
            mutant!(SecondConnectionWrites => let is_taken = false);
            if writer.host == host && !is_taken {
                writer.link = Link::Writing(id);
                return Ok(());
            }
            let is_overdue =
                matches!(writer.link, Link::Lost { at_ms } if now_ms >= at_ms + LOST_GRACE_MS);
            mutant!(LostWriterAwaited => let is_overdue = false);
            if !(is_overdue && self.may_bar) {
                let rival = writer.host.clone();
                return Err(Turn::Held(Hold::Writer { host: host.to_owned(), rival }));
            }
            self.barred.insert(writer.host.clone());
            mutant!(DisplacedHostTrusted => self.barred.clear());
        }
        let link = Link::Writing(id);
        self.writer = Some(Writer { host: host.to_owned(), link, is_recorded: false });
        Ok(())
    }

    fn close(&mut self, id: u64, end: End, has_writes: bool, now_ms: u64) {
        self.waiting.remove(&id);
        // A session that was opened while the volume was shared may be unknown.
        let Some(session) = self.sessions.remove(&id) else { return };
        if session.is_refused() && end == End::Lost && self.may_bar {
            self.barred.insert(session.host.clone());
        }
        let is_own = |link| link == Link::Writing(id) || link == Link::Reopened(id);
        let Some(writer) = self.writer.as_mut().filter(|writer| is_own(writer.link)) else {
            return;
        };
        mutant!(BreakFreesVolume => let end = End::Departed);
        match end {
            // The destination of a migration has read earlier too, but has the source's caches.
            End::Departed => return self.writer = None,
            End::Closed => writer.link = Link::Closed { at_ms: now_ms },
            End::Lost => writer.link = Link::Lost { at_ms: now_ms },
        }
        self.writes += u64::from(has_writes);
        mutant!(OutdatedReaderSucceeds => return);
        for other in self.sessions.values_mut() {
            if other.writes_seen.is_some_and(|seen| seen < self.writes) {
                other.outdated_by = Some(session.host.clone());
            }
        }
    }

    /// Adopts what the operator has deleted from the record.
    fn follow_operator(&mut self, recorded: &Record) {
        if self.proposed.take_if(|proposed| proposed == recorded).is_none() {
            for host in self.recorded.barred.difference(&recorded.barred) {
                self.barred.remove(host);
            }
        }
        self.recorded.clone_from(recorded);
    }

    /// Returns what the cluster state should have. A refused client may reconnect after a crash of this
    /// peer, so its host is listed in advance.
    fn record(&self) -> Record {
        let mut barred = self.barred.clone();
        let refused = self.sessions.values().filter(|one| self.may_bar && one.is_refused());
        barred.extend(refused.map(|session| session.host.clone()));
        mutant!(RefusalUnrecorded => barred.clone_from(&self.barred));
        Record { writer: self.writer.as_ref().map(|writer| writer.host.clone()), barred }
    }
}

/// The terms of an export, according to the cluster state.
pub struct Terms<'a> {
    pub recorded: Record,
    /// The hosts that may write.
    pub hosts: &'a [&'a str],
    /// Whether all peers respect [`Record::barred`].
    pub may_bar: bool,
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
        let Some(claim) = self.claims.get_mut(&volume) else { return };
        claim.sessions.insert(session, Session { host: host.to_owned(), ..Session::default() });
        if let Some(writer) = claim.writer.as_mut().filter(|writer| writer.host == host)
            && matches!(writer.link, Link::Closed { .. } | Link::Lost { .. })
        {
            writer.link = Link::Reopened(session);
        }
    }

    /// Notes the first request of a session. From now on its client may cache what it has read.
    pub fn begin_reading(&mut self, volume: VolumeId, session: u64) {
        if let Some(claim) = self.claims.get_mut(&volume) {
            claim.sessions.entry(session).and_modify(|one| one.writes_seen = Some(claim.writes));
        }
    }

    /// Decides one write of a session. A session that has to wait asks again when it is revisited.
    pub fn request(&mut self, volume: VolumeId, host: &str, session: u64, now_ms: u64) -> Turn {
        let Some(claim) = self.claims.get_mut(&volume) else { return Turn::Granted };
        let turn = claim.request(host, session, now_ms);
        match &turn {
            Turn::Held(hold) => self.hold(volume, session, hold.clone(), now_ms),
            Turn::Refused(_) => drop(claim.waiting.remove(&session)),
            Turn::Granted => {}
        }
        turn
    }

    /// Notes that the write of a session waits, so that it is revisited and reported.
    pub fn hold(&mut self, volume: VolumeId, session: u64, hold: Hold, now_ms: u64) {
        self.has_waiters = true;
        if let Some(claim) = self.claims.get_mut(&volume) {
            let since_ms = claim.waiting.get(&session).map_or(now_ms, |(_, since_ms)| *since_ms);
            claim.waiting.insert(session, (hold, since_ms));
        }
    }

    /// Notes that a write of the writer has ended while its session was open.
    pub fn end_write(&mut self, volume: VolumeId) {
        if let Some(claim) = self.claims.get_mut(&volume) {
            claim.writes += 1;
        }
    }

    /// Ends a session, which may still have writes in flight.
    pub fn close(
        &mut self,
        volume: VolumeId,
        session: u64,
        end: End,
        has_writes: bool,
        now_ms: u64,
    ) {
        if let Some(claim) = self.claims.get_mut(&volume) {
            claim.close(session, end, has_writes, now_ms);
        }
    }

    /// Returns the host that writes to a volume, even if it is not connected at the moment.
    pub fn writer_of(&self, volume: VolumeId) -> Option<&str> {
        Some(&self.claims.get(&volume)?.writer.as_ref()?.host)
    }

    /// Returns whether a volume has only one writer at a time.
    pub fn is_exclusive(&self, volume: VolumeId) -> bool {
        self.claims.contains_key(&volume)
    }

    /// Returns whether a session has the right to write, and another one waits for it.
    pub fn is_awaited(&self, volume: VolumeId, session: u64) -> bool {
        self.claims.get(&volume).is_some_and(|claim| {
            let is_own = |link| link == Link::Writing(session) || link == Link::Reopened(session);
            claim.writer.as_ref().is_some_and(|writer| is_own(writer.link))
                && claim.waiting.keys().any(|other| *other != session)
        })
    }

    /// Returns the reason and the start of the longest wait for the right to write to a volume.
    pub fn longest_wait(&self, volume: VolumeId) -> Option<(Hold, u64)> {
        self.claims.get(&volume)?.waiting.values().min_by_key(|(_, since_ms)| *since_ms).cloned()
    }

    /// Forgets the volumes that no longer have such an export here, or have become shared.
    pub fn retain(&mut self, is_kept: impl Fn(VolumeId) -> bool) {
        self.claims.retain(|volume, _| is_kept(*volume));
    }

    /// Follows the cluster state and the time. Returns a record to commit, if that is due.
    pub fn follow(&mut self, volume: VolumeId, terms: Terms, now_ms: u64) -> Option<Record> {
        let Terms { recorded, hosts, may_bar } = terms;
        let link = Link::Lost { at_ms: now_ms };
        let claim = self.claims.entry(volume).or_insert_with(|| Claim {
            writer: recorded.writer.clone().map(|host| Writer { host, link, is_recorded: true }),
            barred: recorded.barred.clone(),
            ..Claim::default()
        });
        claim.is_contested = hosts.len() > 1;
        claim.may_bar = may_bar;
        if claim.is_committing {
            return None;
        }
        claim.follow_operator(&recorded);
        claim.writer.take_if(|Writer { host, link, is_recorded }| {
            // The operator frees the volume by removing the host, or by deleting its record.
            let is_deleted = *is_recorded && recorded.writer.as_ref() != Some(&*host);
            let is_dismissed = is_deleted || !hosts.contains(&host.as_str());
            match *link {
                Link::Writing(_) | Link::Reopened(_) => false,
                Link::Closed { at_ms } => is_dismissed || now_ms >= at_ms + CLOSED_GRACE_MS,
                Link::Lost { .. } => is_dismissed,
            }
        });
        if let Some(writer) = &mut claim.writer {
            // A displaced host must be barred in the cluster state before its successor writes.
            let has_bars = writer.is_recorded || claim.barred.is_subset(&recorded.barred);
            writer.is_recorded = has_bars && recorded.writer.as_ref() == Some(&writer.host);
        }
        let record = claim.record();
        if record == recorded || now_ms < claim.retry_at_ms {
            return None;
        }
        claim.is_committing = true;
        claim.proposed = Some(record.clone());
        Some(record)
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
