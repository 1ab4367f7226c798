//! Decides what a restricted client may propose and see (`docs/internals/restricted-clients.md`). The
//! leader asks before it appends a client's command, and a voter before it sends a state.

use std::collections::BTreeMap;

use shoal_types::{PeerId, VolumeId};

use crate::tables::client_view;
use crate::{
    ClusterState, Command, Endpoint, ExportOwner, Fault, FenceReason, GrantScope, Kind, NameClaim,
    Outcome, Peer, Rejection, Rights, Volume,
};

/// The labels with which the hook for libvirt and the plugin for Docker record the last user of a
/// volume. Other labels select volumes on other hosts, or for schedules.
const WRITABLE_LABELS: [&str; 2] = ["libvirt.domain", "docker.peer"];
const DENIED: Rejection = Rejection::Invalid { what: Kind::Peer, fault: Fault::Restricted };

/// One restricted client in one state.
#[derive(Clone, Copy)]
pub struct RestrictedClient<'a> {
    state: &'a ClusterState,
    peer: &'a Peer,
}

impl<'a> RestrictedClient<'a> {
    /// Looks up a restricted client. Returns `None` unless `peer` is a restricted client in
    /// `state`.
    pub fn new(peer: PeerId, state: &'a ClusterState) -> Option<Self> {
        let peer = state.peers().get(&peer).filter(|peer| peer.is_restricted())?;
        Some(Self { state, peer })
    }

    /// Returns the state that the client may know. It has the same log index.
    pub fn view(self) -> ClusterState {
        let mut granted = BTreeMap::new();
        let volumes = self.state.volumes();
        for grant in self.peer.grants.iter().flatten() {
            let named: Vec<&Volume> = match &grant.scope {
                GrantScope::Prefix { prefix } => volumes.with_prefix(prefix).collect(),
                GrantScope::Volume { volume } => volumes.get(volume).into_iter().collect(),
            };
            let usable = named.into_iter().filter(|one| self.peer.rights_on(one) > Rights::None);
            granted.extend(usable.map(|volume| (volume.id, volume)));
        }
        client_view(self.peer.id, &granted, self.state)
    }

    /// Returns whether a volume that the client may use, or has just lost, may have changed after the log
    /// index `index`. No I/O waits for any other change of its view.
    pub fn has_news_after(self, index: u64) -> bool {
        let volumes = self.state.volumes();
        let Some(changed) = volumes.log.after(index) else { return true };
        changed.iter().filter_map(|id| volumes.get(id)).any(|volume| {
            let is_fenced = volume.fencing.iter().any(|fence| fence.peer == self.peer.id);
            is_fenced || self.peer.rights_on(volume) > Rights::None
        })
    }

    /// Returns whether the client has the volume attached, and so may forward its requests.
    pub fn has_attached(self, id: VolumeId) -> bool {
        self.state.volumes().get(&id).is_some_and(|one| one.attachment_of(self.peer.id).is_some())
    }

    /// Removes from the outcome of a client's command the names of objects outside its grant.
    pub fn redact(outcome: Outcome) -> Outcome {
        outcome.map_err(|rejection| match rejection {
            Rejection::Reserved { what, name, by, .. } => {
                Rejection::Reserved { what, name, by, by_name: "(not shown)".into() }
            }
            other => other,
        })
    }

    /// Checks that the client may propose `command` (rule R3).
    ///
    /// # Errors
    /// [`Rejection::NotFound`] for a volume outside the grant, exactly as if it did not exist, and otherwise
    /// [`Fault::Restricted`], or [`Fault::Service`] for the volume of a service, a share or an NVMe export.
    pub fn authorize(self, command: &Command) -> Result<(), Rejection> {
        let me = self.peer.id;
        let is_allowed = match Needs::of(command) {
            Needs::Trust => false,
            Needs::Own { volume, peer } => self.granted(volume).map(|_| peer == me)?,
            Needs::Write(volume) => self.peer.rights_on(self.granted(volume)?) == Rights::Write,
            Needs::Attachment { volume, generation } => self
                .granted(volume)?
                .attachment_of(me)
                .is_some_and(|own| own.generation == generation),
            Needs::Export(id) => {
                let own = self.state.exports().get(&id).filter(|export| export.peer == me);
                own.ok_or(Rejection::NotFound { what: Kind::Export, id }).map(|_| true)?
            }
            Needs::Name(claim) => {
                let volume = self.granted(VolumeId(claim.owner))?;
                self.state.volumes().nbd_claim(volume.id).as_ref() == Some(claim)
            }
        };
        if is_allowed { self.check_not_served(command) } else { Err(DENIED) }
    }

    /// Refuses to take a volume from its service, share or NVMe export. The control process of a
    /// trusted peer refuses that by itself, but that of a client sees none of them, and is not trusted.
    fn check_not_served(self, command: &Command) -> Result<(), Rejection> {
        match command {
            Command::Attach { volume, .. }
            | Command::CreateExport { volume, .. }
            | Command::FenceAttachment { volume, .. }
                if self.state.is_served_to_clients(*volume)
                    || self.state.documents.has_service(*volume) =>
            {
                Err(Rejection::Invalid { what: Kind::Volume, fault: Fault::Service })
            }
            _ => Ok(()),
        }
    }

    fn granted(self, id: VolumeId) -> Result<&'a Volume, Rejection> {
        let volume = self.state.volumes().get(&id);
        let granted = volume.filter(|volume| self.peer.rights_on(volume) > Rights::None);
        granted.ok_or(Rejection::NotFound { what: Kind::Volume, id: id.0 })
    }
}

/// What the proposer of a command must be or have.
enum Needs<'a> {
    /// The command may be proposed only by a peer that is not a restricted client.
    Trust,
    /// The proposer must be `peer`, and have a grant of the volume.
    Own { volume: VolumeId, peer: PeerId },
    /// The proposer must have the right to write to the volume.
    Write(VolumeId),
    /// The command may be proposed only by the peer that has the volume attached.
    Attachment { volume: VolumeId, generation: u64 },
    /// The proposer must serve the export with this ID.
    Export(u64),
    /// The proposer must have a grant of the volume that has this NBD name.
    Name(&'a NameClaim),
}

impl<'a> Needs<'a> {
    /// Returns what a peer needs in order to propose `command`. The match has no wildcard, so a new
    /// command does not compile until it is classified, and neither does a new field of one that is
    /// allowed.
    #[rustfmt::skip] // The commands that need trust fill their lines.
    fn of(command: &'a Command) -> Self {
        use Command::*;
        match command {
            // The state machine checks the rights that each kind of attachment needs.
            Attach { volume, peer, via: _, read_only: _, queues: _, takeover: _, options: _ }
            | Detach { volume, peer, generation: _ }
            | CreateExport {
                volume, peer, endpoint: Endpoint::NbdUnix { path: _ } | Endpoint::VhostUser { path: _ },
                owner: ExportOwner::Operator | ExportOwner::Transfer { id: _, undo: None },
            } => Self::Own { volume: *volume, peer: *peer },
            DeleteExport { export } => Self::Export(*export),
            &SetForwarder { volume, generation, expected: _, is_running: _ } => Self::Attachment { volume, generation },
            FenceAttachment { volume, generation: _, reason: FenceReason::Ordered, head_epoch: None } => Self::Write(*volume),
            SetLabels { volume, snapshot: None, changes } if changes.keys().all(|key| WRITABLE_LABELS.contains(&key.as_str())) => Self::Write(*volume),
            HoldName { claim } => Self::Name(claim),
            CreateExport { .. } | FenceAttachment { .. } | SetLabels { .. } => Self::Trust,
            SetClusterLevel { .. } | RaiseIncarnation { .. } | AddPeer { .. } | UpdatePeer { .. } | RemovePeer { .. } | AddDisk { .. }
            | SetDisk { .. } | AnnounceStore { .. } | MarkStoreUnfit { .. } | RemoveDisk { .. } | CreatePolicy { .. } | SetPolicy { .. }
            | DeletePolicy { .. } | SetPgTable { .. } | PgRemove { .. } | PgJoin { .. } | PgInSync { .. } | PgCancelJoin { .. }
            | CreateVolume { .. } | ResizeVolume { .. } | RenameVolume { .. } | DeleteVolume { .. } | PurgeDone { .. } | TakeHead { .. }
            | ReleaseHead { .. } | CreateToken { .. } | UseToken { .. } | RevokeToken { .. } | RecordEvent { .. } | SetMovement { .. }
            | SetPolicyPlacement { .. } | SetDiskLabels { .. } | SetSettings { .. } | NeverVote { .. } | LeavePeer { .. }
            | RestoreVote { .. }
            | ReturnPeer { .. } | GiveUpDisks { .. } | TakeBackDisks { .. } | PgPromote { .. } | SetFillFactors { .. }
            | SetMoveRates { .. } | GrowPolicy { .. } | ReturnDisk { .. } | SetPolicyGrowth { .. } | SetLongestLease { .. }
            | ReportReplicas { .. } | CloseInventory { .. } | RequestScrub { .. } | RecordScrubResult { .. } | RecordLostBlocks { .. }
            | ClearLostBlocks { .. } | MarkDisputed { .. }
            | CreateApiToken { .. } | RevokeApiToken { .. } | SetApiEndpoint { .. } | SetApiCa { .. }
            | SetApiCertificate { .. } | SetAutomaticPolicy { .. } | DeferMinInSync { .. } | BeginSnapshots { .. }
            | AbortSnapshots { .. } | ReportLayers { .. } | DeleteSnapshots { .. } | RollbackVolume { .. } | CloneSnapshot { .. }
            | FlattenVolume { .. } | OpenSnapshot { .. } | LayerPurged { .. } | SetSchedules { .. } | SetShared { .. }
            | ConfirmFences { .. } | ConvertVolume { .. } | RecordFailedJoin { .. } | SetCutOff { .. } | MarkDiskFailing { .. }
            | ConfirmTime { .. } | SuspendExpiry { .. } | StepTime { .. } | RecycleVolume { .. } | RestoreVolume { .. }
            | PurgeVolume { .. } | ExpireVolume { .. } | SetProtected { .. } | RecordRequests { .. } | SetVolumeLimits { .. }
            | SetPolicyLimits { .. } | PgAbandon { .. } | PgRestart { .. }
            | ClearLoss { .. } | PauseTask { .. } | CancelTask { .. } | SetRemote { .. } | RemoveRemote { .. } | CreateMirror { .. }
            | ChangeMirror { .. } | SetBackupTarget { .. } | RemoveBackupTarget { .. } | ChangeBackup { .. } | StartRestore { .. }
            | ChangeRestore { .. } | RecycleKeepingSnapshots { .. } | AddAlertTarget { .. } | RemoveAlertTarget { .. }
            | SilenceAlerts { .. } | RecordAlerts { .. } | RecordAlertDelivery { .. } | SetDrive { .. } | SetPortal { .. }
            | ReportPortal { .. } | CreateHost { .. } | UpdateHost { .. } | DeleteHost { .. } | AddHostSecrets { .. }
            | CreateTarget { .. } | UpdateTarget { .. } | DeleteTarget { .. } | AttachGateway { .. } | CommitUnit { .. }
            | CreateService { .. } | UpdateService { .. } | DeleteService { .. } | AssignService { .. } | ReportService { .. }
            | SetVolumeCompression { .. } | SetPolicyCompression { .. } | PackVolume { .. } | SetClusterKey { .. }
            | HoldClusterKey { .. } | RewrapKeys { .. } | RekeyVolume { .. } | SetVolumeWeight { .. } | SetThick { .. }
            | PlanReservation { .. } | RecordFailedCommand { .. } | ReuseName { .. } | MarkBackup { .. } | ChangeVerification { .. }
            | StartRestoreInPlace { .. } | WriteDocuments { .. } | AdoptDisk { .. } | SetExclusions { .. } | ShrinkVolume { .. }
            | RenewApiToken { .. } | AnnounceAuthority { .. } | HoldNextAuthority { .. } | SwitchAuthority { .. }
            | WithdrawAuthority { .. } | ChangeGrants { .. } | SetVolumeCache { .. } | SetPolicyCache { .. }
            | SetDiskClass { .. } | ResetClones { .. } | SetCloneExpiry { .. } | RenameSnapshot { .. } | SetSnapshotExpiry { .. }
            | LockSnapshot { .. }
            | SetPreferredZone { .. } | SetTieBreaker { .. } | ConcedeTieBreak { .. } | BeginBranch { .. } | Batch { .. } => Self::Trust,
        }
    }
}
