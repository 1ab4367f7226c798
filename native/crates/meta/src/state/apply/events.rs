//! Appends to the bounded event log, and to the history of requests. Both are output for the
//! operator: a fact on which a decision depends belongs in a record of its own, such as
//! [`crate::state::Faults`].

use shoal_types::PeerId;

use crate::state::limits::{EVENT_BYTES_MAX, EVENTS_MAX};
use crate::state::records::request_history::Eviction;
use crate::state::{
    Applied, ClusterState, Event, Fault, Kind, Outcome, Rejection, RequestReport, Severity,
    check_text,
};

impl ClusterState {
    /// Returns the name of a peer for an event, or its ID if it has been removed.
    pub(super) fn peer_name(&self, id: PeerId) -> String {
        self.peer(id).map_or_else(|_| format!("peer {}", id.0), |peer| peer.name.clone())
    }

    pub(in crate::state) fn record_event(
        &mut self,
        severity: Severity,
        code: &str,
        message: &str,
        subject: &str,
    ) -> Outcome {
        check_text(Kind::Event, code)?;
        check_text(Kind::Event, subject)?;
        if message.len() > EVENT_BYTES_MAX || code.is_empty() {
            return Err(Rejection::Invalid { what: Kind::Event, fault: Fault::Text });
        }
        self.push_event(severity, code, message.to_owned(), subject.to_owned());
        Ok(Applied::Done)
    }

    pub(in crate::state) fn record_requests(&mut self, requests: &[RequestReport]) -> Outcome {
        requests.iter().try_for_each(RequestReport::check)?;
        let eviction = if self.level >= 2 { Eviction::LargestAccount } else { Eviction::Oldest };
        for request in requests {
            self.requests.record(request, self.time_ms, eviction);
        }
        Ok(Applied::Done)
    }

    /// Records an event on behalf of the state machine. The text is part of the replicated state:
    /// two versions that word it differently would diverge, so rewording it after a release
    /// requires a new cluster level.
    pub(in crate::state) fn push_event(
        &mut self,
        severity: Severity,
        code: &str,
        message: String,
        subject: String,
    ) {
        self.counters.event += 1;
        let (id, time_ms) = (self.counters.event, self.time_ms);
        let code = code.to_owned();
        self.events.push_back(Event { id, time_ms, severity, code, message, subject });
        if self.events.len() > EVENTS_MAX {
            self.events.pop_front();
        }
    }
}
