//! The store thread, of which the supervisor starts one per disk. It owns the disk, the store, the
//! member that guards the store, and the connections of the heads that write to it. A write is
//! received, decrypted, logged and acknowledged without leaving the thread, unless a heavy load makes
//! link threads worthwhile.

mod compression;
mod direct_reads;
mod discards;
mod disk_commands;
mod disk_health;
mod duty_cycle;
mod held_writes;
mod join_clock;
mod latency;
mod lost_blocks;
mod mean_queue;
mod measurements;
mod medium_check;
mod message;
mod network;
mod open;
mod repair_retries;
mod resync_source_throttle;
mod resync_throttle;
mod resync_window;
mod resyncs;
mod routes;
mod row_sample;
mod scrubs;
mod slow_disk_detector;
mod slow_ssd_detector;
mod stack_counts;
mod stall_detector;
mod verification;
mod write_ahead;
mod write_samples;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::mpsc::SyncSender;
use std::time::Duration;

use shoal_engine::member::{Member, MemberEvent, MemberOutput, ReplyTo};
use shoal_engine::scheduler::Scheduler;
use shoal_meta::local::WriteAhead;
use shoal_meta::state::DISK_CHECK_ID_MIN;
use shoal_store::{BadBlock, GrowError, Output, Store};
use shoal_types::buffer::BufferPool;
use shoal_types::{DiskId, PgView, Reply, Request, earliest};

use compression::Compression;
pub(crate) use direct_reads::DirectReads;
use disk_commands::DiskCommands;
use disk_health::DiskHealth;
pub(crate) use join_clock::RunningJoin;
use lost_blocks::LostBlockWatcher;
use measurements::Measurements;
pub(crate) use medium_check::{MediumCheck, StoreFault};
pub(crate) use message::{StateToSave, StoreMessage, StoreNotice, StoreReport};
use network::Network;
pub use open::{RING_ENTRIES, begin, format, recover};
use resync_throttle::PendingRequest;
pub(crate) use resync_throttle::{PeerThrottle, PolicyWidth, ThrottleSettings};
use resyncs::Resyncs;
use routes::{Route, Routes};
pub(crate) use row_sample::RowSample;
use scrubs::Scrubs;
pub(crate) use scrubs::{ScrubRequest, ScrubResult, ScrubTiming, scrub_interval_ms};
pub(crate) use stack_counts::StackQuery;

use crate::disk::DiskFile;
use crate::net::{ConnEvent, LendingConns, Links, LocalReply, LocalRequest, ReplyPort};
use crate::os::clock;
use crate::ring::Tag;
use crate::ring::{BusyPoll, Completion, Mailbox, Reactor};

/// New replicas leave this fraction of a disk free (docs/operating/capacity.md, "Thresholds").
const NEARLY_FULL_DIVISOR: u64 = 20;

/// Delivers a store's notices to the supervisor. It must not block.
pub(crate) type NoticeSink = Arc<dyn Fn(DiskId, StoreNotice) + Send + Sync>;

/// The state of one store thread.
pub(crate) struct StoreThread {
    disk: DiskId,
    store: Box<Store>,
    member: Member,
    reactor: Reactor<Tag>,
    inbox: Mailbox<StoreMessage>,
    commands: DiskCommands,
    health: DiskHealth,
    network: Network,
    routes: Routes,
    scheduler: Scheduler,
    write_ahead: WriteAhead,
    direct_reads: DirectReads,
    busy_poll: BusyPoll,
    notices: NoticeSink,
    scrubs: Scrubs,
    lost: LostBlockWatcher,
    resyncs: Resyncs,
    measurements: Measurements,
    compression: Compression,
    /// Receives the result of the growth in progress.
    growing: Option<SyncSender<Result<(), GrowError>>>,
    stopping: Option<SyncSender<()>>,
    /// The start of the current event-loop iteration.
    now_us: u64,
    member_events: Vec<MemberEvent>,
    member_outputs: Vec<MemberOutput>,
}

/// The components from which a [`StoreThread`] is built.
pub(crate) struct StoreParts {
    pub disk: DiskId,
    pub file: Arc<DiskFile>,
    /// The buffers for disk reads.
    pub pool: BufferPool,
    pub check: MediumCheck,
    pub store: Box<Store>,
    pub member: Member,
    pub reactor: Reactor<Tag>,
    pub inbox: Mailbox<StoreMessage>,
    pub conns: LendingConns,
    pub links: Links,
    pub direct_reads: DirectReads,
    /// How long the thread may poll instead of sleeping, in microseconds.
    pub poll_us: u64,
    pub peer_throttle: PeerThrottle,
    pub notices: NoticeSink,
    /// Where the thread publishes the store's log position for other threads.
    pub position: Arc<AtomicU64>,
    /// The thread clears this once the member has verified its replicas after the start.
    pub is_unverified: Arc<AtomicBool>,
}

impl StoreThread {
    /// Builds the thread's state. Call it on the thread that created the reactor.
    pub fn new(parts: StoreParts) -> Self {
        Self {
            disk: parts.disk,
            store: parts.store,
            member: parts.member,
            reactor: parts.reactor,
            inbox: parts.inbox,
            commands: DiskCommands::new(parts.file, parts.pool, parts.check),
            health: DiskHealth::default(),
            network: Network::new(parts.conns, parts.links),
            routes: Routes::default(),
            scheduler: Scheduler::default(),
            write_ahead: WriteAhead::default(),
            direct_reads: parts.direct_reads,
            busy_poll: BusyPoll::new(parts.poll_us),
            notices: parts.notices,
            scrubs: Scrubs::default(),
            lost: LostBlockWatcher::default(),
            resyncs: Resyncs::new(parts.disk, parts.peer_throttle, parts.is_unverified),
            measurements: Measurements::new(parts.disk, parts.position),
            compression: Compression::default(),
            growing: None,
            stopping: None,
            now_us: clock::now_us(),
            member_events: Vec::new(),
            member_outputs: Vec::new(),
        }
    }

    /// Runs the event loop until [`StoreMessage::Stop`].
    ///
    /// # Panics
    /// If io_uring fails.
    pub fn run(mut self) {
        let mut done = Vec::new();
        loop {
            self.settle();
            if self.is_finished() {
                return;
            }
            self.resyncs.verification.observe(&self.member, self.now_us);
            let timeout = self.timeout();
            self.inbox.set_awaits_disk(self.store.is_committing());
            let sleep = || self.busy_poll.wait(&mut self.reactor, &self.inbox, timeout, &mut done);
            let state = (&self.member, &mut *self.store, &self.commands.file);
            self.direct_reads.lend(state, self.now_us, sleep).expect("io_uring failed");
            self.now_us = clock::now_us();
            for Completion { tag, result } in done.drain(..) {
                self.on_completion(tag, result);
            }
            self.take_messages();
            self.tick();
        }
    }

    /// Advances the shutdown, and returns whether it is complete. The kernel must have finished
    /// with all buffers before they are dropped, so connections are closed once the store is idle,
    /// and their last operations are awaited.
    fn is_finished(&mut self) -> bool {
        let Some(answer) = &self.stopping else { return false };
        // Held writes are abandoned, as in a crash.
        if !(self.store.is_idle() || self.store.is_fenced() || self.commands.has_held_writes()) {
            return false;
        }
        if self.reactor.in_flight() > 0
            || self.network.conns.has_loans()
            || self.commands.is_discarding()
        {
            self.network.conns.close_all();
            return false;
        }
        let _ = answer.send(());
        true
    }

    fn is_in_service(&self) -> bool {
        self.stopping.is_none() && !self.store.is_fenced()
    }

    fn timeout(&self) -> Option<Duration> {
        let deadlines = [
            self.store.next_deadline().map(|ms| ms * 1_000),
            self.network.due_us(),
            self.scrubs.wake_us(),
            self.health.due_us(&self.store),
            self.commands.due_us(self.now_us, self.is_in_service()),
            self.scheduler.due_us(),
            self.resyncs.due_us(&self.member),
        ];
        let due_us = earliest(deadlines)?;
        Some(Duration::from_micros(due_us.saturating_sub(self.now_us).max(1)))
    }

    fn tick(&mut self) {
        self.store.tick(self.now_us / 1_000);
        self.network.conns.unanswered = self.routes.len();
        self.network.tick(self.now_us, &mut self.reactor);
        if self.network.conns.is_loaded() {
            self.busy_poll.on_deep_queue(self.now_us);
        }
        self.health.tick(&self.store, self.now_us, |notice| (self.notices)(self.disk, notice));
        self.tick_commands();
        self.tick_verification();
    }

    fn tick_verification(&mut self) {
        if let Some(replicas) = self.resyncs.verification.take_report(self.now_us) {
            self.notify(StoreNotice::ResyncNeeded(replicas));
        }
        if self.resyncs.verification.take_retry(self.now_us) {
            // I/O waits for these disks, so it must not sit out the backoff of a late starter.
            for disk in self.member.awaited_disks() {
                self.network.reset_backoff(disk, self.now_us);
            }
            self.member_events.push(MemberEvent::RetryComparisons);
        }
    }

    fn on_completion(&mut self, tag: Tag, result: i32) {
        match tag {
            Tag::Timed(op, device, issued_us) => {
                self.on_disk_completion(op, device, issued_us, result)
            }
            Tag::PeerRecv(conn) => self.network.on_received(conn, result),
            Tag::PeerSend(conn) => self.network.conns.own.on_send(conn, result),
            Tag::Disk(_) | Tag::DirectRead(_) | Tag::Cache(_) | Tag::Front(_) => {
                unreachable!("a store thread has only timed disk commands and peer connections")
            }
        }
    }

    fn take_messages(&mut self) {
        // Only reads may be deferred. Writes should share one commit, and cluster updates must be
        // handled before requests that arrive later on the sockets.
        let mut batch = self.inbox.take_part(StoreMessage::is_read);
        for message in batch.drain(..) {
            self.on_message(message);
        }
        self.inbox.recycle(batch);
    }

    fn add_scrub(&mut self, request: ScrubRequest) {
        if request.id >= DISK_CHECK_ID_MIN {
            self.store.reclaim_lost_cells();
        }
        self.scrubs.add(request);
    }

    fn list_contents(&mut self) {
        self.notify(StoreNotice::Contents(self.member.contents()));
    }

    fn stop(&mut self, answer: SyncSender<()>) {
        self.store.close();
        self.stopping = Some(answer);
    }

    fn on_message(&mut self, message: StoreMessage) {
        match message {
            StoreMessage::Request { port, local } => self.on_local_request(port, local),
            StoreMessage::Accepted(established) => {
                self.network.adopt(*established, &mut self.reactor);
            }
            StoreMessage::Admit(pgs) => {
                let admit = |(pg, epoch)| MemberEvent::Admit { pg, epoch };
                self.member_events.extend(pgs.into_iter().map(admit));
            }
            StoreMessage::NeedsReformat(pgs) => {
                let worthless = |pg| MemberEvent::MarkUnfit { pg };
                self.member_events.extend(pgs.into_iter().map(worthless));
            }
            StoreMessage::Throttle(settings) => self.resyncs.set_limits(settings),
            StoreMessage::Class(class) => self.set_class(class),
            StoreMessage::Budget(budget) => self.set_budget(budget),
            StoreMessage::Reservations(all) => self.store.set_reservations(&all),
            StoreMessage::Weights(weights) => self.scheduler.set_weights(weights),
            StoreMessage::Compress(volumes) => self.compression.set(volumes, &mut self.store),
            StoreMessage::Split(mapping) => self.member_events.push(MemberEvent::Split(mapping)),
            StoreMessage::DistantDisks(disks) => {
                self.member_events.push(MemberEvent::DistantDisks(disks))
            }
            StoreMessage::Views(views) => self.on_views(views),
            StoreMessage::Grow { device_bytes, answer } => self.grow(device_bytes, answer),
            StoreMessage::Scrub(request) => self.add_scrub(request),
            StoreMessage::PauseScrubs(is_paused) => self.scrubs.set_paused(is_paused),
            StoreMessage::TimeScrubs(timing) => self.scrubs.set_timing(timing),
            StoreMessage::CancelScrub(id) => self.cancel_scrub(id),
            StoreMessage::WatchLost(blocks) => self.lost.watch(blocks),
            StoreMessage::Disputes(all) => self.member_events.push(MemberEvent::Disputes(all)),
            StoreMessage::SaveMap(state) => self.save_state(state),
            StoreMessage::Chains(chains) => self.member_events.push(MemberEvent::Chains(chains)),
            StoreMessage::DeleteLayer(volume, layer) => {
                self.member_events.push(MemberEvent::DeleteLayer { volume, layer });
            }
            StoreMessage::EmptyPg { pg, epoch } => {
                self.member_events.push(MemberEvent::EmptyPg { pg, epoch })
            }
            StoreMessage::PgMovedAway { pg, epoch } => {
                self.member_events.push(MemberEvent::RemovedFromPg { pg, epoch });
            }
            StoreMessage::ForgetLayer(layer) => {
                self.member_events.push(MemberEvent::ForgetLayer { layer });
            }
            StoreMessage::ForgetVolume(volume) => {
                self.member_events.push(MemberEvent::ForgetVolume { volume });
            }
            StoreMessage::Wipe { orders, answer } => answer(self.store.wipe(&orders)),
            StoreMessage::ListContents => self.list_contents(),
            StoreMessage::Link(message) => {
                self.network.on_message(message, self.now_us, &mut self.reactor);
            }
            StoreMessage::LinkThread(update) => self.network.on_link_thread_update(update),
            StoreMessage::Upgrade => self.store.upgrade(),
            StoreMessage::Fence => self.fence(),
            StoreMessage::MembersChanged => self.network.conns.close_revoked(),
            StoreMessage::Report { layers, answer } => _ = answer.send(self.report(&layers)),
            StoreMessage::CountRows(request) => {
                self.measurements.count_rows(request, &mut self.store)
            }
            StoreMessage::CountStacks(query, pgs) => {
                self.measurements.count_stacks(query, pgs, &self.store, self.now_us);
            }
            StoreMessage::Stop(answer) => self.stop(answer),
        }
    }

    fn on_local_request(&mut self, port: ReplyPort, local: LocalRequest) {
        let LocalRequest { owner, request_id, request } = local;
        let to = self.routes.insert(Route::Local { port, owner, request_id });
        self.on_request(to, request);
    }

    fn on_views(&mut self, views: Vec<PgView>) {
        self.resyncs.on_views(&views);
        self.member_events.extend(views.into_iter().map(MemberEvent::View));
    }

    fn fence(&mut self) {
        // The supervisor knows the reason, or receives it from the caller.
        self.health.on_fenced();
        self.member_events.push(MemberEvent::StoreFenced);
        self.store.fence();
    }

    fn grow(&mut self, device_bytes: u64, answer: SyncSender<Result<(), GrowError>>) {
        match self.store.grow(device_bytes) {
            Ok(()) => self.growing = Some(answer),
            Err(error) => drop(answer.send(Err(error))),
        }
    }

    /// Runs until no work remains: passes connection events to the member, its operations to the
    /// store, and the store's commands to the disk, and then sends the replies.
    fn settle(&mut self) {
        loop {
            self.serve_requests();
            if self.run_background() {
                continue;
            }
            if self.write_ahead.begin_round() {
                self.notify(StoreNotice::StateWanted);
            }
            self.routes.flush_local(self.disk, &mut self.reactor);
            self.network.flush(&mut self.reactor);
            if self.network.conn_events.is_empty() {
                return;
            }
        }
    }

    /// Passes events between the member and the store until none remains.
    fn serve_requests(&mut self) {
        loop {
            if !self.network.conn_events.is_empty() {
                self.take_conn_events();
            }
            self.network.take_link_events(&mut self.member_events);
            self.serve_scheduled();
            if !self.member_events.is_empty() {
                self.run_member();
            }
            self.run_store();
            if self.member_events.is_empty() {
                return;
            }
        }
    }

    /// Advances the work that no single request drives: resyncs, scrubs, measurements, and the requests that
    /// have waited for a save or for their turn. Returns whether it made progress.
    fn run_background(&mut self) -> bool {
        self.send_resync_requests();
        self.network.take_link_events(&mut self.member_events);
        self.serve_resync_reads();
        self.release_saved();
        self.serve_scheduled();
        let has_scrubbed = self.run_scrubs();
        if self.measurements.step(&mut self.store, self.now_us) {
            self.reactor.stay_awake();
        }
        self.run_store() || has_scrubbed || !self.member_events.is_empty()
    }

    fn take_conn_events(&mut self) {
        let mut events = std::mem::take(&mut self.network.conn_events);
        for event in events.drain(..) {
            match self.network.on_conn_event(event, self.now_us) {
                Some(ConnEvent::Request { conn, wire_id, request }) => {
                    self.network.conns.on_request(conn, &request, self.routes.len());
                    let flow = request.flow().map_or(0, |volume| volume.0);
                    let to = self.routes.insert(Route::Remote { conn, wire_id, flow });
                    self.on_request(to, request);
                }
                Some(ConnEvent::Closed { conn, .. }) => self.on_closed(conn),
                Some(
                    ConnEvent::Reply { .. }
                    | ConnEvent::Service { .. }
                    | ConnEvent::Forwarded { .. }
                    | ConnEvent::Observed { .. },
                )
                | None => {}
            }
        }
        self.network.conn_events = events;
    }

    fn on_request(&mut self, to: ReplyTo, request: Request) {
        if let Some(request) = self.write_ahead.admit_request(to, request) {
            self.schedule(to, request);
        }
    }

    fn schedule(&mut self, to: ReplyTo, request: Request) {
        if resync_throttle::copied_bytes(&request) > 0 {
            self.direct_reads.on_resync_read(self.now_us);
            return self.resyncs.push_read(to, request);
        }
        let is_client_io =
            request.is_read() || matches!(request, Request::Write(_) | Request::WriteShard(_));
        if is_client_io {
            self.note_client(request.is_read());
            self.routes.mark_client_io(to);
            self.busy_poll.on_started(self.now_us);
            self.measurements.queue.on_request(self.now_us);
        }
        if let Some(request) = self.scheduler.submit(to, request, self.now_us) {
            self.member_events.push(MemberEvent::Request { to, request });
        }
    }

    /// Passes the requests whose turn has come to the member.
    fn serve_scheduled(&mut self) {
        while let Some((to, request)) = self.scheduler.pop(self.now_us) {
            self.member_events.push(MemberEvent::Request { to, request });
        }
    }

    /// Makes resyncs and scrubs yield to a client's request.
    fn note_client(&mut self, is_read: bool) {
        self.scrubs.note_client(self.now_us);
        self.resyncs.note_client(is_read, self.now_us);
    }

    /// Passes other members' resync reads to the member, as far as the source throttle allows.
    fn serve_resync_reads(&mut self) {
        while let Some((to, request)) = self.resyncs.pop_read(self.now_us) {
            self.member_events.push(MemberEvent::Request { to, request });
        }
    }

    fn report_free_space(&mut self) {
        let free_blocks = self.store.free_blocks_soft().min(u64::from(u32::MAX));
        self.member.set_free_blocks(free_blocks as u32);
        self.member
            .set_nearly_full(free_blocks * NEARLY_FULL_DIVISOR <= self.store.capacity_blocks());
    }

    fn run_member(&mut self) {
        self.report_free_space();
        let mut events = std::mem::take(&mut self.member_events);
        let mut outputs = std::mem::take(&mut self.member_outputs);
        for event in events.drain(..) {
            if let Some(event) = self.write_ahead.admit_event(event) {
                self.deliver(event, &mut outputs);
            }
        }
        if !self.member_events.is_empty() {
            events.append(&mut self.member_events);
        }
        self.member_events = events;
        self.member_outputs = outputs;
    }

    fn deliver(&mut self, event: MemberEvent, outputs: &mut Vec<MemberOutput>) {
        self.scrubs.retries.note(&event);
        self.member.handle(event, outputs);
        for output in outputs.drain(..) {
            if let Some(output) = self.write_ahead.admit_output(output) {
                self.execute(output);
            }
        }
    }

    fn execute(&mut self, output: MemberOutput) {
        match output {
            MemberOutput::Store { token, op } => {
                self.lost.note(&op);
                self.store.submit(token, op);
            }
            MemberOutput::Reply { to, reply } => self.answer(to, reply),
            MemberOutput::RemoteRequest { disk, request_id, request } => {
                self.resyncs.push_request(PendingRequest { disk, request_id, request });
            }
            MemberOutput::JoinDone { pg, join_at, source } => {
                self.notify(StoreNotice::JoinDone { pg, join_at, source });
            }
            MemberOutput::JoinFailed { pg, join_at, reason } => {
                self.notify(StoreNotice::JoinFailed { pg, join_at, reason });
            }
            MemberOutput::ResyncNeeded(replica) => self.resyncs.on_unverified(replica, self.now_us),
            MemberOutput::RepairEnded { pg, layer, block, outcome } => {
                self.scrubs.repair_ended(BadBlock { pg, layer, block }, outcome);
            }
            MemberOutput::ChunkDiffered { other, blocks, outcome, .. } => {
                let notice = self.scrubs.chunk_differed(other, blocks, outcome, self.now_us);
                notice.into_iter().for_each(|notice| self.notify(notice));
            }
            MemberOutput::Dispute { chunk, is_open } => {
                self.notify(StoreNotice::Dispute { chunk, is_open })
            }
            MemberOutput::LayerDeleted { layer } => {
                self.notify(StoreNotice::LayerDeleted { layer })
            }
            MemberOutput::PgEmptied { pg, epoch } => {
                self.notify(StoreNotice::PgEmptied { pg, epoch })
            }
            // The store has fenced itself, which `run_store` reports with its cause.
            MemberOutput::StoreLost { .. } => debug_assert!(self.store.is_fenced()),
        }
    }

    /// Sends the member's requests to other stores, as far as the resync throttle allows.
    fn send_resync_requests(&mut self) {
        while let Some(request) = self.resyncs.pop_request(&self.member, self.now_us) {
            self.network.send(request);
        }
    }

    fn answer(&mut self, to: ReplyTo, reply: Reply) {
        let Some(reply) = self.resyncs.on_reply(to, reply, self.now_us) else { return };
        if self.routes.is_client_io(to) {
            self.busy_poll.on_finished(self.now_us);
            self.measurements.queue.on_reply(self.now_us);
            self.scheduler.on_completed(to, self.now_us);
        }
        match self.routes.take(to) {
            Route::Local { port, owner, request_id } => {
                self.routes.queue_local(port, LocalReply { owner, request_id, reply });
            }
            Route::Remote { conn, wire_id, flow } => {
                self.network.conns.send_reply(conn, self.disk, flow, wire_id, reply);
            }
            Route::Closed => {}
        }
    }

    /// Drains the store's outputs. Returns whether there was any progress.
    fn run_store(&mut self) -> bool {
        let mut moved = false;
        while let Some(output) = self.store.poll() {
            moved |= output != Output::More;
            match output {
                // The store has more work. Serve waiting requests first, then continue without
                // sleeping.
                Output::More => {
                    // Where threads outnumber cores, a client's thread may be waiting for this one.
                    std::thread::yield_now();
                    self.reactor.stay_awake();
                    break;
                }
                Output::Io(io) => self.start_io(io),
                Output::Done { token, result } if scrubs::is_scrub(token) => {
                    self.on_scrub_done(token, &result);
                }
                Output::Done { token, result } if lost_blocks::is_own(token) => {
                    self.on_lost_read(&result);
                }
                Output::Done { token: row_sample::TOKEN, result } => {
                    self.measurements.on_rows_listed(result, &mut self.store);
                }
                Output::Done { token, result } => {
                    self.member_events.push(MemberEvent::Store { token, result });
                }
            }
        }
        if let Some(answer) = self.growing.take_if(|_| !self.store.is_growing()) {
            let _ =
                answer.send(if self.store.is_fenced() { Err(GrowError::Fenced) } else { Ok(()) });
        }
        if self.store.is_fenced() && self.health.on_fenced() {
            self.member_events.push(MemberEvent::StoreFenced);
            self.notify(StoreNotice::Fenced(self.commands.fault()));
        }
        moved
    }

    fn notify(&self, notice: StoreNotice) {
        (self.notices)(self.disk, notice);
    }

    fn report(&self, layers: &[shoal_types::LayerId]) -> StoreReport {
        StoreReport {
            stats: self.store.stats(),
            latency: self.measurements.latency.medians(clock::now_us()),
            mean_queue: self.measurements.queue.get(self.now_us),
            free_blocks: self.store.free_blocks_soft(),
            usage: self.store.layer_usages(layers),
            savings: layers.iter().map(|layer| self.store.layer_savings(*layer)).collect(),
            packed: self.compression.finished(&self.store),
            has_unsettled_writes: self.store.has_unsettled_writes(layers),
            joins: self.resyncs.running(&self.member),
            scrub: self.scrubs.progress(clock::now_us()),
            connections: self.network.conns.own.len(),
        }
    }
}
