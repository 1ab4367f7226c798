//! Reads the blocks of a sub-request from one replica (rule 27).
//!
//! The head reads from one in-sync member, and prefers one on an SSD, then one in its zone, and then a
//! local one unless that is loaded. It verifies the checksum of every block.

use std::borrow::Cow;

use shoal_types::{BlockState, DiskId, LayerId, Refusal, Reply, mutant};

use super::listing::{self, Page};
use super::{ReadScheme, first_corrupt, is_usable, request};
use crate::head::context::{Context, Pg};
use crate::head::scheme::Replicated;
use crate::head::sub_request::{FetchStep, SubRequest, Work};

/// The number of consecutive blocks that are read from the same remote replica. The next ones are
/// read from another replica, which spreads the load.
const ROTATION_BLOCKS: u64 = 32;

impl ReadScheme for Replicated {
    fn fetch(&self, sub: &mut SubRequest, cx: &mut Context) -> FetchStep {
        let pg = &cx.pgs[sub.pg];
        if let Work::Undo(undo) = &sub.work
            && !pg.in_sync().contains(&undo.holder)
        {
            return FetchStep::HolderLeft;
        }
        if sub.fetch().block_by_block
            && sub.above.as_ref().is_some_and(|above| above.covers(sub.fetch().result.found.len()))
        {
            // The clone has its own block, so corruption in the ancestor does not matter.
            return FetchStep::Blocks(vec![BlockState::Absent]);
        }
        let replicas = replicas(sub, pg);
        let Some(disk) = choose(&replicas, sub, cx) else {
            let are_corrupt = replicas.iter().all(|disk| sub.fetch().corrupt.contains(disk));
            return if are_corrupt { FetchStep::AllCorrupt } else { FetchStep::Starved };
        };
        let Some(request) = request::send(sub, disk, cx) else { return FetchStep::Deleted };
        sub.fetch_mut().request = Some(request);
        FetchStep::Sent
    }

    fn on_reply(
        &self,
        sub: &mut SubRequest,
        disk: DiskId,
        reply: Reply,
        cx: &mut Context,
    ) -> FetchStep {
        let now_us = cx.env.now_us;
        let layer = sub.layer;
        if matches!(sub.work, Work::Allocation) {
            sub.record_reply(disk, now_us);
            return match reply {
                Reply::Allocation { blocks } if blocks.len() == sub.blocks as usize => {
                    FetchStep::Presence(blocks)
                }
                Reply::Refused(Refusal::BadBlock) => FetchStep::Corrupt { disk, block: None },
                _ => FetchStep::Failed(disk),
            };
        }
        match reply {
            Reply::Blocks { blocks } => verify(sub, disk, blocks, |_| layer, now_us),
            Reply::Entry { state } => verify(sub, disk, vec![state], |_| layer, now_us),
            Reply::ChainBlocks { blocks } => {
                let (layers, blocks): (Vec<_>, _) = blocks.into_iter().unzip();
                verify(sub, disk, blocks, |index| layers[index], now_us)
            }
            Reply::Extents { extents, after } => {
                let range_blocks = cx.extents.unit_blocks();
                let page = Page { indexes: extents, range_blocks, next: after };
                listing::on_page(sub, disk, page, cx).unwrap_or_else(|| listing::complete(sub, cx))
            }
            Reply::Refused(Refusal::BadBlock) => FetchStep::Corrupt { disk, block: None },
            _ => FetchStep::Failed(disk),
        }
    }

    fn on_new_view(&self, sub: &mut SubRequest, cx: &mut Context) -> FetchStep {
        let in_sync = cx.pgs[sub.pg].in_sync();
        let source = sub.fetch().request.and_then(|request| cx.links.get(request));
        if source.is_some_and(|sent| !in_sync.contains(&sent.disk)) {
            sub.cancel_requests(cx);
            return FetchStep::Send;
        }
        FetchStep::Sent
    }

    fn stored_range(&self, sub: &SubRequest, _: &Pg) -> (u64, u32) {
        sub.fetch_range()
    }

    fn listed_size(&self, _: &SubRequest, cx: &Context) -> u32 {
        cx.extents.unit_blocks() as u32
    }
}

/// Returns the replicas that may serve this fetch under the current view.
fn replicas<'a>(sub: &SubRequest, pg: &'a Pg) -> Cow<'a, [DiskId]> {
    match &sub.work {
        Work::Undo(undo) => vec![undo.holder].into(),
        Work::RollForward(candidates) => candidates.replicas(pg, &sub.fetch().corrupt).into(),
        Work::Read => {
            mutant!(JoinerServesReads => return pg.targets().iter().rev().copied().collect());
            pg.in_sync().into()
        }
        _ => pg.in_sync().into(),
    }
}

/// Returns the best replica that the fetch may still use: one that is not slow, then one on an SSD,
/// then one in this zone, then the least loaded, then a local one.
fn choose(replicas: &[DiskId], sub: &SubRequest, cx: &Context) -> Option<DiskId> {
    if let [only] = *replicas {
        return is_usable(only, sub, cx).then_some(only);
    }
    let first = (sub.block / ROTATION_BLOCKS) as usize % replicas.len().max(1);
    let links = &cx.links;
    let env = &cx.env;
    let rotated = replicas[first..].iter().chain(&replicas[..first]).copied();
    rotated.filter(|disk| is_usable(*disk, sub, cx)).min_by_key(|&disk| {
        let is_slow = links.is_slow(disk, env.now_us);
        let is_rotating = links.is_rotating(disk);
        let is_distant = links.is_distant(disk);
        (is_slow, is_rotating, is_distant, links.load(disk, env), !links.is_local(disk))
    })
}

/// Checks the blocks of a reply. `layer_of` returns the layer of the block with an index.
fn verify(
    sub: &mut SubRequest,
    disk: DiskId,
    blocks: Vec<BlockState>,
    layer_of: impl Fn(usize) -> LayerId,
    now_us: u64,
) -> FetchStep {
    sub.record_reply(disk, now_us);
    let (first, count) = sub.fetch_range();
    if blocks.is_empty() || blocks.len() != count as usize {
        return FetchStep::Failed(disk);
    }
    if let [BlockState::Lost { crc }] = blocks[..]
        && crc != 0
    {
        sub.fetch_mut().lost_crc = crc;
    }
    match first_corrupt(first, blocks.iter().enumerate().map(|(at, state)| (layer_of(at), state))) {
        block @ Some(_) => FetchStep::Corrupt { disk, block },
        None => FetchStep::Blocks(blocks),
    }
}
