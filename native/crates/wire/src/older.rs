//! Talking to a peer that is not upgraded yet. A request that it does not know would end the connection, and with it
//! all that is under way there, each time anew.

use shoal_types::{Refusal, Reply, Request};

/// The answer that stands for that of a store which speaks `protocol`. `None`: it knows the request.
pub fn answer_for(protocol: u16, request: &Request) -> Option<Reply> {
    match (protocol, request) {
        // The resync copies what it copied under that protocol (rule 21).
        (..2, Request::CopyRecent { .. }) => Some(Reply::CopyList { entries: vec![], more: false }),
        // Then any extent may hold something (rule 33).
        (..2, Request::Extents { .. }) => Some(Reply::Refused(Refusal::NotFound)),
        _ => None,
    }
}
