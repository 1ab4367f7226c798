//! Decides with the cluster whether a store may serve, and reformats the stores that cannot be
//! trusted (docs/internals/protocol.md, rule 30). A store's thread sends the requests and waits for
//! the replies. Each step is a [`RegistrationEvent`] that carries all of its state.
//!
//! A store that lost writes or is damaged is given up in this order:
//!
//! 1. No other disk on this machine has the same identity, which might hold the newest data.
//! 2. Other in-sync replicas of all its PGs are reachable. Until then, its own replicas may be the
//!    best ones left, so it stays closed and is checked again later.
//! 3. The cluster durably evicts the disk and marks its replicas for a full rebuild.
//! 4. The store is reformatted under the same identity. Its new log starts beyond every position
//!    that the old one may have reached, because the old disk may reappear.
//!
//! The last in-sync replica of a PG is never reformatted. The operator decides in that case.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::mpsc::{SyncSender, channel};

use shoal_meta::hex::StoreUuid;
use shoal_meta::local;
use shoal_meta::state::{ClusterState, Command, Rejection, Severity};
use shoal_store::MapOrder;
use shoal_types::{DiskId, PgId};
use shoal_wire::hello::Purpose;

use super::discovery::{Duplicates, identity_of};
use super::state_backup::StateBackup;
use super::store_entry::Retry;
use super::{DiskEvent, Stores, media};
use crate::net::DialTarget;
use crate::supervisor::context::ProposalResult;
use crate::supervisor::{Context, Event};
use crate::threads::meta::MetaMessage;

/// The name of the worker threads.
const THREAD_NAME: &str = "register-store";

/// The channel on which a store's thread waits for the result of its request.
pub type Reply<T> = SyncSender<Result<T, RegistrationError>>;

/// The cluster's decision on a recovered store.
pub enum Verdict {
    /// The store has all of its writes.
    Fit,
    /// The store may run, but its replicas need a full rebuild.
    Unfit,
    /// The store lost writes, and none of its data is needed.
    NeedsReformat,
    /// The store lost writes, but another disk has the same identity.
    Duplicated(Duplicates),
    /// This peer is the only voter, and started from an older cluster state than the disk's backup.
    HasNewerState,
    /// The cluster was recovered, and first needs to know which replicas the store holds.
    NeedsInventory,
}

/// The parts of an announced store that it must not serve as they are.
pub struct Restrictions {
    /// The PGs whose replicas on this store must not be used.
    pub unfit_pgs: Vec<PgId>,
}

/// A store that has made its first write, and waits for its [`Restrictions`].
pub struct Announcement {
    pub disk: DiskId,
    pub uuid: StoreUuid,
    /// The end of its data log.
    pub position: u64,
    /// Whether its verdict was [`Verdict::Fit`].
    pub is_fit: bool,
    pub reply: Reply<Restrictions>,
}

/// Why a store could not be registered. The attempt is repeated later.
#[derive(Debug, thiserror::Error)]
pub enum RegistrationError {
    #[error("this peer is in no cluster")]
    NoCluster,
    #[error("failed to {step}: {result:?}")]
    Proposal { step: &'static str, result: Box<ProposalResult> },
    #[error("it lost its last writes, or is an older image, and is left unchanged: {0}")]
    LostWrites(SourceError),
    #[error("the peers that have its data are just coming back")]
    SourcesReturning,
}

impl RegistrationError {
    fn proposal(step: &'static str, result: ProposalResult) -> Self {
        Self::Proposal { step, result: Box::new(result) }
    }
}

/// Why the replicas of a store cannot be given up yet.
#[derive(Debug, thiserror::Error)]
pub enum SourceError {
    #[error("this peer is in no cluster")]
    NoCluster,
    /// Holds the other in-sync members of a PG, none of which is reachable.
    #[error(
        "{}; bring back whatever can be brought back; if it is permanently gone, remove it with \
         --force, then run: shoal volume recover VOLUME",
        describe_unreachable(.0)
    )]
    Unreachable(BTreeSet<DiskId>),
}

/// A recovered store that waits for its [`Verdict`].
pub struct Candidate {
    pub disk: DiskId,
    pub uuid: StoreUuid,
    /// The end of its data log.
    pub position: u64,
    /// Whether its log ends before this peer's log mark.
    pub lost_writes: bool,
    pub reply: Reply<Verdict>,
}

/// A store that is to be reformatted.
pub struct Reformat {
    pub disk: DiskId,
    pub path: PathBuf,
    /// What is wrong with the store, for the operator.
    pub reason: String,
}

/// A store that is on its way through steps 1 to 3.
pub enum Suspect {
    /// It was recovered but has lost writes. Its thread waits for the verdict.
    LostWrites(Candidate),
    /// It could not be recovered. Its thread has ended.
    Damaged(Reformat),
}

/// The requests of store threads, and the results of the steps that serve them.
pub enum RegistrationEvent {
    /// Request: decide whether the store can be trusted. `backup` is the version of the cluster
    /// state on the disk.
    Verify { candidate: Candidate, path: String, backup: Option<MapOrder> },
    /// Request: propose `command`, which lists the store's replicas after a cluster recovery.
    ReportInventory { command: Command, reply: Reply<()> },
    /// Request: record the log position after the store's first write.
    Announce(Announcement),
    /// Request: reformat a damaged store if no data is lost by that.
    Damaged(Reformat),
    /// Request: reformat a store after [`Verdict::NeedsReformat`]. Only a new log that starts
    /// beyond the lost one is trusted at the next start.
    RolledBack(Reformat),
    /// Request: adopt the cluster state from the disk after [`Verdict::HasNewerState`]. The process
    /// exits and restarts with that state.
    NewerState { disk: DiskId, state: Box<ClusterState> },

    /// A restored cluster has processed the return of a missing disk.
    Returned { candidate: Candidate, was_complete: bool, result: ProposalResult },
    /// The cluster has answered the query for the recorded log position.
    PositionQueried { candidate: Candidate, was_complete: bool, result: ProposalResult },
    /// The proposal for `ReportInventory` has completed.
    InventoryReported { reply: Reply<()>, result: ProposalResult },
    /// The proposal for `Announce` has completed.
    Announced { store: Announcement, result: ProposalResult },
    /// Step 1 has completed.
    DuplicatesSearched { suspect: Suspect, duplicates: Option<Duplicates> },
    /// Step 2 has completed.
    SourcesProbed { suspect: Suspect, probe: SourceProbe },
    /// Step 3 has completed.
    MarkedUnfit { suspect: Suspect, result: ProposalResult },
    /// Step 4 has completed.
    Reformatted { disk: DiskId, reason: String },
}

impl From<RegistrationEvent> for Event {
    fn from(event: RegistrationEvent) -> Self {
        DiskEvent::Registration(event).into()
    }
}

impl Candidate {
    fn answer(self, verdict: Result<Verdict, RegistrationError>) {
        answer(&self.reply, verdict);
    }
}

impl Suspect {
    fn disk(&self) -> DiskId {
        match self {
            Self::LostWrites(candidate) => candidate.disk,
            Self::Damaged(reformat) => reformat.disk,
        }
    }
}

pub(super) fn handle(
    context: &Context,
    event: RegistrationEvent,
    stores: &mut Stores,
    backups: &StateBackup,
) {
    use RegistrationEvent as E;
    let mut registrar = Registrar { context, stores };
    match event {
        E::Verify { candidate, path, backup } => {
            if backup.is_some_and(|backup| backups.is_newer_than_log(candidate.disk, backup)) {
                return candidate.answer(Ok(Verdict::HasNewerState));
            }
            registrar.verify(candidate, path);
        }
        E::Returned { candidate, was_complete, result } => match result {
            Ok(Ok(_)) => registrar.query_position(candidate, was_complete),
            other => candidate.answer(Err(RegistrationError::proposal("return the disk", other))),
        },
        E::PositionQueried { candidate, was_complete, result } => {
            registrar.on_position_queried(candidate, was_complete, result);
        }
        E::ReportInventory { command, reply } => {
            context.propose(command, move |result| E::InventoryReported { reply, result });
        }
        E::InventoryReported { reply, result } => match result {
            Ok(Ok(_)) => answer(&reply, Ok(())),
            other => answer(&reply, Err(RegistrationError::proposal("report its replicas", other))),
        },
        E::Announce(store) => {
            let command = Command::AnnounceStore {
                disk: store.disk,
                store: store.uuid,
                log_position: store.position,
            };
            context.propose(command, move |result| E::Announced { store, result });
        }
        E::Announced { store, result } => {
            answer(&store.reply, registrar.restrictions(&store, result))
        }
        E::NewerState { disk, state } => context.meta.send(MetaMessage::StaleLog { disk, state }),
        E::Damaged(reformat) => registrar.search_duplicates(Suspect::Damaged(reformat)),
        E::DuplicatesSearched { suspect, duplicates } => {
            registrar.on_duplicates_searched(suspect, duplicates);
        }
        E::SourcesProbed { suspect, probe } => registrar.on_sources_probed(suspect, &probe),
        E::MarkedUnfit { suspect, result } => registrar.on_marked_unfit(suspect, result),
        E::RolledBack(reformat) => registrar.reformat(reformat),
        E::Reformatted { disk, reason } => {
            let message =
                format!("{disk} is damaged ({reason}) and is rebuilt from other replicas");
            context.record_disk_event(disk, Severity::Error, "store_rebuilt", message);
            stores.start(disk);
        }
    }
}

/// The collaborators of one step.
struct Registrar<'a> {
    context: &'a Context,
    stores: &'a mut Stores,
}

impl Registrar<'_> {
    /// If the cluster was restored from its disks without this one, the disk is returned first.
    fn verify(&self, candidate: Candidate, path: String) {
        let (disk, store) = (candidate.disk, candidate.uuid);
        if self.context.meta.read(|state| state.restored().missing.contains(&disk)) != Some(true) {
            return self.query_position(candidate, false);
        }
        let Some(peer) = self.context.peer_id() else { return };
        let was_complete = self.is_complete(disk);
        let (epochs, layers) = Default::default();
        let command = Command::ReturnDisk { disk, store, peer, path, epochs, layers };
        self.context.propose(command, move |result| RegistrationEvent::Returned {
            candidate,
            was_complete,
            result,
        });
    }

    /// Fetches the log position that the cluster has recorded. If `was_complete` is set, replicas
    /// that now need a rebuild need it because the disk was absent, not because it lost writes.
    fn query_position(&self, candidate: Candidate, was_complete: bool) {
        if candidate.lost_writes {
            return self.search_duplicates(Suspect::LostWrites(candidate));
        }
        // Position 0 is always rejected as stale, and the rejection carries the recorded position.
        let query =
            Command::AnnounceStore { disk: candidate.disk, store: candidate.uuid, log_position: 0 };
        self.context.propose(query, move |result| RegistrationEvent::PositionQueried {
            candidate,
            was_complete,
            result,
        });
    }

    fn on_position_queried(
        &self,
        candidate: Candidate,
        was_complete: bool,
        result: ProposalResult,
    ) {
        match result {
            Ok(Err(Rejection::Stale { current, .. })) if current <= candidate.position => {
                let is_fit = was_complete || self.is_complete(candidate.disk);
                candidate.answer(Ok(if is_fit { Verdict::Fit } else { Verdict::Unfit }));
            }
            Ok(Err(Rejection::InventoryPending { .. })) => {
                candidate.answer(Ok(Verdict::NeedsInventory))
            }
            // The log ends too early, or this is not the store that is registered for the disk.
            Ok(Err(Rejection::Stale { .. } | Rejection::Invalid { .. })) => {
                self.search_duplicates(Suspect::LostWrites(candidate));
            }
            other => candidate.answer(Err(RegistrationError::proposal("verify the store", other))),
        }
    }

    /// Turns the result of an announcement into its reply.
    fn restrictions(
        &self,
        store: &Announcement,
        result: ProposalResult,
    ) -> Result<Restrictions, RegistrationError> {
        match result {
            Ok(outcome) if local::is_announced(&outcome, store.position) => {}
            // For a store that lost writes, the cluster has recorded a later position.
            Ok(Err(Rejection::Stale { .. })) if !store.is_fit => {}
            other => return Err(RegistrationError::proposal("announce the store", other)),
        }
        let restrictions = self
            .context
            .meta
            .read(|state| Restrictions { unfit_pgs: local::invalid_replicas(state, store.disk) });
        restrictions.ok_or(RegistrationError::NoCluster)
    }

    /// Step 1. The operator may choose to continue from the last replica, so a store must not be
    /// presented as that while its replacement is connected too.
    fn search_duplicates(&self, suspect: Suspect) {
        let disk = suspect.disk();
        // A log that is known to have lost writes is too short, whatever position is recorded.
        let beyond_suspect = match &suspect {
            Suspect::LostWrites(candidate) => candidate.position + 1,
            Suspect::Damaged(_) => 0,
        };
        let search = self.stores.search_for(disk).zip(self.recorded_position(disk));
        self.context.spawn(THREAD_NAME, move || {
            let duplicates = search.and_then(|(search, recorded)| {
                search.find_duplicates(recorded.max(beyond_suspect))
            });
            RegistrationEvent::DuplicatesSearched { suspect, duplicates }
        });
    }

    /// Starts step 2, unless there are duplicates or a damaged store has a PG's last replica.
    fn on_duplicates_searched(&mut self, suspect: Suspect, duplicates: Option<Duplicates>) {
        let disk = suspect.disk();
        if let Some(duplicates) = duplicates {
            return match suspect {
                Suspect::LostWrites(candidate) => {
                    candidate.answer(Ok(Verdict::Duplicated(duplicates)))
                }
                Suspect::Damaged(_) => {
                    self.context.spawn(THREAD_NAME, move || duplicates.resolve())
                }
            };
        }
        if let Suspect::Damaged(Reformat { reason, .. }) = &suspect {
            let last = self.context.meta.read(|s| local::last_in_sync(s, disk)).unwrap_or(1);
            if last > 0 {
                let reason =
                    format!("{reason}; it has the last replica of {last} placement groups");
                return self.keep_last_replica(disk, reason);
            }
        }
        SourceProbe::start(self.context, disk, move |probe| RegistrationEvent::SourcesProbed {
            suspect,
            probe,
        });
    }

    fn keep_last_replica(&mut self, disk: DiskId, reason: String) {
        if self.stores.get(disk).is_some_and(|entry| !entry.loss().is_lost()) {
            let message = format!("{disk} cannot be opened, and is left unchanged: {reason}");
            self.context.record_disk_event(disk, Severity::Error, "store_damaged", message);
        }
        // A retry can succeed: this peer may learn of other replicas later, or the operator may
        // continue from an older one.
        self.stores.on_lost(disk, reason, Retry::Soon);
    }

    /// Starts step 3. The store waits for its result, because the next start might not notice a
    /// loss that was not recorded.
    fn on_sources_probed(&mut self, suspect: Suspect, probe: &SourceProbe) {
        match (probe.check(self.context), suspect) {
            (Ok(()), suspect) => {
                let command = Command::MarkStoreUnfit { disk: suspect.disk() };
                let done = move |result| RegistrationEvent::MarkedUnfit { suspect, result };
                self.context.propose(command, done);
            }
            (Err(error), Suspect::LostWrites(candidate)) => {
                candidate.answer(Err(RegistrationError::LostWrites(error)));
            }
            (Err(error), Suspect::Damaged(Reformat { disk, reason, .. })) => {
                let reason = format!("{reason}; it is left unchanged: {error}");
                self.stores.on_lost(disk, reason, Retry::Soon);
            }
        }
    }

    fn on_marked_unfit(&mut self, suspect: Suspect, result: ProposalResult) {
        let (disk, is_evicted) =
            (suspect.disk(), result.as_ref().is_ok_and(local::is_fully_evicted));
        let is_last = |state: &ClusterState| local::has_invalid_last_replica(state, disk);
        match suspect {
            Suspect::Damaged(reformat) if is_evicted => self.reformat(reformat),
            Suspect::Damaged(reformat) => self.stores.on_failed(disk, reformat.reason),
            Suspect::LostWrites(candidate) => candidate.answer(match result {
                Ok(Ok(_)) if is_evicted => Ok(Verdict::NeedsReformat),
                Ok(Ok(_)) if self.context.meta.read(is_last) == Some(true) => Ok(Verdict::Unfit),
                // The other replicas are reachable, but the cluster state does not show that yet.
                Ok(Ok(_)) => Err(RegistrationError::SourcesReturning),
                other => Err(RegistrationError::proposal("report its lost writes", other)),
            }),
        }
    }

    /// Step 4.
    fn reformat(&mut self, reformat: Reformat) {
        let Reformat { disk, path, reason } = reformat;
        let identity = self.context.meta.read(|state| identity_of(state, disk)).flatten();
        let Some((identity, position)) = identity.zip(self.recorded_position(disk)) else {
            return self.stores.on_failed(disk, reason);
        };
        let cipher = match self.stores.cipher_of(disk) {
            Ok(cipher) => cipher,
            Err(missing) => return self.stores.on_failed(disk, missing.to_string()),
        };
        self.context.spawn(THREAD_NAME, move || {
            match media::reformat(&path, identity, cipher, position) {
                Ok(()) => DiskEvent::Registration(RegistrationEvent::Reformatted { disk, reason }),
                Err(error) => {
                    let reason = format!("{reason}; {}", error.message);
                    DiskEvent::Lost { disk, reason, retry: Retry::Soon }
                }
            }
        });
    }

    /// Returns the furthest position that the store's log is known to have reached. A cluster that
    /// was restored from its disks may have recorded less than this peer's log mark.
    fn recorded_position(&self, disk: DiskId) -> Option<u64> {
        let record = self.context.meta.read(|state| {
            let record = state.disks().get(&disk)?;
            Some((record.store.0, record.log_position))
        });
        let (uuid, position) = record.flatten()?;
        let mark = self.context.files.log_marks().read(disk, &uuid);
        Some(position.max(mark.unwrap_or(0)))
    }

    /// Returns whether no replica on the disk waits for a rebuild.
    fn is_complete(&self, disk: DiskId) -> bool {
        self.context.meta.read(|state| local::is_rebuilt(state, disk)) == Some(true)
    }
}

/// The result of dialing the other in-sync members of a disk's PGs.
///
/// Only a connection to the store itself counts. The cluster state may be outdated, above all after
/// a power failure of the whole cluster, and a member that it lists as in sync may never return.
pub struct SourceProbe {
    disk: DiskId,
    reachable: BTreeSet<DiskId>,
}

impl SourceProbe {
    /// Dials the members, and posts an event when all attempts have ended.
    pub(super) fn start<E: Into<Event>>(
        context: &Context,
        disk: DiskId,
        to_event: impl FnOnce(Self) -> E + Send + 'static,
    ) {
        let sources = context.meta.read(|state| local::alternative_sources(state, disk));
        let sources: BTreeSet<DiskId> =
            sources.iter().flatten().flat_map(local::Sources::disks).collect();
        let (sender, reached) = channel();
        for source in sources {
            let sender = sender.clone();
            if context.open_stores.get(source).is_some() {
                let _ = sender.send(source);
            } else if let Some(address) = context.book.owner(source) {
                let target = DialTarget { address, purpose: Purpose::Replication(source) };
                context.dialer.dial(target, move |result| {
                    if result.is_ok() {
                        let _ = sender.send(source);
                    }
                });
            }
        }
        drop(sender);
        context.spawn(THREAD_NAME, move || {
            to_event(Self { disk, reachable: reached.iter().collect() })
        });
    }

    pub(super) fn disk(&self) -> DiskId {
        self.disk
    }

    /// Checks against the present cluster state that each PG has a reachable source.
    pub(super) fn check(&self, context: &Context) -> Result<(), SourceError> {
        let sources = context.meta.read(|state| local::alternative_sources(state, self.disk));
        let mut by_pg = sources.ok_or(SourceError::NoCluster)?.into_iter();
        match by_pg.find(|sources| !sources.suffice(|disk| self.reachable.contains(&disk))) {
            Some(sources) => Err(SourceError::Unreachable(
                sources.disks().filter(|disk| !self.reachable.contains(disk)).collect(),
            )),
            None => Ok(()),
        }
    }
}

fn describe_unreachable(disks: &BTreeSet<DiskId>) -> String {
    let ids: Vec<String> = disks.iter().map(|disk| disk.0.to_string()).collect();
    match &ids[..] {
        [] => "no other replica is in sync".to_owned(),
        [id] => format!("disk {id} has its data, but is unreachable"),
        _ => format!("disks {} have its data, but are unreachable", ids.join(", ")),
    }
}

/// The reply is dropped if the store's thread has ended.
fn answer<T>(reply: &Reply<T>, result: Result<T, RegistrationError>) {
    let _ = reply.send(result);
}
