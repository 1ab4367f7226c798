//! What a disk may have lost although it had called it stable: the last writes before a power cut.
//! A resync looks for them, for the cluster counts them as acknowledged by this store (rule 21).

use shoal_types::message::CopyEntry;
use shoal_types::{LayerId, PgEpoch, PgId, Request, Version, VolumeId};

use super::Member;
use super::copy::runs_of;
use super::session::AskedWhat;
use crate::cover::cover;

/// The maximum number of volumes in one `CopyRecent` request. Each takes 20 bytes.
const VOLUMES_MAX: usize = 16_384;

impl Member {
    /// Fetches the writes that the disk may have lost in a power failure although it had reported
    /// them as durable. The cluster counts them as acknowledged by this store (rule 21).
    ///
    /// A watermark that was recovered at startup proves that all writes up to it are present,
    /// because they precede it in the log. Anything above it that the source stamped while this
    /// store was in sync is copied again.
    pub(super) fn look_for_recent(&mut self, pg: PgId) {
        let session = &self.sessions[&pg];
        let copies_all = session.full || session.is_recovered() || session.out_at == PgEpoch::ZERO;
        if copies_all || !self.reopened.contains(&pg) {
            return;
        }
        let own_watermark =
            |volume| self.marks.get(&(pg, volume)).map_or(Version::ZERO, |m| m.watermark);
        let has_more = |(volume, watermark, newest): &(VolumeId, Version, Version)| {
            let own_watermark = own_watermark(*volume);
            (*watermark.max(newest) > own_watermark).then_some((*volume, own_watermark))
        };
        let above: Vec<_> = session.marks.iter().filter_map(has_more).collect();
        let batches = above.chunks(VOLUMES_MAX).map(<[_]>::to_vec).collect();
        self.sessions.get_mut(&pg).expect("resync exists").recent = batches;
        self.ask_recent(pg, None);
    }

    fn ask_recent(&mut self, pg: PgId, after: Option<(LayerId, u64)>) {
        let session = &self.sessions[&pg];
        let Some(above) = session.recent.last().cloned() else { return };
        let (join_at, until) = (session.join_at, session.out_at);
        let request = Request::CopyRecent { pg, join_at, until, above, after };
        self.ask_source(pg, request, AskedWhat::Recent { after });
    }

    pub(super) fn take_recent(
        &mut self,
        pg: PgId,
        after: Option<(LayerId, u64)>,
        entries: Vec<CopyEntry>,
        more: bool,
    ) {
        let session = self.sessions.get_mut(&pg).expect("resync exists");
        for run in entries.iter().flat_map(runs_of).flatten() {
            cover!("joiner copies what it may have lost");
            session.flag(run);
        }
        let last = entries.last().map(|entry| (entry.layer, entry.block));
        // Continue only if the cursor advanced. Otherwise paging would never end.
        let next = last.filter(|_| more && last > after);
        if next.is_none() {
            session.recent.pop();
        }
        self.ask_recent(pg, next);
        self.copy_on(pg);
    }
}
