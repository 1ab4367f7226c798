//! Validates incoming Raft messages, so that raft-rs never sees one that a correct peer could not
//! have sent in the current state.
//!
//! The checks prevent panics, not Byzantine behaviour: a voter can always vote wrongly. Each check
//! corresponds to an assertion inside the library.

use raft::{GetEntriesContext, RawNode};
use shoal_state::ClusterState;
use shoal_state::codec::DecodeError;
use shoal_types::{PeerId, mutant};

use super::log_cache::LogCache;
use super::message::{MessageKind, RaftMessage, entry_from_library};
use crate::log_store::LogEntry;

/// No cluster reaches a term or index above this.
const NUMBER_MAX: u64 = 1 << 62;
const TRANSFER: &[u8] = b"CampaignTransfer";

/// The reason why a message was dropped. Dropped messages are counted, and never answered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refused {
    /// The message or its snapshot cannot be decoded.
    Malformed(DecodeError),
    /// The snapshot has an unsupported version or cluster level, so this peer must halt.
    Newer(DecodeError),
    /// The message names a different sender than the authenticated connection.
    NotTheSender {
        /// The peer at the other end of the connection.
        peer: PeerId,
        /// The sender that the message names.
        claims: u64,
    },
    /// The message is addressed to another peer.
    NotForUs {
        /// The recipient that the message names.
        to: u64,
    },
    /// The sender is not a peer of this cluster.
    NonMember {
        /// The peer at the other end of the connection.
        peer: PeerId,
    },
    /// The named fields are invalid for this kind of message.
    Shape(&'static str),
    /// The message contradicts what this peer knows to be true, so the sender is faulty.
    Contradiction(&'static str),
    /// The leader's commit index is beyond the local log. A leader never sends a commit index above
    /// what the follower acknowledged, so the local log was rolled back and may have lost votes
    /// too.
    LogRolledBack,
    /// The leader lacks an entry that this peer has committed. Every majority had that entry, so the logs
    /// of most voters were rolled back.
    LeaderRolledBack,
}

pub fn admit(
    raw: &RawNode<LogCache>,
    state: Option<&ClusterState>,
    message: &RaftMessage,
    peer: PeerId,
    joined_since: bool,
) -> Result<(), Refused> {
    if message.from != peer.0 {
        return Err(Refused::NotTheSender { peer, claims: message.from });
    }
    if message.to != raw.raft.id {
        return Err(Refused::NotForUs { to: message.to });
    }
    let unknown = state.is_some_and(|s| !s.peers().contains_key(&peer));
    if peer.0 == raw.raft.id || unknown && !joined_since {
        return Err(Refused::NonMember { peer });
    }
    check_shape(message)?;
    // The library answers or ignores a message of an older term without inspecting it.
    if message.term < raw.raft.term {
        return Ok(());
    }
    match message.kind {
        MessageKind::Append => check_append(raw, message),
        MessageKind::Heartbeat => check_heartbeat(raw, message),
        MessageKind::AppendReply | MessageKind::HeartbeatReply => check_reply(raw, message),
        MessageKind::Snapshot => check_snapshot(raw, state, message),
        MessageKind::TimeoutNow if raw.raft.leader_id != message.from => {
            Err(Refused::Contradiction("leadership transfer from a non-leader"))
        }
        _ => Ok(()),
    }
}

fn check_shape(message: &RaftMessage) -> Result<(), Refused> {
    let RaftMessage { term, log_term, index, commit, commit_term, reject_hint, .. } = *message;
    let numbers = [term, log_term, index, commit, commit_term, reject_hint];
    if term == 0 || numbers.iter().any(|n| *n > NUMBER_MAX) {
        return Err(Refused::Shape("numbers"));
    }
    if !message.entries.is_empty() && message.kind != MessageKind::Append {
        return Err(Refused::Shape("entries"));
    }
    if message.snapshot.is_some() != (message.kind == MessageKind::Snapshot) {
        return Err(Refused::Shape("snapshot"));
    }
    if (log_term > term || commit_term > term) && message.kind != MessageKind::VoteReply {
        return Err(Refused::Shape("a log term above the message's term"));
    }
    let context: &[u8] = &message.context;
    let context_fits = match message.kind {
        MessageKind::Heartbeat | MessageKind::HeartbeatReply => matches!(context.len(), 0 | 8),
        MessageKind::Vote | MessageKind::PreVote => context.is_empty() || context == TRANSFER,
        _ => context.is_empty(),
    };
    if context_fits { Ok(()) } else { Err(Refused::Shape("context")) }
}

fn check_append(raw: &RawNode<LogCache>, message: &RaftMessage) -> Result<(), Refused> {
    let mut term = message.log_term;
    for (entry, index) in message.entries.iter().zip(message.index + 1..) {
        if entry.index != index || entry.term < term || entry.term > message.term {
            return Err(Refused::Shape("entries"));
        }
        term = entry.term;
    }
    if (message.index == 0) != (message.log_term == 0) {
        return Err(Refused::Shape("log term"));
    }
    let log = &raw.raft.raft_log;
    let committed = log.committed;
    // A leader has every committed entry, so its terms from the commit index on cannot be older.
    // Otherwise the library would search backwards for the conflict and run off the log.
    let committed_term = log.term(committed).unwrap_or(0);
    if message.index >= committed && message.log_term < committed_term {
        return Err(Refused::LeaderRolledBack);
    }
    // A restored majority can use a lost term again, so equal terms do not prove equal entries.
    let differs = |sent: &LogEntry| own_entry(raw, sent.index).is_some_and(|own| own != *sent);
    // The library gives the term 0 to a compacted entry.
    let follows_other =
        log.term(message.index).is_ok_and(|term| term != 0 && term != message.log_term);
    let mut repeated = message.entries.iter().take_while(|entry| entry.index <= committed);
    if message.index <= committed && follows_other || repeated.any(differs) {
        return Err(Refused::LeaderRolledBack);
    }
    Ok(())
}

/// Returns the committed entry at `index`, unless it is compacted. The store must not be asked: an earlier
/// message of the same batch may have replaced and committed the entry, which is not written yet.
fn own_entry(raw: &RawNode<LogCache>, index: u64) -> Option<LogEntry> {
    mutant!(UnwrittenEntriesIgnored => return raw.store().after(index - 1, index, 0)?.pop());
    let entries = raw.raft.raft_log.slice(index, index + 1, None, GetEntriesContext::empty(false));
    entries.ok()?.first().map(entry_from_library)
}

fn check_heartbeat(raw: &RawNode<LogCache>, message: &RaftMessage) -> Result<(), Refused> {
    if message.commit > raw.raft.raft_log.last_index() {
        return Err(Refused::LogRolledBack);
    }
    Ok(())
}

fn check_reply(raw: &RawNode<LogCache>, message: &RaftMessage) -> Result<(), Refused> {
    let last = raw.raft.raft_log.last_index();
    if message.term > raw.raft.term {
        return Ok(());
    }
    // The library only records the commit index of a heartbeat's reply. A voter that is ahead of a
    // restored leader must receive its entries, in order to notice that (rule 60).
    let commit = if message.kind == MessageKind::HeartbeatReply { 0 } else { message.commit };
    let numbers = [message.index, commit, message.reject_hint];
    let beyond = if message.reject { &numbers[1..] } else { &numbers[..] };
    if beyond.iter().any(|n| *n > last) {
        return Err(Refused::Contradiction("acknowledgement beyond the end of the log"));
    }
    Ok(())
}

fn check_snapshot(
    raw: &RawNode<LogCache>,
    state: Option<&ClusterState>,
    message: &RaftMessage,
) -> Result<(), Refused> {
    let snapshot = message.snapshot.as_ref().expect("checked by shape");
    if snapshot.at.index == 0 || snapshot.at.term == 0 || snapshot.at.term > message.term {
        return Err(Refused::Shape("snapshot position"));
    }
    if !snapshot.includes(PeerId(raw.raft.id)) {
        return Err(Refused::Shape("the snapshot excludes the recipient"));
    }
    let log = &raw.raft.raft_log;
    if snapshot.at.index < log.committed {
        return Ok(());
    }
    if snapshot.at.term < log.term(log.committed).unwrap_or(0) {
        return Err(Refused::LeaderRolledBack);
    }
    let taken = ClusterState::decode(&snapshot.state).map_err(|error| {
        if error.is_unsupported_version() {
            Refused::Newer(error)
        } else {
            Refused::Malformed(error)
        }
    })?;
    if taken.index() != snapshot.at.index || *taken.voters() != snapshot.voters {
        return Err(Refused::Shape("snapshot and its state differ"));
    }
    if !taken.voters().voters.is_disjoint(&taken.voters().learners) {
        return Err(Refused::Shape("a peer is both voter and learner"));
    }
    if state.is_some_and(|own| own.cluster_id() != taken.cluster_id()) {
        return Err(Refused::Contradiction("another cluster"));
    }
    Ok(())
}
