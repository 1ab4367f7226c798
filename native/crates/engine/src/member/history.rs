//! The durable history of each replica: up to which epoch it was in sync, and whether a resync into
//! it is unfinished (rule 32).
//!
//! The store reports this after a cluster recovery, when the cluster record may be out of date. The
//! newest PG epoch seen cannot replace it, because a joiner installs that epoch before it has any
//! data.

use std::collections::BTreeMap;

use shoal_types::pg::HeldReplica;
use shoal_types::{PgEpoch, PgId, Raise, StoreOp, Version, VolumeId, mutant};

use super::job::Job;
use super::resync::JoinStep;
use super::{Member, Recovered};

/// A volume ID that is never assigned. Its marks store the history of the PG's replica
/// (`docs/internals/formats/store.md`).
const HISTORY_VOLUME: VolumeId = VolumeId(0);

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct History {
    /// The newest epoch in which this replica served as in-sync. It is stored as the watermark.
    in_sync_at: PgEpoch,
    /// The epoch of the newest resync that started here. It is stored as the newest version.
    resync_started_at: PgEpoch,
}

impl History {
    pub(super) fn is_partial(&self) -> bool {
        self.resync_started_at > self.in_sync_at
    }

    /// Returns the last epoch whose writes need no copy in a resync (rule 23).
    ///
    /// That is the record's `out_at`, unless a resync is unfinished here. The store may then be an
    /// image from the middle of a resync that the record saw complete (rule 34).
    pub(super) fn complete_until(&self, out_at: PgEpoch) -> PgEpoch {
        mutant!(PartialReplicaTrusted => return out_at);
        if self.is_partial() { out_at.min(self.in_sync_at) } else { out_at }
    }
}

impl Member {
    /// Moves the histories out of the recovered marks, so that only the marks of real volumes
    /// remain.
    pub(super) fn load_histories(&mut self) {
        let pgs: Vec<PgId> =
            self.marks.keys().filter(|(_, v)| *v == HISTORY_VOLUME).map(|(pg, _)| *pg).collect();
        for pg in pgs {
            let marks = self.marks.remove(&(pg, HISTORY_VOLUME)).expect("checked above");
            self.pgs.entry(pg).or_default().history = history(marks.watermark, marks.newest);
        }
    }

    /// Records the start of a resync, durably and before the resync changes any data. This is a
    /// separate operation because the store may be full, and epochs always fit.
    pub(super) fn record_resync_start(&mut self, pg: PgId, join_at: PgEpoch) {
        self.pgs.entry(pg).or_default().history.resync_started_at = join_at;
        let newest = vec![(HISTORY_VOLUME, pg, version_of(join_at))];
        let raise = Raise { newest, ..Raise::default() };
        self.submit_step(pg, JoinStep::Begin, StoreOp::Raise(raise));
    }

    /// Records that the cluster counts this replica as in sync. This must precede any write in that
    /// role, because the write may be acknowledged immediately.
    pub(super) fn record_in_sync(&mut self, pg: PgId, epoch: PgEpoch) {
        let history = &mut self.pgs.entry(pg).or_default().history;
        if epoch > history.in_sync_at {
            history.in_sync_at = epoch;
            let watermarks = vec![(HISTORY_VOLUME, pg, version_of(epoch))];
            self.submit(Job::Background, StoreOp::Raise(Raise { watermarks, ..Raise::default() }));
        }
    }

    /// Records that a resync has completed, even if no head has used the replica yet.
    pub(super) fn record_resync_end(&mut self, pg: PgId, epoch: PgEpoch) {
        self.clear_suspects(pg);
        if self.pgs.get(&pg).is_some_and(|state| state.history.is_partial()) {
            self.record_in_sync(pg, epoch);
        }
    }
}

impl Recovered {
    /// Describes every replica in the store, for the comparison after a cluster recovery (rule 32).
    /// `newest` returns the newest stamp of any block in a PG.
    pub fn replicas(&self, newest: impl Fn(PgId) -> PgEpoch) -> Vec<HeldReplica> {
        let own = self.watermarks.iter().filter(|(volume, ..)| *volume == HISTORY_VOLUME);
        let histories: BTreeMap<PgId, History> =
            own.map(|(_, pg, watermark, newest)| (*pg, history(*watermark, *newest))).collect();
        let replica = |(pg, history): (PgId, History)| {
            let (until, is_partial) = (history.in_sync_at, history.is_partial());
            HeldReplica { pg, until, newest: newest(pg), is_partial }
        };
        histories.into_iter().map(replica).collect()
    }
}

fn version_of(epoch: PgEpoch) -> Version {
    Version::new(epoch.0, 0)
}

fn history(watermark: Version, newest: Version) -> History {
    let epoch = |version: Version| PgEpoch(version.head_epoch.0);
    History { in_sync_at: epoch(watermark), resync_started_at: epoch(newest) }
}
