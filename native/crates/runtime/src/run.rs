//! The composition root of the data process. [`run`] starts the metadata thread, the listener, the
//! I/O threads and the control server, and then runs the supervisor on the calling thread.

use std::fs::File;
use std::io::{self, Write};
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::Duration;

use shoal_control::DataConfig;
use shoal_meta::raft::OutdatedFiles;
use shoal_types::buffer::BufferPool;
use shoal_wire::identity::sealed_box::OpeningKey;
use shoal_wire::stream::{Endpoint, StreamLimits};
use shoal_wire::trust::MemberKeys;

use crate::clients::LocalClients;
use crate::control::{ControlServer, Termination};
use crate::metrics::SlowLog;
use crate::net::{
    AddressBook, Dialer, KnownProcesses, LinkMessage, LinkThreadSettings, Links, Listener, Paths,
    ReplyPort, TrustRoot, start_monitor,
};
use crate::os::clock::ThreadClock;
use crate::os::error::cannot;
use crate::os::{clock, machine, random, socket_file};
use crate::ring::{self, Reactor, Sender, mailbox};
use crate::supervisor::{
    ConnectionRouter, Context, DEFAULT_MEMORY_BYTES, Event, EventSender, IoPlacement, Keyring,
    PeerFiles, StoreDirectory, Supervisor, event_channel, install_credentials, request_budget,
};
use crate::threads::io::fronts::FrontParts;
use crate::threads::io::fronts::nbd::{self, ExportDirectory};
use crate::threads::io::volumes::{Forced, LaneSettings, SharedLinks, VolumeParts};
use crate::threads::io::{self as io_thread, IoMessage, IoParts, IoThread};
use crate::threads::meta as meta_thread;
use crate::warnings::Warnings;
use crate::{cleanup, confinement, process};

/// The buffer pool may keep this fraction of the memory budget idle. That is about what the dirty
/// blocks of all stores take, whose buffers return to the pool at each fold.
const POOL_DIVISOR: u64 = 4;

/// How often, and at what interval, a process tries to lock its peer's directory.
const LOCK_ATTEMPTS: u32 = 200;
const LOCK_INTERVAL: Duration = Duration::from_millis(10);

/// The exit code if io_uring is missing or forbidden: `EX_UNAVAILABLE` of sysexits(3). `shoal doctor`
/// selects its advice by it (`src/services/doctor/attempts.ts`).
const EXIT_NO_IO_URING: i32 = 69;

/// Runs the data process until it shuts down, and returns its exit code. `config` is a JSON object
/// (docs/internals/formats/data-config.md).
///
/// The caller must be the only thread. This installs a panic hook that aborts the process, makes
/// SIGTERM start an orderly shutdown, and confines the process.
///
/// # Errors
/// If the process cannot start, for example because the configuration is invalid, another data
/// process holds the peer's directory, or a socket cannot be bound.
pub fn run(config: &str) -> io::Result<i32> {
    crate::logging::init();
    abort_on_panic();
    let termination = Termination::block();
    let config = DataConfig::parse(config).map_err(io::Error::other)?;
    shoal_types::checksum::self_test().map_err(io::Error::other)?;
    shoal_types::erasure::self_test().map_err(io::Error::other)?;
    shoal_keys::self_test().map_err(io::Error::other)?;
    if let Err(error) = ring::probe() {
        let _ = writeln!(io::stderr(), "{error}");
        return Ok(EXIT_NO_IO_URING);
    }
    if confinement::is_wanted() {
        confinement::confine(&config)?;
    } else {
        cleanup::start(&|| {});
    }
    process::hold_mount_namespace();
    crate::logging::start_writer();
    let lock = lock_when_free(&config.dir).map_err(cannot("lock", config.dir.display()))?;
    let _lock = lock.ok_or_else(|| {
        let dir = config.dir.display();
        io::Error::other(format!("another data process serves {dir}"))
    })?;
    let (events, queue) = event_channel();
    let mut context = start_cluster_threads(config, &events)?;
    if context.config.is_vouched_for {
        vouch(&context);
    }
    start_io_threads(&mut context)?;
    let on_call = move |call| events.post(Event::Control(call));
    termination.forward(on_call.clone())?;
    let server = ControlServer::start(&context.config.control_socket, on_call)?;
    assert!(context.server.set(server).is_ok(), "the control server is set once");
    Ok(Supervisor::new(context).run(&queue))
}

/// Checks that the peer in `dir` is not too old for this version, and changes none of its files. Any
/// other fault of them is left to [`run`].
///
/// # Errors
/// If [`run`] would refuse the peer for its cluster level.
pub fn check_level(dir: &Path) -> Result<(), OutdatedFiles> {
    let files = PeerFiles::new(dir);
    match files.cluster() {
        Ok(Some(cluster)) if !cluster.removed => {
            meta_thread::check_level(&files.meta_dir(), &cluster)
        }
        _ => Ok(()),
    }
}

/// Locks the peer's directory, which the cleanup of the previous process may be about to release.
#[allow(clippy::disallowed_methods, reason = "a wait for the lock itself would have no time limit")]
fn lock_when_free(dir: &Path) -> io::Result<Option<File>> {
    for _ in 0..LOCK_ATTEMPTS {
        if let Some(lock) = process::lock_directory(dir)? {
            return Ok(Some(lock));
        }
        thread::sleep(LOCK_INTERVAL);
    }
    Ok(None)
}

/// Makes a panic abort the process. A missing thread would leave requests unanswered, whereas a
/// restarted process recovers from its durable state. The metadata thread is exempt, because it
/// recovers from panics of the Raft library and of commands. It aborts on any other panic itself.
fn abort_on_panic() {
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        print(info);
        if thread::current().name() != Some(meta_thread::NAME) {
            std::process::abort();
        }
    }));
}

fn start_cluster_threads(config: DataConfig, events: &EventSender) -> io::Result<Context> {
    let files = PeerFiles::new(&config.dir);
    let identity = files.identity().map_err(io::Error::other)?;
    let keys = MemberKeys::new([]);
    let endpoint = Endpoint::new(&identity, keys.clone(), StreamLimits::default());
    let memory_bytes = config.memory_budget_bytes.unwrap_or(DEFAULT_MEMORY_BYTES);
    let pool = BufferPool::new((memory_bytes / POOL_DIVISOR) as usize);
    let trust = Arc::new(TrustRoot::new(endpoint, keys, pool.clone()));
    let process: [u8; 16] = random::bytes();
    let cluster = files.cluster().map_err(io::Error::other)?;
    if let Some(file) = &cluster {
        install_credentials(&trust, file, process).map_err(io::Error::other)?;
    }
    let book = Arc::new(AddressBook::default());
    let (paths, monitor) = Paths::new()?;
    let seek = config.seek.clone();
    let dialer = Arc::new(Dialer::with_paths(trust.clone(), book.clone(), paths.clone(), seek));
    start_monitor(dialer.clone(), monitor)?;
    let processes = Arc::new(KnownProcesses::new(dialer.clone(), book.clone(), config.lease_ms));
    let open_stores = Arc::new(StoreDirectory::default());
    let stores = open_stores.clone();
    let notices = events.clone();
    let meta = meta_thread::start(meta_thread::MetaStart {
        dir: files.meta_dir(),
        cluster,
        process,
        lease_ms: config.lease_ms,
        book: book.clone(),
        dialer: dialer.clone(),
        processes: processes.clone(),
        standing_of: Box::new(move |disk| stores.standing(disk)),
        notify: Box::new(move |notice| notices.post(Event::Meta(notice))),
    })?;
    let router = ConnectionRouter::new(
        open_stores.clone(),
        meta.clone(),
        processes,
        book.clone(),
        paths,
        events.clone(),
    );
    let listener = Listener::start(&config.listen, trust.clone(), Arc::new(router))?;
    Ok(Context {
        files,
        events: events.clone(),
        trust,
        book,
        dialer,
        meta,
        io_threads: Vec::new(),
        io_placement: Default::default(),
        loss_consents: Default::default(),
        link_threads: Arc::default(),
        exports: Arc::new(ExportDirectory::default()),
        clients: Arc::new(LocalClients::load(&config.dir)?),
        targets: Arc::default(),
        opening_key: Arc::new(OpeningKey::of(&identity)),
        keys: Arc::new(Keyring::load(&config.dir)),
        open_stores,
        slow_log: Arc::new(SlowLog::default()),
        pool,
        request_budget: request_budget(memory_bytes),
        listener,
        process,
        started_at_ms: clock::wall_ms(),
        server: OnceLock::new(),
        machine_memory: machine::memory_bytes(),
        config,
    })
}

/// Records that this peer has not started from an old image. A peer without a cluster ignores that.
fn vouch(context: &Context) {
    context.open_stores.vouch();
    context.meta.send(meta_thread::MetaMessage::Vouch { done: Box::new(drop) });
}

fn start_io_threads(context: &mut Context) -> io::Result<()> {
    let count = context.config.io_threads;
    let poll_us = context.config.poll_us.into();
    let mailboxes = (0..count).map(|_| mailbox()).collect::<io::Result<Vec<_>>>()?;
    let senders: Vec<Sender<IoMessage>> =
        mailboxes.iter().map(|(sender, _)| sender.clone()).collect();
    let events = context.events.clone();
    let warnings = Warnings::new(move |warning| events.post(Event::Warning(warning)));
    let lanes = LaneSettings {
        thread: 0,
        threads: senders.clone(),
        clocks: Arc::default(),
        light_until_us: senders.iter().map(|_| 0.into()).collect(),
        lanes_max: context.config.lanes,
        forced: Forced::from_environment().map_err(io::Error::other)?,
    };
    let mut clocks = Vec::new();
    for (index, (sender, inbox)) in mailboxes.into_iter().enumerate() {
        let port: ReplyPort =
            Arc::new(move |message: LinkMessage| sender.post([IoMessage::Link(message)]));
        let events = context.events.clone();
        let fronts = FrontParts {
            thread: index,
            threads: senders.clone(),
            exports: context.exports.clone(),
            clients: context.clients.clone(),
            targets: context.targets.clone(),
            warnings: warnings.clone(),
            pool: context.pool.clone(),
            budget: context.request_budget.clone(),
        };
        let volumes = VolumeParts {
            inbox: senders[index].clone(),
            pool: context.pool.clone(),
            budget: context.request_budget.clone(),
            links: Links::new(port, context.book.clone(), context.dialer.clone()),
            link_threads: LinkThreadSettings {
                lender: index.to_string(),
                count: context.config.link_threads.into(),
                counters: context.link_threads.clone(),
                warnings: warnings.clone(),
            },
            shared_links: SharedLinks::new(index, senders.clone()),
            lanes: LaneSettings { thread: index, ..lanes.clone() },
            notices: Arc::new(move |notice| events.post(Event::Head(notice))),
            slow: context.slow_log.clone(),
        };
        let thread = thread::Builder::new().name(format!("io-{index}")).spawn(move || {
            // The ring serves ublk devices, so it must not be released while this thread exists.
            cleanup::wait_for_this_thread(cleanup::Wait::UntilExit);
            // A ring must be created by the thread that uses it.
            let reactor = Reactor::new(io_thread::RING_ENTRIES, inbox.wake_fd())
                .expect("an I/O thread cannot run without its ring");
            process::drop_admin().expect("dropping a capability cannot fail");
            IoThread::new(IoParts { reactor, inbox, fronts, volumes, poll_us }).run();
        })?;
        clocks.push(ThreadClock::of(&thread)?);
    }
    let listener = socket_file::listen(&context.config.nbd_socket, context.config.nbd_socket_mode)?;
    senders[0].send(IoMessage::Front(nbd::listen(listener)));
    context.io_threads = senders;
    lanes.clocks.get_or_init(|| clocks.clone());
    context.io_placement = IoPlacement::new(clocks).into();
    Ok(())
}
