//! How far the copy of a PG goes, and whether a resync into it is over: told after a recovery of the cluster, when the
//! record may be older. THE EPOCH SEEN SAYS NOTHING OF IT: a joiner installs it before it has anything.

use std::collections::BTreeMap;

use shoal_types::pg::HeldReplica;
use shoal_types::{PgEpoch, PgId, Raise, StoreOp, Version, VolumeId};

use super::job::Job;
use super::session::JoinStep;
use super::{Member, Recovered};

/// No volume has this number: its marks are the PG's own (docs/internals/formats/store.md).
const OF_PG: VolumeId = VolumeId(0);

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct History {
    /// Newest epoch under which this copy was used as one in sync. Its watermark.
    whole_at: PgEpoch,
    /// Epoch of the newest resync that began here. Its newest version.
    filled_at: PgEpoch,
}

impl History {
    fn is_partial(&self) -> bool {
        self.filled_at > self.whole_at
    }
}

impl Member {
    /// Out of what the store recovered; the rest are marks of volumes.
    pub(super) fn take_histories(&mut self) {
        let of_pgs: Vec<PgId> =
            self.marks.keys().filter(|(_, v)| *v == OF_PG).map(|(pg, _)| *pg).collect();
        for pg in of_pgs {
            let marks = self.marks.remove(&(pg, OF_PG)).expect("just seen");
            self.pgs.entry(pg).or_default().history = history(marks.watermark, marks.newest);
        }
    }

    /// Durable before the session changes anything. By itself, for there may be no room: epochs always find some.
    pub(super) fn begin_filling(&mut self, pg: PgId, join_at: PgEpoch) {
        self.pgs.entry(pg).or_default().history.filled_at = join_at;
        let newest = vec![(OF_PG, pg, version_of(join_at))];
        let raise = Raise { newest, ..Raise::default() };
        self.submit_step(pg, JoinStep::Begin, StoreOp::Raise(raise));
    }

    /// The cluster counts this copy as in sync. BEFORE IT TAKES A WRITE AS SUCH: that may be acknowledged at once.
    pub(super) fn be_whole(&mut self, pg: PgId, epoch: PgEpoch) {
        let history = &mut self.pgs.entry(pg).or_default().history;
        if epoch > history.whole_at {
            history.whole_at = epoch;
            let watermarks = vec![(OF_PG, pg, version_of(epoch))];
            self.submit(Job::Silent, StoreOp::Raise(Raise { watermarks, ..Raise::default() }));
        }
    }

    /// The resync into it is over, though nobody has used it yet.
    pub(super) fn end_filling(&mut self, pg: PgId, epoch: PgEpoch) {
        if self.pgs.get(&pg).is_some_and(|state| state.history.is_partial()) {
            self.be_whole(pg, epoch);
        }
    }
}

impl Recovered {
    /// Every PG of which the store holds a copy. `newest`: the newest stamp of a block there.
    pub fn replicas(&self, newest: impl Fn(PgId) -> PgEpoch) -> Vec<HeldReplica> {
        let own = self.watermarks.iter().filter(|(volume, ..)| *volume == OF_PG);
        let histories: BTreeMap<PgId, History> =
            own.map(|(_, pg, watermark, newest)| (*pg, history(*watermark, *newest))).collect();
        let copy = |(pg, history): (PgId, History)| {
            let (until, is_partial) = (history.whole_at, history.is_partial());
            HeldReplica { pg, until, newest: newest(pg), is_partial }
        };
        histories.into_iter().map(copy).collect()
    }
}

fn version_of(epoch: PgEpoch) -> Version {
    Version::new(epoch.0, 0)
}

fn history(watermark: Version, newest: Version) -> History {
    let epoch = |version: Version| PgEpoch(version.head_epoch.0);
    History { whole_at: epoch(watermark), filled_at: epoch(newest) }
}
