//! The head of a volume, which orders the volume's I/O and keeps its replicas identical.
//!
//! The caller creates a [`Head`], passes every event to [`Head::handle`], and executes the
//! resulting commands in order. It delivers a `Tick` at [`Head::next_deadline_us`]. A head serves a
//! single grant: after `Fenced` or `Released`, the next grant needs a new head.
//!
//! - A client request (`op`) is divided into sub-requests (`split`, `sub_request`). Each one holds
//!   a range lock on its blocks until it completes.
//! - A sub-request runs through `read_path` or `write_path`. `confirm` covers reads without a
//!   lease, `extents` skips unwritten ranges, and `space` handles full members.
//! - A PG (`pg`) receives a view (`views`), is taken over (`collect`, `roll_forward`), and then
//!   becomes active.
//! - `layers` holds the chain of layers, cuts snapshots, and merges layers in the background.
//! - `shards` replaces the reads, writes and roll-forwards of erasure-coded PGs.
//! - `links` tracks each disk and its outstanding requests, and `timers` handles timeouts.

mod allocation;
mod api;
mod collect;
mod confirm;
mod extents;
mod layers;
mod links;
mod op;
mod pg;
mod read_path;
mod roll_forward;
mod shards;
mod space;
mod split;
mod sub_request;
mod timers;
mod views;
mod write_path;

use std::collections::{BTreeMap, VecDeque};

use shoal_types::{DiskId, HeadEpoch, PgView, Reply};

use crate::common::{Key, RangeLocks, Slab};
use crate::cover::cover;
use confirm::Confirm;
use extents::Extents;
use layers::Layers;
use links::{Link, Purpose, Sent};
use op::{FlushOrder, Op};
use pg::{PgPhase, PgTable};
use split::DiscardQueue;
use sub_request::SubRequest;

pub use api::{
    ClientError, ClientOp, ClientReply, HeadCommand, HeadConfig, HeadEvent, HeadPhase, HeadStatus,
    HeadTiming, OpTrace, ReadMode, ReportReason, Segment,
};
pub use layers::{Ancestor, Chain, ChainReport, CutOrder, CutPhase, Placement, Stall, SweepTask};

/// The state machine that orders and replicates the I/O of one volume.
///
/// The simulator's state search compares heads by their `Debug` output, and omits the fields
/// `trace: OpTrace` and `times: Times` by name.
#[derive(Clone, Debug)]
pub struct Head {
    config: HeadConfig,
    phase: HeadPhase,
    head_epoch: HeadEpoch,
    reads: ReadMode,
    now_us: u64,
    lease_until_us: u64,
    next_seq: u64,
    /// Whether `HeadCommand::Active` has been emitted.
    announced: bool,
    close_deadline_us: u64,
    layers: Layers,
    pgs: PgTable,
    links: BTreeMap<DiskId, Link>,
    /// Whether any disk has no space for the volume's layer.
    any_layer_refused: bool,
    ops: Slab<Op>,
    sub_requests: Slab<SubRequest>,
    sent: Slab<Sent>,
    locks: RangeLocks,
    extents: Extents,
    flushes: FlushOrder,
    confirm: Confirm,
    /// The sub-requests that hold their locks and can start.
    ready: VecDeque<Key>,
    discards: DiscardQueue,
    /// The writes to resend, ordered by time, as (due time, sub-request, target index).
    retries: VecDeque<(u64, Key, u8)>,
    /// The sub-requests that have no replica to read from. Every tick retries them.
    starved: Vec<Key>,
    /// The PGs whose watermark has not been sent yet.
    to_settle: Vec<pg::PgRef>,
    /// A scratch buffer for `RangeLocks::release`.
    freed: Vec<Key>,
    alarm: timers::Alarm,
    out: Vec<HeadCommand>,
}

impl Head {
    /// Creates a head in the phase [`HeadPhase::Waiting`].
    ///
    /// # Panics
    /// If `pg_count` is not a power of two, or if `blocks_per_extent` or `min_in_sync` is 0.
    pub fn new(config: HeadConfig) -> Self {
        assert!(config.pg_count.is_power_of_two(), "pg_count must be a power of two");
        assert!(
            config.blocks_per_extent > 0 && config.min_in_sync > 0,
            "blocks_per_extent and min_in_sync must not be 0"
        );
        let mut head = Self {
            layers: Layers::new(config.chain.clone()),
            pgs: PgTable::new(&config),
            config,
            phase: HeadPhase::Waiting,
            head_epoch: HeadEpoch::ZERO,
            reads: ReadMode::Confirmed,
            now_us: 0,
            lease_until_us: 0,
            next_seq: 1,
            announced: false,
            close_deadline_us: u64::MAX,

            links: BTreeMap::new(),
            any_layer_refused: false,
            ops: Slab::default(),
            sub_requests: Slab::default(),
            sent: Slab::default(),
            locks: RangeLocks::default(),
            extents: Extents::default(),
            flushes: FlushOrder::default(),
            confirm: Confirm::default(),
            ready: VecDeque::new(),
            discards: DiscardQueue::default(),
            retries: VecDeque::new(),
            starved: Vec::new(),
            to_settle: Vec::new(),
            freed: Vec::new(),
            alarm: timers::Alarm::default(),
            out: Vec::new(),
        };
        head.add_pgs();
        head
    }

    /// Processes one event at time `now_us`, and appends the resulting commands to `commands`. A
    /// time earlier than that of a previous call is treated as that previous time.
    ///
    /// # Panics
    /// On a second grant, a grant of epoch zero, a `min_in_sync` of 0, or a view that has no
    /// in-sync member or more than 33 targets. Also if the head exhausts its 48-bit sequence
    /// numbers.
    pub fn handle(&mut self, now_us: u64, event: HeadEvent, commands: &mut Vec<HeadCommand>) {
        self.now_us = self.now_us.max(now_us);
        if self.is_stopped() {
            self.handle_after_stop(event);
        } else {
            self.dispatch(event);
            self.pump();
        }
        self.set_alarm();
        commands.append(&mut self.out);
    }

    fn is_stopped(&self) -> bool {
        matches!(self.phase, HeadPhase::Released | HeadPhase::Fenced)
    }

    fn is_granted(&self) -> bool {
        self.head_epoch != HeadEpoch::ZERO
    }

    pub(super) fn dispatch(&mut self, event: HeadEvent) {
        match event {
            HeadEvent::Granted { head_epoch, reads, views } => {
                self.on_granted(head_epoch, reads, views);
            }
            HeadEvent::Revoked => self.fence(HeadEpoch::ZERO),
            HeadEvent::View(view) => self.on_view(view),
            HeadEvent::Chain { chain, views } => self.on_chain(*chain, views),
            HeadEvent::ViewRefreshed { view, refresh_id } => {
                self.on_view_refreshed(view, refresh_id)
            }
            HeadEvent::Lease { valid_until_us } => self.lease_until_us = valid_until_us,
            HeadEvent::Request { op_id, op } => self.on_request(op_id, op),
            HeadEvent::Reply { disk, request_id, reply } => self.on_reply(disk, request_id, reply),
            HeadEvent::Disconnected { disk } => self.on_disconnected(disk),
            HeadEvent::Connected { disk } => self.on_connected(disk),
            HeadEvent::Tick => self.on_tick(),
            HeadEvent::Resize { size_bytes } => self.on_resize(size_bytes),
            HeadEvent::MinInSync { count } => self.on_min_in_sync(count),
            HeadEvent::Close { deadline_us } => self.on_close(deadline_us),
        }
    }

    /// Runs the work that an event made possible: it starts sub-requests that acquired their locks,
    /// starts a confirmation round, advances a cut or a sweep, and completes a takeover or a release.
    pub(super) fn pump(&mut self) {
        loop {
            while let Some(key) = self.ready.pop_front() {
                self.start_sub_request(key);
            }
            if self.is_stopped() {
                return;
            }
            self.start_confirm_round();
            self.announce_active();
            self.advance_layers();
            if self.ready.is_empty() {
                break;
            }
        }
        self.finish_closing();
    }

    fn on_granted(&mut self, head_epoch: HeadEpoch, reads: ReadMode, views: Vec<PgView>) {
        assert!(!self.is_granted(), "a head is granted only once");
        assert!(head_epoch != HeadEpoch::ZERO, "head epochs start at 1");
        self.head_epoch = head_epoch;
        self.reads = reads;
        self.forget_requests_before_grant();
        if self.phase == HeadPhase::Waiting {
            self.phase = HeadPhase::TakingOver;
        }
        self.update_cut();
        for view in views {
            self.on_view(view);
        }
        for pg_ref in self.pgs.refs() {
            let pg = &self.pgs[pg_ref];
            match pg.phase {
                _ if pg.view.is_none() => self.refresh_view(pg_ref),
                // The view arrived before the grant and is still current, so `on_view` ignored it.
                PgPhase::Waiting => self.take_over(pg_ref),
                PgPhase::Collecting(_) | PgPhase::RollingForward(_) | PgPhase::Active => {}
            }
        }
    }

    fn on_reply(&mut self, disk: DiskId, request_id: u64, reply: Reply) {
        let key = Key(request_id);
        self.link(disk).last_reply_us = self.now_us;
        if self.sent.get(key).is_none_or(|s| s.disk != disk) {
            cover!("reply to a cancelled request");
            return;
        }
        let sent = self.forget_sent(key).expect("checked above");
        match sent.purpose {
            Purpose::Write { sub, target } => self.on_write_reply(sub, target, disk, reply),
            Purpose::Fetch { sub } => self.on_fetch_reply(sub, disk, reply),
            Purpose::Install { pg, .. } => self.on_install_reply(pg, disk, reply),
            Purpose::OpenLayer { layer } => self.on_layer_reply(disk, layer, reply),
            Purpose::Confirm { index } => self.on_confirm_reply(index, disk, reply),
            Purpose::Settle => self.on_settle_reply(reply),
        }
    }

    /// Handles an event after the head has stopped. Client requests fail, and other events are
    /// ignored.
    pub(super) fn handle_after_stop(&mut self, event: HeadEvent) {
        if let HeadEvent::Request { op_id, .. } = event {
            let error = match self.phase {
                HeadPhase::Fenced => ClientError::Fenced,
                _ => ClientError::Closed,
            };
            let trace = OpTrace { arrived_us: self.now_us, ..OpTrace::default() };
            self.out.push(HeadCommand::Complete { op_id, result: Err(error), trace });
        }
    }

    /// Returns whether the takeover is complete in all PGs of the volume itself.
    fn is_active_everywhere(&self) -> bool {
        self.pgs.own().all(|pg| pg.is_active())
    }

    fn announce_active(&mut self) {
        if self.announced || !self.is_granted() || !self.is_active_everywhere() {
            return;
        }
        self.announced = true;
        if self.phase == HeadPhase::TakingOver {
            self.phase = HeadPhase::Active;
        }
        self.out.push(HeadCommand::Active { head_epoch: self.head_epoch });
    }

    /// Starts an orderly release (rule 28).
    pub(super) fn on_close(&mut self, deadline_us: u64) {
        self.phase = HeadPhase::Closing;
        self.close_deadline_us = deadline_us;
    }

    /// Completes the release once no request is in flight or the deadline has passed.
    ///
    /// Reads must stop before `Released` is emitted, because the cluster may then start the next
    /// head without waiting for the lease to expire.
    pub(super) fn finish_closing(&mut self) {
        if self.phase != HeadPhase::Closing {
            return;
        }
        let is_past_deadline = self.now_us >= self.close_deadline_us;
        if (self.ops.len() > 0 || self.has_held_requests()) && !is_past_deadline {
            return;
        }
        if self.is_granted() {
            self.settle(true);
        }
        self.phase = HeadPhase::Released;
        self.fail_all(ClientError::Closed);
        self.out.push(HeadCommand::Released);
    }

    /// Returns a snapshot for monitoring. It takes time linear in the number of PGs and requests.
    pub fn status(&self) -> HeadStatus {
        let min = self.config.min_in_sync as usize;
        let below = |pg: &&pg::Pg| pg.view.is_some() && pg.redundancy < min;
        HeadStatus {
            phase: self.phase,
            head_epoch: self.head_epoch,
            pgs: self.pgs.own().count() as u32,
            pgs_active: self.pgs.own().filter(|pg| pg.is_active()).count() as u32,
            pgs_below_min: self.pgs.own().filter(below).count() as u32,
            ops_in_flight: self.ops.len() as u32,
            sub_requests_in_flight: self.sub_requests.len() as u32,
            oldest_arrived_us: self
                .ops
                .iter()
                .map(|(_, op)| op.trace.arrived_us)
                .min()
                .unwrap_or(0),
            lease_valid_until_us: self.lease_until_us,
        }
    }
}
