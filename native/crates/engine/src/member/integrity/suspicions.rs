//! Remembers the chunks in which a scrub has seen the replicas differ, until a later check settles them
//! (rule 62). The check that follows a difference can fail, for example under an outdated view, and
//! the outdated replica would then serve until the next scrub.

use std::collections::BTreeMap;

use shoal_types::split::PgMapping;
use shoal_types::{Backoff, DiskId, PgId, mutant};

use crate::member::blocks::ChunkAt;
use crate::member::state::{Replicas, Volumes};

/// The number of suspicions that a member keeps. One is enough to have a replica resynced completely.
const SUSPICIONS_MAX: usize = 256;
/// The number of the member's timer ticks between two checks of a chunk, from a second to ten minutes.
pub(super) const TICKS: Backoff = Backoff { first: 4, max: 2_400 };

/// A chunk that some replica may lack.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Suspicion {
    pub at: ChunkAt,
    /// The replica that differs from the local one. It is `None` in an erasure-coded PG, whose check
    /// reads all members.
    pub other: Option<DiskId>,
}

#[derive(Clone, Copy, Debug)]
struct Wait {
    checks: u32,
    ticks_left: u64,
}

/// The open suspicions of one member, each with the time of its next check.
#[derive(Clone, Debug, Default)]
pub struct Suspicions {
    open: BTreeMap<Suspicion, Wait>,
}

impl Suspicions {
    pub fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    pub fn add(&mut self, suspicion: Suspicion) {
        mutant!(SuspicionDropped => return);
        if self.open.len() < SUSPICIONS_MAX {
            self.open.entry(suspicion).or_insert(Wait { checks: 0, ticks_left: TICKS.first });
        }
    }

    pub fn settle(&mut self, suspicion: Suspicion) {
        self.open.remove(&suspicion);
    }

    /// Makes the checks of a PG due, because they may succeed under its new view.
    pub fn on_view(&mut self, pg: PgId) {
        for (_, wait) in self.open.iter_mut().filter(|(suspicion, _)| suspicion.at.pg == pg) {
            *wait = Wait { checks: 0, ticks_left: 0 };
        }
    }

    /// Moves each suspicion to the PG that holds its chunk after a split.
    pub fn on_split(&mut self, mapping: PgMapping, volumes: &Volumes) {
        for (mut suspicion, wait) in std::mem::take(&mut self.open) {
            let at = &mut suspicion.at;
            if at.pg.policy == mapping.policy
                && let Some(volume) = volumes.owner(at.layer)
            {
                at.pg = mapping.pg_of(volume, at.block);
            }
            self.open.insert(suspicion, wait);
        }
    }

    /// Counts a tick of the timer, and drops the suspicions about deleted layers and former members.
    pub fn tick(&mut self, replicas: &Replicas, volumes: &Volumes) {
        self.open.retain(|Suspicion { at, other }, wait| {
            wait.ticks_left = wait.ticks_left.saturating_sub(1);
            let view = replicas.get(at.pg).view();
            let is_member = |disk| view.is_some_and(|view| view.members.contains(&disk));
            volumes.owner(at.layer).is_some()
                && is_member(replicas.disk())
                && other.is_none_or(is_member)
        });
    }

    /// Returns a suspicion whose check is due, and schedules its next one.
    pub fn take_due(&mut self) -> Option<Suspicion> {
        let (suspicion, wait) = self.open.iter_mut().find(|(_, wait)| wait.ticks_left == 0)?;
        wait.ticks_left = TICKS.delay(wait.checks);
        wait.checks = wait.checks.saturating_add(1);
        Some(*suspicion)
    }
}
