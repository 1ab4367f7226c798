//! The stores of this peer: opened at start, watched, closed.

use std::collections::HashSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::thread;

use serde_json::{Value, json};
use shoal_engine::member::{Member, MemberConfig, Recovered};
use shoal_meta::local::{self, DeletedVolumes, StoreUpdate, StoreViewTracker};
use shoal_meta::state::ClusterState;
use shoal_store::{Budget, LayerState, RecoveryStats, Store};
use shoal_types::buffer::BufferPool;
use shoal_types::{DiskId, LayerId, PgId, PgView};

use super::log_marks::LogMarks;
use super::losses::Loss;
use super::opening::{Begun, NotOpened, begin, open};
use super::purges::Deletions;
use super::{Event, Supervisor, rebuild};
use crate::control::{ControlError, Responder};
use crate::net::{LinkMessage, Links, ReplyPort};
use crate::os::clock;
use crate::ring::{Sender, mailbox};
use crate::threads::io::IoMessage;
use crate::threads::store::{PeerThrottle, StoreMessage, StoreParts, StoreThread};

/// Pause before a store that could not be opened is tried again.
const RETRY_MS: u64 = 2_000;
/// Bytes of a resync under way per PG.
const COPY_WINDOW_BYTES: u32 = 4 << 20;

pub enum StoreState {
    /// Being recovered, or announced to the cluster.
    Opening,
    Open,
    /// Not usable; tried again at that time (never, if it makes no sense).
    Failed {
        reason: String,
        retry_at_ms: Option<u64>,
    },
    /// The disk answered nothing for too long: held back until that time, once it answers again.
    Stalled {
        back_at_ms: Option<u64>,
    },
    /// It answers, but too slowly: held back until that time.
    Slow {
        back_at_ms: u64,
    },
    /// A log write failed.
    Fenced,
}

pub struct StoreEntry {
    pub path: PathBuf,
    pub state: StoreState,
    /// When it was begun to be opened.
    pub begun_ms: u64,
    /// The incarnation of the cluster in which it was.
    pub begun_in: u32,
    pub sender: Option<Sender<StoreMessage>>,
    /// Its member says that the store lost writes: it takes part in nothing until it is full.
    pub is_fit: bool,
    pub figures: Option<RecoveryStats>,
    pub told: StoreViewTracker,
    pub deletions: Deletions,
    /// What was found on it, and not looked for in the cluster yet.
    pub found: DeletedVolumes,
    /// Stalls in short order, and the last one.
    pub stalls: (u32, u64),
    /// When its thread last said that it is slow, and what a command may take, in milliseconds.
    pub slow: Option<(u64, u64)>,
    /// What is on the disk cannot be had, as the last try showed.
    pub(super) loss: Option<Loss>,
    /// It has served since this process began, or others did that have its data.
    pub is_replaceable: bool,
    /// Its store has not served yet, and nothing is placed on it until it does.
    pub is_new: bool,
    /// Who added the disk, to be answered once its store serves.
    pub added: Option<(Responder, Value)>,
}

impl StoreEntry {
    pub(super) fn new(path: &Path) -> Self {
        Self {
            path: path.to_owned(),
            state: StoreState::Opening,
            begun_ms: clock::now_ms(),
            begun_in: 0,
            sender: None,
            is_fit: true,
            figures: None,
            told: StoreViewTracker::default(),
            deletions: Deletions::default(),
            found: DeletedVolumes::default(),
            stalls: (0, 0),
            slow: None,
            loss: None,
            is_replaceable: false,
            is_new: false,
            added: None,
        }
    }

    /// Its disk may come back under another name: the kernel keeps the old one for whoever has it open.
    pub fn has_failed(&self) -> bool {
        matches!(self.state, StoreState::Failed { .. } | StoreState::Fenced)
    }

    pub fn state_name(&self) -> &'static str {
        match self.state {
            StoreState::Opening => "opening",
            StoreState::Open if !self.is_fit => "unfit",
            StoreState::Open => "open",
            StoreState::Failed { .. } => "failed",
            StoreState::Stalled { .. } => "stalled",
            StoreState::Slow { .. } => "slow",
            StoreState::Fenced => "fenced",
        }
    }
}

impl Supervisor {
    /// Every disk of this peer's list. Called again when the cluster state becomes known.
    pub(super) fn open_known_disks(&mut self) {
        if self.context.meta.read(|_| ()).is_none() {
            return;
        }
        match self.context.files.disks() {
            Ok(lines) => lines.iter().for_each(|l| self.open_disk(DiskId(l.disk_id), &l.path)),
            Err(error) => say!("the list of disks cannot be read: {error}"),
        }
    }

    pub(super) fn open_disk(&mut self, disk: DiskId, path: &Path) {
        let is_known = self.context.meta.read(|state| state.disks().contains_key(&disk));
        // One that is being added is opened once it is formatted.
        let is_begun = self.stores.contains_key(&disk) || self.adding.contains(path);
        if is_begun || is_known != Some(true) {
            return;
        }
        let is_new = self.half_made(disk).is_some();
        self.stores.insert(disk, StoreEntry { is_new, ..StoreEntry::new(path) });
        self.start_store(disk);
    }

    pub(super) fn start_store(&mut self, disk: DiskId) {
        let known = self.context.meta.read(|state| (state.cluster_id(), state.incarnation()));
        let Some((cluster, incarnation)) = known else { return };
        let Some(sought) = self.sought(disk) else { return };
        let Some(entry) = self.stores.get_mut(&disk) else { return };
        entry.state = StoreState::Opening;
        (entry.begun_ms, entry.begun_in) = (clock::now_ms(), incarnation);
        let inlet = self.context.inlet.clone();
        let budget = self.budgets()[&disk];
        let parts = self.store_links(disk);
        let marks = self.context.files.log_marks();
        let started = thread::Builder::new().name(format!("store-{disk}")).spawn(move || {
            if let Some(path) = sought.find_and_tell(disk, &inlet) {
                store_main(disk, &path, cluster.0, budget, parts, &marks, inlet);
            }
        });
        if let Err(error) = started {
            self.on_store_failed(disk, format!("no thread for the store: {error}"), true);
        }
    }

    fn store_links(&self, disk: DiskId) -> LinkParts {
        let others = self.stores.iter().filter(|(id, _)| **id != disk);
        let locals = others.filter_map(|(id, entry)| Some((*id, entry.sender.clone()?))).collect();
        let (book, dialer) = (self.context.book.clone(), self.context.dialer.clone());
        let (pool, peer_throttle) = (self.context.pool.clone(), self.pace.peer.clone());
        LinkParts { book, dialer, locals, pool, peer_throttle }
    }

    pub(super) fn on_store_failed(&mut self, disk: DiskId, reason: String, again: bool) {
        let Some(entry) = self.stores.get_mut(&disk) else { return };
        let retry_at_ms = again.then(|| clock::now_ms() + RETRY_MS);
        let data = json!({ "disk_id": disk.0, "state": "failed", "reason": reason });
        if let Some((responder, _)) = entry.added.take() {
            responder.answer(Err(ControlError::new("io", reason.clone())));
        }
        entry.state = StoreState::Failed { reason, retry_at_ms };
        entry.sender = None;
        self.broadcast("store.changed", data);
    }

    /// Nothing of it can be had, unlike where nobody could be asked about it.
    pub(super) fn on_store_lost(&mut self, disk: DiskId, reason: String, again: bool) {
        self.on_store_failed(disk, reason, again);
        if let Some(entry) = self.stores.get_mut(&disk) {
            entry.lose();
        }
    }

    pub(super) fn retry_stores(&mut self) {
        let now_ms = clock::now_ms();
        let is_due = |entry: &StoreEntry| match entry.state {
            StoreState::Failed { retry_at_ms: Some(at), .. } => at <= now_ms,
            _ => false,
        };
        let due: Vec<DiskId> =
            self.stores.iter().filter(|(_, entry)| is_due(entry)).map(|(id, _)| *id).collect();
        due.into_iter().for_each(|disk| self.start_store(disk));
    }

    /// The cluster was recovered since these were opened. HEADS OF BEFORE WRITE THERE NO MORE, and what each store holds
    /// then is told before it serves again.
    pub(super) fn reopen_stores(&mut self) {
        let newest = self.context.meta.read(ClusterState::incarnation).unwrap_or_default();
        let is_old = |entry: &StoreEntry| entry.sender.is_some() && entry.begun_in < newest;
        let old: Vec<DiskId> =
            self.stores.iter().filter(|(_, entry)| is_old(entry)).map(|(id, _)| *id).collect();
        for disk in &old {
            say!("{disk} is opened anew: the cluster was recovered");
            // Its disk is free once its thread has ended: until then the next one waits.
            let _ended = self.begin_close(*disk);
            self.log_watch.end(*disk);
        }
        if !old.is_empty() {
            self.open_known_disks();
        }
    }

    /// The store serves: tell everybody, and tell it everything.
    fn on_store_open(
        &mut self,
        disk: DiskId,
        sender: Sender<StoreMessage>,
        figures: RecoveryStats,
        is_fit: bool,
        (dropped, found): (HashSet<LayerId>, DeletedVolumes),
        known: Vec<PgId>,
    ) {
        let Some(entry) = self.stores.get_mut(&disk) else { return };
        entry.state = StoreState::Open;
        entry.sender = Some(sender.clone());
        entry.figures = Some(figures);
        entry.is_fit = is_fit;
        (entry.loss, entry.is_replaceable) = (None, true);
        entry.told = StoreViewTracker::at_start(known);
        entry.deletions = Deletions::known_at_start(dropped);
        entry.found = found;
        self.context.stores.insert(disk, sender.clone());
        self.forget_scrubs_of(disk);
        self.tell_local(disk, Some(&sender));
        self.tell_pace(&sender);
        self.tell_class(disk, &sender);
        self.share_memory();
        self.kept_map.tell_again(disk);
        let views = self.context.meta.read(|state| local::views_to_publish(state, None)).flatten();
        if self.is_current() {
            self.tell_store_views(disk, &views.unwrap_or_default());
            self.sync_deletions();
            self.sync_scrubs();
        }
        self.set_down(disk, false);
        self.tell_path(disk);
        self.broadcast("store.changed", json!({ "disk_id": disk.0, "state": "open" }));
        self.end_adding();
        self.reopen_stores();
    }

    pub(super) fn tell_local(&self, disk: DiskId, store: Option<&Sender<StoreMessage>>) {
        let message =
            || LinkMessage::Local { disk, store: store.map(|store| Arc::new(store.clone()) as _) };
        for thread in &self.context.io_threads {
            thread.send(IoMessage::Link(message()));
        }
        for (other, entry) in self.stores.iter().filter(|(id, _)| **id != disk) {
            if let Some(sender) = &entry.sender {
                sender.send(StoreMessage::Link(message()));
            }
            debug_assert_ne!(*other, disk);
        }
    }

    /// AFTER THE VIEWS, so that nobody asks a disk that has left the map any more.
    pub(super) fn sync_links(&self) {
        for thread in &self.context.io_threads {
            thread.send(IoMessage::Link(LinkMessage::DisksChanged));
        }
        for sender in self.stores.values().filter_map(|entry| entry.sender.as_ref()) {
            sender.send(StoreMessage::Link(LinkMessage::DisksChanged));
        }
    }

    /// Those of `views` that concern the store.
    pub(super) fn tell_store_views(&mut self, disk: DiskId, views: &[PgView]) {
        let Some(entry) = self.stores.get_mut(&disk) else { return };
        let Some(sender) = &entry.sender else { return };
        let (told, now_ms) = (&mut entry.told, clock::now_ms());
        let news = self.context.meta.read(|state| told.update(state, disk, views, now_ms));
        let Some(StoreUpdate { blocked, views, admitted }) = news else { return };
        if !blocked.is_empty() {
            entry.is_fit = false;
            sender.send(StoreMessage::NeedsReformat(blocked));
        }
        if !views.is_empty() {
            sender.send(StoreMessage::Views(views));
        }
        if !admitted.is_empty() {
            sender.send(StoreMessage::Admit(admitted));
        }
    }
}

/// What a store's thread shares with the others.
struct LinkParts {
    book: Arc<crate::net::AddressBook>,
    dialer: Arc<crate::net::Dialer>,
    locals: Vec<(DiskId, Sender<StoreMessage>)>,
    pool: BufferPool,
    peer_throttle: PeerThrottle,
}

/// The life of a store's thread.
fn store_main(
    disk: DiskId,
    path: &Path,
    cluster_id: [u8; 16],
    budget: Budget,
    links: LinkParts,
    marks: &LogMarks,
    inlet: super::Inlet,
) {
    let (sender, inbox) = match mailbox() {
        Ok(pair) => pair,
        Err(error) => return fail(&inlet, disk, format!("no mailbox: {error}"), true),
    };
    let opened = match open(disk, path, cluster_id, budget, inbox.wake_fd()) {
        Ok(opened) => opened,
        Err(NotOpened::Failed { reason, again }) => return lose(&inlet, disk, reason, again),
        Err(NotOpened::Damaged { reason }) => {
            return rebuild::make_anew(disk, path, reason, &inlet);
        }
    };
    let Some(Begun { file, store, figures, reactor, is_fit, worthless }) =
        begin(disk, path, opened, marks, &inlet)
    else {
        return;
    };
    let recovered = recovered(&store, worthless);
    let dropped = recovered.deleted_layers.iter().map(|(_, layer)| *layer).collect();
    let found = DeletedVolumes::on_disk(
        recovered.heads.iter().map(|(volume, _)| *volume),
        recovered.layers.iter().map(|(_, layer)| *layer),
    );
    let known = recovered.pgs.iter().map(|(pg, _)| *pg).collect();
    let (store_uuid, size_bytes) = (store.identity().store_uuid, store.device_bytes());
    let position = Arc::new(AtomicU64::new(store.log_position()));
    // The cluster says where it counts, beyond the groups whose epochs it has.
    let config = MemberConfig { disk, admit_all_pgs: false, copy_window_bytes: COPY_WINDOW_BYTES };
    let member = Member::new(config, recovered);
    let port: ReplyPort = {
        let sender = sender.clone();
        Arc::new(move |message| sender.send(StoreMessage::Link(message)))
    };
    let notices = {
        let inlet = inlet.clone();
        Arc::new(move |disk, notice| inlet.send(Event::Store(disk, notice)))
    };
    for (other, store) in links.locals {
        let local = LinkMessage::Local { disk: other, store: Some(Arc::new(store)) };
        sender.send(StoreMessage::Link(local));
    }
    let thread = StoreThread::new(StoreParts {
        disk,
        file,
        pool: links.pool,
        store,
        member,
        reactor,
        inbox,
        links: Links::new(port, links.book, links.dialer),
        peer_throttle: links.peer_throttle,
        notices,
        position: position.clone(),
    });
    inlet.go_on(move |supervisor| {
        supervisor.watch_log(disk, store_uuid, position);
        supervisor.on_store_open(disk, sender, figures, is_fit, (dropped, found), known);
        supervisor.tell_size(disk, size_bytes);
    });
    thread.run();
}

pub(super) fn fail(inlet: &super::Inlet, disk: DiskId, reason: String, again: bool) {
    inlet.go_on(move |supervisor| supervisor.on_store_failed(disk, reason, again));
}

pub(super) fn lose(inlet: &super::Inlet, disk: DiskId, reason: String, again: bool) {
    inlet.go_on(move |supervisor| supervisor.on_store_lost(disk, reason, again));
}

pub(super) fn recovered(store: &Store, worthless: Vec<PgId>) -> Recovered {
    let (live, deleted): (Vec<_>, Vec<_>) =
        store.layers().into_iter().partition(|(.., state)| *state == LayerState::Live);
    let named = |(layer, volume, _)| (volume, layer);
    Recovered {
        heads: store.volumes(),
        pgs: store.pgs(),
        watermarks: store.watermarks(),
        layers: live.into_iter().map(named).collect(),
        deleted_layers: deleted.into_iter().map(named).collect(),
        unfit_pgs: worthless,
    }
}
