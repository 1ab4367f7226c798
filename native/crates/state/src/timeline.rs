//! Identifies the history from which a state descends, like the timeline history of PostgreSQL
//! (`docs/internals/protocol.md`, rule 60). Voters that are restored from snapshots use log indexes and Raft
//! terms a second time, so neither shows whether two states share their history.
//!
//! The log is divided into *spans*, each with a random ID. The state keeps the newest ones, so two peers
//! can compare their histories after both have compacted their logs.

use shoal_types::checksum::{crc32c, crc32c_seeded};

use crate::codec::codec_struct;
use crate::{ClusterState, Proposal};

/// The cluster level from which the state has a timeline.
const TIMELINE_LEVEL: u32 = 5;
/// The number of spans that a state keeps. A peer that has missed more cannot compare its history.
const SPANS_MAX: usize = 256;

/// Consecutive log entries, which end where the next span begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Span {
    /// The log index of the first entry.
    first: u64,
    /// A checksum of the ID and the time of the span's first proposal, once it has one.
    id: Option<u32>,
}

impl Span {
    fn differs_from(self, other: Self) -> bool {
        self.first != other.first || self.id.zip(other.id).is_some_and(|(one, two)| one != two)
    }
}

/// The newest spans of this incarnation's log, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Timeline {
    spans: Vec<Span>,
}

impl Timeline {
    /// Begins a span with the entry at `index`, unless the cluster is at a `level` without timelines.
    pub(crate) fn begin_span(&mut self, index: u64, level: u32) {
        if level >= TIMELINE_LEVEL {
            self.spans.push(Span { first: index, id: None });
            self.spans.drain(..self.spans.len().saturating_sub(SPANS_MAX));
        }
    }

    /// Gives the newest span its ID, if `proposal` is its first.
    pub(crate) fn record(&mut self, proposal: &Proposal) {
        if let Some(Span { id: id @ None, .. }) = self.spans.last_mut() {
            *id = Some(crc32c_seeded(crc32c(&proposal.id.0), &proposal.time_ms.to_le_bytes()));
        }
    }

    /// Returns the position of the span that contains the entry at `index`, if it is kept.
    fn position_of(&self, index: u64) -> Option<usize> {
        self.spans.partition_point(|span| span.first <= index).checked_sub(1)
    }

    fn span_at(&self, index: u64) -> Option<Span> {
        self.position_of(index).map(|at| self.spans[at])
    }
}

/// The end of a peer's timeline, which accompanies the log entries and the leases that it sends. The
/// default contradicts no state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TimelineTail {
    /// The index that the sender has applied.
    applied: u64,
    timeline: Timeline,
}

impl TimelineTail {
    /// Returns the part of the timeline of `state` that a peer needs which has applied at least `index`.
    pub fn of(state: &ClusterState, index: u64) -> Self {
        let Timeline { spans } = &state.timeline;
        if spans.is_empty() {
            return Self::default();
        }
        let spans = spans[state.timeline.position_of(index).unwrap_or(0)..].to_vec();
        Self { applied: state.index(), timeline: Timeline { spans } }
    }

    /// Returns whether the sender has applied fewer entries than `state`.
    pub fn is_behind(&self, state: &ClusterState) -> bool {
        self.applied < state.index()
    }

    /// Returns whether the sender and `state` have applied different entries at the same index.
    pub fn contradicts(&self, state: &ClusterState) -> bool {
        let common = self.applied.min(state.index());
        let Some(theirs) = self.timeline.span_at(common) else { return false };
        match state.timeline.span_at(common) {
            Some(own) => own.differs_from(theirs),
            // A state may have dropped an old span, but never the one that it ends in.
            None => common == state.index(),
        }
    }
}

codec_struct!(Span { first, id });
codec_struct!(Timeline { spans });
codec_struct!(TimelineTail { applied, timeline });
