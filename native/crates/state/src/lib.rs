//! The cluster state: peers, disks, policies, PG tables, volumes and heads.
//!
//! [`ClusterState`] is a deterministic state machine. The crate `shoal-meta` applies each committed
//! [`Command`] to it and obtains an [`Outcome`]; all other code only reads it. A command takes this way:
//!
//! 1. [`ClusterState::apply`] advances the journal, and answers a repeated proposal from its cache.
//! 2. The command's row in `command.rs` calls a method of one table (`tables`), or of a handler that
//!    borrows several (`apply`). That method validates, and only then changes the `records`.
//! 3. The journal starts a new map epoch if the map has changed, and the volumes are indexed.
//!
//! [`codec`] is the binary encoding of commands and snapshots, and [`level`] has the cluster levels that
//! this build supports. The formats are specified in `docs/internals/formats/meta.md`.

#![warn(missing_docs)]

#[cfg(not(feature = "typescript"))]
extern crate shoal_no_typescript as ts_rs;

mod accepted_loss;
mod apply;
mod change_log;
mod changes;
mod cluster;
pub mod codec;
mod command;
mod command_arguments;
mod command_table;
#[cfg(feature = "testing")]
pub mod fixture;
pub mod hex;
mod kind;
pub mod level;
pub mod limits;
mod outcome;
mod outcome_cache;
mod proposal;
mod queries;
mod recent_changes;
mod records;
mod restricted_client;
mod table_delta;
mod tables;
mod timeline;
mod tree_changes;
mod validate;
mod view;

pub use apply::NewerDisk;
pub use change_log::Touched;
pub use changes::{StateChanges, StateCursor, StateTable};
pub use cluster::{ClusterState, Genesis};
pub use command::{COMMANDS, Command};
pub use command_arguments::{
    AttachOptions, BatchedCommands, CloneOptions, InSyncItem, JoinItem, RemovalReason, TakeBasis,
    Target,
};
pub use command_table::CommandInfo;
pub use kind::Kind;
pub use outcome::{
    Applied, Fault, Outcome, OutcomeView, PgOutcome, PgRefused, PgResult, Rejection, RejectionView,
};
pub use proposal::Proposal;
pub use recent_changes::{ChangeRecorder, ReadGuard};
pub use records::alerts::{
    Alert, AlertChange, AlertChangeKind, AlertChannel, AlertNotification, AlertSilence,
    AlertTarget, Alerts,
};
pub use records::api_access::{
    ApiAccess, ApiEndpoint, ApiToken, CertificateRequest, Role, TokenScope,
};
pub use records::authority::{Authority, NextAuthority, Resealed};
pub use records::clock::{ClockRecord, StepKind};
pub use records::counters::Counters;
pub use records::disk::{Disk, DiskClass, NewDisk};
pub use records::documents::{Document, DocumentWrite, Documents};
pub use records::drive::Drive;
pub use records::event::{Event, Severity};
pub use records::export::{Endpoint, Export, ExportOwner, Undo};
pub use records::failed_commands::{CommandFailure, FailedCommand};
pub use records::faults::{Exclusion, ExclusionCause, Faults, Incident};
pub use records::fill::{Fill, FillWriter};
pub use records::grant::{Grant, GrantScope, Rights};
pub use records::held_names::{HeldName, NameClaim, NameKind};
pub use records::integrity::{
    BACKGROUND_SCRUB, BlockRange, DISK_CHECK_ID_MIN, Damage, DiskResult, DisputedRange, Integrity,
    LostRange, Scrub, ScrubResult,
};
pub use records::io_limits::{IoLimits, project_rates};
pub use records::iscsi::{
    Gateway, Host, HostAccess, HostChap, Iscsi, IscsiTarget, Network, Portal, PortalReport,
    SealedSecrets, StoredUnit, UnitAuthor,
};
pub use records::keys::{ClusterKeys, Encryption, WrappedKey};
pub use records::layers::{DroppedLayer, Layer, LayerTree, Parent, Snapshot, SnapshotState};
pub use records::losses::{Loss, Losses};
pub use records::maintenance::{Maintenance, Settings};
pub use records::mirror_state::{
    IncomingPoint, MirrorRole, MirrorState, MirrorSummary, RecoveryPoint, member_identity,
};
pub use records::peer::{Address, AddressRole, Domains, MemberState, NewPeer, Peer};
pub use records::pg::PgTable;
pub use records::placement::{ClassRule, FACTOR_ONE, Localize, MoveRates, Movement, Rules};
pub use records::policy::{FailureDomain, NewPolicy, Policy, ReadMode, Redundancy};
pub use records::recovery::history::{Branch, Continuations};
pub use records::recovery::inventory::RecoveryInventory;
pub use records::recovery::restore::RestoreProgress;
pub use records::recovery::withdrawal::admitted_hosts;
pub use records::request_history::{HistoryEntry, RequestHistory, RequestOutcome, RequestReport};
pub use records::reservation::{ReservationPlan, SpaceNeed};
pub use records::services::{
    Candidate, FloatingService, NvmeSettings, NvmeTransport, ServicePhase, ServiceProtocol,
    ServiceReport, ServiceSettings, ShareSettings, ShareUser,
};
pub use records::sharing::{FenceReason, Forwarder};
pub use records::sites::{
    BackupJob, BackupPlace, BackupRequest, BackupRun, BackupSchedule, BackupStep, BackupTarget,
    InPlaceRestore, JobError, JobExport, JobStatus, Mirror, MirrorSettings, MirrorStep,
    MirrorVolumes, PlannedSnapshot, Remote, RestoreJob, RestoreSource, RestoreStep, Sites,
    VolumeCopy,
};
pub use records::snapshot_work::{
    CutStep, GroupMember, HeldLayers, LayerReport, NewSnapshot, Schedule, SnapshotGroup,
    SweepProgress, SweepStall,
};
pub use records::tasks::{
    CancellableTask, PausableTask, ScrubControl, SweepStatus, Sweeps, TaskControls,
};
pub use records::tie_break::{TieBreak, TieBreaker};
pub use records::token::Token;
pub use records::verification::{DamagedBackup, VerifyJob, VerifySchedule, VerifyStep};
pub use records::volume::{
    Attachment, Conversion, Expiry, Fenced, Head, HeadOwner, Recycled, ReversalStep, Via, Volume,
    VolumeState,
};
pub use records::voters::{ConfChange, Voters};
pub use restricted_client::RestrictedClient;
pub use table_delta::{PgMembers, TableDelta};
pub use tables::{Access, Disks, ExportRecords, Exports, Peers, Placement, Services, Volumes};
pub use timeline::TimelineTail;
pub use tree_changes::TreeRemovals;
pub use validate::Invariants;
pub use view::{StateView, state_json};

// Shared by the submodules, but not exported.
use change_log::{ChangeLog, RowLog};
use outcome_cache::OutcomeCache;
use recent_changes::{RecentChanges, TRANSACTION_LEVEL};
use records::clock::TimeStep;
use records::disk::check_weight;
use records::leases::Leases;
use records::peer::check_addresses;
use records::pg::{PG_MEMBERS_MAX, PgJson};
use records::placement::{FACTOR_MAX, FACTOR_MIN, FillFactors, check_labels};
use records::policy::check_min_in_sync;
use records::recovery::history::RecoveryHistory;
use records::recovery::inventory::DiskReport;
use shoal_engine::mutants;
use tables::Journal;
use timeline::Timeline;
use tree_changes::TreeLog;
use validate::{check_name, check_text, ensure, is_name};
