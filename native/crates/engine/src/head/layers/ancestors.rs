//! Continues a fetch in the snapshots that a clone descends from (`docs/internals/snapshots.md`,
//! rule S8).
//!
//! A sub-request that finds absent blocks keeps its lock and moves to the PG of the next ancestor.
//! A sealed snapshot never changes, so these reads need neither a lease nor a confirmation.

use shoal_types::{BlockState, Presence};

use super::{Chain, Scope};
use crate::common::Key;
use crate::cover::cover;
use crate::head::Head;
use crate::head::sub_request::{Confirmation, Fetch, Stage, SubRequest, Work};

/// The result of the levels that a sub-request has already read, with one element per block.
#[derive(Clone, Debug, Default)]
pub(in crate::head) struct Above {
    blocks: Vec<BlockState>,
    presence: Vec<Presence>,
}

impl Above {
    /// Returns whether a higher level has supplied the block with this index.
    pub(in crate::head) fn covers(&self, index: usize) -> bool {
        self.blocks.get(index).is_some_and(|state| *state != BlockState::Absent)
    }

    /// Lays these results over those of the next level.
    fn cover(self, fetch: &mut Fetch) {
        let blocks = fetch.found.iter_mut().zip(self.blocks);
        blocks
            .filter(|(_, above)| *above != BlockState::Absent)
            .for_each(|(at, above)| *at = above);
        let presence = fetch.presence.iter_mut().zip(self.presence);
        presence
            .filter(|(_, above)| *above != Presence::Absent)
            .for_each(|(at, above)| *at = above);
    }
}

impl Head {
    /// Moves a completed fetch to the next ancestor if it has absent blocks, and returns whether it
    /// did. Otherwise the fetch holds the combined result of all levels.
    pub(in crate::head) fn descend(&mut self, key: Key) -> bool {
        let sub = self.sub_requests.get_mut(key).expect("sub-request exists");
        if let Some(above) = sub.above.take() {
            above.cover(&mut sub.fetch);
        }
        let level = self.pgs[sub.pg].level;
        if level >= self.layers.last_level() || !wants_ancestors(sub) {
            return false;
        }
        cover!("read continues in an ancestor");
        let (blocks, presence) =
            (std::mem::take(&mut sub.fetch.found), std::mem::take(&mut sub.fetch.presence));
        sub.above = Some(Box::new(Above { blocks, presence }));
        self.move_to_level(key, level + 1);
        self.ready.push_back(key);
        true
    }

    /// Ends the sub-request's fetch and assigns it to its PG at `level`. The caller restarts it.
    pub(in crate::head) fn move_to_level(&mut self, key: Key, level: u8) {
        self.leave_active(key);
        let block = self.sub_requests.get(key).expect("sub-request exists").block;
        let pg = self.pgs.of_block(level, block);
        let sub = self.sub_requests.get_mut(key).expect("checked above");
        (sub.pg, sub.stage) = (pg, Stage::Locked);
        (sub.fetch, sub.confirm) = (Fetch::default(), Confirmation::None);
    }

    /// Stops the fetches in ancestors if those have changed, and returns the sub-requests to
    /// restart. They begin again at the first level, to which a flatten may have copied their blocks.
    pub(super) fn interrupt_ancestor_reads(&mut self, old: &Chain) -> Vec<Key> {
        let new = &self.layers.chain.ancestors;
        if old.ancestors == *new {
            return Vec::new();
        }
        self.layers.ancestor_changes += u32::from(old.ancestors.len() != new.len());
        let levels: Vec<_> = self.pgs.refs().filter(|pg| self.pgs[*pg].level > 0).collect();
        let mut keys = Vec::new();
        for pg_ref in levels {
            keys.append(&mut self.pgs[pg_ref].parked);
            keys.extend(&self.pgs[pg_ref].active);
            self.extents.invalidate(pg_ref);
        }
        keys.retain(|key| self.sub_requests.get(*key).is_some());
        for &key in &keys {
            let sub = self.sub_requests.get_mut(key).expect("checked above");
            sub.above = None;
            if matches!(sub.work, Work::List(_)) {
                self.reset_listing(key);
            } else {
                self.move_to_level(key, self.layers.first_level());
            }
        }
        keys
    }
}

fn wants_ancestors(sub: &SubRequest) -> bool {
    let reaches_ancestors = match sub.work {
        Work::Sweep { is_flatten } => is_flatten,
        _ => sub.scope == Scope::All,
    };
    let fetch = &sub.fetch;
    reaches_ancestors
        && (fetch.found.contains(&BlockState::Absent) || fetch.presence.contains(&Presence::Absent))
}
