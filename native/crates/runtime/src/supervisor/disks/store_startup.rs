//! The beginning of a store's thread: it locates the disk, recovers the store, registers it with
//! the cluster, and then runs it. Everything here blocks. Results reach the supervisor as
//! [`DiskEvent`]s.

use std::collections::HashSet;
use std::fmt::Display;
use std::os::fd::RawFd;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::mpsc::sync_channel;

use shoal_engine::member::{Member, MemberConfig, Recovered};
use shoal_meta::hex::Hex;
use shoal_meta::local::DeletedVolumes;
use shoal_meta::state::{Command, HeldLayers};
use shoal_store::{
    Budget, Identity, LayerState, Params, Probe, RecoveredStore, RecoveryError, RecoveryStats,
    Store,
};
use shoal_types::buffer::BufferPool;
use shoal_types::cipher::Cipher;
use shoal_types::{DiskId, LayerId, PgId};

use super::DiskEvent;
use super::discovery::DiskSearch;
use super::late_disks::DiskState;
use super::registration::{
    Announcement, Candidate, Reformat, RegistrationEvent, Reply, Restrictions, Verdict,
};
use super::rollback_detection::LogMarks;
use super::store_entry::{Medium, MediumSizes, Retry, Serving};
use super::{log_device, state_backup};
use crate::disk::{DiskCipher, DiskFile, probe_disk};
use crate::net::{AddressBook, Dialer, LinkMessage, Links, ReplyPort};
use crate::os::clock;
use crate::ring::Tag;
use crate::ring::{Mailbox, Reactor, Sender, mailbox};
use crate::supervisor::{Event, EventSender, Keyring};
use crate::threads::meta::MetaHandle;
use crate::threads::store::{
    self as store_thread, DirectReads, PeerThrottle, StoreMessage, StoreParts, StoreThread,
};

/// For this long after boot, the kernel may still be detecting disks. Until then, a blank disk at a
/// store's path may be a different disk, so it is not reformatted.
const DISK_DETECTION_MS: u64 = 60_000;
/// The bytes that a resync may have in flight per PG.
const RESYNC_WINDOW_BYTES: u32 = 4 << 20;

/// What a store's thread needs to open and run the store.
pub(super) struct StoreStartup {
    pub disk: DiskId,
    pub budget: Budget,
    pub keys: Arc<Keyring>,
    pub log_marks: LogMarks,
    pub events: EventSender,
    pub meta: MetaHandle,
    pub book: Arc<AddressBook>,
    pub dialer: Arc<Dialer>,
    /// The other running stores of this peer.
    pub local_stores: Vec<(DiskId, Sender<StoreMessage>)>,
    pub pool: BufferPool,
    pub poll_us: u64,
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
    figures: RecoveryStats,
    reactor: Reactor<Tag>,
}

/// A store that the cluster has accepted.
struct RegisteredStore {
    file: DiskFile,
    store: Box<Store>,
    figures: RecoveryStats,
    reactor: Reactor<Tag>,
    is_fit: bool,
    restrictions: Restrictions,
}

/// Why a store could not be recovered from its disk.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The disk is inaccessible, or holds something other than this store.
    #[error("{reason}")]
    Failed { reason: String, retry: Retry },
    /// The store's metadata is corrupt or missing, so nothing on the disk can be trusted.
    #[error("{reason}")]
    Damaged { reason: String },
}

impl StoreStartup {
    /// Opens the store and serves it until it is closed.
    pub fn run(self, search: &DiskSearch) {
        let disk = self.disk;
        let path = match search.locate() {
            Ok(path) => path,
            Err(error) => return self.report_lost(error.to_string(), Retry::AfterHotplug),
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
        let (store, cipher) = (&search.identity, search.cipher.clone());
        let recovered = match recover(&path, store, cipher, self.budget, inbox.wake_fd()) {
            Ok(recovered) => recovered,
            Err(OpenError::Failed { reason, retry }) => return self.report_lost(reason, retry),
            Err(OpenError::Damaged { reason }) => {
                return self.events.post(RegistrationEvent::Damaged(Reformat {
                    disk,
                    path,
                    reason,
                }));
            }
        };
        if let Some(registered) = self.register(&path, recovered) {
            self.serve(registered, sender, inbox);
        }
    }

    /// Registers the store (docs/internals/protocol.md, rule 30). Nothing is written until the
    /// cluster has confirmed that this is the newest state of the disk. Nothing is served until the
    /// cluster has recorded the log position after the first write, which marks every earlier
    /// image of the disk as outdated.
    ///
    /// Returns `None` if the store cannot serve. The supervisor has then been notified.
    fn register(&self, path: &Path, recovered: UnregisteredStore) -> Option<RegisteredStore> {
        let disk = self.disk;
        let UnregisteredStore { file, found, figures, mut reactor } = recovered;
        let saved = DiskState::read((disk, &file), found.saved_map(), &self.keys.all(), &self.meta);
        let is_fit = match self.fetch_verdict(path, &found, &saved)? {
            Verdict::Fit => true,
            Verdict::Unfit => false,
            Verdict::NeedsReformat => {
                drop((file, found, reactor));
                let reason = "it lost writes, or is an older image".to_owned();
                let reformat = Reformat { disk, path: path.to_owned(), reason };
                self.events.post(RegistrationEvent::RolledBack(reformat));
                return None;
            }
            Verdict::Duplicated(duplicates) => {
                drop((file, found, reactor));
                self.events.post(duplicates.resolve());
                return None;
            }
            Verdict::HasNewerState => {
                match state_backup::read_open_disk(&file, &self.keys.all()) {
                    Ok(state) => self.events.post(RegistrationEvent::NewerState { disk, state }),
                    Err(error) => self.report_failed(error),
                }
                return None;
            }
            // The cluster was recovered once more after the replicas had been reported.
            Verdict::NeedsInventory => {
                self.report_failed("the cluster was just recovered");
                return None;
            }
        };
        let unwritable = |error: &dyn Display| {
            self.report_lost(format!("{}: {error}", path.display()), Retry::AfterHotplug);
        };
        let begun = store_thread::begin(&file, found, &mut reactor).map_err(|e| unwritable(&e));
        let store = begun.ok()?.map_err(|error| unwritable(&error)).ok()?;

        let uuid = Hex(store.identity().store_uuid);
        let position = store.log_position();
        let restrictions = self.call(|reply| {
            RegistrationEvent::Announce(Announcement { disk, uuid, position, is_fit, reply })
        })?;
        Some(RegisteredStore { file, store, figures, reactor, is_fit, restrictions })
    }

    /// Asks the cluster whether the store can be trusted. After a cluster recovery, the store first
    /// reports its replicas, so that each PG continues from the best ones.
    fn fetch_verdict(
        &self,
        path: &Path,
        found: &RecoveredStore,
        saved: &DiskState,
    ) -> Option<Verdict> {
        let disk = self.disk;
        let uuid = found.identity().store_uuid;
        let position = found.log_position();
        let lost_writes = self.log_marks.shows_loss(disk, &uuid, position);
        let store = Hex(uuid);
        let held = member_state(found, vec![]);
        let verify = |reply| RegistrationEvent::Verify {
            candidate: Candidate { disk, uuid: store, position, lost_writes, reply },
            path: path.display().to_string(),
            backup: found.saved_map(),
        };
        let check =
            || saved.check(&self.meta).map_err(|why| self.report_lost(why, Retry::Soon)).ok();
        check()?;
        let verdict = self.call(verify)?;
        if !matches!(verdict, Verdict::NeedsInventory) {
            return Some(verdict);
        }

        // This peer may only just have learned of the recovery.
        check()?;
        let replicas = held.replicas(|pg| found.newest_stamp(pg));
        let layers = HeldLayers::of(&held);
        let command = Command::ReportReplicas {
            disk,
            store,
            log_position: position,
            lost_writes,
            replicas,
            layers,
        };
        self.call(|reply| RegistrationEvent::ReportInventory { command, reply })?;
        self.call(verify)
    }

    /// Sends a request to the supervisor and waits for the reply. An error is reported as a failure
    /// to open the store.
    fn call<T>(&self, request: impl FnOnce(Reply<T>) -> RegistrationEvent) -> Option<T> {
        let (reply, response) = sync_channel(1);
        self.events.post(request(reply));
        response.recv().ok()?.map_err(|error| self.report_failed(error)).ok()
    }

    fn serve(
        self,
        registered: RegisteredStore,
        sender: Sender<StoreMessage>,
        inbox: Mailbox<StoreMessage>,
    ) {
        let RegisteredStore { file, store, figures, reactor, is_fit, restrictions } = registered;
        let Restrictions { unfit_pgs } = restrictions;
        let disk = self.disk;
        let state = member_state(&store, unfit_pgs);
        let deleted_layers: HashSet<_> =
            state.deleted_layers.iter().map(|(_, layer)| *layer).collect();
        let position = Arc::new(AtomicU64::new(store.log_position()));
        let pgs = state.pgs.clone();
        let file = Arc::new(file);
        let size_bytes = store.device_bytes();
        let store_max = store.device_bytes_max();
        let log = store.stats().log_device_bytes;
        let sizes = MediumSizes { store: size_bytes, store_max, device: file.size, log };
        let medium = Medium { identity: *store.identity(), file: Arc::downgrade(&file), sizes };
        let direct_reads = DirectReads::default();
        let opened = OpenedStore {
            disk,

            uuid: store.identity().store_uuid,
            size_bytes,
            log_position: position.clone(),
            serving: Serving {
                sender: sender.clone(),
                port: direct_reads.port(sender.clone()),
                medium,
                figures,
                is_fit,
                pgs,
            },
            deleted_layers,
            contents: DeletedVolumes::on_disk(
                state.heads.iter().map(|(volume, _)| *volume),
                state.layers.iter().map(|(_, layer)| *layer),
            ),
        };

        for (other, store) in self.local_stores {
            let link = LinkMessage::Local { disk: other, store: Some(Arc::new(store)) };
            sender.send(StoreMessage::Link(link));
        }
        let port: ReplyPort = Arc::new(move |message| sender.send(StoreMessage::Link(message)));
        let events = self.events.clone();
        let thread = StoreThread::new(StoreParts {
            disk,
            file,
            pool: self.pool,
            store,
            member: Member::new(member_config(disk), state),
            reactor,
            inbox,
            links: Links::new(port, self.book, self.dialer),
            direct_reads,
            poll_us: self.poll_us,
            peer_throttle: self.peer_throttle,
            notices: Arc::new(move |disk, notice| events.post(Event::Store(disk, notice))),
            position,
        });
        self.events.post(DiskEvent::Opened(Box::new(opened)));
        thread.run();
    }

    fn report_failed(&self, reason: impl Display) {
        self.events.post(DiskEvent::OpenFailed { disk: self.disk, reason: reason.to_string() });
    }

    fn report_lost(&self, reason: String, retry: Retry) {
        self.events.post(DiskEvent::Lost { disk: self.disk, reason, retry });
    }
}

/// Beyond the PGs whose epochs it has, the member serves only where the cluster admits it.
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
    let transient = |error: &dyn Display| OpenError::Failed {
        reason: format!("{}: {error}", path.display()),
        retry: Retry::Soon,
    };
    let mut file = DiskFile::open_when_free(path).map_err(|error| transient(&error))?;
    if let Some(log) = log_device::locate(&file, path).map_err(|error| transient(&error))? {
        log_device::attach(&mut file, &log).map_err(|error| transient(&error))?;
    }
    if let Some(cipher) = cipher {
        let layout = match probe_disk(&file).map_err(|error| transient(&error))? {
            Probe::Shoal(found) => Some(found.layout),
            _ => None,
        };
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
    let (found, figures) = recovered.map_err(|error| {
        let reason = format!("{}: {error}", path.display());
        match error {
            RecoveryError::Damaged { .. } => OpenError::Damaged { reason },
            // The disk was wiped, or its formatting was interrupted. A disk with any other content
            // is never reformatted.
            RecoveryError::NoStore if is_blank(&file) => {
                if clock::now_ms() < DISK_DETECTION_MS {
                    OpenError::Failed { reason, retry: Retry::Soon }
                } else {
                    OpenError::Damaged { reason }
                }
            }
            // An unresponsive disk may come back.
            RecoveryError::Io(_) | RecoveryError::LogMissing => {
                OpenError::Failed { reason, retry: Retry::Soon }
            }
            _ => OpenError::Failed { reason, retry: Retry::AfterHotplug },
        }
    })?;
    Ok(UnregisteredStore { file, found, figures, reactor })
}

fn is_blank(file: &DiskFile) -> bool {
    probe_disk(file).is_ok_and(|found| matches!(found, Probe::Empty | Probe::Unfinished))
}

/// Extracts the durable state that the engine's member starts from.
pub fn member_state(store: &Store, unfit_pgs: Vec<PgId>) -> Recovered {
    let (live, deleted): (Vec<_>, Vec<_>) =
        store.layers().into_iter().partition(|(.., state)| *state == LayerState::Live);
    let by_volume = |(layer, volume, _)| (volume, layer);
    Recovered {
        heads: store.volumes(),
        pgs: store.pgs(),
        watermarks: store.watermarks(),
        layers: live.into_iter().map(by_volume).collect(),
        deleted_layers: deleted.into_iter().map(by_volume).collect(),
        unfit_pgs,
    }
}
