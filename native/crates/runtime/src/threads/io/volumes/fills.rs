//! The requests with which restores fill the volumes of one I/O thread (docs/internals/backups.md).
//!
//! They arrive at a port of their own, and share the head with the requests of the volume's clients. Each
//! therefore gets an ID that no client's request has.

use std::collections::BTreeMap;

use super::PortKey;

/// Marks the ID under which a head has a request of a restore.
const FILL_BIT: u64 = 1 << 63;

/// The requests of restores that are in flight.
#[derive(Default)]
pub struct FillRequests {
    /// The port and the front end's ID of each request, by its ID at the head.
    in_flight: BTreeMap<u64, (PortKey, u64)>,
    count: u64,
}

/// Returns whether a head has a request of a restore under this ID.
#[inline]
pub fn is_fill(id: u64) -> bool {
    id & FILL_BIT != 0
}

impl FillRequests {
    /// Records a request, and returns its ID at the head.
    pub fn begin(&mut self, port: PortKey, op_id: u64) -> u64 {
        self.count += 1;
        self.in_flight.insert(FILL_BIT | self.count, (port, op_id));
        FILL_BIT | self.count
    }

    /// Returns the port and the ID of a request that has completed, unless its port was closed before.
    pub fn end(&mut self, id: u64) -> Option<(PortKey, u64)> {
        self.in_flight.remove(&id)
    }

    /// Forgets the requests of a port, and returns their IDs. The head may still carry them out.
    pub fn close(&mut self, port: PortKey) -> Vec<u64> {
        let closed = self.in_flight.extract_if(.., |_, (owner, _)| *owner == port);
        closed.map(|(_, (_, op_id))| op_id).collect()
    }
}
