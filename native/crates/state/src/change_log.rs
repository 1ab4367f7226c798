//! Records which parts of the topology map changed in which epoch.
//!
//! The log is not part of the snapshot. A caller that asks about an epoch before the snapshot has to
//! read the whole map.

use std::collections::{BTreeSet, VecDeque};

use shoal_types::{DiskId, MapEpoch, PeerId, PgId, PolicyId};

use crate::limits::CHANGES_MAX;

/// A part of the topology map that was changed or removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Touched {
    /// The incarnation or the cluster level.
    Cluster,
    /// The record of a peer.
    Peer(PeerId),
    /// The record, labels or fill factor of a disk.
    Disk(DiskId),
    /// The record or rules of a policy.
    Policy(PolicyId),
    /// The members, in-sync set or joiner of a PG.
    Pg(PgId),
}

#[derive(Clone, Debug, Default)]
pub struct ChangeLog {
    /// `changes` is complete for all epochs after this one.
    since: MapEpoch,
    changes: VecDeque<(MapEpoch, Touched)>,
}

impl ChangeLog {
    pub fn starting_at(epoch: MapEpoch) -> Self {
        Self { since: epoch, changes: VecDeque::new() }
    }

    pub fn record(&mut self, epoch: MapEpoch, touched: impl IntoIterator<Item = Touched>) {
        self.changes.extend(touched.into_iter().map(|t| (epoch, t)));
        while self.changes.len() > CHANGES_MAX {
            let oldest = self.changes[0].0;
            self.since = oldest;
            while self.changes.front().is_some_and(|(e, _)| *e == oldest) {
                self.changes.pop_front();
            }
        }
    }

    /// Returns the parts that changed after `epoch`, or `None` if the log does not reach back that
    /// far.
    pub fn after(&self, epoch: MapEpoch) -> Option<BTreeSet<Touched>> {
        if epoch < self.since {
            return None;
        }
        let first = self.changes.partition_point(|(e, _)| *e <= epoch);
        Some(self.changes.range(first..).map(|(_, touched)| *touched).collect())
    }
}
