//! Counts the reads and resyncs that cross the link between two sites. The trial of the sites decides
//! when there may be none.

use std::collections::BTreeMap;

use shoal_types::{DiskId, PgId, Request};

use crate::context::Context;

#[derive(Default)]
pub struct Crossings {
    pub reads: u64,
    /// The resyncs that were completed from a source in another site.
    pub resyncs: BTreeMap<PgId, u64>,
}

impl Crossings {
    /// Notes a request of a head on `peer`.
    pub fn note_request(&mut self, peer: u64, disk: DiskId, request: &Request, cx: &Context) {
        let is_read = matches!(request, Request::Read { .. });
        self.reads += u64::from(is_read && cx.plan.are_distant(peer, cx.plan.peer_of(disk)));
    }

    /// Notes that a disk of `peer` has been resynced from `source`.
    pub fn note_resync(&mut self, peer: u64, pg: PgId, source: DiskId, cx: &Context) {
        if cx.plan.are_distant(peer, cx.plan.peer_of(source)) {
            *self.resyncs.entry(pg).or_default() += 1;
        }
    }
}
