//! The state that every part of a head consults: the grant, the chain, the PGs and the links.
//!
//! [`Context`] and its parts know no client request and no sub-request. Its methods are the few
//! actions that combine these facts: refreshing a view, opening a layer, and the effects of a refusal.

mod cache;
mod env;
mod extents;
mod keys;
mod layers;
mod links;
mod open_layers;
mod pg;
mod sequence;
mod share;

use std::collections::VecDeque;

use shoal_types::{
    BLOCK_BYTES, DiskId, HeadEpoch, LayerId, Refusal, Reply, Request, Role, VolumeId, mutant,
};

use super::api::{HeadCommand, HeadConfig, ReadMode, ReportReason};
use super::chain::{Ancestor, ChainReport, Placement};
use crate::common::Key;
use cache::CacheUse;
use extents::Extents;
use keys::Keys;
use links::Links;
use open_layers::OpenLayers;

pub(crate) use env::Env;
pub(crate) use extents::Listing;
pub(crate) use layers::{Layers, Scope};
pub(crate) use links::{Purpose, Sent};
pub(crate) use pg::{Pg, PgRef, PgTable};
pub(crate) use share::Share;

/// The head's right to serve its volume (rules 11, 28).
#[derive(Clone, Debug)]
pub(crate) struct Grant {
    pub(crate) volume: VolumeId,
    /// The epoch under which this head may write. It is zero until the cluster has granted the
    /// volume.
    pub(crate) head_epoch: HeadEpoch,
    pub(crate) lease_until_us: u64,
    reads: ReadMode,
    /// Whether the clock shows reliably that the lease has not expired (rule 56).
    trusts_clock: bool,
}

/// The error that a member has installed this newer head epoch, so that the head must stop.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Deposed(pub(crate) HeadEpoch);

impl Grant {
    pub(crate) fn accept(&mut self, head_epoch: HeadEpoch, reads: ReadMode) {
        assert!(!self.is_granted(), "a head is granted only once");
        assert!(head_epoch != HeadEpoch::ZERO, "head epochs start at 1");
        self.head_epoch = head_epoch;
        self.reads = reads;
    }

    pub(crate) fn distrust_clock(&mut self) {
        mutant!(StoppedClockTrusted => return);
        self.trusts_clock = false;
    }

    pub(crate) fn is_granted(&self) -> bool {
        self.head_epoch != HeadEpoch::ZERO
    }

    /// Returns whether a read may complete without a confirmation round.
    pub(crate) fn lease_holds(&self, now_us: u64) -> bool {
        let is_valid = now_us < self.lease_until_us;
        mutant!(LeaseIgnored => let is_valid = true);
        self.reads == ReadMode::Lease && self.trusts_clock && is_valid
    }

    /// Checks whether a reply shows that a newer head exists.
    pub(crate) fn check_reply(&self, reply: &Reply) -> Result<(), Deposed> {
        match reply {
            Reply::Refused(Refusal::StaleHead { installed }) => self.check_epoch(*installed),
            _ => Ok(()),
        }
    }

    fn check_epoch(&self, installed: HeadEpoch) -> Result<(), Deposed> {
        if installed > self.head_epoch { Err(Deposed(installed)) } else { Ok(()) }
    }

    pub(crate) fn open_layer_request(&self, layer: LayerId) -> Request {
        Request::OpenLayer { volume: self.volume, layer, head_epoch: self.head_epoch }
    }
}

/// What to do with a request that a member refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RefusalAction {
    /// A newer view was requested, and its arrival resends the request.
    AwaitView,
    /// The refusal is transient. Retry later or on another replica.
    Retry,
}

#[derive(Clone, Debug)]
pub(crate) struct Context {
    pub(crate) env: Env,
    pub(crate) grant: Grant,
    pub(crate) size_bytes: u64,
    pub(crate) takes_shortcuts: bool,
    pub(crate) layers: Layers,
    pub(crate) keys: Keys,
    pub(crate) pgs: PgTable,
    pub(crate) extents: Extents,
    pub(crate) links: Links,
    pub(crate) open_layers: OpenLayers,
    pub(crate) cache: CacheUse,
    /// The sub-requests that hold their locks and can start.
    pub(crate) ready: VecDeque<Key>,
}

impl Context {
    pub(crate) fn new(config: HeadConfig) -> Self {
        let HeadConfig { volume, lineage, policy, pg_count, blocks_per_extent, layout, .. } =
            config;
        let placement = Placement { volume, lineage, policy, pg_count, blocks_per_extent, layout };
        let mut cx = Self {
            env: Env { now_us: 0, own_delay_us: 0, timing: config.timing, commands: Vec::new() },
            grant: Grant {
                volume,
                head_epoch: HeadEpoch::ZERO,
                lease_until_us: 0,
                reads: ReadMode::Confirmed,
                trusts_clock: true,
            },
            size_bytes: 0,
            takes_shortcuts: config.takes_shortcuts,
            pgs: PgTable::new(placement, &config.chain.ancestors, config.min_in_sync),
            layers: Layers::new(config.chain),
            keys: Keys::default(),
            extents: Extents::new(blocks_per_extent),
            links: Links::new(config.local_disks),
            open_layers: OpenLayers::default(),
            cache: CacheUse::default(),
            ready: VecDeque::new(),
        };
        cx.resize(config.size_bytes);
        cx
    }

    /// Returns the number of the volume's blocks, of which the last may lie partly beyond its end.
    pub(crate) fn end_block(&self) -> u64 {
        self.size_bytes.div_ceil(BLOCK_BYTES as u64)
    }

    /// Sets the volume's size, and adds every PG to which an extent of it or of an ancestor maps.
    pub(crate) fn resize(&mut self, size_bytes: u64) {
        self.size_bytes = size_bytes;
        self.extents.grow(size_bytes);
        let blocks = self.end_block();
        let levels = self.layers.first_level()..=self.layers.last_level();
        let added: Vec<PgRef> = levels.flat_map(|level| self.pgs.cover(level, blocks)).collect();
        if self.grant.is_granted() {
            added.into_iter().for_each(|pg_ref| self.refresh_view(pg_ref));
        }
    }

    /// Returns the new placement and its `min_in_sync` if the head must replace its table of PGs,
    /// and otherwise `None`. That is so if the volume has moved to another policy, or if the number
    /// of PGs changed before the head was granted. Only before the grant can that number have
    /// shrunk, through a cluster recovery.
    pub(crate) fn changed_placement(&self) -> Option<(Placement, u32)> {
        let lineage = self.pgs.placement(0).lineage;
        // A reversal restores the lineage, so only the ancestors may show that the policy has changed.
        let is_new = |(level, ancestor): (u8, &Ancestor)| {
            usize::from(level) >= self.pgs.levels()
                || self.pgs.placement(level).lineage != ancestor.placement.lineage
        };
        let has_new_level = (1..).zip(&self.layers.chain().ancestors).any(is_new);
        let is_resized = !self.grant.is_granted()
            && (has_new_level || self.changed_pg_counts().next().is_some());
        self.layers
            .chain()
            .placement
            .filter(|(placement, _)| placement.lineage != lineage || is_resized)
    }

    /// Iterates over the levels (the volume and its ancestors) whose PG count in the current chain
    /// differs from the head's. Yields each level with its new count.
    pub(crate) fn changed_pg_counts(&self) -> impl Iterator<Item = (u8, u32)> + '_ {
        let chain = self.layers.chain();
        let own = if self.layers.is_read_only() { None } else { chain.placement };
        let inherited = (1..).zip(chain.ancestors.iter().map(|ancestor| ancestor.placement));
        let levels = own.map(|(placement, _)| (0, placement)).into_iter().chain(inherited);
        let counts = levels.map(|(level, placement)| (level, placement.pg_count));
        counts.filter(|(level, pg_count)| *pg_count != self.pgs.placement(*level).pg_count)
    }

    /// Replaces all PGs by those of another policy. No sub-request may exist.
    pub(crate) fn set_placement(&mut self, placement: Placement, min_in_sync: u32) {
        self.links.remove_where(|sent| !matches!(sent.purpose, Purpose::OpenLayer { .. }));
        self.pgs = PgTable::new(placement, &self.layers.chain().ancestors, min_in_sync);
        self.extents = Extents::new(placement.blocks_per_extent);
        self.resize(self.size_bytes);
    }

    /// Returns whether the head is granted and the takeover is complete in all PGs of the volume
    /// itself.
    pub(crate) fn has_taken_over(&self) -> bool {
        self.grant.is_granted() && self.pgs.own().all(|pg| pg.is_active)
    }

    /// Queues the sub-requests that are parked in a PG, so that they try to start again.
    pub(crate) fn unpark(&mut self, pg_ref: PgRef) {
        self.ready.extend(self.pgs[pg_ref].parked.drain(..));
    }

    /// Sends a request now, or once the disk is connected again. Returns its request ID.
    pub(crate) fn send(&mut self, disk: DiskId, purpose: Purpose, request: Request) -> Key {
        self.links.send(disk, purpose, request, &mut self.env)
    }

    pub(crate) fn report_disk(&mut self, disk: DiskId, reason: ReportReason) {
        self.links.report(disk, reason, &mut self.env);
    }

    /// Reports a joiner that is out of space, so that its join of this PG is cancelled and others
    /// can join meanwhile.
    ///
    /// An in-sync member is not reported. The leader could do nothing about it, and reports of a
    /// disk are rate-limited.
    pub(crate) fn report_full(&mut self, disk: DiskId, pg_ref: PgRef) {
        let pg = &self.pgs[pg_ref];
        if pg.role(disk) != Role::InSync {
            self.report_disk(disk, ReportReason::Full { pg: pg.id });
        }
    }

    pub(crate) fn report_chain(&mut self, report: ChainReport) {
        self.env.emit(HeadCommand::Report { head_epoch: self.grant.head_epoch, report });
    }

    /// Applies the effects of a refusal that are common to all kinds of request. `layer` is the one
    /// that the request needed.
    pub(crate) fn on_refusal(
        &mut self,
        pg_ref: PgRef,
        disk: DiskId,
        refusal: &Refusal,
        layer: LayerId,
    ) -> Result<RefusalAction, Deposed> {
        match refusal {
            Refusal::StaleHead { installed } | Refusal::NotInstalled { installed } => {
                self.grant.check_epoch(*installed)?;
            }
            Refusal::StalePg { seen } if *seen > self.pgs[pg_ref].epoch() => {
                if self.pgs[pg_ref].want_epoch(*seen) {
                    self.refresh_view(pg_ref);
                }
                return Ok(RefusalAction::AwaitView);
            }
            // A reformatted store serves a PG only once the cluster record allows it (rule 30). A
            // newer view either excludes the disk or makes it a joiner, and the member may not have
            // received that view yet. Do not report the disk: it may be in sync in other PGs by
            // now, and would be evicted from those too.
            Refusal::NotMember | Refusal::Unfit => {
                if self.pgs[pg_ref].should_refresh_without(disk, &self.env) {
                    self.refresh_view(pg_ref);
                }
                if self.links.keeps_refusing(disk, self.env.now_us) {
                    self.report_absent_members(pg_ref);
                }
            }
            Refusal::Fenced => self.report_disk(disk, ReportReason::StoreFenced),
            Refusal::NoSpace | Refusal::Busy => self.report_full(disk, pg_ref),
            Refusal::Deleted => {
                self.open_layers.forget_if_open(disk, layer);
                self.open_layer(disk, layer);
                self.reopen_layer(disk, layer);
            }
            Refusal::StalePg { .. }
            | Refusal::NoResync
            | Refusal::BadBlock
            | Refusal::NotFound
            | Refusal::StaleChain => {}
        }
        Ok(RefusalAction::Retry)
    }

    /// Reports the disconnected members of a PG, although no request may be waiting for them. A member
    /// that has restarted may refuse everything until they are evicted (rule 34).
    fn report_absent_members(&mut self, pg_ref: PgRef) {
        mutant!(AbsentMemberNotReported => return);
        for disk in self.pgs[pg_ref].in_sync() {
            if !self.links.is_connected(*disk) {
                self.links.report(*disk, ReportReason::Disconnected, &mut self.env);
            }
        }
    }

    pub(crate) fn refresh_view(&mut self, pg_ref: PgRef) {
        if !self.pgs.is_foreign(pg_ref) {
            self.pgs.refresh_view(pg_ref, self.layers.last_level(), &mut self.env);
        }
    }

    /// Repeats the request for a view that is missing or known to be outdated.
    pub(crate) fn refresh_outdated_view(&mut self, pg_ref: PgRef) {
        let pg = &self.pgs[pg_ref];
        let is_used = pg.level <= self.layers.last_level();
        if self.grant.is_granted() && is_used && pg.is_view_overdue(&self.env) {
            self.refresh_view(pg_ref);
        }
    }

    /// Creates a layer on a disk before the first write. Idempotent.
    pub(crate) fn open_layer(&mut self, disk: DiskId, layer: LayerId) {
        if self.layers.is_live(layer) && self.open_layers.request(disk, layer) {
            self.send(disk, Purpose::OpenLayer { layer }, self.grant.open_layer_request(layer));
        }
    }

    /// Retries opening a layer on a disk that had no space for it, at most once per
    /// `report_after_us`.
    pub(crate) fn reopen_layer(&mut self, disk: DiskId, layer: LayerId) {
        if self.open_layers.expire_refusal(disk, layer, &self.env) {
            self.open_layer(disk, layer);
        }
    }

    /// Creates a layer on every target, so that the first writes to it are not refused.
    pub(crate) fn open_everywhere(&mut self, layer: LayerId) {
        let targets: Vec<DiskId> = self.pgs.own().flat_map(|pg| pg.targets()).copied().collect();
        targets.into_iter().for_each(|disk| self.open_layer(disk, layer));
    }

    /// Cancels the `OpenLayer` request to a disk that is no longer a target of any PG. The disk may
    /// never return, and an outstanding request would keep it being reported.
    pub(crate) fn cancel_open_layer(&mut self, disk: DiskId) {
        if self.pgs.own().any(|pg| pg.targets().contains(&disk)) {
            return;
        }
        self.links.remove_where(|sent| {
            sent.disk == disk && matches!(sent.purpose, Purpose::OpenLayer { .. })
        });
        self.open_layers.forget_requested(disk);
    }

    /// Forgets the requests and the state of the layers that the volume no longer has.
    pub(crate) fn forget_dropped_layers(&mut self) {
        let is_live = |layer| self.layers.is_live(layer);
        self.links.remove_where(
            |sent| matches!(sent.purpose, Purpose::OpenLayer { layer } if !is_live(layer)),
        );
        self.open_layers.retain(is_live);
    }
}
