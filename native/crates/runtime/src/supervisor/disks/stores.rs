//! The table of this peer's stores. [`Stores`] starts and stops their threads, connects them to the
//! other threads, and sends them their views, memory budgets and resync limits.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::sync::{Arc, PoisonError, RwLock};
use std::thread;
use std::time::Duration;

use shoal_control::Event as ControlEvent;
use shoal_control::event::StoreChange;
use shoal_control::reply::StoreStatus;
use shoal_meta::local::{self, LogPositions, StoreUpdate};
use shoal_meta::state::{ClusterState, Command, DiskClass, Policy, Severity};
use shoal_store::Budget;
use shoal_types::cipher::Cipher;
use shoal_types::{DiskId, PgView};
use tracing::{error, info, warn};

use super::discovery::{DiskSearch, identity_of};
use super::failed_stores::Prober;
use super::memory;
use super::outage::{Cause, Symptom};
use super::rollback_detection::LogMarkWriter;
use super::store_entry::{Medium, MediumSizes, Serving, StoreEntry};
use super::store_startup::StoreStartup;
use crate::net::{LinkMessage, LinkThreadSettings, Standing, StorePort};
use crate::os::clock;
use crate::ring::Sender;
use crate::supervisor::Context;
use crate::supervisor::event::Event;
use crate::supervisor::keys::MissingKey;
use crate::threads::io::IoMessage;
use crate::threads::store::{PeerThrottle, PolicyWidth, StoreMessage, ThrottleSettings};
use crate::warnings::Warnings;

/// The longest wait for the threads of closing stores.
const CLOSE_TIMEOUT_MS: u64 = 3_000;
/// How old a view must be before a store drops a PG that the view excludes it from. Until then, a
/// cluster that is recovered without the PG's new members can still continue from the replica.
const DEPARTED_PG_GRACE_MS: u64 = 60_000;

/// The mailboxes of the open stores, for threads other than the supervisor.
#[derive(Default)]
pub struct StoreDirectory {
    stores: RwLock<HashMap<DiskId, OpenStore>>,
    is_vouched_for: AtomicBool,
}

struct OpenStore {
    sender: Sender<StoreMessage>,
    is_unverified: Arc<AtomicBool>,
}

impl StoreDirectory {
    /// Returns the mailbox of the disk's store, if it is open on this peer.
    pub fn get(&self, disk: DiskId) -> Option<Sender<StoreMessage>> {
        let stores = self.stores.read().unwrap_or_else(PoisonError::into_inner);
        stores.get(&disk).map(|store| store.sender.clone())
    }

    /// Returns whether the disk's store has verified its replicas, if it is open on this peer.
    pub fn standing(&self, disk: DiskId) -> Option<Standing> {
        let stores = self.stores.read().unwrap_or_else(PoisonError::into_inner);
        let is_unverified = stores.get(&disk)?.is_unverified.load(Ordering::Relaxed);
        let is_trusted = !is_unverified || self.is_vouched_for.load(Ordering::Relaxed);
        Some(if is_trusted { Standing::Trusted } else { Standing::Unverified })
    }

    /// Records that this peer is no old image, so that a PG may depend on its stores alone (rule 57). That
    /// includes those that open later. They still compare their replicas, and check their log positions.
    pub fn vouch(&self) {
        self.is_vouched_for.store(true, Ordering::Relaxed);
    }

    fn insert(&self, disk: DiskId, store: OpenStore) {
        self.stores.write().unwrap_or_else(PoisonError::into_inner).insert(disk, store);
    }

    fn remove(&self, disk: DiskId) {
        self.stores.write().unwrap_or_else(PoisonError::into_inner).remove(&disk);
    }
}

/// The stores of this peer, in any state. Only the `disks` module can modify them.
pub struct Stores {
    context: Rc<Context>,
    entries: HashMap<DiskId, StoreEntry>,
    log_marks: LogMarkWriter,
    positions: LogPositions,
    /// The resync limits that the stores have received.
    resync_limits: ThrottleSettings,
    /// The class that each running store has received.
    classes: HashMap<DiskId, DiskClass>,
    compression: shoal_meta::local::CompressionTracker,
    /// The resync throttle that all stores of this peer share.
    peer_throttle: PeerThrottle,
}

impl Stores {
    pub(super) fn new(context: Rc<Context>) -> Self {
        Self {
            context,
            entries: HashMap::new(),
            log_marks: LogMarkWriter::default(),
            positions: LogPositions::default(),
            resync_limits: ThrottleSettings::default(),
            classes: HashMap::new(),
            compression: Default::default(),
            peer_throttle: PeerThrottle::default(),
        }
    }

    pub fn get(&self, disk: DiskId) -> Option<&StoreEntry> {
        self.entries.get(&disk)
    }

    pub(super) fn get_mut(&mut self, disk: DiskId) -> Option<&mut StoreEntry> {
        self.entries.get_mut(&disk)
    }

    pub fn iter(&self) -> impl Iterator<Item = (DiskId, &StoreEntry)> {
        self.entries.iter().map(|(disk, entry)| (*disk, entry))
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (DiskId, &mut StoreEntry)> {
        self.entries.iter_mut().map(|(disk, entry)| (*disk, entry))
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub fn ids(&self) -> Vec<DiskId> {
        self.select(|_| true)
    }

    /// Returns the disks whose entries match.
    pub fn select(&self, matches: impl Fn(&StoreEntry) -> bool) -> Vec<DiskId> {
        self.iter().filter(|(_, entry)| matches(entry)).map(|(disk, _)| disk).collect()
    }

    /// Returns the mailboxes of the stores whose threads are running.
    pub fn running(&self) -> impl Iterator<Item = (DiskId, &Sender<StoreMessage>)> {
        self.iter().filter_map(|(disk, entry)| Some((disk, entry.sender()?)))
    }

    /// Returns the disks of the stores that are running and not fenced.
    pub(super) fn media(&self) -> Vec<Medium> {
        self.entries.values().filter_map(StoreEntry::medium).cloned().collect()
    }

    /// Returns the recorded sizes of `medium`, unless its store has been closed or fenced.
    pub(super) fn sizes_of(&mut self, medium: &Medium) -> Option<&mut MediumSizes> {
        let entry = self.get_mut(medium.identity.disk)?;
        entry.medium().filter(|current| current.file.ptr_eq(&medium.file))?;
        entry.sizes_mut()
    }

    /// Sends a message to a store. It is dropped if the store is not running.
    pub fn send(&self, disk: DiskId, message: StoreMessage) {
        if let Some(sender) = self.get(disk).and_then(StoreEntry::sender) {
            sender.send(message);
        }
    }

    /// Sends a message to every running store.
    pub fn send_to_all(&self, message: impl Fn() -> StoreMessage) {
        self.running().for_each(|(_, sender)| sender.send(message()));
    }

    // Opening.

    /// Adds an entry for the disk and begins to open its store.
    pub(super) fn insert(&mut self, disk: DiskId, path: &Path, is_new: bool) {
        let replaced = self.entries.insert(disk, StoreEntry::new(path, is_new));
        debug_assert!(replaced.is_none(), "{disk} has one store");
        self.start(disk);
    }

    /// Starts the thread that opens the store and then runs it.
    pub(super) fn start(&mut self, disk: DiskId) {
        let incarnation = self.context.meta.read(|state| state.incarnation());
        let Some((incarnation, peer)) = incarnation.zip(self.context.peer_id()) else {
            return self.on_failed(disk, "this peer is in no cluster".to_owned());
        };
        let Some(entry) = self.get_mut(disk) else { return };
        entry.begin_opening(incarnation);
        let blank_rule = entry.blank_rule();
        if let Err(missing) = self.cipher_of(disk) {
            return self.on_failed(disk, format!("it is encrypted, and {missing}"));
        }
        let Some(search) = self.search_for(disk) else {
            return self.on_failed(disk, "the cluster state does not list it".to_owned());
        };
        let others = self.running().filter(|(other, _)| *other != disk);
        let events = self.context.events.clone();
        let startup = StoreStartup {
            disk,
            peer,
            prober: Prober::new(&self.context),
            budget: self.budgets()[&disk],
            blank_rule,
            keys: self.context.keys.clone(),
            log_marks: self.context.files.log_marks(),
            loss_consents: self.context.loss_consents.clone(),
            events: self.context.events.clone(),
            meta: self.context.meta.clone(),
            book: self.context.book.clone(),
            dialer: self.context.dialer.clone(),
            local_stores: others.map(|(other, sender)| (other, sender.clone())).collect(),
            pool: self.context.pool.clone(),
            poll_us: self.context.config.poll_us.into(),
            link_threads: LinkThreadSettings {
                lender: format!("d{}", disk.0),
                count: self.context.config.link_threads.into(),
                counters: self.context.link_threads.clone(),
                warnings: Warnings::new(move |warning| events.post(Event::Warning(warning))),
            },
            peer_throttle: self.peer_throttle.clone(),
        };
        let builder = thread::Builder::new().name(format!("store-{disk}"));
        if let Err(error) = builder.spawn(move || startup.run(&search)) {
            self.on_failed(disk, format!("failed to start the store's thread: {error}"));
        }
    }

    /// Collects what another thread needs to locate the disk.
    fn search_for(&self, disk: DiskId) -> Option<DiskSearch> {
        let last_path = self.get(disk)?.path().to_owned();
        let me = self.context.peer_id();
        let (identity, registered) = self.context.meta.read(|state| {
            let own = state.disks().values().filter(|record| Some(record.peer) == me);
            let paths: Vec<PathBuf> = own.map(|record| PathBuf::from(&record.path)).collect();
            (identity_of(state, disk), paths)
        })?;
        // If two files have swapped their names, `disks.json` may contain only one of the paths.
        let listed = self.context.files.disks().unwrap_or_default();
        let known_paths = listed.into_iter().map(|line| line.path).chain(registered).collect();
        let cipher = self.cipher_of(disk).ok()?;
        Some(DiskSearch { identity: identity?, cipher, last_path, known_paths })
    }

    /// Returns the cipher of the disk's store, or `None` if it is not encrypted.
    fn cipher_of(&self, disk: DiskId) -> Result<Option<Cipher>, MissingKey> {
        let cipher = self.context.meta.read(|state| self.context.keys.disk_cipher(state, disk));
        cipher.unwrap_or(Ok(None))
    }

    pub(super) fn on_moved(&mut self, disk: DiskId, path: PathBuf) {
        let Some(entry) = self.entries.get_mut(&disk) else { return };
        if let Err(error) = self.context.files.add_disk(disk, &path) {
            // The next start searches for the disk again.
            warn!(%disk, path = %path.display(), %error, "failed to record the disk's new path");
        }
        entry.set_path(path);
    }

    /// Records a failure that does not show that the disk's data is lost, and schedules a retry.
    pub(super) fn on_failed(&mut self, disk: DiskId, reason: String) {
        self.fail(disk, reason, Symptom::Undecided);
    }

    /// Records that the disk's data is inaccessible, which is then reported to the cluster.
    pub(super) fn on_lost(&mut self, disk: DiskId, reason: String, symptom: Symptom) {
        self.fail(disk, reason, symptom);
        if let Some(entry) = self.get_mut(disk) {
            entry.loss_mut().on_lost();
        }
    }

    /// Records that a damaged store is left unchanged. Only the first attempt becomes an event.
    pub(super) fn keep_damaged(&mut self, disk: DiskId, reason: String) {
        if self.get(disk).is_some_and(|entry| !entry.loss().is_lost()) {
            let message = format!("{disk} cannot be opened, and is left unchanged: {reason}");
            self.context.record_disk_event(disk, Severity::Error, "store_damaged", message);
        }
        self.on_lost(disk, reason, Symptom::Damaged);
    }

    pub(super) fn on_reformatted(&mut self, disk: DiskId, reason: &str) {
        let message =
            format!("{disk} had no usable store ({reason}), and is rebuilt from other replicas");
        self.context.record_disk_event(disk, Severity::Error, "store_rebuilt", message);
        self.start(disk);
    }

    /// Notes which of the disks with other replicas of a lost store have answered a probe.
    pub(super) fn on_probed(&mut self, disk: DiskId, reached: &BTreeSet<DiskId>) {
        if let Some(entry) = self.entries.get_mut(&disk) {
            let loss = entry.loss_mut();
            self.context.meta.read(|state| loss.on_probed(state, disk, reached, clock::now_ms()));
        }
    }

    fn fail(&mut self, disk: DiskId, reason: String, symptom: Symptom) {
        let Some(entry) = self.get_mut(disk).filter(|entry| entry.is_attempting()) else { return };
        entry.set_failed(reason, symptom);
        self.broadcast_failure(disk);
    }

    fn broadcast_failure(&self, disk: DiskId) {
        let Some(entry) = self.get(disk) else { return };
        let change =
            StoreChange { disk_id: disk, state: entry.status(), reason: entry.failure_reason() };
        self.context.broadcast(&ControlEvent::StoreChanged(change));
    }

    /// Begins the attempts that are due.
    pub(super) fn retry_failed(&mut self) {
        let now_ms = clock::now_ms();
        let due = self.context.meta.read(|state| {
            let is_due = |(disk, entry): (&DiskId, &mut StoreEntry)| {
                entry.reopening_mut().take_due(state, *disk, now_ms).then_some(*disk)
            };
            self.entries.iter_mut().filter_map(is_due).collect::<Vec<_>>()
        });
        due.into_iter().flatten().for_each(|disk| self.start(disk));
    }

    /// Makes an opened store reachable for all threads and configures it. If the disk's entry was closed
    /// in the meantime, it stops the store and returns `false`.
    pub(super) fn publish(&mut self, disk: DiskId, serving: Serving) -> bool {
        let Some(entry) = self.get_mut(disk) else {
            serving.sender.send(StoreMessage::Stop(sync_channel(1).0));
            return false;
        };
        let sender = serving.sender.clone();
        let port = serving.port.clone();
        let is_unverified = serving.is_unverified.clone();
        entry.set_serving(serving);
        self.context.open_stores.insert(disk, OpenStore { sender: sender.clone(), is_unverified });
        self.send_local_link(disk, Some(&port));
        sender.send(StoreMessage::Throttle(self.resync_limits.clone()));
        sender.send(StoreMessage::Compress(self.compression.volumes()));
        self.classes.remove(&disk);
        self.send_new_classes();
        self.redistribute_memory();
        true
    }

    /// Applies the classes that the operator has changed to the running stores.
    pub(super) fn update_classes(&mut self) {
        if self.send_new_classes() {
            self.redistribute_memory();
        }
    }

    /// Sends each running store its class, unless the store has it. Returns whether any was sent.
    fn send_new_classes(&mut self) -> bool {
        let recorded = self.context.meta.read(|state| {
            let class_of = |disk| Some((disk, state.disks().get(&disk)?.class));
            self.running().filter_map(|(disk, _)| class_of(disk)).collect::<HashMap<_, _>>()
        });
        let earlier = std::mem::replace(&mut self.classes, recorded.unwrap_or_default());
        let mut has_sent = false;
        for (&disk, &class) in &self.classes {
            if earlier.get(&disk) != Some(&class) {
                self.send(disk, StoreMessage::Class(class));
                has_sent = true;
            }
        }
        has_sent
    }

    /// Updates the disk's path in the cluster state if it has changed.
    pub(super) fn report_path(&self, disk: DiskId) {
        let Some(path) = self.get(disk).map(|e| e.path().display().to_string()) else { return };
        let registered = self.context.meta.read(|s| Some(s.disks().get(&disk)?.path.clone()));
        let Some(old_path) = registered.flatten().filter(|old| *old != path) else { return };
        let message = format!("{disk} moved from {old_path} to {path}");
        self.context.record_disk_event(disk, Severity::Info, "disk_moved", message);
        self.context.propose_best_effort(Command::SetDisk {
            disk,
            state: None,
            weight: None,
            size_bytes: None,
            reserve_bytes: None,
            path: Some(path),
            peer: None,
        });
    }

    // Closing.

    /// Closes a store that has failed, which releases its disk for the next attempt and its name for a
    /// drive that returns. Returns `false` if it was not serving.
    pub(super) fn close_fenced(&mut self, disk: DiskId, cause: Cause) -> bool {
        let Some(sender) = self.get_mut(disk).and_then(|entry| entry.set_fenced(cause)) else {
            return false;
        };
        self.context.open_stores.remove(disk);
        self.send_local_link(disk, None);
        sender.send_all([StoreMessage::Fence, StoreMessage::Stop(sync_channel(1).0)]);
        // The mark has the end of the durable log, below which the next store must not recover.
        self.end_log_mark(disk);
        self.broadcast_failure(disk);
        true
    }

    /// Notes that the thread of a store has ended, and the kernel has completed all of its
    /// commands.
    pub(super) fn on_closed(&mut self, medium: &Medium) {
        if self.get_mut(medium.identity.disk).is_some_and(|entry| entry.on_closed(medium)) {
            self.retry_failed();
        }
    }

    /// Removes the store's entry and stops its thread, which first completes the I/O in flight.
    /// The returned channel signals the end of the thread. The caller ends the log mark.
    pub(super) fn begin_close(&mut self, disk: DiskId) -> Option<Receiver<()>> {
        let entry = self.entries.remove(&disk)?;
        self.context.open_stores.remove(disk);
        self.send_local_link(disk, None);
        self.redistribute_memory();
        let (signal, stopped) = sync_channel(1);
        entry.sender()?.send(StoreMessage::Stop(signal));
        Some(stopped)
    }

    /// Closes a store without waiting. The next attempt to open the disk waits until it is free.
    pub(super) fn close_in_background(&mut self, disk: DiskId) {
        let _stopped = self.begin_close(disk);
        self.end_log_mark(disk);
    }

    /// Closes the stores and waits until their threads have ended or timed out. Giving up on a
    /// stalled disk is safe, because whatever it has not written was never acknowledged.
    pub(super) fn close(&mut self, disks: &[DiskId]) {
        let closing: Vec<_> =
            disks.iter().filter_map(|disk| Some((*disk, self.begin_close(*disk)?))).collect();
        let deadline_ms = clock::now_ms() + CLOSE_TIMEOUT_MS;
        for (disk, stopped) in closing {
            let timeout = Duration::from_millis(deadline_ms.saturating_sub(clock::now_ms()));
            if stopped.recv_timeout(timeout) == Err(RecvTimeoutError::Timeout) {
                warn!(%disk, "timed out closing a store; it recovers when it is next opened");
            }
        }
        disks.iter().for_each(|disk| self.end_log_mark(*disk));
    }

    /// Closes the stores that were opened in an earlier incarnation of the cluster, and returns
    /// whether there were any.
    pub(super) fn close_outdated(&mut self) -> bool {
        let incarnation = self.context.meta.read(ClusterState::incarnation).unwrap_or_default();
        let outdated = self.select(|entry| entry.predates(incarnation));
        for &disk in &outdated {
            info!(%disk, "reopening a store because the cluster was recovered");
            self.close_in_background(disk);
        }
        !outdated.is_empty()
    }

    // Distributing the cluster state.

    /// Notifies the other threads that a store can, or can no longer, be reached in this process.
    fn send_local_link(&self, disk: DiskId, store: Option<&StorePort>) {
        let message = || LinkMessage::Local { disk, store: store.cloned() };
        self.context.send_to_io_threads(|| IoMessage::Link(message()));
        for (_, sender) in self.running().filter(|(other, _)| *other != disk) {
            sender.send(StoreMessage::Link(message()));
        }
    }

    /// Notifies the I/O and store threads that the disks in the topology map may have changed.
    pub fn notify_disks_changed(&self) {
        self.context.send_to_io_threads(|| IoMessage::Link(LinkMessage::DisksChanged));
        self.send_to_all(|| StoreMessage::Link(LinkMessage::DisksChanged));
    }

    /// Sends a store those of `views` that concern it.
    pub(super) fn send_views(&mut self, disk: DiskId, views: &[PgView]) {
        let Some(entry) = self.entries.get_mut(&disk) else { return };
        let Some(sender) = entry.sender().cloned() else { return };
        let now_ms = clock::now_ms();
        let update = self.context.meta.read(|state| entry.diff_views(state, disk, views, now_ms));
        let Some(StoreUpdate { distant, mappings, blocked, emptied, views, admitted }) = update
        else {
            return;
        };
        if let Some(disks) = distant {
            sender.send(StoreMessage::DistantDisks(disks));
        }
        for mapping in mappings {
            sender.send(StoreMessage::Split(mapping));
        }
        if !blocked.is_empty() {
            sender.send(StoreMessage::NeedsReformat(blocked));
        }
        for (pg, epoch) in emptied {
            sender.send(StoreMessage::EmptyPg { pg, epoch });
        }
        if !views.is_empty() {
            sender.send(StoreMessage::Views(views));
        }
        if !admitted.is_empty() {
            sender.send(StoreMessage::Admit(admitted));
        }
    }

    /// Sends the stores the rate limits for rebalancing, if they have changed.
    pub(super) fn update_resync_limits(&mut self) {
        let Some(limits) = self.context.meta.read(resync_limits) else { return };
        if limits == self.resync_limits {
            return;
        }
        self.peer_throttle.set(limits.peer_rate);
        self.send_to_all(|| StoreMessage::Throttle(limits.clone()));
        self.resync_limits = limits;
    }

    /// Limits resyncs to a share of the fallback network with this speed, or lifts that limit.
    pub fn set_fallback(&self, speed_mbit: Option<u32>) {
        self.peer_throttle.set_fallback(speed_mbit);
    }

    /// Sends the stores the volumes to compress, if they have changed.
    pub(super) fn update_compression(&mut self) {
        if self.context.meta.read(|state| self.compression.update(state)) == Some(true) {
            self.send_to_all(|| StoreMessage::Compress(self.compression.volumes()));
        }
    }

    /// Frees the space of the PGs that have moved away from a store.
    pub(super) fn drop_departed_pgs(&mut self) {
        let now_ms = clock::now_ms();
        for entry in self.entries.values_mut() {
            let Some(sender) = entry.sender().cloned() else { continue };
            for (pg, epoch) in entry.take_departed_pgs(now_ms, DEPARTED_PG_GRACE_MS) {
                sender.send(StoreMessage::PgMovedAway { pg, epoch });
            }
        }
    }

    /// Marks an unfit store as fit once none of its replicas waits for a rebuild.
    pub(super) fn mark_rebuilt_as_fit(&mut self) {
        for (&disk, entry) in self.entries.iter_mut().filter(|(_, e)| e.is_open() && !e.is_fit()) {
            if self.context.meta.read(|state| local::is_rebuilt(state, disk)) == Some(true) {
                entry.set_fit();
                self.context.broadcast_store_state(disk, StoreStatus::Open);
            }
        }
    }

    // Rollback detection.

    pub(super) fn watch_log(&mut self, disk: DiskId, uuid: [u8; 16], position: Arc<AtomicU64>) {
        let opened_at = position.load(Ordering::Relaxed);
        self.context.meta.read(|state| self.positions.on_opened(state, disk, opened_at));
        let marks = self.context.files.log_marks();
        if let Err(error) = self.log_marks.watch(&marks, disk, uuid, position) {
            warn!(%disk, %error, "failed to open the log mark; a rollback may go undetected");
        }
    }

    pub(super) fn write_log_marks(&mut self) {
        self.log_marks.tick(clock::now_ms());
    }

    pub(super) fn end_log_mark(&mut self, disk: DiskId) {
        self.log_marks.finish(disk);
    }

    /// Returns whether any store has just received a write.
    pub fn is_written(&self) -> bool {
        self.log_marks.has_grown_recently(clock::now_ms())
    }

    /// Returns the serving stores, each with the end of its durable log.
    fn log_positions(&self) -> Vec<(DiskId, u64)> {
        let mut positions = self.log_marks.positions();
        positions.retain(|(disk, _)| self.get(*disk).is_some_and(|entry| entry.sender().is_some()));
        positions
    }

    /// Reports the log positions to the cluster if that is due. A rollback is then detected even if the
    /// peer's directory is rolled back together with its disks (rule 58).
    pub(super) fn announce_due_positions(&mut self) {
        let serving = self.log_positions();
        let due = self.context.meta.read(|s| self.positions.take_due(s, serving, clock::now_ms()));
        due.into_iter().flatten().for_each(|command| self.context.propose_best_effort(command));
    }

    /// Reports the log positions to the cluster at once, during a shutdown.
    pub(super) fn announce_final_positions(&mut self) {
        for (disk, position) in self.log_positions() {
            let command = self.context.meta.read(|s| self.positions.announce(s, disk, position));
            if let Some(command) = command.flatten() {
                self.context.propose_best_effort(command);
            }
        }
    }

    /// Exits if this process was resumed from a snapshot of its memory (rule 59). Its heads and caches
    /// are as old as its stores, which the next process finds to have lost writes.
    pub(super) fn exit_if_rewound(&mut self) {
        // A peer in no cluster has no stores.
        let Some(peer) = self.context.peer_id() else { return };
        let is_rewound = |disk: &DiskId| {
            self.context.meta.read(|s| self.positions.is_rewound(s, peer, *disk)) == Some(true)
        };
        let rewound: Vec<DiskId> =
            self.running().map(|(disk, _)| disk).filter(is_rewound).collect();
        if rewound.is_empty() {
            return;
        }
        rewound.iter().for_each(|disk| self.log_marks.mark_as_lost(*disk));
        error!(
            ?rewound,
            "the cluster knows of later writes to these disks than this process does; the machine \
             was resumed from a snapshot, so the process exits and the disks are rebuilt"
        );
        std::process::exit(70);
    }

    // Memory.

    /// Returns the memory budget of all stores together, in bytes.
    pub fn memory_bytes(&self) -> u64 {
        self.budgets().values().map(|budget| budget.memory_bytes).sum()
    }

    /// Returns the memory that the stores need when the disks are full, in bytes.
    pub fn wanted_memory_bytes(&self) -> u64 {
        memory::needed_bytes(self.disk_sizes().values().sum())
    }

    /// Divides the peer's memory budget among its stores again. Call it whenever a store opens,
    /// grows or closes.
    pub(super) fn redistribute_memory(&self) {
        let memory = self.peer_memory_bytes(&self.disk_sizes());
        self.context.request_budget.resize(memory::request_bytes(memory));
        for (disk, budget) in self.budgets() {
            self.send(disk, StoreMessage::Budget(budget));
        }
    }

    fn budgets(&self) -> BTreeMap<DiskId, Budget> {
        let sizes = self.disk_sizes();
        memory::divide(self.peer_memory_bytes(&sizes), &sizes, &self.rotating_among(&sizes))
    }

    /// Returns the peer's budget with which the store of `disk` would have `metadata_bytes` for its metadata.
    pub fn budget_for(&self, disk: DiskId, metadata_bytes: u64) -> u64 {
        let sizes = self.disk_sizes();
        memory::enough_for(disk, metadata_bytes, &sizes, &self.rotating_among(&sizes))
    }

    fn rotating_among(&self, sizes: &BTreeMap<DiskId, u64>) -> BTreeSet<DiskId> {
        let rotating = self.context.meta.read(|state| {
            let is_rotating =
                |id: &DiskId| state.disks().get(id).is_some_and(|d| d.class == DiskClass::Hdd);
            sizes.keys().copied().filter(is_rotating).collect()
        });
        rotating.unwrap_or_default()
    }

    /// Returns the configured memory budget, or else the default for disks of these sizes.
    fn peer_memory_bytes(&self, sizes: &BTreeMap<DiskId, u64>) -> u64 {
        let default = || memory::default_budget(sizes.values().sum(), self.context.machine_memory);
        self.context.config.memory_budget_bytes.unwrap_or_else(default)
    }

    /// Returns the size in bytes of every disk that is listed or has an entry, open or not.
    fn disk_sizes(&self) -> BTreeMap<DiskId, u64> {
        let listed = self.context.files.disks().unwrap_or_default();
        let listed = listed.iter().map(|line| DiskId(line.disk_id));
        let disks: Vec<DiskId> = listed.chain(self.ids()).collect();
        let sizes = self.context.meta.read(|state| {
            let size = |disk: &DiskId| state.disks().get(disk).map_or(0, |disk| disk.size_bytes);
            disks.iter().map(|disk| (*disk, size(disk))).collect()
        });
        sizes.unwrap_or_else(|| disks.iter().map(|disk| (*disk, 0)).collect())
    }
}

fn resync_limits(state: &ClusterState) -> ThrottleSettings {
    let rates = state.placement().move_rates();
    let width = |policy: &Policy| {
        (
            policy.id,
            PolicyWidth { replicas: policy.redundancy.width(), min_in_sync: policy.min_in_sync },
        )
    };
    let widths = state.policies().values().map(width).collect();
    ThrottleSettings { disk_rate: rates.disk_rate, peer_rate: rates.peer_rate, widths }
}
