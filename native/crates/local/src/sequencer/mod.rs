//! Sequences the life cycle of one peer's heads: each attached volume and each job gets a head, the
//! cluster grants it a head epoch, and the epoch is released after the head has stopped. A shared
//! volume gets a forwarder instead, and its [`SharedAttachment`] takes and releases the head.
//!
//! The data process and the simulator pass every [`Input`] to a [`HeadSequencer`] together with
//! their current cluster state, and execute the resulting [`Action`]s in order.
//!
//! ```text
//! Refused ◀─▶ Acquiring ─▶ Granted ─▶ Closing ─▶ removed, then released
//!    └────────────┴───────────┴─────▶ Fenced ──▶ released, then removed by a detach or a new attachment
//! ```

mod api;
mod entry;
#[cfg(test)]
mod tests;
mod worklist;

use std::collections::BTreeMap;

use shoal_engine::head::{HeadCommand, HeadEvent, HeadTiming, ReadMode};
use shoal_engine::shared::Notice;
use shoal_types::{HeadEpoch, PgId, VolumeId, invariant, mutant};

pub use api::{Action, HeadKey, Input, PeerView, Purpose, VolumeInput};
use entry::SharedEntry;
pub use entry::{HeadEntry, HeadState};
use worklist::Worklist;

use super::heads::{
    attached_to, has_remote_clients, head_config, head_reads, is_fenced, is_taken_over,
    may_have_permits, orphaned_heads,
};
use super::shared::{SharedAttachment, SharedInput, Step, Ticket, confirm_fences, is_restricted};
use super::{ChainTracker, Scope, SequencerTiming};
use shoal_state::hex::ProcessNonce;
use shoal_state::{Applied, ClusterState, Command, Outcome, Rejection, StateCursor, Volume};

/// The heads and forwarders of one data process.
#[derive(Debug)]
pub struct HeadSequencer {
    process: ProcessNonce,
    timing: SequencerTiming,
    entries: BTreeMap<VolumeId, HeadEntry>,
    last_key: HeadKey,
    /// The number of releases of orphaned head epochs that are in flight.
    orphan_releases: u32,
    is_shutting_down: bool,
    /// The time of the first input.
    started_us: Option<u64>,
    /// Whether the permits that an earlier process of this peer has granted may still be valid, so that
    /// its heads must be neither taken nor released (`docs/internals/shared-volumes.md`, rule B20).
    inherits_permits: bool,
    worklist: Worklist,
    actions: Vec<(VolumeId, Action)>,
}

impl<'a> PeerView<'a> {
    fn volume(&self, volume: VolumeId) -> Option<&'a Volume> {
        self.state?.volumes().get(&volume)
    }
}

impl HeadSequencer {
    /// Creates the sequencer of the data process `process`, without any heads.
    pub fn new(process: ProcessNonce, timing: SequencerTiming) -> Self {
        Self {
            process,
            timing,
            entries: BTreeMap::new(),
            last_key: 0,
            orphan_releases: 0,
            is_shutting_down: false,
            started_us: None,
            inherits_permits: timing.permit_us > 0,
            worklist: Worklist::default(),
            actions: Vec::new(),
        }
    }

    /// Returns the entries by volume.
    pub fn entries(&self) -> &BTreeMap<VolumeId, HeadEntry> {
        &self.entries
    }

    /// Returns whether `key` identifies the volume's current head.
    pub fn has_key(&self, volume: VolumeId, key: HeadKey) -> bool {
        self.entries.get(&volume).is_some_and(|entry| entry.head_key() == Some(key))
    }

    /// Returns whether other peers may be reading under this peer's permits. It must then let its lease
    /// expire, instead of giving it up (`docs/internals/shared-volumes.md`, rule B20).
    pub fn has_permits(&self) -> bool {
        mutant!(LeaseEndsBeforePermits => return false);
        let mut attachments = self.entries.values().filter_map(|entry| entry.shared.as_ref());
        self.inherits_permits || attachments.any(|shared| shared.attachment.has_permits())
    }

    /// Returns the volumes that the next reconciliation pass must visit, if the previous pass saw
    /// the cluster state at `since`.
    pub fn scope(&self, state: &ClusterState, since: Option<&StateCursor>) -> Scope {
        match since.and_then(|cursor| state.volumes_concerned_since(cursor)) {
            // A recovery withholds the chains together with the views.
            Some(changed) if !state.inventory().is_open => self.worklist.scope_of(&changed),
            _ => Scope::All,
        }
    }

    /// Processes one input, and returns the actions for each volume.
    pub fn handle(&mut self, view: PeerView<'_>, input: Input) -> Vec<(VolumeId, Action)> {
        self.started_us.get_or_insert(view.now_us);
        mutant!(InheritedPermitsIgnored => self.inherits_permits = false);
        match input {
            Input::Reconcile(scope) => self.reconcile(view, &scope),
            Input::SendChains(scope) => {
                scope.keys_of(&self.entries).into_iter().for_each(|v| self.send_chain(view, v))
            }
            Input::Tick => self.tick(view),
            Input::FenceAll => self.volumes().into_iter().for_each(|v| self.fence(view, v)),
            Input::BeginShutdown => self.is_shutting_down = true,
            Input::Volume(volume, input) => self.on_volume_input(view, volume, input),
        }
        for (volume, action) in &self.actions {
            // Every pass repeats these two.
            if !matches!(action, Action::Export(_) | Action::Unexport(_)) {
                self.worklist.add(*volume);
            }
        }
        std::mem::take(&mut self.actions)
    }

    fn on_volume_input(&mut self, view: PeerView<'_>, volume: VolumeId, input: VolumeInput) {
        self.worklist.add(volume);
        match input {
            VolumeInput::Close { drain_us } => self.close(view, volume, drain_us),
            VolumeInput::Answered(purpose, result) => self.on_answer(view, volume, purpose, result),
            VolumeInput::Head(key, command) if self.has_key(volume, key) => {
                self.on_head_command(view, volume, command);
            }
            VolumeInput::ViewBarrier { key, pg, refresh_id } if self.has_key(volume, key) => {
                self.refresh_view(view, volume, pg, refresh_id);
            }
            VolumeInput::Notice(key, notice) if self.has_entry(volume, key) => {
                self.on_notice(view, volume, notice);
            }
            VolumeInput::Ended(key) if self.has_entry(volume, key) => self.on_ended(view, volume),
            _ => {}
        }
    }

    fn on_answer(
        &mut self,
        view: PeerView<'_>,
        volume: VolumeId,
        purpose: Purpose,
        result: Result<Outcome, String>,
    ) {
        match purpose {
            Purpose::Take(key) => self.on_acquired(view, volume, key, result),
            Purpose::Shared(key, ticket) if self.has_entry(volume, key) => {
                self.drive_shared(view, volume, SharedInput::Proposed(ticket, result.ok()));
            }
            Purpose::Close(key) => self.emit(volume, Action::Closed(key)),
            // If the volume was attached here again, its next head has waited for this release.
            Purpose::Fence => self.emit(volume, Action::Reconcile),
            Purpose::Orphan => {
                self.orphan_releases -= 1;
                self.release_orphans(view, &Scope::All);
            }
            Purpose::Shared(..) | Purpose::Other => {}
        }
    }

    fn on_head_command(&mut self, view: PeerView<'_>, volume: VolumeId, command: HeadCommand) {
        if self.is_shared(volume) {
            return self.on_shared_head_command(view, volume, command);
        }
        match command {
            HeadCommand::Active { .. } => self.on_active(volume),
            HeadCommand::Report { head_epoch, report } => {
                let command = Command::ReportLayers { volume, head_epoch, report: report.into() };
                self.emit(volume, Action::Propose(Purpose::Other, command));
            }
            HeadCommand::Released => self.on_drained(view, volume),
            HeadCommand::Fenced { .. } => self.on_stopped(view, volume),
            _ => {}
        }
    }

    // Following the cluster state.

    fn reconcile(&mut self, view: PeerView<'_>, scope: &Scope) {
        let (Some(me), Some(state)) = (view.me, view.state) else { return };
        self.worklist.begin_pass(scope);
        let attached: BTreeMap<VolumeId, u64> = attached_to(state, scope, me).into_iter().collect();
        for (volume, generation) in &attached {
            self.follow_attachment(view, &state.volumes()[volume], *generation);
        }
        // Only the head of the current attachment serves an export.
        let is_exported = |volume: VolumeId, entry: &HeadEntry| {
            attached.get(&volume) == Some(&entry.generation)
                && state.exports().of_attachment(volume, me).next().is_some()
        };
        // Exports end before their heads. Otherwise their clients would retry.
        let volumes = scope.keys_of(&self.entries);
        for &volume in &volumes {
            if !is_exported(volume, &self.entries[&volume]) {
                self.emit(volume, Action::Unexport(self.entries[&volume].key));
            }
        }
        for volume in volumes.into_iter().filter(|volume| !attached.contains_key(volume)) {
            self.end_attachment(view, volume);
        }
        self.release_orphans(view, scope);
        // Withdrawing first has freed the names that new exports may take.
        for volume in scope.keys_of(&self.entries) {
            self.acquire_released(view, volume);
            if is_exported(volume, &self.entries[&volume]) {
                self.emit(volume, Action::Export(self.entries[&volume].key));
            }
            if let Some(record) = view.volume(volume) {
                self.worklist.follow_ancestors(state, record);
            }
        }
    }

    /// Gives a volume that is attached here the head or the forwarder of attachment `generation`.
    fn follow_attachment(&mut self, view: PeerView<'_>, record: &Volume, generation: u64) {
        let volume = record.id;
        self.retire_stale(view, volume, generation);
        // Another attachment can depose a head as soon as the volume is shared.
        let granted = self.entries.get(&volume).and_then(|entry| entry.granted);
        if granted.is_some_and(|epoch| epoch < record.head.epoch) {
            self.fence(view, volume);
        }
        if record.shared {
            self.convert_to_shared(view, volume);
        }
        self.update_name_and_size(record);
        if !self.entries.contains_key(&volume) && !self.is_shutting_down {
            self.create(view, record, generation);
        }
        self.drive_shared(view, volume, SharedInput::Reconcile);
        self.update_min_in_sync(view, record);
        self.confirm_remote_reads(view, volume);
    }

    /// Stops the head of a volume that is no longer attached here.
    ///
    /// After a takeover, the head stops at once and is released, which saves the new owner from
    /// waiting for the lease. A device stays fenced until it is detached, and the state records that.
    fn end_attachment(&mut self, view: PeerView<'_>, volume: VolumeId) {
        self.drive_shared(view, volume, SharedInput::Reconcile);
        let HeadEntry { key, generation, .. } = self.entries[&volume];
        let record = view.volume(volume);
        let is_taken = record.is_some_and(|record| is_taken_over(record, view.me, generation));
        if !is_taken && !self.is_shared(volume) {
            return self.close(view, volume, self.timing.drain_us);
        }
        self.emit(volume, Action::Disconnect(key));
        if record.is_some_and(|record| is_fenced(record, view.me, generation)) {
            self.fence(view, volume)
        } else {
            self.close(view, volume, 0)
        }
    }

    fn tick(&mut self, view: PeerView<'_>) {
        let is_over = |started_us| view.now_us >= started_us + self.timing.permit_us;
        if self.inherits_permits && self.started_us.is_some_and(is_over) {
            self.inherits_permits = false;
            self.release_orphans(view, &Scope::All);
        }
        let is_due = |entry: &HeadEntry| match entry.state {
            HeadState::Refused { retry_at_us, .. } => retry_at_us <= view.now_us,
            _ => false,
        };
        self.select(is_due).into_iter().for_each(|volume| self.acquire(view, volume));
        self.confirm_fences(view);
        for volume in self.select(HeadEntry::is_shared) {
            self.drive_shared(view, volume, SharedInput::Reconcile);
        }
    }

    // Acquiring a head.

    /// Creates the volume's entry. Returns `None` if the state lacks a record that the head needs.
    fn create(&mut self, view: PeerView<'_>, record: &Volume, generation: u64) -> Option<()> {
        let volume = record.id;
        let state = view.state?;
        let config = head_config(state, record, Vec::new(), HeadTiming::default())?;
        let me = view.me?;
        let is_job = record.attachment_of(me).is_none();
        self.last_key += 1;
        let entry = HeadEntry {
            key: self.last_key,
            name: record.name.clone(),
            generation,
            size_bytes: record.size_bytes,
            state: HeadState::Acquiring,
            is_job,
            chain: ChainTracker::new(record, generation, config.chain.clone()),
            min_in_sync: state.policies().get(&record.policy)?.min_in_sync,
            confirms_reads: false,
            granted: None,
            requested_under: None,
            shared: None,
        };
        self.entries.insert(volume, entry);
        let has_forwarders = if is_job {
            record.attachments.iter().any(|held| is_restricted(state, held.peer))
        } else {
            record.shared || is_restricted(state, me)
        };
        if has_forwarders {
            self.share(view, volume);
        } else {
            self.emit(volume, Action::StartHead(self.last_key, Box::new(config)));
            self.acquire(view, volume);
        }
        Some(())
    }

    fn acquire(&mut self, view: PeerView<'_>, volume: VolumeId) {
        let Some(entry) = self.entries.get_mut(&volume) else { return };
        invariant!(
            matches!(entry.state, HeadState::Acquiring | HeadState::Refused { .. }),
            "a head that was granted or fenced requests no further epoch"
        );
        invariant!(!entry.is_shared(), "a shared attachment requests its heads itself");
        let is_inherited =
            |record| may_have_permits(record, view.me, self.process, entry.generation);
        if self.inherits_permits && view.volume(volume).is_some_and(is_inherited) {
            let reason = "other peers may still be reading for the previous process".to_owned();
            entry.state = HeadState::Refused { retry_at_us: view.now_us, reason };
            return;
        }
        entry.state = HeadState::Acquiring;
        let purpose = Purpose::Take(entry.key);
        let generation = entry.generation;
        entry.requested_under = view.volume(volume).map(|record| record.head.clone());
        if let Some(expected) = entry.requested_under.as_ref().map(|head| head.epoch) {
            self.emit(volume, Action::TakeHead { purpose, generation, expected });
        }
    }

    /// Repeats a refused request for the volume's head epoch at once, if the previous owner has
    /// released the head. After any other refusal the request waits for its retry timer, because
    /// the refusal is itself a log entry that causes a reconciliation.
    fn acquire_released(&mut self, view: PeerView<'_>, volume: VolumeId) {
        let entry = &self.entries[&volume];
        let head = view.volume(volume).map(|record| &record.head);
        let is_released =
            head != entry.requested_under.as_ref() && head.is_some_and(|head| head.owner.is_none());
        if is_released && matches!(entry.state, HeadState::Refused { .. }) {
            self.acquire(view, volume);
        }
    }

    fn on_acquired(
        &mut self,
        view: PeerView<'_>,
        volume: VolumeId,
        key: HeadKey,
        result: Result<Outcome, String>,
    ) {
        let is_current = self.has_key(volume, key);
        let is_wanted = is_current && self.entries[&volume].state == HeadState::Acquiring;
        let reason = match result {
            Ok(Ok(Applied::Head { head_epoch })) if is_wanted => {
                return self.on_granted(view, volume, head_epoch);
            }
            // The head was removed or fenced during its request, so it has never served I/O.
            Ok(Ok(Applied::Head { head_epoch })) => {
                return self.release(view, volume, head_epoch, Purpose::Other);
            }
            Ok(Err(Rejection::NotAttached { .. })) if is_current => {
                return self.fence(view, volume);
            }
            // The previous owner's lease has not expired yet, or the local state was stale.
            Ok(other) => format!("{other:?}"),
            Err(reason) => reason,
        };
        if is_wanted && let Some(entry) = self.entries.get_mut(&volume) {
            let retry_at_us = view.now_us + self.timing.retry_us;
            entry.state = HeadState::Refused { retry_at_us, reason };
        }
    }

    /// Passes the grant to the head, with the views of a state that includes it (protocol rule 12).
    fn on_granted(&mut self, view: PeerView<'_>, volume: VolumeId, head_epoch: HeadEpoch) {
        let Some(entry) = self.entries.get_mut(&volume) else { return };
        invariant!(entry.granted.is_none(), "a head serves a single grant");
        entry.granted = Some(head_epoch);
        entry.state = HeadState::Granted { is_active: false };
        let (reads, views) = match view.state {
            Some(state) => (head_reads(state, volume, head_epoch), entry.chain.views(state)),
            None => (ReadMode::Confirmed, Vec::new()),
        };
        self.send_chain(view, volume);
        self.send(volume, HeadEvent::Granted { head_epoch, reads, views });
        self.report_state(volume);
        self.emit(volume, Action::Ready);
    }

    /// Records that the head has completed its takeover and serves I/O.
    fn on_active(&mut self, volume: VolumeId) {
        if let Some(entry) = self.entries.get_mut(&volume)
            && let HeadState::Granted { is_active } = &mut entry.state
        {
            *is_active = true;
            self.report_state(volume);
            self.emit(volume, Action::Ready);
        }
    }

    // Fencing.

    fn fence(&mut self, view: PeerView<'_>, volume: VolumeId) {
        let Some(entry) = self.entries.get_mut(&volume) else { return };
        // A closing head keeps its state, so that its end is still reported.
        if entry.state != HeadState::Closing {
            entry.state = HeadState::Fenced;
        }
        let generation = entry.generation;
        if entry.is_shared() {
            self.drive_shared(view, volume, SharedInput::Fence)
        } else {
            self.send(volume, HeadEvent::Revoked)
        }
        self.report_state(volume);
        self.emit(volume, Action::FenceDevice(generation));
    }

    /// Handles a fenced head's report that it has stopped serving.
    ///
    /// Its epoch must not be released earlier. It must be released now, because the next owner
    /// would otherwise wait for as long as this peer renews its lease.
    fn on_stopped(&mut self, view: PeerView<'_>, volume: VolumeId) {
        self.fence(view, volume);
        let Some(entry) = self.entries.get_mut(&volume) else { return };
        if entry.state == HeadState::Closing {
            return self.on_drained(view, volume);
        }
        mutant!(FencedHeadNotReleased => return);
        if let Some(head_epoch) = entry.granted.take() {
            self.release(view, volume, head_epoch, Purpose::Fence);
        }
    }

    /// Fences a head that belongs to another attachment than `generation`, and removes it once it
    /// has ended. Its device is fenced first, so that no request of the old attachment can reach
    /// the new head.
    fn retire_stale(&mut self, view: PeerView<'_>, volume: VolumeId, generation: u64) {
        // No operator detaches a job, so its head is replaced whenever it has ended.
        let is_current =
            |head: &HeadEntry| head.generation == generation && !(head.is_job && head.has_ended());
        if self.entries.get(&volume).is_none_or(is_current) {
            return;
        }
        mutant!(FencedDeviceReattached => return self.remove(volume));
        self.fence(view, volume);
        if self.entries[&volume].has_ended() && !self.is_shutting_down {
            self.remove(volume);
        }
    }

    /// Confirms to the cluster that the pending fences of attachments have taken effect, for each
    /// volume whose head is active here and serves no forwarders.
    fn confirm_fences(&mut self, view: PeerView<'_>) {
        for (volume, entry) in &self.entries {
            if entry.state == (HeadState::Granted { is_active: true })
                && let (Some(record), Some(epoch)) = (view.volume(*volume), entry.granted)
                && let Some(command) = confirm_fences(record, epoch)
            {
                self.actions.push((*volume, Action::Propose(Purpose::Other, command)));
            }
        }
    }

    // Closing and releasing.

    fn close(&mut self, view: PeerView<'_>, volume: VolumeId, drain_us: u64) {
        let Some(entry) = self.entries.get_mut(&volume) else { return };
        let deadline_us = view.now_us + drain_us;
        match entry.state {
            HeadState::Closing => {}
            // Without a state, a shared attachment gets no more inputs, and would never end.
            HeadState::Fenced if view.state.is_none() => self.remove(volume),
            _ if entry.is_shared() && !entry.has_ended() => {
                entry.state = HeadState::Closing;
                self.drive_shared(view, volume, SharedInput::Close { deadline_us });
            }
            HeadState::Granted { .. } => {
                invariant!(entry.granted.is_some(), "a head that drains has an epoch to release");
                entry.state = HeadState::Closing;
                self.send(volume, HeadEvent::Close { deadline_us });
            }
            HeadState::Acquiring | HeadState::Refused { .. } | HeadState::Fenced => {
                self.remove(volume);
            }
        }
    }

    /// Handles a closing head's report that it has drained. It has stopped serving reads, so its
    /// epoch may now be released.
    fn on_drained(&mut self, view: PeerView<'_>, volume: VolumeId) {
        if let HeadEntry { state: HeadState::Closing, granted: Some(head_epoch), key, .. } =
            self.entries[&volume]
        {
            self.remove(volume);
            self.release(view, volume, head_epoch, Purpose::Close(key));
        }
    }

    /// Proposes the release of a head epoch. A failure is harmless: the next head waits for the
    /// lease to expire or for [`Self::release_orphans`], or is on this same peer.
    fn release(&mut self, view: PeerView<'_>, volume: VolumeId, epoch: HeadEpoch, why: Purpose) {
        let Some(peer) = view.me else { return };
        let command =
            Command::ReleaseHead { volume, peer, process: self.process, head_epoch: epoch };
        self.emit(volume, Action::Propose(why, command));
    }

    /// Releases the head epochs that the cluster attributes to this peer but that no local head
    /// holds. This repeats until none is left.
    fn release_orphans(&mut self, view: PeerView<'_>, scope: &Scope) {
        mutant!(OrphanedHeadsKept => return);
        let (Some(me), Some(state), 0) = (view.me, view.state, self.orphan_releases) else {
            return;
        };
        let is_held = |volume: VolumeId, head_epoch: HeadEpoch| {
            self.entries.get(&volume).is_some_and(|entry| entry.may_hold(head_epoch))
        };
        for command in orphaned_heads(state, scope, me, self.process, is_held) {
            let Command::ReleaseHead { volume, process, .. } = command else { continue };
            if self.inherits_permits && process != self.process {
                continue;
            }
            self.orphan_releases += 1;
            self.emit(volume, Action::Propose(Purpose::Orphan, command));
        }
    }

    fn remove(&mut self, volume: VolumeId) {
        let Some(entry) = self.entries.remove(&volume) else { return };
        invariant!(
            !matches!(entry.state, HeadState::Granted { .. }),
            "a serving head is closed or fenced before it is removed"
        );
        self.emit(volume, Action::Remove(entry.key));
        if !entry.is_job {
            self.emit(volume, Action::Changed(entry.name, None));
        }
    }

    // Updating running heads.

    fn send_chain(&mut self, view: PeerView<'_>, volume: VolumeId) {
        let (Some(state), Some(entry)) = (view.state, self.entries.get_mut(&volume)) else {
            return;
        };
        if entry.is_shared() {
            self.drive_shared(view, volume, SharedInput::Reconcile);
        } else if let Some(event) = entry.chain.update(state, entry.granted) {
            self.send(volume, event);
        }
    }

    fn refresh_view(&mut self, view: PeerView<'_>, volume: VolumeId, pg: PgId, refresh_id: u64) {
        if let Some(record) = view.state.and_then(|state| state.pg(pg)) {
            self.send_chain(view, volume);
            self.send(volume, HeadEvent::ViewRefreshed { view: record.view(), refresh_id });
        }
    }

    fn update_name_and_size(&mut self, record: &Volume) {
        let Some(entry) = self.entries.get_mut(&record.id) else { return };
        if entry.name != record.name {
            entry.name.clone_from(&record.name);
            self.actions.push((record.id, Action::Rename(entry.key, record.name.clone())));
        }
        if entry.size_bytes != record.size_bytes {
            entry.size_bytes = record.size_bytes;
            if !entry.is_shared() {
                self.send(record.id, HeadEvent::Resize { size_bytes: record.size_bytes });
            }
        }
    }

    fn update_min_in_sync(&mut self, view: PeerView<'_>, record: &Volume) {
        if let Some(policy) = view.state.and_then(|state| state.policies().get(&record.policy))
            && let Some(entry) = self.entries.get_mut(&record.id)
            && entry.min_in_sync != policy.min_in_sync
            && !entry.is_shared()
        {
            entry.min_in_sync = policy.min_in_sync;
            self.send(record.id, HeadEvent::MinInSync { count: policy.min_in_sync.into() });
        }
    }

    /// Orders an exclusive head to confirm its reads once it gets clients on other machines, if this
    /// peer's clock may stop (rule 56). The order precedes the export in the same pass.
    fn confirm_remote_reads(&mut self, view: PeerView<'_>, volume: VolumeId) {
        if self.timing.clock_may_stop
            && let (Some(me), Some(state)) = (view.me, view.state)
            && let Some(entry) = self.entries.get_mut(&volume)
            && !entry.confirms_reads
            && !entry.is_shared()
            && has_remote_clients(state, volume, me)
        {
            entry.confirms_reads = true;
            self.send(volume, HeadEvent::ConfirmReads);
        }
    }

    // Shared volumes.

    /// Switches a volume's clients to a forwarder, because the volume has become shared. A head
    /// that was granted completes its requests and is released.
    fn share(&mut self, view: PeerView<'_>, volume: VolumeId) {
        let (Some(me), Some(entry)) = (view.me, self.entries.get_mut(&volume)) else { return };
        invariant!(!entry.is_shared(), "an attachment has one forwarder (rule B1)");
        let key = entry.key;
        let mut attachment =
            SharedAttachment::new(me, self.process, volume, entry.generation, self.timing);
        if entry.is_job {
            attachment = attachment.into_proxy();
        }
        let head = entry.granted.take().map(|epoch| {
            attachment.succeed(epoch, entry.chain.clone());
            key
        });
        entry.shared = Some(SharedEntry { attachment, head });
        self.emit(volume, Action::StartForwarder(key));
        self.drive_shared(view, volume, SharedInput::Reconcile);
    }

    /// Converts the entry of an exclusive attachment whose volume has become shared.
    fn convert_to_shared(&mut self, view: PeerView<'_>, volume: VolumeId) {
        let entry = self.entries.get(&volume).filter(|entry| !entry.is_shared() && !entry.is_job);
        match entry.map(|entry| &entry.state) {
            Some(HeadState::Granted { .. }) => self.share(view, volume),
            // It has served no request, and is created again.
            Some(HeadState::Acquiring | HeadState::Refused { .. }) => self.remove(volume),
            _ => {}
        }
    }

    fn on_notice(&mut self, view: PeerView<'_>, volume: VolumeId, notice: Notice) {
        // From its first head on, the forwarder hides every change of the head from its clients.
        if let Some(entry) = self.entries.get_mut(&volume)
            && matches!(notice, Notice::Joined)
            && !matches!(entry.state, HeadState::Closing | HeadState::Fenced)
        {
            entry.state = HeadState::Granted { is_active: true };
            self.report_state(volume);
            return self.emit(volume, Action::Ready);
        }
        self.drive_shared(view, volume, SharedInput::Notice(notice));
    }

    fn on_shared_head_command(
        &mut self,
        view: PeerView<'_>,
        volume: VolumeId,
        command: HeadCommand,
    ) {
        let input = match command {
            HeadCommand::Active { .. } => SharedInput::HeadActive,
            HeadCommand::Report { report, .. } => SharedInput::HeadReport(report),
            // The head from before the volume was shared has failed its clients' requests.
            HeadCommand::Fenced { .. } if self.has_key(volume, self.entries[&volume].key) => {
                self.fence(view, volume);
                SharedInput::HeadStopped
            }
            HeadCommand::Released | HeadCommand::Fenced { .. } => SharedInput::HeadStopped,
            _ => return,
        };
        self.drive_shared(view, volume, input);
    }

    /// Handles the end of the forwarder and its head.
    fn on_ended(&mut self, view: PeerView<'_>, volume: VolumeId) {
        if let HeadEntry { state: HeadState::Closing, key, .. } = self.entries[&volume] {
            self.remove(volume);
            return self.emit(volume, Action::Closed(key));
        }
        self.fence(view, volume);
        self.emit(volume, Action::Reconcile);
    }

    /// Passes an input to the attachment of a shared volume. Does nothing for other entries.
    fn drive_shared(&mut self, view: PeerView<'_>, volume: VolumeId, input: SharedInput) {
        let Some(HeadEntry { key: forwarder, shared: Some(shared), .. }) =
            self.entries.get_mut(&volume)
        else {
            return;
        };
        let (forwarder, Some(state)) = (*forwarder, view.state) else { return };
        shared.attachment.inherits_permits = self.inherits_permits;
        for step in shared.attachment.handle(state, view.now_us, input) {
            let action = match step {
                Step::Volume(event) => Some(Action::Forwarder(forwarder, event)),
                Step::StartHead(config) => {
                    self.last_key += 1;
                    shared.head = Some(self.last_key);
                    Some(Action::StartSharedHead { forwarder, key: self.last_key, config })
                }
                Step::Head(event) => shared.head.map(|key| Action::Head(key, event)),
                Step::DropHead => {
                    shared.head.take().map(|key| Action::DropSharedHead { forwarder, key })
                }
                Step::TakeHead { generation, expected } => {
                    let purpose = Purpose::Shared(forwarder, Ticket::Take);
                    Some(Action::TakeHead { purpose, generation, expected })
                }
                Step::Propose(ticket, command) => {
                    Some(Action::Propose(Purpose::Shared(forwarder, ticket), command))
                }
                Step::Ended => Some(Action::Ended(forwarder)),
            };
            self.actions.extend(action.map(|action| (volume, action)));
        }
        invariant!(
            !shared.attachment.has_ended() || shared.head.is_none(),
            "no head outlives its attachment"
        );
    }

    // Helpers.

    fn emit(&mut self, volume: VolumeId, action: Action) {
        self.actions.push((volume, action));
    }

    fn send(&mut self, volume: VolumeId, event: HeadEvent) {
        if let Some(key) = self.entries.get(&volume).and_then(HeadEntry::head_key) {
            self.emit(volume, Action::Head(key, event));
        }
    }

    fn report_state(&mut self, volume: VolumeId) {
        if let Some(entry) = self.entries.get(&volume).filter(|entry| !entry.is_job) {
            self.emit(volume, Action::Changed(entry.name.clone(), Some(entry.state.clone())));
        }
    }

    fn has_entry(&self, volume: VolumeId, key: HeadKey) -> bool {
        self.entries.get(&volume).is_some_and(|entry| entry.key == key)
    }

    fn is_shared(&self, volume: VolumeId) -> bool {
        self.entries.get(&volume).is_some_and(HeadEntry::is_shared)
    }

    fn volumes(&self) -> Vec<VolumeId> {
        self.select(|_| true)
    }

    fn select(&self, matches: impl Fn(&HeadEntry) -> bool) -> Vec<VolumeId> {
        let selected = self.entries.iter().filter(|(_, entry)| matches(entry));
        selected.map(|(volume, _)| *volume).collect()
    }
}
