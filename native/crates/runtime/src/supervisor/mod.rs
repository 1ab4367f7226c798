//! The main thread of the data process. It opens stores, acquires and releases heads, distributes
//! the cluster state to the other threads, and answers the control process. The safety rules
//! themselves are enforced by the engine and by the cluster state machine.
//!
//! [`Supervisor`] only routes events and orders the steps that span several components. Each
//! component owns its state, and receives the collaborators that it needs as arguments:
//!
//! | component | owns | uses |
//! |---|---|---|
//! | [`disks`] | the local stores: opening, health, adding and removing | |
//! | [`volumes`] | the local heads and NBD exports | |
//! | [`devices`] | the local ublk and kernel NBD devices | heads |
//! | [`gateways`] | the iSCSI portal, and what its targets publish | heads (read-only) |
//! | [`integrity`] | scrubs and lost blocks | stores (read-only) |
//! | [`keys`] | the cluster keys of this peer | |
//! | [`membership`] | this peer's credentials, and the admission of other peers | |
//! | [`recovery`] | starting a new incarnation of the cluster | heads, disks |
//! | [`shutdown`] | the orderly shutdown, and the return after it | heads, devices, disks |
//! | [`rpc`] | the control protocol and status reports | all |
//!
//! Work that blocks or needs consensus runs on another thread, and its result returns as a typed
//! [`Event`] that is addressed to one component.

#![allow(clippy::large_enum_variant, reason = "events are rare and not on the I/O path")]

mod context;
mod devices;
mod disks;
mod errors;
mod event;
mod gateways;
mod integrity;
mod io_placement;
mod keys;
mod loss_consents;
mod membership;
mod peer_files;
mod recovery;
mod rpc;
mod shutdown;
mod socket_watch;
mod startup_sync;
mod volumes;

use std::rc::Rc;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

use shoal_control::Event as ControlEvent;
use shoal_engine::head::{HeadCommand, ReportReason};
use shoal_meta::local::{self, Resync, ResyncInput, Scope, VolumeInput};
use shoal_meta::state::{ClusterState, InSyncItem, JoinItem, StateCursor, StateTable};
use shoal_types::{DiskId, MapEpoch};
use shoal_wire::hello::Duplicate;
use tracing::warn;

pub use context::Context;
use devices::Devices;
use disks::{Cause, Disks, Resyncs};
pub use disks::{DEFAULT_MEMORY_BYTES, StoreDirectory, request_budget};
use event::Followup;
pub use event::{Event, EventSender, event_channel};
use gateways::Gateways;
use integrity::Integrity;
pub use io_placement::IoPlacement;
use keys::KeyAgent;
pub use keys::Keyring;
pub use loss_consents::LossConsents;
use membership::Membership;
pub use membership::{ConnectionRouter, install_credentials};
pub use peer_files::PeerFiles;
use rpc::{LivenessEvents, PeerQueries, Reporter, StateQueries};
use shutdown::Shutdown;
use startup_sync::StartupSync;
use volumes::{Heads, VolumeEvent};

use crate::allocator::MemoryTrimmer;
use crate::os::clock;
use crate::threads::io::volumes::{HeadNotice, VolumeMessage};
use crate::threads::meta::MetaNotice;
use crate::threads::store::StoreNotice;

/// The interval of retries and other periodic work.
const TICK: Duration = Duration::from_millis(250);
/// The interval while the supervisor is idle. Whatever is still pending then is not urgent.
const IDLE_TICK: Duration = Duration::from_secs(1);
/// The supervisor counts as idle after this long without an event.
const IDLE_AFTER_MS: u64 = 10_000;
/// The delay after which a reconciliation pass over only the changed volumes is followed by a full
/// pass. That applies what the cluster time alone has changed, such as the end of a name's hold,
/// and retries a socket that failed to open.
const FULL_PASS_DELAY_MS: u64 = 10_000;

/// The event loop of the data process and the components that it drives.
pub struct Supervisor {
    context: Rc<Context>,
    startup: StartupSync,
    membership: Membership,
    disks: Disks,
    resyncs: Resyncs,
    heads: Heads,
    devices: Devices,
    gateways: Gateways,
    integrity: Integrity,
    keys: KeyAgent,
    shutdown: Shutdown,
    state_queries: StateQueries,
    peer_queries: PeerQueries,
    liveness: LivenessEvents,
    memory: MemoryTrimmer,
    sockets: socket_watch::SocketWatch,
    /// The map epoch whose PG views the stores and heads have received.
    distributed_epoch: Option<MapEpoch>,
    /// The state that every component has been brought into agreement with.
    reconciled: Option<StateCursor>,
    full_pass_at_ms: Option<u64>,
    must_exit: bool,
}

impl Supervisor {
    /// Creates the components. No disk or device is opened before [`Self::run`].
    pub fn new(context: Context) -> Self {
        let context = Rc::new(context);
        Self {
            startup: StartupSync::new(context.clone()),
            membership: Membership::new(context.clone()),
            disks: Disks::new(context.clone()),
            resyncs: Resyncs::new(context.clone()),
            heads: Heads::new(context.clone()),
            devices: Devices::new(context.clone()),
            gateways: Gateways::new(context.clone()),
            integrity: Integrity::new(context.clone()),
            keys: KeyAgent::new(context.clone()),
            shutdown: Shutdown::new(context.clone()),
            state_queries: StateQueries::new(context.clone()),
            peer_queries: PeerQueries::new(context.clone()),
            liveness: LivenessEvents::new(context.clone()),
            sockets: socket_watch::SocketWatch::default(),
            memory: MemoryTrimmer::new(context.pool.clone()),
            distributed_epoch: None,
            reconciled: None,
            full_pass_at_ms: None,
            must_exit: false,
            context,
        }
    }

    /// Handles events until the process has to exit, and returns its exit code.
    pub fn run(mut self, events: &Receiver<Event>) -> i32 {
        self.disks.start();
        self.devices.scan_leftovers();
        self.reconcile();
        let mut last_tick_ms = 0;
        let mut last_event_ms = clock::now_ms();
        loop {
            let is_idle = clock::now_ms() >= last_event_ms + IDLE_AFTER_MS;
            let tick = if is_idle { IDLE_TICK } else { TICK };
            match events.recv_timeout(tick) {
                // The lease is renewed continuously, so a renewal does not count as activity.
                Ok(lease @ Event::Meta(MetaNotice::Lease { .. })) => self.dispatch(lease),
                Ok(event) => {
                    last_event_ms = clock::now_ms();
                    self.dispatch(event);
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return 1,
            }
            // A steady stream of events must not starve the tick.
            if clock::now_ms() >= last_tick_ms + tick.as_millis() as u64 {
                last_tick_ms = clock::now_ms();
                self.tick();
            }
            self.shutdown.advance(&self.heads, &mut self.disks);
            if self.must_exit || self.shutdown.is_finished() {
                return 0;
            }
        }
    }

    fn dispatch(&mut self, event: Event) {
        match event {
            Event::Control(call) => self.on_call(call),
            Event::Meta(notice) => self.on_meta_notice(notice),
            Event::Head(notice) => self.on_head_notice(notice),
            Event::Store(disk, notice) => self.on_store_notice(disk, notice),
            Event::Warning(warning) => self.context.record_warning(warning),
            Event::StartupBarrier { succeeded } => self.on_startup_barrier(succeeded),
            Event::Disk(event) => self.disks.handle(event, &mut self.startup, &mut self.integrity),
            Event::Resync(event) => self.resyncs.handle(event),
            Event::Volume(event) => {
                let followup = self.heads.handle(event, &mut self.devices);
                self.follow_up(followup);
            }
            Event::Export(event) => volumes::exports::handle(&self.context, event, &self.heads),
            Event::Gateways(report) => {
                report.into_iter().for_each(|report| report());
                if self.startup.is_current() {
                    self.gateways.reconcile(&self.heads);
                }
            }
            Event::Integrity(event) => self.integrity.handle(event, self.disks.stores()),
            Event::Shutdown(event) => self.shutdown.handle(event, &self.heads, &mut self.disks),
            Event::Device(event) => {
                let followup = self.devices.handle(event, &mut self.heads, &mut self.startup);
                self.follow_up(followup);
            }
            Event::Membership(event) => {
                let followup = self.membership.handle(event);
                self.follow_up(followup);
            }
            Event::Recovery(event) => {
                let Self { context, heads, devices, disks, .. } = self;
                let followup = recovery::handle(context, event, heads, devices, disks);
                self.follow_up(followup);
            }
            Event::AskVoters(done) => {
                let reporter =
                    Reporter::new(&self.context, &self.disks, &self.heads, &self.integrity);
                self.peer_queries.ask_voters(done, &reporter);
            }
            Event::Reply(reply) => reply.send(),
            Event::Broadcast(event) => self.context.broadcast(&event),
            Event::Followup(followup) => self.follow_up(followup),
        }
    }

    fn follow_up(&mut self, followup: Followup) {
        match followup {
            Followup::None => {}
            Followup::Reconcile => self.reconcile(),
            Followup::ReconcileThen(event) => {
                self.reconcile();
                self.dispatch(*event);
            }
            Followup::FollowChanges(event) => {
                self.follow_changes();
                if let Some(event) = event {
                    self.dispatch(*event);
                }
            }
            Followup::MarkCurrentThen(event) => {
                if !self.startup.is_current() {
                    self.on_startup_barrier(true);
                }
                self.dispatch(*event);
            }
            Followup::Dispatch(events) => events.into_iter().for_each(|event| self.dispatch(event)),
            Followup::Exit => self.must_exit = true,
        }
    }

    fn tick(&mut self) {
        if self.full_pass_at_ms.is_some_and(|at_ms| at_ms <= clock::now_ms()) {
            self.reconcile();
        }
        self.heads.tick();
        self.disks.tick_stores(&mut self.startup);
        self.devices.tick(&mut self.heads);
        if self.startup.is_current() {
            self.gateways.reconcile(&self.heads);
            self.keys.reconcile();
        }
        self.shutdown.announce_return(self.disks.stores());
        self.integrity.tick(self.disks.stores());
        let reporter = Reporter::new(&self.context, &self.disks, &self.heads, &self.integrity);
        self.peer_queries.finish_due(&reporter);
        self.integrity.flush_reports();
        // A recovery has already stored the key of a state that this process does not load.
        if self.startup.is_current() && !self.must_exit {
            self.membership.reconcile_authority();
        }
        self.disks.tick_health();
        self.state_queries.tick(&mut self.startup);
        self.disks.tick_persistence();
        self.resyncs.tick();
        self.disks.stores().set_fallback(self.context.dialer.paths().fallback_speed_mbit());
        self.disks.report_purges();
        self.liveness.tick();
        self.membership.update_join_gate();
        self.review_io_placement();
        self.memory.tick(clock::now_ms());
        self.sockets.tick(&self.context, &mut self.heads, clock::now_ms());
    }

    fn review_io_placement(&self) {
        let Self { context, heads, devices, .. } = self;
        let attachment = |volume| {
            let me = context.peer_id()?;
            context.meta.read(|state| state.volumes().get(&volume)?.attachment_of(me))?
        };
        let is_used = |volume| {
            heads.get(volume).is_some() || devices.has(volume) || attachment(volume).is_some()
        };
        context.io_placement.borrow_mut().tick(clock::now_us(), &context.io_threads, is_used);
    }

    /// Reconciles the volumes that have changed, or everything if that is not enough. The first call
    /// covers all entries so far, so the queued notices of the later ones cost nothing.
    fn follow_changes(&mut self) {
        let read = |state: &ClusterState| {
            (
                self.heads.scope(state, self.reconciled.as_ref()),
                state.cursor(),
                self.change_event(state),
            )
        };
        let Some((scope @ Scope::Volumes(_), cursor, event)) = self.context.meta.read(read) else {
            return self.reconcile();
        };
        if !self.startup.is_current() {
            return self.reconcile();
        }
        self.disks.send_volume_settings();
        if !matches!(&scope, Scope::Volumes(ids) if ids.is_empty()) {
            self.heads.send_chains(scope.clone());
            self.reconcile_volumes(&scope);
        }
        self.full_pass_at_ms.get_or_insert(clock::now_ms() + FULL_PASS_DELAY_MS);
        if self.reconciled.as_ref().is_none_or(|last| last.index() != cursor.index()) {
            self.context.broadcast(&event);
        }
        self.reconciled = Some(cursor);
    }

    /// Builds the event that tells the control process what has changed in the cluster state since
    /// the last reconciliation pass.
    fn change_event(&self, state: &ClusterState) -> ControlEvent {
        let tables = match &self.reconciled {
            Some(since) => since.changed_tables(state),
            None => StateTable::ALL.into(),
        };
        ControlEvent::StateChanged { index: state.index(), map_epoch: state.map_epoch(), tables }
    }

    /// Brings every component into agreement with the cluster state. Idempotent.
    fn reconcile(&mut self) {
        let version = self.context.meta.read(|s| (self.change_event(s), s.map_epoch(), s.cursor()));
        self.reconciled = None;
        self.full_pass_at_ms = None;
        let Some((event, map_epoch, cursor)) = version else { return };
        membership::update_incarnation(&self.context);
        membership::update_protocols(&self.context);
        let is_current = self.startup.poll();
        // Keys and addresses are applied even from a stale state, because this peer may need them
        // to fetch the current one.
        let is_member = self.membership.update_trust(self.disks.stores());
        if !is_current {
            return;
        }
        if !is_member {
            return self.on_removed();
        }
        self.keys.reconcile();
        self.disks.reconcile_stores();
        let has_views = self.distribute_views();
        if self.distributed_epoch != Some(map_epoch) {
            // This follows the views, so that no thread redials a disk that has left the map.
            self.disks.stores().notify_disks_changed();
        }
        self.reconcile_volumes(&Scope::All);
        self.disks.reconcile_health();
        self.distributed_epoch = has_views.then_some(map_epoch);
        self.reconciled = Some(cursor);
        self.context.broadcast(&event);
    }

    fn reconcile_volumes(&mut self, scope: &Scope) {
        self.heads.reconcile(scope, &self.disks.stores().ids(), &mut self.devices);
        self.devices.reconcile(scope, &mut self.heads, &mut self.startup);
        self.gateways.reconcile(&self.heads);
        self.disks.reconcile_purges();
        self.integrity.reconcile(self.disks.stores());
    }

    /// Sends the PG views that changed since the last call to the stores and heads. Returns `false`
    /// if it is too early to distribute any view.
    fn distribute_views(&mut self) -> bool {
        let since = self.distributed_epoch;
        let views = self.context.meta.read(|state| local::views_to_publish(state, since)).flatten();
        let Some(views) = views else { return false };
        // The chains are read after the views, so they are at least as new.
        self.heads.send_chains(Scope::All);
        if !views.is_empty() {
            self.disks.send_views(&views);
            self.heads.send_views(&views);
        }
        true
    }

    fn on_startup_barrier(&mut self, succeeded: bool) {
        self.startup.on_barrier(succeeded);
        if succeeded {
            self.disks.resume_interrupted_changes();
            self.reconcile();
            self.state_queries.answer_all();
        }
    }

    /// Stops everything that relies on the old cluster state, because the cluster has removed this
    /// peer. The removal persists over restarts: otherwise enough removed peers could return to
    /// form a quorum of the old state. Its files stay until the operator runs `cluster leave`.
    fn on_removed(&mut self) {
        if !self.context.has_state() {
            return;
        }
        warn!("this peer was removed from the cluster and stops serving");
        self.heads.fence_all(&mut self.devices);
        self.disks.close_all();
        self.membership.record_removal();
    }

    /// Stops everything until the next start, because another process is running under this peer's
    /// identity (docs/internals/protocol.md, rule 35).
    fn on_duplicate(&mut self, addresses: Duplicate) {
        let version = self.context.meta.read(|state| (state.index(), state.map_epoch()));
        if self.context.meta.shared().duplicate().is_some() {
            return;
        }
        self.heads.fence_all(&mut self.devices);
        self.disks.close_all();
        self.membership.stop_as_clone(addresses);
        self.state_queries.answer_all();
        if let Some((index, map_epoch)) = version {
            self.context.broadcast(&ControlEvent::StateChanged {
                index,
                map_epoch,
                tables: StateTable::ALL.into(),
            });
        }
    }

    /// Resumes what has waited for a cluster key. Stores retry by themselves.
    fn on_key_added(&mut self) {
        self.heads.send_all_keys();
        self.reconcile();
    }

    fn on_meta_notice(&mut self, notice: MetaNotice) {
        match notice {
            MetaNotice::StateChanged => self.follow_changes(),
            MetaNotice::Lease { valid_until_us } => {
                self.context.send_to_io_threads(|| VolumeMessage::Lease { valid_until_us }.into());
            }
            MetaNotice::KeyWanted { from } => self.membership.share_authority_key(from),
            MetaNotice::Key { seed } => self.membership.receive_authority_key(&seed),
            MetaNotice::ClaimWanted(claim) => {
                let (generation, breaker) = (claim.generation, claim.breaker);
                let log_end = self.context.meta.shared().log_end();
                let event = shoal_control::Event::ClaimWanted { generation, breaker, log_end };
                self.context.broadcast(&event);
            }
            MetaNotice::Yielded => self.heads.fence_all(&mut self.devices),
            MetaNotice::Removed => self.on_removed(),
            MetaNotice::Duplicate(addresses) => self.on_duplicate(addresses),
            MetaNotice::Query { from, message } if message.id == KeyAgent::MESSAGE_ID => {
                if self.keys.on_message(from, &message) {
                    self.on_key_added();
                }
            }
            MetaNotice::Query { from, message } => {
                let Self { context, disks, heads, integrity, .. } = self;
                let reporter = Reporter::new(context, disks, heads, integrity);
                self.peer_queries.on_message(from, &message, &reporter);
            }
        }
    }

    fn on_head_notice(&mut self, notice: HeadNotice) {
        let HeadNotice { key, volume, command } = notice;
        if !self.heads.has_key(volume, key) {
            return;
        }
        match command {
            // A full disk is not a failed one. In-sync members refuse writes at admission, and a
            // joining member has to wait for space.
            HeadCommand::ReportUnreachable { disk, reason: ReportReason::Full { pg } } => {
                self.resyncs.handle(ResyncInput::Full(disk, pg));
            }
            HeadCommand::ReportUnreachable { disk, reason: ReportReason::Behind { pg } } => {
                self.resyncs.handle(ResyncInput::Behind(disk, pg));
            }
            HeadCommand::ReportUnreachable { disk, reason } => {
                self.context.meta.report(disk, reason);
            }
            HeadCommand::RefreshView { pg, refresh_id } => {
                self.heads.refresh_view(volume, key, pg, refresh_id);
            }
            HeadCommand::BadBlock { disk, pg, layer, block } => {
                self.integrity.on_corrupt_block(disk, pg, layer, block);
            }
            HeadCommand::Active { .. }
            | HeadCommand::Report { .. }
            | HeadCommand::Released
            | HeadCommand::Fenced { .. } => {
                self.dispatch(VolumeEvent::Input(volume, VolumeInput::Head(key, command)).into());
            }
            HeadCommand::Send { .. }
            | HeadCommand::Cache(_)
            | HeadCommand::Complete { .. }
            | HeadCommand::Decrypt { .. } => {
                unreachable!("the I/O thread executes these commands")
            }
        }
    }

    fn on_store_notice(&mut self, disk: DiskId, notice: StoreNotice) {
        match notice {
            StoreNotice::JoinDone { pg, join_at, source } => {
                self.resyncs.handle(ResyncInput::Done(InSyncItem { pg, disk, join_at, source }));
            }
            StoreNotice::JoinFailed { pg, join_at, reason } => {
                self.resyncs.handle(ResyncInput::Failed(Resync { disk, pg, join_at }, reason));
            }
            StoreNotice::ResyncNeeded(replicas) => self.resyncs.evict_unverified(disk, replicas),
            StoreNotice::Damaged(pgs, volumes) => self.resyncs.rebuild_damaged(disk, pgs, volumes),
            StoreNotice::LayerDeleted { layer } => self.disks.on_layer_deleted(disk, layer),
            StoreNotice::Contents(contents) => self.disks.on_contents(disk, contents),
            StoreNotice::PgEmptied { pg, epoch } => {
                self.resyncs.handle(ResyncInput::Emptied(JoinItem { pg, disk, expected: epoch }));
            }
            StoreNotice::StateWanted => self.disks.on_state_wanted(disk),
            StoreNotice::MapRefused(refused) => self.disks.on_backup_refused(disk, refused),
            StoreNotice::Stalled => self.disks.on_stalled(disk),
            StoreNotice::BackingFull(is_full) => self.disks.on_backing_full(disk, is_full),
            StoreNotice::Resumed => self.disks.on_responsive(disk),
            StoreNotice::Slow { limit_ms, is_severe } => {
                self.disks.on_slow(disk, limit_ms, is_severe)
            }
            StoreNotice::Repairs { repaired, postponed, lost } => {
                self.integrity.on_repairs(disk, repaired, postponed, &lost);
            }
            StoreNotice::ReplicasDiffer { other, outcome } => {
                self.integrity.on_replicas_differ(disk, other, outcome)
            }
            StoreNotice::Dispute { chunk, is_open } => self.integrity.on_dispute(chunk, is_open),
            StoreNotice::Readable(block) => self.integrity.on_readable(disk, block),
            StoreNotice::ScrubDone(result) => self.integrity.on_scrub_done(disk, &result),
            StoreNotice::ScrubCursor(position) => self.integrity.on_scrub_position(disk, position),
            StoreNotice::Failing { read_errors, bad_blocks } => {
                self.integrity.on_disk_failing(disk, read_errors, bad_blocks);
            }
            StoreNotice::Fenced(fault) => {
                self.disks.on_fenced(disk, Cause::Fault(fault), &mut self.integrity);
            }
            StoreNotice::Shrunk(shrinkage) => {
                self.disks.on_fenced(disk, Cause::Shrunk(shrinkage), &mut self.integrity);
            }
        }
    }
}
