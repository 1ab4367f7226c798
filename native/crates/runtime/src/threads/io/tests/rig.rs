//! Two real I/O threads, which a test steps on its own thread. The first one accepts clients, and the
//! second one has a volume with a real head. Only the store is scripted, so that a test can hold
//! writes in flight.

use std::ops::Range;
use std::sync::mpsc::sync_channel;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use shoal_budget::RequestBudget;
use shoal_engine::client::ClientOp;
use shoal_engine::head::{Chain, HeadConfig, HeadEvent, HeadTiming, RateLimits, ReadMode};
use shoal_engine::shared::{ForwarderId, Roster, SharedEvent, SharedTiming, SharedVolume};
use shoal_nbd::{BlockSizes, Export};
use shoal_types::buffer::BufferPool;
use shoal_types::checksum::block_crc;
use shoal_types::{
    BLOCK_BYTES, BlockState, Body, DiskId, HeadEpoch, LayerId, LineageId, PeerId, PgEpoch, PgId,
    PgView, PolicyId, Refusal, Reply, Request, Version, VolumeId,
};
use shoal_wire::identity::SecretKey;
use shoal_wire::stream::{Endpoint, StreamLimits};
use shoal_wire::trust::MemberKeys;

use crate::metrics::{Exposition, VolumeMetrics};
use crate::net::{
    AddressBook, Dialer, LinkMessage, Links, LocalReply, LocalRequest, LocalStore, ReplyPort,
    TrustRoot,
};
use crate::ring::{Completion, FrontTag, Reactor, Tag, Wakeup, mailbox};
use crate::threads::io::fronts::nbd::{ExportDirectory, ExportTarget};
use crate::threads::io::fronts::{FrontEnd, FrontParts, Submission, Submitted};
use crate::threads::io::volumes::{
    HeadKey, LaneSettings, NewHead, NewPort, NewRoute, NewShared, PortKey, SharedLinks,
    SharedMessage, VolumeMessage, VolumeParts,
};
use crate::threads::io::{IoMessage, IoParts, IoThread, PortReport};
use crate::warnings::{Warning, Warnings};

pub const VOLUME: VolumeId = VolumeId(1);
/// The initial size of the volume.
pub const VOLUME_BLOCKS: u64 = 8;
pub const BLOCK: u64 = BLOCK_BYTES as u64;
pub const BUDGET_BYTES: u64 = 32 << 20;

const DISK: DiskId = DiskId(1);
const PEER: PeerId = PeerId(1);
/// The index of the thread that has the volume.
const HOME: usize = 1;

/// What a port leads to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    Head,
    /// A divided head. Its lane runs on the volume's thread, and receives its messages through the inbox.
    Lanes,
    /// A forwarder whose head is on the same peer.
    Forwarder,
}

pub fn head_config() -> HeadConfig {
    HeadConfig {
        layout: None,
        volume: VOLUME,
        lineage: LineageId(1),
        chain: Chain::flat(LayerId(1)),
        size_bytes: VOLUME_BLOCKS * BLOCK,
        policy: PolicyId(1),
        pg_count: 1,
        blocks_per_extent: 32,
        min_in_sync: 1,
        local_disks: vec![DISK],
        batches_installs: false,
        takes_shortcuts: true,
        timing: HeadTiming::default(),
    }
}

pub fn export(size: u64) -> Export {
    Export {
        name: "a".to_owned(),
        description: String::new(),
        size,
        blocks: BlockSizes::BLOCKS,
        read_only: false,
        bitmaps: [].into(),
    }
}

/// Collects the requests to the volume's only store.
#[derive(Default)]
struct StoreQueue(Mutex<Vec<LocalRequest>>);

impl LocalStore for StoreQueue {
    fn submit(&self, _port: &ReplyPort, requests: &mut Vec<LocalRequest>) -> Wakeup {
        self.0.lock().unwrap().append(requests);
        Wakeup::default()
    }
}

pub struct Rig {
    threads: Vec<IoThread>,
    /// What the threads have reported for the operator.
    pub warnings: std::sync::mpsc::Receiver<Warning>,
    /// The memory budget for requests, which guarantees one block to each client.
    pub budget: RequestBudget,
    exports: Arc<ExportDirectory>,
    metrics: Arc<VolumeMetrics>,
    store: Arc<StoreQueue>,
    /// The volume's newest port, which may have been removed.
    pub port: PortKey,
    route: Route,
    head: HeadKey,
    head_epoch: HeadEpoch,
    last_key: u64,
    /// The blocks of each write that has reached the store.
    pub writes: Vec<Range<u64>>,
    /// The data of the last of those.
    pub written: Vec<u8>,
    /// The space that the store reports in its acknowledgements.
    pub free_blocks: u32,
    /// Whether the store refuses writes for lack of space.
    pub is_full: bool,
    /// The acknowledgements that the store is holding back, if it does.
    held: Option<Vec<LocalReply>>,
    /// The reads that have reached the store, and have no answer.
    reads: Vec<LocalRequest>,
    /// The messages between heads and lanes that are being delayed, if they are.
    delayed: Option<Vec<IoMessage>>,
    /// The ring commands for which this kernel has no driver. A test completes them in its place.
    pub driver_commands: Vec<FrontTag>,
}

impl Rig {
    /// Returns a rig whose volume is exported and has an active head.
    pub fn new(route: Route) -> Self {
        let exports = Arc::new(ExportDirectory::default());
        let (sender, warnings) = Warnings::collected();
        let budget = RequestBudget::new(BUDGET_BYTES, BLOCK);
        let mut rig = Self {
            threads: threads(&exports, &sender, &budget),
            warnings,
            budget,
            exports,
            metrics: Arc::default(),
            store: Arc::default(),
            port: PortKey(0),
            route,
            head: 0,
            head_epoch: HeadEpoch::ZERO,
            last_key: 0,
            writes: Vec::new(),
            written: Vec::new(),
            free_blocks: 1 << 20,
            is_full: false,
            held: None,
            reads: Vec::new(),
            delayed: None,
            driver_commands: Vec::new(),
        };
        rig.send(IoMessage::Link(LinkMessage::Local {
            disk: DISK,
            store: Some(rig.store.clone()),
        }));
        rig.send(VolumeMessage::Lease { valid_until_us: u64::MAX / 2 });
        rig.open();
        rig
    }

    // The supervisor's part.

    /// Delivers a message to the volume's thread.
    pub fn send(&mut self, message: impl Into<IoMessage>) {
        self.threads[HOME].on_message(message.into());
    }

    /// Delivers a message to the thread that does not have the volume.
    pub fn send_elsewhere(&mut self, message: IoMessage) {
        self.threads[1 - HOME].on_message(message);
    }

    pub fn send_to_head(&mut self, event: HeadEvent) {
        self.send(VolumeMessage::Head { key: self.head, event });
    }

    fn send_shared(&mut self, message: SharedMessage) {
        self.send(VolumeMessage::Shared { port: self.port, message });
    }

    /// Gives the volume a new port, and exports it.
    pub fn open(&mut self) {
        self.last_key += 1;
        self.port = PortKey(self.last_key);
        match self.route {
            Route::Head | Route::Lanes => {
                self.head = self.last_key;
                let head = NewHead { key: self.head, config: head_config() };
                self.add_port(NewRoute::Head(Box::new(head)));
                self.grant();
            }
            Route::Forwarder => {
                self.add_forwarder();
                self.add_shared_head();
            }
        }
        let export = export(VOLUME_BLOCKS * BLOCK);
        let ((aliases, ids), port) = (Default::default(), self.port);
        self.exports.insert(ExportTarget {
            export,
            aliases,
            ids,
            volume: VOLUME,
            thread: HOME,
            port,
        });
        self.run();
        if self.route == Route::Lanes {
            let thread = &mut self.threads[HOME];
            thread.volumes.divide(self.port, vec![HOME], thread.context.now_us);
            self.run();
        }
    }

    /// Keeps the messages between heads and lanes from arriving.
    pub fn delay_lanes(&mut self) {
        self.delayed = Some(Vec::new());
    }

    /// Lets later messages between heads and lanes arrive, and returns those that were delayed.
    pub fn end_delay(&mut self) -> Vec<IoMessage> {
        self.delayed.take().expect("the lanes are delayed")
    }

    /// Delivers messages to the volume's thread, and runs.
    pub fn deliver(&mut self, messages: Vec<IoMessage>) {
        messages.into_iter().for_each(|message| self.send(message));
        self.run();
    }

    fn add_port(&mut self, route: NewRoute) {
        let metrics = self.metrics.clone();
        let new = NewPort { key: self.port, volume: VOLUME, name: "a".to_owned(), metrics, route };
        self.send(IoMessage::AddPort(Box::new(new)));
    }

    /// Puts a forwarder in front of the port's clients. It has no head yet.
    pub fn add_forwarder(&mut self) {
        self.route = Route::Forwarder;
        let machine = SharedVolume::new(PEER, VOLUME_BLOCKS * BLOCK, SharedTiming::default());
        let shared = NewShared { machine, notify: Box::new(|_| {}) };
        self.add_port(NewRoute::Forwarder(Box::new(shared)));
    }

    /// Starts the forwarder, and replaces the previous head with one behind it.
    pub fn add_shared_head(&mut self) {
        self.send_shared(SharedMessage::DropHead(self.head));
        self.send_shared(SharedMessage::Event(SharedEvent::Start(self.forwarder())));
        self.start_shared_head();
    }

    fn start_shared_head(&mut self) {
        self.last_key += 1;
        self.head = self.last_key;
        let head = NewHead { key: self.head, config: head_config() };
        self.send_shared(SharedMessage::AddHead(Box::new(head)));
        self.grant();
        self.send_roster(VOLUME_BLOCKS * BLOCK);
        self.send_shared(SharedMessage::Event(SharedEvent::HeadStarted));
    }

    /// Stops the head behind the forwarder, whose requests then get no answer.
    pub fn lose_shared_head(&mut self) {
        self.send_shared(SharedMessage::Event(SharedEvent::HeadStopped));
        self.send_shared(SharedMessage::DropHead(self.head));
    }

    /// Starts the next head, to which the forwarder resends its requests, and runs.
    pub fn restore_shared_head(&mut self) {
        self.start_shared_head();
        self.run();
    }

    pub fn limit_iops(&mut self, iops: u64) {
        let limits = RateLimits { iops: iops.try_into().ok(), ..RateLimits::default() };
        let chain = Box::new(Chain { limits, ..head_config().chain });
        self.send_to_head(HeadEvent::Chain { chain, views: Vec::new() });
    }

    fn forwarder(&self) -> ForwarderId {
        ForwarderId { generation: 1, epoch: self.port.0 }
    }

    fn send_roster(&mut self, size_bytes: u64) {
        let forwarders = vec![(self.forwarder(), PEER)];
        let roster = Roster {
            size_bytes,
            head_epoch: self.head_epoch,
            owner: Some(PEER),
            forwarders,
            repeats_writes: true,
            ..Roster::default()
        };
        self.send_shared(SharedMessage::Event(SharedEvent::Roster(roster)));
    }

    fn grant(&mut self) {
        self.head_epoch.0 += 1;
        let view = PgView {
            shards: None,
            pg: PgId::new(1, 0),
            epoch: PgEpoch(1),
            in_sync: vec![DISK],
            joining: None,
            members: vec![DISK],
        };
        let head_epoch = self.head_epoch;
        self.send_to_head(HeadEvent::Granted {
            head_epoch,
            reads: ReadMode::Lease,
            views: vec![view],
        });
    }

    /// Removes the port without draining it.
    pub fn remove(&mut self) {
        if self.route == Route::Forwarder {
            self.send_shared(SharedMessage::Event(SharedEvent::Close { deadline_us: 0 }));
            self.send_shared(SharedMessage::DropHead(self.head));
        }
        self.exports.remove(self.port);
        self.send(IoMessage::RemovePort { port: self.port });
    }

    /// Does what follows the takeover of the volume by another peer.
    pub fn fence(&mut self) {
        match self.route {
            Route::Head | Route::Lanes => self.send_to_head(HeadEvent::Revoked),
            Route::Forwarder => self.send_shared(SharedMessage::Event(SharedEvent::Fence)),
        }
        self.send(IoMessage::FenceDevice { volume: VOLUME, done: Box::new(|| {}) });
        self.send(IoMessage::Disconnect { port: self.port });
    }

    /// Grows the volume, and then its device. Returns whether the port is responsive.
    pub fn grow(&mut self, size_bytes: u64) -> bool {
        self.send_to_head(HeadEvent::Resize { size_bytes });
        if self.route == Route::Forwarder {
            self.send_roster(size_bytes);
        }
        let (sender, answer) = sync_channel(1);
        let done = Box::new(move |is_responsive| sender.send(is_responsive).unwrap());
        self.send(IoMessage::GrowDevice { port: self.port, size_bytes, done });
        answer.try_recv().unwrap()
    }

    /// Returns the report of the volume's port, which must be the only one.
    pub fn report(&mut self) -> PortReport {
        let (sender, answer) = sync_channel(1);
        self.send(IoMessage::Status(sender));
        let [report] = answer.try_recv().unwrap()[..] else { panic!("expected one port") };
        report
    }

    /// Returns the number of writes that the volume's metrics have recorded.
    pub fn measured_writes(&self) -> u64 {
        let mut out = Exposition::default();
        self.metrics.render(&mut out, "a");
        let series = "shoal_volume_op_seconds_count{volume=\"a\",op=\"write\"} ";
        let text = out.text();
        text.lines().find_map(|line| line.strip_prefix(series)).map_or(0, |n| n.parse().unwrap())
    }

    /// Returns whether both threads would end now.
    pub fn is_finished(&self) -> bool {
        self.threads.iter().all(IoThread::is_finished)
    }

    /// Returns the front end of type `F` on the volume's thread.
    pub fn front<F: FrontEnd>(&mut self) -> &mut F {
        self.threads[HOME].fronts.get_mut()
    }

    /// Lets other volumes use up this iteration, so that the requests that have arrived must wait.
    pub fn postpone_requests(&mut self) {
        let thread = &mut self.threads[HOME];
        for other in [u64::MAX - 1, u64::MAX] {
            let op = Submitted::Op(ClientOp::Flush);
            let request = Submission { port: PortKey(other), id: 0.into(), op };
            thread.intake.submit(
                other,
                1 << 20,
                super::super::Queued::Client(request),
                thread.context.now_us,
            );
        }
        while thread.intake.pop().is_some() {}
        thread.submit_requests();
        assert!(thread.intake.end_iteration(), "a request is waiting");
    }

    // The store's part.

    /// Makes the store hold back its acknowledgements of writes.
    pub fn hold_writes(&mut self) {
        self.held = Some(Vec::new());
    }

    /// Sends the acknowledgements that were held back, and runs.
    pub fn release_writes(&mut self) {
        let replies = self.held.take().expect("the store holds writes");
        self.send(IoMessage::Link(LinkMessage::Replies { disk: DISK, replies }));
        self.run();
    }

    /// Acknowledges the oldest held write, and passes the result to its front end. A request that this
    /// causes stays queued.
    pub fn acknowledge_one_write(&mut self) {
        let replies = vec![self.held.as_mut().expect("the store holds writes").remove(0)];
        self.send(IoMessage::Link(LinkMessage::Replies { disk: DISK, replies }));
        let thread = &mut self.threads[HOME];
        thread.volumes.take_network_events(thread.context.now_us, 0);
        thread.complete_requests();
    }

    /// Answers the unanswered read with this index by one block of `byte`, and runs.
    pub fn answer_read(&mut self, index: usize, byte: u8) {
        let LocalRequest { owner, request_id, request } = self.reads.remove(index);
        let Request::Read { layer, block, .. } = request else { unreachable!("it is a read") };
        let data = vec![byte; BLOCK_BYTES];
        let crc = block_crc(layer, block, &data);
        let reply = Reply::Blocks { blocks: vec![BlockState::Data { data: data.into(), crc }] };
        let replies = vec![LocalReply { owner, request_id, reply }];
        self.deliver(vec![IoMessage::Link(LinkMessage::Replies { disk: DISK, replies })]);
    }

    /// Answers the queued requests as an empty store would. Returns whether there were any.
    fn serve_store(&mut self) -> bool {
        let requests = std::mem::take(&mut *self.store.0.lock().unwrap());
        let has_requests = !requests.is_empty();
        for LocalRequest { owner, request_id, request } in requests {
            let reply = match &request {
                Request::OpenLayer { .. } => Reply::LayerOpened,
                Request::Install { .. } => Reply::Installed {
                    entries: Vec::new(),
                    watermark: Version::ZERO,
                    newest: Version::ZERO,
                    more: false,
                },
                Request::Write(_) if self.is_full => Reply::Refused(Refusal::NoSpace),
                Request::Write(write) => {
                    self.writes.push(write.block..write.block + u64::from(write.body.blocks()));
                    if let Body::Data { data, .. } = &write.body {
                        self.written = data.to_vec();
                    }
                    let free_blocks = self.free_blocks;
                    Reply::Written { version: write.version, pg_epoch: write.pg_epoch, free_blocks }
                }
                Request::Read { .. } => {
                    self.reads.push(LocalRequest { owner, request_id, request });
                    continue;
                }
                // No test waits for a watermark.
                _ => continue,
            };
            let reply = LocalReply { owner, request_id, reply };
            match (&mut self.held, request) {
                (Some(held), Request::Write(_)) => held.push(reply),
                _ => self.send(IoMessage::Link(LinkMessage::Replies {
                    disk: DISK,
                    replies: vec![reply],
                })),
            }
        }
        has_requests
    }

    // The kernel's part.

    /// Completes a command that was taken from `driver_commands`.
    pub fn complete_driver_command(&mut self, tag: FrontTag, result: i32) {
        self.threads[HOME].on_completion(Tag::Front(tag), result);
    }

    /// Handles the completions and messages that have arrived, without submitting the requests that
    /// they contain. Returns whether there were any.
    pub fn receive(&mut self) -> bool {
        let mut has_events = false;
        for thread in &mut self.threads {
            let mut done = Vec::new();
            thread.context.reactor.stay_awake();
            thread.context.reactor.wait(Some(Duration::ZERO), &mut done).unwrap();
            let messages = thread.inbox.take();
            has_events |= !done.is_empty() || !messages.is_empty();
            for Completion { tag, result } in done {
                match tag {
                    Tag::Front(tag) if result == -libc::EOPNOTSUPP => {
                        self.driver_commands.push(tag)
                    }
                    tag => thread.on_completion(tag, result),
                }
            }
            for message in messages {
                match (&mut self.delayed, message) {
                    (Some(delayed), message @ IoMessage::Lanes(_)) => delayed.push(message),
                    (_, message) => thread.on_message(message),
                }
            }
        }
        has_events
    }

    /// Advances the clock of the volume's thread, and runs.
    pub fn advance(&mut self, duration_us: u64) {
        self.threads[HOME].context.now_us += duration_us;
        self.run();
    }

    /// Lets time pass in which the volume's thread does nothing. It then resumes as its event loop would.
    pub fn pause(&mut self, duration_us: u64) {
        let thread = &mut self.threads[HOME];
        thread.context.now_us += duration_us;
        thread.follow_succession();
        thread.volumes.tick(&mut thread.context);
        self.run();
    }

    /// Runs the event loops until they are idle. It never waits, because all input is already in the
    /// kernel, and the threads' clocks do not advance.
    pub fn run(&mut self) {
        let mut idle_iterations = 0;
        while idle_iterations < 2 {
            for thread in &mut self.threads {
                thread.settle();
            }
            let has_requests = self.serve_store();
            let has_events = self.receive();
            idle_iterations = if has_requests || has_events { 0 } else { idle_iterations + 1 };
        }
    }
}

fn threads(
    exports: &Arc<ExportDirectory>,
    warnings: &Warnings,
    budget: &RequestBudget,
) -> Vec<IoThread> {
    let pool = BufferPool::new(16 << 20);
    let keys = MemberKeys::new([]);
    let identity = SecretKey::generate().unwrap();
    let endpoint = Endpoint::new(&identity, keys.clone(), StreamLimits::default());
    let dialer = Arc::new(Dialer::new(Arc::new(TrustRoot::new(endpoint, keys, pool.clone()))));
    let (senders, inboxes): (Vec<_>, Vec<_>) = (0..2).map(|_| mailbox().unwrap()).unzip();
    let mut threads = Vec::new();
    for (index, inbox) in inboxes.into_iter().enumerate() {
        threads.push(IoThread::new(IoParts {
            reactor: Reactor::new(64, inbox.wake_fd()).unwrap(),
            inbox,
            fronts: FrontParts {
                clients: Arc::default(),
                targets: Arc::default(),
                warnings: warnings.clone(),
                thread: index,
                threads: senders.clone(),
                exports: exports.clone(),
                pool: pool.clone(),
                budget: budget.clone(),
            },
            volumes: VolumeParts {
                inbox: senders[index].clone(),
                pool: pool.clone(),
                budget: budget.clone(),
                links: Links::new(
                    Arc::new(|_| Wakeup::default()),
                    Arc::<AddressBook>::default(),
                    dialer.clone(),
                ),
                link_threads: Default::default(),
                // Only one of the threads reaches the scripted store.
                shared_links: SharedLinks::new(0, vec![senders[index].clone()]),
                lanes: LaneSettings {
                    thread: index,
                    threads: senders.clone(),
                    ..Default::default()
                },
                notices: Arc::new(|_| {}),
                slow: Arc::default(),
            },
            poll_us: 0,
        }));
    }
    threads
}
