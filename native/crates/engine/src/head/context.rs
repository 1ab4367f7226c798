//! The state that every part of a head consults: the grant, the chain, the PGs and the links.
//!
//! [`Context`] knows no client request and runs no sub-request. Its methods are the few actions that
//! combine these facts: refreshing a view, opening a layer, and the effects of a refusal.

use std::collections::VecDeque;

use shoal_types::{
    BLOCK_BYTES, DiskId, HeadEpoch, LayerId, Refusal, Reply, Request, Role, VolumeId, mutant,
};

use super::api::{
    ClientError, HeadCommand, HeadConfig, HeadTiming, OpTrace, ReadMode, ReportReason,
};
use super::extents::Extents;
use super::keys::Keys;
use super::layers::{ChainReport, Layers, Placement};
use super::links::{Links, Purpose};
use super::open_layers::OpenLayers;
use super::pg::{PgRef, PgTable};
use super::sub_request::SubRequest;
use crate::common::Key;

/// The time of the event that the head is handling, and the commands that it has caused.
#[derive(Clone, Debug)]
pub(super) struct Env {
    pub(super) now_us: u64,
    pub(super) timing: HeadTiming,
    pub(super) commands: Vec<HeadCommand>,
}

impl Env {
    pub(super) fn emit(&mut self, command: HeadCommand) {
        self.commands.push(command);
    }

    /// Fails a client request that has not been admitted.
    pub(super) fn refuse(&mut self, op_id: u64, error: ClientError) {
        let trace = OpTrace { arrived_us: self.now_us, ..OpTrace::default() };
        self.emit(HeadCommand::Complete { op_id, result: Err(error), trace });
    }
}

/// The head's right to serve its volume (rules 11, 28).
#[derive(Clone, Debug)]
pub(super) struct Grant {
    pub(super) volume: VolumeId,
    /// Zero until the cluster has granted the volume.
    pub(super) head_epoch: HeadEpoch,
    pub(super) lease_until_us: u64,
    reads: ReadMode,
}

/// A member has installed this newer head epoch, so the head must stop.
#[derive(Clone, Copy, Debug)]
pub(super) struct Deposed(pub(super) HeadEpoch);

impl Grant {
    pub(super) fn accept(&mut self, head_epoch: HeadEpoch, reads: ReadMode) {
        assert!(!self.is_granted(), "a head is granted only once");
        assert!(head_epoch != HeadEpoch::ZERO, "head epochs start at 1");
        self.head_epoch = head_epoch;
        self.reads = reads;
    }

    pub(super) fn is_granted(&self) -> bool {
        self.head_epoch != HeadEpoch::ZERO
    }

    /// Returns whether a read may complete without a confirmation round.
    pub(super) fn lease_holds(&self, now_us: u64) -> bool {
        let is_valid = now_us < self.lease_until_us;
        mutant!(LeaseIgnored => let is_valid = true);
        self.reads == ReadMode::Lease && is_valid
    }

    /// Checks whether a reply shows that a newer head exists.
    pub(super) fn check_reply(&self, reply: &Reply) -> Result<(), Deposed> {
        match reply {
            Reply::Refused(Refusal::StaleHead { installed }) => self.check_epoch(*installed),
            _ => Ok(()),
        }
    }

    fn check_epoch(&self, installed: HeadEpoch) -> Result<(), Deposed> {
        if installed > self.head_epoch { Err(Deposed(installed)) } else { Ok(()) }
    }

    pub(super) fn open_layer_request(&self, layer: LayerId) -> Request {
        Request::OpenLayer { volume: self.volume, layer, head_epoch: self.head_epoch }
    }
}

/// What to do with a request that a member refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RefusalAction {
    /// A newer view was requested, and its arrival resends the request.
    AwaitView,
    /// The refusal is transient. Retry later or on another replica.
    Retry,
}

#[derive(Clone, Debug)]
pub(super) struct Context {
    pub(super) env: Env,
    pub(super) grant: Grant,
    pub(super) size_bytes: u64,
    pub(super) layers: Layers,
    pub(super) keys: Keys,
    pub(super) pgs: PgTable,
    pub(super) extents: Extents,
    pub(super) links: Links,
    pub(super) open_layers: OpenLayers,
    /// The sub-requests that hold their locks and can start.
    pub(super) ready: VecDeque<Key>,
}

impl Context {
    pub(super) fn new(config: HeadConfig) -> Self {
        let HeadConfig { volume, lineage, policy, pg_count, blocks_per_extent, layout, .. } =
            config;
        let placement = Placement { volume, lineage, policy, pg_count, blocks_per_extent, layout };
        let mut cx = Self {
            env: Env { now_us: 0, timing: config.timing, commands: Vec::new() },
            grant: Grant {
                volume,
                head_epoch: HeadEpoch::ZERO,
                lease_until_us: 0,
                reads: ReadMode::Confirmed,
            },
            size_bytes: 0,
            pgs: PgTable::new(placement, &config.chain.ancestors, config.min_in_sync),
            layers: Layers::new(config.chain),
            keys: Keys::default(),
            extents: Extents::new(blocks_per_extent),
            links: Links::new(config.local_disks),
            open_layers: OpenLayers::default(),
            ready: VecDeque::new(),
        };
        cx.resize(config.size_bytes);
        cx
    }

    /// Sets the volume's size, and adds every PG to which an extent of it or of an ancestor maps.
    pub(super) fn resize(&mut self, size_bytes: u64) {
        self.size_bytes = size_bytes;
        self.extents.grow(size_bytes);
        let blocks = size_bytes.div_ceil(BLOCK_BYTES as u64);
        let levels = self.layers.first_level()..=self.layers.last_level();
        let added: Vec<PgRef> = levels.flat_map(|level| self.pgs.cover(level, blocks)).collect();
        if self.grant.is_granted() {
            added.into_iter().for_each(|pg_ref| self.refresh_view(pg_ref));
        }
    }

    /// Returns the chain's placement and `min_in_sync` if the PGs must be replaced: because the volume has
    /// moved to another policy, or because their number has changed before the grant. Only then can it
    /// have shrunk, by a cluster recovery.
    pub(super) fn changed_placement(&self) -> Option<(Placement, u32)> {
        let lineage = self.pgs.placement(0).lineage;
        let has_new_level = self.layers.chain().ancestors.len() >= self.pgs.levels();
        let is_resized = !self.grant.is_granted()
            && (has_new_level || self.changed_pg_counts().next().is_some());
        self.layers
            .chain()
            .placement
            .filter(|(placement, _)| placement.lineage != lineage || is_resized)
    }

    /// Iterates over the levels for which the chain has another number of PGs, each with that number.
    pub(super) fn changed_pg_counts(&self) -> impl Iterator<Item = (u8, u32)> + '_ {
        let chain = self.layers.chain();
        let own = if self.layers.is_read_only() { None } else { chain.placement };
        let inherited = (1..).zip(chain.ancestors.iter().map(|ancestor| ancestor.placement));
        let levels = own.map(|(placement, _)| (0, placement)).into_iter().chain(inherited);
        let counts = levels.map(|(level, placement)| (level, placement.pg_count));
        counts.filter(|(level, pg_count)| *pg_count != self.pgs.placement(*level).pg_count)
    }

    /// Replaces all PGs by those of another policy. No sub-request may exist.
    pub(super) fn set_placement(&mut self, placement: Placement, min_in_sync: u32) {
        self.links.remove_where(|sent| !matches!(sent.purpose, Purpose::OpenLayer { .. }));
        self.pgs = PgTable::new(placement, &self.layers.chain().ancestors, min_in_sync);
        self.extents = Extents::new(placement.blocks_per_extent);
        self.resize(self.size_bytes);
    }

    /// Returns whether the head is granted and the takeover is complete in all PGs of the volume
    /// itself.
    pub(super) fn has_taken_over(&self) -> bool {
        self.grant.is_granted() && self.pgs.own().all(|pg| pg.is_active)
    }

    /// Queues the sub-requests that are parked in a PG, so that they try to start again.
    pub(super) fn unpark(&mut self, pg_ref: PgRef) {
        self.ready.extend(self.pgs[pg_ref].parked.drain(..));
    }

    /// Sends a request now, or once the disk is connected again. Returns its request ID.
    pub(super) fn send(&mut self, disk: DiskId, purpose: Purpose, request: Request) -> Key {
        self.links.send(disk, purpose, request, &mut self.env)
    }

    pub(super) fn report_disk(&mut self, disk: DiskId, reason: ReportReason) {
        self.links.report(disk, reason, &mut self.env);
    }

    /// Reports a joiner that is out of space, so that its join of this PG is cancelled and others
    /// can join meanwhile.
    ///
    /// An in-sync member is not reported. The leader could do nothing about it, and reports of a
    /// disk are rate-limited.
    pub(super) fn report_full(&mut self, disk: DiskId, pg_ref: PgRef) {
        let pg = &self.pgs[pg_ref];
        if pg.role(disk) != Role::InSync {
            self.report_disk(disk, ReportReason::Full { pg: pg.id });
        }
    }

    pub(super) fn report_chain(&mut self, report: ChainReport) {
        self.env.emit(HeadCommand::Report { head_epoch: self.grant.head_epoch, report });
    }

    /// Applies the effects of a refusal that are common to all kinds of request. `layer` is the one
    /// that the request needed.
    pub(super) fn on_refusal(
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
            }
            Refusal::Fenced => self.report_disk(disk, ReportReason::StoreFenced),
            Refusal::NoSpace => self.report_full(disk, pg_ref),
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

    pub(super) fn refresh_view(&mut self, pg_ref: PgRef) {
        self.pgs.refresh_view(pg_ref, self.layers.last_level(), &mut self.env);
    }

    /// Repeats the request for a view that is missing or known to be outdated.
    pub(super) fn refresh_outdated_view(&mut self, pg_ref: PgRef) {
        let pg = &self.pgs[pg_ref];
        let is_used = pg.level <= self.layers.last_level();
        if self.grant.is_granted() && is_used && pg.is_view_overdue(&self.env) {
            self.refresh_view(pg_ref);
        }
    }

    /// Creates a layer on a disk before the first write. Idempotent.
    pub(super) fn open_layer(&mut self, disk: DiskId, layer: LayerId) {
        if self.layers.is_live(layer) && self.open_layers.request(disk, layer) {
            self.send(disk, Purpose::OpenLayer { layer }, self.grant.open_layer_request(layer));
        }
    }

    /// Retries opening a layer on a disk that had no space for it, at most once per
    /// `report_after_us`.
    pub(super) fn reopen_layer(&mut self, disk: DiskId, layer: LayerId) {
        if self.open_layers.expire_refusal(disk, layer, &self.env) {
            self.open_layer(disk, layer);
        }
    }

    /// Creates a layer on every target, so that the first writes to it are not refused.
    pub(super) fn open_everywhere(&mut self, layer: LayerId) {
        let targets: Vec<DiskId> = self.pgs.own().flat_map(|pg| pg.targets()).copied().collect();
        targets.into_iter().for_each(|disk| self.open_layer(disk, layer));
    }

    /// Cancels the `OpenLayer` request to a disk that is no longer a target of any PG. The disk may
    /// never return, and an outstanding request would keep it being reported.
    pub(super) fn cancel_open_layer(&mut self, disk: DiskId) {
        if self.pgs.own().any(|pg| pg.targets().contains(&disk)) {
            return;
        }
        self.links.remove_where(|sent| {
            sent.disk == disk && matches!(sent.purpose, Purpose::OpenLayer { .. })
        });
        self.open_layers.forget_requested(disk);
    }

    /// Forgets the requests and the state of the layers that the volume no longer has.
    pub(super) fn forget_dropped_layers(&mut self) {
        let is_live = |layer| self.layers.is_live(layer);
        self.links.remove_where(
            |sent| matches!(sent.purpose, Purpose::OpenLayer { layer } if !is_live(layer)),
        );
        self.open_layers.retain(is_live);
    }

    /// Returns whether a sub-request must fail because in-sync members have no space for the
    /// volume's layer (their tables are full).
    ///
    /// Such members hold nothing of the layer. One of them prevents writes. Reads fail only if all
    /// in-sync members are affected.
    pub(super) fn lacks_layer(&mut self, sub: &SubRequest) -> bool {
        if !self.open_layers.has_refusals() {
            return false;
        }
        let layer = if sub.is_unsent_write() { Some(sub.layer) } else { self.layers.flat() };
        // A read through several layers treats a missing one as empty.
        let Some(layer) = layer else { return false };
        let in_sync = self.pgs[sub.pg].in_sync().to_vec();
        let without = in_sync.iter().filter(|d| self.open_layers.is_refused(**d, layer)).count();
        in_sync.iter().for_each(|disk| self.reopen_layer(*disk, layer));
        if sub.is_read() { without == in_sync.len() } else { without > 0 }
    }
}
