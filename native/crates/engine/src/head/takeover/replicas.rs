//! The roll-forward of a replicated PG (rules 14, 15).
//!
//! Each block that the collect round found unsettled is rewritten to all targets under a new
//! version and the current stamp, which resolves any in-doubt write.

use std::collections::VecDeque;
use std::sync::Arc;

use shoal_types::message::{EntryInfo, EntryKind};
use shoal_types::{BlockState, DiskId, Role, Version, mutant};

use super::collect::{Collected, Holders};
use super::{RollForward, Unresolved};
use crate::cover::cover;
use crate::head::context::Context;
use crate::head::pg::Pg;
use crate::head::read::FetchStep;
use crate::head::scheme::{Replicated, TakeoverScheme};
use crate::head::sub_request::{Fetch, Next, SubRequest, Work};
use crate::head::write::{Writer, body_of};

/// The values that a block may be rolled forward to.
#[derive(Clone, Debug)]
pub(in crate::head) struct Candidates {
    /// The in-sync members that listed the block as unsettled. If only the joiner did, the current
    /// value of the in-sync members is used (rule 14).
    holders: Holders,
    /// The watermarks that the in-sync members reported in the collect round.
    watermarks: Arc<[(DiskId, Version)]>,
}

/// The reason why an in-sync member did not list a version in the collect round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Unlisted {
    /// The version is at or below the member's watermark, so the member has it.
    Settled,
    /// The member never received the version, so the write was never complete. No client has seen
    /// it acknowledged or has read it (rules 7, 9).
    NeverReceived,
}

impl Candidates {
    fn newest(&self) -> Option<EntryInfo> {
        self.holders.iter().map(|(_, entry)| *entry).max_by_key(|entry| entry.version)
    }

    /// Returns the newest entry that a member listed, which a fetch from it reads.
    pub(in crate::head) fn entry_on(&self, disk: DiskId) -> Option<EntryInfo> {
        let listed = self.holders.iter().filter(|(of, _)| *of == disk).map(|(_, entry)| *entry);
        let entry = listed.max_by_key(|entry| entry.version)?;
        assert!(entry.kind == EntryKind::Data, "zeros need no fetch");
        Some(entry)
    }

    /// Returns the replicas of the newest listed version: the members that listed it and, once all
    /// of those have proved `corrupt`, the members on which it is settled.
    pub(in crate::head) fn replicas(&self, pg: &Pg, corrupt: &[DiskId]) -> Vec<DiskId> {
        let mut replicas = pg.in_sync().to_vec();
        if let Some(EntryInfo { version, .. }) = self.newest() {
            replicas.retain(|disk| self.has_listed(*disk, version));
            if replicas.iter().all(|disk| corrupt.contains(disk)) {
                let settled = self.unlisted(version).filter(|(_, why)| *why == Unlisted::Settled);
                replicas.extend(settled.map(|(disk, _)| disk));
            }
        }
        replicas
    }

    fn has_listed(&self, disk: DiskId, version: Version) -> bool {
        self.holders.iter().any(|(of, entry)| *of == disk && entry.version == version)
    }

    fn unlisted(&self, version: Version) -> impl Iterator<Item = (DiskId, Unlisted)> {
        let others = self.watermarks.iter().filter(move |(of, _)| !self.has_listed(*of, version));
        others.map(move |(disk, watermark)| {
            (*disk, if *watermark >= version { Unlisted::Settled } else { Unlisted::NeverReceived })
        })
    }

    /// Drops the newest version if it was never complete, because such a write is equivalent to one
    /// that reached no member. Returns `false` if it may have been acknowledged.
    fn drop_incomplete_version(&mut self) -> bool {
        let Some(EntryInfo { version, .. }) = self.newest() else { return false };
        let has = |wanted| self.unlisted(version).any(|(_, why)| why == wanted);
        if has(Unlisted::Settled) || !has(Unlisted::NeverReceived) {
            return false;
        }
        self.holders.retain(|(_, entry)| entry.version < version);
        true
    }
}

impl TakeoverScheme for Replicated {
    /// A joiner's entries only select blocks. Values come from in-sync members (rule 14).
    fn plan(&self, mut collected: Collected, pg: &mut Pg) -> RollForward {
        let is_in_sync = |disk: &DiskId| pg.role(*disk) == Role::InSync;
        collected.watermarks.retain(|(disk, _)| is_in_sync(disk));
        let watermarks: Arc<[_]> = collected.watermarks.into();
        let mut queue = VecDeque::new();
        for ((layer, block), mut holders) in collected.entries {
            holders.retain(|(disk, _)| is_in_sync(disk));
            let work = Work::RollForward(Candidates { holders, watermarks: watermarks.clone() });
            queue.push_back(Unresolved { layer, blocks: block..block + 1, work });
        }
        mutant!(NoRollForward => queue.clear());
        RollForward::new(queue, Version::ZERO)
    }

    fn resolve(&self, sub: &mut SubRequest, writer: &mut Writer, cx: &mut Context) -> Next {
        if candidates(sub).holders.is_empty() {
            cover!("roll-forward of a block that only the joiner has");
        }
        roll_newest(sub, writer, cx)
    }

    fn rewrite(&self, sub: &mut SubRequest, writer: &mut Writer, cx: &mut Context) -> Next {
        let state = sub.fetch.found.pop().expect("a roll-forward fetches one block");
        roll_value(sub, state, writer, cx)
    }

    /// The takeover falls back to the next older version if it can. Otherwise it declares the block
    /// lost after a timeout, because the rest of the PG must not wait indefinitely. Reads of the
    /// block then fail until it is overwritten or its data is found again.
    fn on_unreadable(
        &self,
        sub: &mut SubRequest,
        writer: &mut Writer,
        cx: &mut Context,
    ) -> Option<Next> {
        if candidates(sub).drop_incomplete_version() {
            cover!("roll-forward skips an incomplete version");
            sub.fetch = Fetch::default();
            return Some(roll_newest(sub, writer, cx));
        }
        if !sub.fetch.has_timed_out(cx.env.now_us) {
            return None;
        }
        cover!("roll-forward of a lost block");
        Some(roll_value(sub, BlockState::Lost { crc: sub.fetch.lost_crc }, writer, cx))
    }
}

fn candidates(sub: &mut SubRequest) -> &mut Candidates {
    let Work::RollForward(candidates) = &mut sub.work else { unreachable!("not a roll-forward") };
    candidates
}

/// Writes the newest candidate, after fetching it if it has data.
fn roll_newest(sub: &mut SubRequest, writer: &mut Writer, cx: &mut Context) -> Next {
    match candidates(sub).newest().map(|entry| entry.kind) {
        Some(EntryKind::Zero) => {
            cover!("roll-forward of zeros");
            roll_value(sub, BlockState::Zero, writer, cx)
        }
        Some(EntryKind::Pass | EntryKind::Absent) => roll_value(sub, BlockState::Pass, writer, cx),
        Some(EntryKind::Data) | None => Next::Fetch(FetchStep::Send),
    }
}

/// Writes the chosen value to all targets under a new version.
fn roll_value(
    sub: &mut SubRequest,
    state: BlockState,
    writer: &mut Writer,
    cx: &mut Context,
) -> Next {
    let rolled = candidates(sub).newest();
    sub.work = Work::Write(body_of(state, sub.is_bottom));
    writer.watermarks.assign_version(sub, cx);
    mutant!(H14RollKeepsVersion => keep_head_epoch(sub, rolled));
    writer.send_to_all(sub, cx)
}

/// Implements the mutant `H14RollKeepsVersion`.
fn keep_head_epoch(sub: &mut SubRequest, rolled: Option<EntryInfo>) {
    if let Some(entry) = rolled {
        sub.write.version.head_epoch = entry.version.head_epoch;
    }
}
