//! The beginning of a store's thread: it locates the disk, recovers the store, executes the steps of
//! its [`Registration`], and then runs it. Everything here blocks. Results reach the supervisor as
//! [`DiskEvent`]s.

use std::collections::HashSet;
use std::fmt::Display;
use std::os::fd::RawFd;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::mpsc::sync_channel;

use shoal_engine::member::{Member, MemberConfig, Recovered};
use shoal_meta::hex::Hex;
use shoal_meta::local::{
    DeletedVolumes, FoundStore, Refusal, Registration, RegistrationInput as Input,
    RegistrationStep as Step, Restrictions, StateOnDisk,
};
use shoal_meta::state::{Command, Outcome};
use shoal_offline::{disk_backup, member_state};
use shoal_store::layout::{CELL_BYTES, Layout};
use shoal_store::{
    Budget, Identity, MapOrder, Params, Probe, RecoveredStore, RecoveryError, RecoveryStats, Store,
    probe,
};
use shoal_types::buffer::BufferPool;
use shoal_types::cipher::Cipher;
use shoal_types::{DiskId, LayerId, PeerId};

use super::DiskEvent;
use super::discovery::{DiskSearch, identity_of};
use super::failed_stores::Prober;
use super::outage::{BlankRule, Symptom};
use super::rollback_detection::LogMarks;
use super::store_entry::{Medium, MediumSizes, Serving};
use super::{log_device, media};
use crate::disk::{DeviceId, DiskCipher, DiskFile, DiskKind, probe_disk};
use crate::net::{
    AddressBook, Dialer, LendingConns, LinkMessage, LinkThreadSettings, Links, ReplyPort,
};
use crate::os::clock;
use crate::ring::Tag;
use crate::ring::{Mailbox, Reactor, Sender, mailbox};
use crate::supervisor::{Event, EventSender, Keyring, LossConsents};
use crate::threads::meta::{MetaHandle, MetaMessage};
use crate::threads::store::{
    self as store_thread, DirectReads, MediumCheck, PeerThrottle, StoreMessage, StoreParts,
    StoreThread,
};

/// The time after a boot during which the kernel may still be detecting disks. Until then, a blank
/// disk at a store's path may be a different disk, so it is not reformatted.
const DISK_DETECTION_MS: u64 = 60_000;
/// The bytes that a resync may have in flight per PG.
const RESYNC_WINDOW_BYTES: u32 = 4 << 20;

/// What a store's thread needs to open and run the store.
pub(super) struct StoreStartup {
    pub disk: DiskId,
    pub peer: PeerId,
    pub meta: MetaHandle,
    pub prober: Prober,
    pub budget: Budget,
    pub blank_rule: BlankRule,
    pub keys: Arc<Keyring>,
    pub log_marks: LogMarks,
    pub loss_consents: LossConsents,
    pub events: EventSender,
    pub book: Arc<AddressBook>,
    pub dialer: Arc<Dialer>,
    /// The other running stores of this peer.
    pub local_stores: Vec<(DiskId, Sender<StoreMessage>)>,
    pub pool: BufferPool,
    pub poll_us: u64,
    pub link_threads: LinkThreadSettings,
    pub peer_throttle: PeerThrottle,
}

/// The report of a store that is ready to serve.
pub struct OpenedStore {
    pub disk: DiskId,
    pub uuid: [u8; 16],
    pub size_bytes: u64,
    /// The end of the data log, which the store's thread keeps up to date.
    pub log_position: Arc<AtomicU64>,
    pub serving: Serving,
    /// The layers for which the store has a tombstone.
    pub deleted_layers: HashSet<LayerId>,
    /// The volumes and live layers on the disk. The cluster may have deleted some of them.
    pub contents: DeletedVolumes,
}

/// A store that has been recovered but not written to.
pub(super) struct UnregisteredStore {
    file: DiskFile,
    pub found: RecoveredStore,
    layout: Layout,
    figures: RecoveryStats,
    reactor: Reactor<Tag>,
}

impl UnregisteredStore {
    /// Makes the first write. An error describes why the disk cannot be written.
    fn begin(self) -> Result<BegunStore, String> {
        let Self { file, found, layout, figures, mut reactor } = self;
        let begun = store_thread::begin(&file, found, &mut reactor).map_err(|e| e.to_string())?;
        let store = begun.map_err(|error| error.to_string())?;
        Ok(BegunStore { file, store, layout, figures, reactor })
    }
}

/// A store that has made its first write.
struct BegunStore {
    file: DiskFile,
    store: Box<Store>,
    layout: Layout,
    figures: RecoveryStats,
    reactor: Reactor<Tag>,
}

/// Why a store could not be recovered from its disk.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The disk is inaccessible, or holds something other than this store.
    #[error("{reason}")]
    Failed { reason: String, symptom: Symptom },
    /// The store's metadata is corrupt, so nothing on the disk can be trusted.
    #[error("{reason}")]
    Damaged { reason: String },
    /// The disk was erased or replaced, or its formatting was interrupted.
    #[error("{reason}")]
    Blank { reason: String, device: Option<DeviceId>, may_be_replacement: bool },
}

impl StoreStartup {
    /// Opens the store and serves it until it is closed.
    pub fn run(self, search: &DiskSearch) {
        let disk = self.disk;
        let path = match search.locate() {
            Ok(path) => path,
            Err(error) => return self.report_lost(error.to_string(), error.symptom()),
        };
        if path != search.last_path {
            self.events.post(DiskEvent::Moved { disk, path: path.clone() });
        }
        let (sender, inbox) = match mailbox() {
            Ok(pair) => pair,
            Err(error) => {
                return self.report_failed(format!("failed to create a mailbox: {error}"));
            }
        };
        let store = &search.identity;
        let cipher = search.cipher.clone();
        let recovered = match recover(&path, store, cipher, self.budget, inbox.wake_fd()) {
            Ok(recovered) => Ok(recovered),
            Err(OpenError::Damaged { reason }) => Err(reason),
            Err(OpenError::Failed { reason, symptom }) => return self.report_lost(reason, symptom),
            Err(OpenError::Blank { reason, device, may_be_replacement }) => {
                match self.keeps_blank(device, may_be_replacement) {
                    None => Err(reason),
                    Some(Symptom::Blank) => {
                        return self.report_lost(describe_blank(&path), Symptom::Blank);
                    }
                    Some(symptom) => return self.report_lost(reason, symptom),
                }
            }
        };
        if let Some((begun, restrictions)) = self.register(search, &path, recovered) {
            self.serve(begun, restrictions, sender, inbox);
        }
    }

    /// Returns why a blank disk is left unchanged, or `None` if it counts as the store's damaged disk.
    fn keeps_blank(&self, device: Option<DeviceId>, may_be_replacement: bool) -> Option<Symptom> {
        match self.blank_rule {
            BlankRule::Any => None,
            BlankRule::Own(own) if own.is_some() && own == device => None,
            BlankRule::Own(_) if may_be_replacement => Some(Symptom::Blank),
            BlankRule::Own(_) | BlankRule::Unfinished => {
                (clock::now_ms() < DISK_DETECTION_MS).then_some(Symptom::Undecided)
            }
            BlankRule::Never => Some(Symptom::Blank),
        }
    }

    /// Describes a recovered store for its registration. It also reads the cluster state that is
    /// saved on the disk, and offers it as a start for a cluster recovery (rule 38).
    fn describe(&self, recovered: &UnregisteredStore) -> FoundStore {
        let disk = self.disk;
        let store = &recovered.found;
        let state = disk_backup::read_open_disk(&recovered.file, &self.keys.all()).ok();
        let saved = match (&state, store.saved_map()) {
            (Some(state), _) => StateOnDisk::Readable(Arc::from(state.clone())),
            (None, Some(version)) => StateOnDisk::Unreadable(version.index),
            (None, None) => StateOnDisk::Absent,
        };
        if !matches!(saved, StateOnDisk::Unreadable(_)) {
            self.meta.send(MetaMessage::DiskRead { disk, state });
        }
        let uuid = Hex(store.identity().store_uuid);
        let held = member_state(store, vec![]);
        let found =
            FoundStore::new(uuid, store.log_position(), &held, |pg| store.newest_stamp(pg), saved)
                .with_unsaved_state(store.unsaved_map().map(|version| version.index))
                .with_intact_headers(disk_backup::has_intact_headers(&recovered.file));
        if self.may_lose_data() { found.allowing_data_loss() } else { found }
    }

    fn may_lose_data(&self) -> bool {
        self.meta.read(|state| self.loss_consents.covers(self.disk, state.incarnation()))
            == Some(true)
    }

    /// Returns whether this peer is the only voter, and started from an older cluster state than the
    /// one of this version on the disk.
    fn is_newer_than_log(&self, version: Option<MapOrder>) -> bool {
        let Some(version) = version else { return false };
        let (reply, response) = sync_channel(1);
        self.events.post(DiskEvent::BackupFound { disk: self.disk, version, reply });
        // Without a reply, the process is exiting.
        response.recv() == Ok(true)
    }

    /// Returns whether a disk shows that this peer's consensus log is outdated. That is false for a
    /// peer that has already lost its log, which would gain nothing and restart forever.
    fn is_header_newer_than_log(&self, recovered: &UnregisteredStore) -> bool {
        self.is_newer_than_log(recovered.found.unsaved_map())
            && !self.meta.shared().lost_log()
            && !self.may_lose_data()
    }

    /// Checks whether the cluster state on the disk is newer than this peer's consensus log, and
    /// returns whether it is. The process then exits, and restarts with the disk's state, or with
    /// its own if the disk has only the header of a newer one.
    fn abandon_stale_log(&self, recovered: &UnregisteredStore) -> bool {
        let state = if self.is_newer_than_log(recovered.found.saved_map()) {
            disk_backup::read_open_disk(&recovered.file, &self.keys.all())
        } else if self.is_header_newer_than_log(recovered) {
            self.meta.read(|state| Box::new(state.clone())).ok_or(disk_backup::BackupError::Empty)
        } else {
            return false;
        };
        match state {
            Ok(state) => self.meta.send(MetaMessage::StaleLog { disk: self.disk, state }),
            Err(error) => self.report_failed(error),
        }
        true
    }

    /// Executes the registration of a store that was recovered, or has the given damage.
    ///
    /// Returns `None` if the store does not serve. The supervisor has then been notified.
    fn register(
        &self,
        search: &DiskSearch,
        path: &Path,
        recovered: Result<UnregisteredStore, String>,
    ) -> Option<(BegunStore, Restrictions)> {
        let disk = self.disk;
        let found = recovered.as_ref().map(|one| self.describe(one)).map_err(String::clone);
        let log_mark = self.log_marks.read(disk, &search.identity.store_uuid).unwrap_or(0);
        let mut registration =
            Registration::new(disk, self.peer, path.display().to_string(), found, log_mark);
        let mut unwritten = recovered.ok();
        let mut begun = None;
        let mut input = Input::Start;
        let event = loop {
            let step = self.meta.shared().read_optional(|state| registration.advance(state, input));
            input = match step {
                Step::CompareWithLog => {
                    if self.abandon_stale_log(unwritten.as_ref().expect("it was recovered")) {
                        return None;
                    }
                    Input::LogIsCurrent
                }
                Step::Propose(command) => Input::Answered(self.propose(command)),
                Step::FindDuplicates(position) => match search.find_duplicates(position) {
                    Some(duplicates) => {
                        unwritten = None;
                        break duplicates.resolve();
                    }
                    None => Input::Unique,
                },
                Step::Probe(sources) => Input::Reached(self.prober.probe(sources)),
                Step::Begin => match unwritten.take().expect("it was recovered").begin() {
                    Ok(one) => Input::Begun(begun.insert(one).store.log_position()),
                    Err(error) => {
                        let reason = format!("{}: {error}", path.display());
                        break DiskEvent::Lost { disk, reason, symptom: Symptom::Other };
                    }
                },
                Step::Serve(restrictions) => return Some((begun.expect("it began"), restrictions)),
                Step::Reformat { beyond, reason } => {
                    unwritten = None;
                    break self.reformat(search, path, beyond, reason);
                }
                Step::Refuse(Refusal::Undecided, reason) => {
                    break DiskEvent::OpenFailed { disk, reason };
                }
                Step::Refuse(Refusal::Damaged, reason) => {
                    break DiskEvent::Lost { disk, reason, symptom: Symptom::Damaged };
                }
                Step::Refuse(Refusal::Newer(_) | Refusal::UnsavedChanges, reason) => {
                    break DiskEvent::Lost { disk, reason, symptom: Symptom::Undecided };
                }
                Step::Refuse(Refusal::LastReplica, reason) => {
                    break DiskEvent::LastReplicaDamaged { disk, reason };
                }
            };
        };
        // The supervisor may open the disk again at once.
        drop((unwritten, begun));
        self.events.post(event);
        None
    }

    /// Proposes a command and waits until this peer has applied it.
    fn propose(&self, command: Command) -> Result<Outcome, String> {
        let (reply, response) = sync_channel(1);
        self.meta.propose(Hex(crate::os::random::bytes()), command, move |result| {
            let _ = reply.send(result);
        });
        let result = response.recv().map_err(|_| "this process is exiting")?;
        result.map(|proposed| proposed.outcome).map_err(|error| error.to_string())
    }

    fn reformat(&self, search: &DiskSearch, path: &Path, beyond: u64, reason: String) -> DiskEvent {
        let disk = self.disk;
        let Some(Some(identity)) = self.meta.read(|state| identity_of(state, disk)) else {
            return DiskEvent::OpenFailed { disk, reason };
        };
        match media::reformat(path, identity, search.cipher.clone(), beyond) {
            Ok(()) => DiskEvent::Reformatted { disk, reason },
            Err(error) => {
                let reason = format!("{reason}; {}", error.message);
                DiskEvent::Lost { disk, reason, symptom: Symptom::Other }
            }
        }
    }

    fn serve(
        self,
        begun: BegunStore,
        restrictions: Restrictions,
        sender: Sender<StoreMessage>,
        inbox: Mailbox<StoreMessage>,
    ) {
        let BegunStore { file, store, layout, figures, reactor } = begun;
        let Restrictions { is_fit, unfit_pgs, may_be_restored } = restrictions;
        let is_unverified = Arc::new(AtomicBool::new(may_be_restored));
        let disk = self.disk;
        let state = member_state(&store, unfit_pgs);
        let deleted_layers: HashSet<_> =
            state.deleted_layers.iter().map(|(_, layer)| *layer).collect();
        let position = Arc::new(AtomicU64::new(store.log_position()));
        let pgs = state.pgs.clone();
        let file = Arc::new(file);
        let identity = *store.identity();
        let medium = medium_of(&store, &file);
        let closed = DiskEvent::Closed(medium.clone());
        let direct_reads = DirectReads::default();
        let opened = OpenedStore {
            disk,
            uuid: identity.store_uuid,
            size_bytes: store.device_bytes(),
            log_position: position.clone(),
            serving: Serving {
                sender: sender.clone(),
                port: direct_reads.port(sender.clone()),
                medium,
                figures,
                is_fit,
                is_unverified: is_unverified.clone(),
                pgs,
            },
            deleted_layers,
            contents: contents_of(&state),
        };

        for (other, store) in self.local_stores {
            let link = LinkMessage::Local { disk: other, store: Some(Arc::new(store)) };
            sender.send(StoreMessage::Link(link));
        }
        let updates = sender.clone();
        let deliver = move |update| updates.send(StoreMessage::LinkThread(update));
        let port: ReplyPort = Arc::new(move |message| sender.post([StoreMessage::Link(message)]));
        let events = self.events.clone();
        let thread = StoreThread::new(StoreParts {
            disk,
            file,
            pool: self.pool,
            check: MediumCheck::new(identity, layout, clock::now_us()),
            store,
            member: Member::new(member_config(disk), state),
            reactor,
            inbox,
            conns: LendingConns::new(self.link_threads, deliver),
            links: Links::new(port, self.book, self.dialer),
            direct_reads,
            poll_us: self.poll_us,
            peer_throttle: self.peer_throttle,
            notices: Arc::new(move |disk, notice| events.post(Event::Store(disk, notice))),
            position,
            is_unverified,
        });
        self.events.post(DiskEvent::Opened(Box::new(opened)));
        thread.run();
        self.events.post(closed);
    }

    fn report_failed(&self, reason: impl Display) {
        self.events.post(DiskEvent::OpenFailed { disk: self.disk, reason: reason.to_string() });
    }

    fn report_lost(&self, reason: String, symptom: Symptom) {
        self.events.post(DiskEvent::Lost { disk: self.disk, reason, symptom });
    }
}

/// Describes the device on which `store` is open, with its present sizes.
fn medium_of(store: &Store, file: &Arc<DiskFile>) -> Medium {
    let sizes = MediumSizes {
        store: store.device_bytes(),
        store_max: store.device_bytes_max(),
        device: file.size,
        log: store.stats().log_device_bytes,
    };
    Medium {
        identity: *store.identity(),
        file: Arc::downgrade(file),
        device: file.device_id(),
        sizes,
    }
}

fn contents_of(state: &Recovered) -> DeletedVolumes {
    let volumes = state.heads.iter().map(|(volume, _)| *volume);
    DeletedVolumes::on_disk(volumes, state.layers.iter().map(|(_, layer)| *layer))
}

fn describe_blank(path: &Path) -> String {
    let path = path.display();
    format!(
        "{path} is blank, and is left unchanged: to rebuild the disk on it, run 'shoal disk add {path}'"
    )
}

/// Returns the configuration of the member that serves a disk's replicas. Beyond the PGs whose
/// epochs it has, the member serves only where the cluster admits it.
fn member_config(disk: DiskId) -> MemberConfig {
    MemberConfig {
        disk,
        admit_all_pgs: false,
        verify_replicas: true,
        copy_window_bytes: RESYNC_WINDOW_BYTES,
    }
}

/// Opens the disk at `path` and recovers its store, without writing to it.
pub(super) fn recover(
    path: &Path,
    store: &Identity,
    cipher: Option<Cipher>,
    budget: Budget,
    wake_fd: RawFd,
) -> Result<UnregisteredStore, OpenError> {
    let failed = |error: &dyn Display, symptom| OpenError::Failed {
        reason: format!("{}: {error}", path.display()),
        symptom,
    };
    let transient = |error: &dyn Display| failed(error, Symptom::Other);
    let unread = || transient(&"its superblocks could not be read at first");
    let mut file = DiskFile::open_when_free(path).map_err(|error| match error.raw_os_error() {
        Some(libc::ENOENT | libc::ENXIO | libc::ENODEV | libc::ENOMEDIUM) => {
            failed(&error, Symptom::DriveMissing)
        }
        _ => transient(&error),
    })?;
    if file.kind == DiskKind::Raw && file.size == 0 {
        return Err(failed(&"its size is 0", Symptom::DriveMissing));
    }
    let log = log_device::locate(&file, path).map_err(|error| failed(&error, error.symptom()))?;
    if let Some(log) = log {
        log_device::attach(&mut file, &log).map_err(|error| transient(&error))?;
    }
    file.drop_cached().map_err(|error| transient(&error))?;
    let layout = read_layout(&file);
    if let Some(cipher) = cipher {
        // Without the layout, the cipher would make an intact store look damaged.
        if layout.is_none()
            && matches!(probe_disk(&file).map_err(|e| transient(&e))?, Probe::Shoal(_))
        {
            return Err(unread());
        }
        file.cipher = Some(Arc::new(DiskCipher::new(cipher, store.store_uuid, layout.as_ref())));
    }
    let mut reactor =
        Reactor::new(store_thread::RING_ENTRIES, wake_fd).map_err(|error| transient(&error))?;
    let params = Params {
        cluster_id: store.cluster_id,
        disk: Some(store.disk),
        device_bytes: file.size,
        log_bytes: file.log.as_ref().map(|log| log.size),
        start_id: crate::os::random::number(),
        budget,
    };
    let recovered =
        store_thread::recover(&file, params, &mut reactor).map_err(|error| transient(&error))?;
    let (found, figures) = recovered.map_err(|error| open_error(&error, &file, path))?;
    let layout = layout.ok_or_else(unread)?;
    Ok(UnregisteredStore { file, found, layout, figures, reactor })
}

/// Reads the layout of a store from its superblocks. A store survives a read error at one end of
/// its disk, so the ends are read separately.
fn read_layout(file: &DiskFile) -> Option<Layout> {
    let ends = [0, file.size.saturating_sub(CELL_BYTES)];
    let [first, last] = ends.map(|offset| file.read_cell(offset).unwrap_or_default());
    if let Probe::Shoal(found) = probe(&first, &last) { Some(found.layout) } else { None }
}

fn open_error(error: &RecoveryError, file: &DiskFile, path: &Path) -> OpenError {
    let reason = format!("{}: {error}", path.display());
    match error {
        RecoveryError::Damaged { .. } => OpenError::Damaged { reason },
        RecoveryError::LogMissing => OpenError::Failed { reason, symptom: Symptom::LogMissing },
        RecoveryError::NoStore => match probe_disk(file) {
            Ok(found @ (Probe::Empty | Probe::Unfinished)) => {
                let is_zeroed_file = || {
                    file.kind != DiskKind::Raw
                        && crate::disk::is_all_zeros(file.file()).unwrap_or(false)
                };
                let may_be_replacement = found == Probe::Empty && !is_zeroed_file();
                OpenError::Blank { reason, device: file.device_id(), may_be_replacement }
            }
            // A disk with any other content is never reformatted.
            _ => OpenError::Failed { reason, symptom: Symptom::Other },
        },
        _ => OpenError::Failed { reason, symptom: Symptom::Other },
    }
}
