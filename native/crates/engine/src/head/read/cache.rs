//! Serves the fetches of clients' reads from the cache of the peer, and offers it their results. Rule
//! numbers refer to `docs/internals/read-cache.md`.
//!
//! A lookup replaces only the request to a member. The read holds its lock throughout, and proves that
//! its head is current like any other (rules C2, C4).

use std::collections::BTreeMap;

use shoal_types::{BlockState, mutant};

use crate::cache::CacheCommand;
use crate::common::Key;
use crate::head::api::HeadCommand;
use crate::head::context::Context;
use crate::head::sub_request::{
    Confirmation, FetchStep, Owner, Stage, SubRequest, SubRequests, Work,
};

/// A read asks the members if the cache has not responded after this time.
const LOOKUP_TIMEOUT_US: u64 = 100_000;

/// The lookups in the read cache that have not been answered yet.
#[derive(Clone, Debug, Default)]
pub(in crate::head) struct Lookups {
    /// The sub-request and the deadline of each lookup in the cache. The key is the lookup's ID, so
    /// the oldest comes first.
    pending: BTreeMap<u64, (Key, u64)>,
}

impl Lookups {
    /// Returns the first step of a new fetch, which waits for the cache if that may have the blocks.
    pub(super) fn begin(&mut self, sub: &mut SubRequest, cx: &mut Context) -> FetchStep {
        if !cx.cache.is_on() || !matches!(sub.work, Work::Read) {
            return FetchStep::Send;
        }
        if sub.above.is_none() {
            sub.is_scan = cx.cache.scans.note(sub.range());
        }
        if sub.is_scan {
            return FetchStep::Send;
        }
        let Some(source) = cx.cache_source(cx.pgs[sub.pg].level) else { return FetchStep::Send };
        let lookup_id = cx.cache.next_lookup_id();
        let blocks = sub.range().filter(|block| is_wanted(sub, *block)).collect();
        cx.env.emit(HeadCommand::Cache(CacheCommand::Lookup { lookup_id, source, blocks }));
        self.pending.insert(lookup_id, (sub.key, cx.env.now_us + LOOKUP_TIMEOUT_US));
        sub.fetch_mut().lookup_id = Some(lookup_id);
        sub.fetch_mut().cache_generation = Some(cx.cache.generation());
        FetchStep::Sent
    }

    /// Handles the read cache's response to a lookup. Returns the read and its next step, or `None`
    /// if the read has timed out, restarted or asked the members meanwhile.
    pub(in crate::head) fn on_response(
        &mut self,
        lookup_id: u64,
        blocks: Option<Vec<BlockState>>,
        subs: &mut SubRequests,
        cx: &Context,
    ) -> Option<(Key, FetchStep)> {
        let (key, _) = self.pending.remove(&lookup_id)?;
        let sub = subs.get_mut(key)?;
        if !matches!(&sub.stage, Stage::Fetching(fetch) if fetch.lookup_id == Some(lookup_id)) {
            return None;
        }
        let blocks = match blocks {
            Some(blocks) if is_current(sub, cx) => blocks,
            _ => return Some((key, FetchStep::Send)),
        };
        sub.fetch_mut().cache_generation = None;
        mutant!(CacheHitWithoutLease => sub.fetched().confirm = Confirmation::Done);
        let mut cached = blocks.into_iter();
        let state = |block| {
            if is_wanted(sub, block) {
                cached.next().expect("a hit has every block")
            } else {
                BlockState::Absent
            }
        };
        Some((key, FetchStep::Blocks(sub.range().map(state).collect())))
    }

    /// Returns the ID of a lookup that has timed out. The caller treats it as a miss.
    pub(in crate::head) fn overdue(&self, now_us: u64) -> Option<u64> {
        let (lookup_id, (_, deadline_us)) = self.pending.first_key_value()?;
        (now_us >= *deadline_us).then_some(*lookup_id)
    }
}

/// Offers the cache the blocks that a read has fetched after a miss.
pub(super) fn offer(sub: &SubRequest, cx: &mut Context) {
    if !is_current(sub, cx) {
        return;
    }
    let level = cx.pgs[sub.pg].level;
    let source = cx.cache_source(level).expect("a fetch restarts when its ancestor changes");
    if level == 0 {
        cx.cache.note_offered(sub.range());
    }
    let found = sub.range().zip(sub.fetch().result.found.iter().cloned());
    let blocks = found.filter(|(block, _)| is_wanted(sub, *block)).collect();
    cx.env.emit(HeadCommand::Cache(CacheCommand::Insert { source, blocks }));
}

/// Removes the entries of a sub-request that holds its lock, if it may change its blocks (rule C3). A merge
/// does not change what the volume's layers hold together, but a flatten fills their holes.
pub(in crate::head) fn invalidate(sub: &SubRequest, cx: &mut Context) {
    let is_write = matches!(sub.owner, Owner::Op { .. }) && !sub.is_read();
    mutant!(CacheNotInvalidated => let is_write = false);
    mutant!(CacheInvalidatedBeforeLock => let is_write = false);
    let is_flatten = matches!(sub.work, Work::Sweep { is_flatten: true });
    mutant!(CacheOutlivesFlatten => let is_flatten = false);
    if is_write || is_flatten {
        cx.invalidate_cached(sub.range());
    }
}

/// Returns whether a read's result may be cached: the read has consulted the cache, and the head
/// has dropped no cache entries since.
fn is_current(sub: &SubRequest, cx: &Context) -> bool {
    sub.fetch().cache_generation == Some(cx.cache.generation())
}

/// Returns whether a read of an ancestor snapshot needs this block, because no higher level has
/// supplied it. For any other block, the read may return a placeholder.
fn is_wanted(sub: &SubRequest, block: u64) -> bool {
    !sub.above.as_ref().is_some_and(|above| above.covers((block - sub.block) as usize))
}
