//! Delivers the inputs of a peer's production `HeadSequencer` and executes its actions, as the
//! supervisor does. It also checks that no head or device serves under an older attachment.

use std::collections::{BTreeMap, VecDeque};

use shoal_engine::head::{HeadCommand, HeadConfig, HeadEvent, HeadTiming};
use shoal_meta::hex::ProcessNonce;
use shoal_meta::local::{
    Action, HeadEntry, HeadKey, HeadSequencer, HeadState, Input, PeerView, Purpose,
    SequencerTiming, VolumeInput,
};
use shoal_meta::state::Outcome;
use shoal_types::{HeadEpoch, PgView, VolumeId};

use crate::cluster::SimCluster;
use crate::cluster::heads::Launch;
use crate::cluster::services::sim_peer::{Continuation, Notification};
use crate::cluster::services::{ServiceEvent, id_of};

/// A refused head is due at the next tick, which [`RETRY_PER_LEASE`] schedules.
const TIMING: SequencerTiming = SequencerTiming { retry_us: 0, drain_us: 500_000 };
/// Retries of a refused take per lease duration.
const RETRY_PER_LEASE: u64 = 8;

/// The sequencer of one process, and what its actions have created.
pub struct LocalHeads {
    sequencer: HeadSequencer,
    /// The heads that have no grant yet. They have no clients, so they only run once it arrives.
    waiting: BTreeMap<HeadKey, WaitingHead>,
    /// The ID of each head that has been granted and has not stopped.
    running: BTreeMap<HeadKey, u64>,
    /// The attachment generation of each device that is not fenced.
    devices: BTreeMap<VolumeId, u64>,
    /// The actions that are being executed, in order.
    actions: VecDeque<(VolumeId, Action)>,
    is_executing: bool,
    must_reconcile: bool,
}

struct WaitingHead {
    config: Box<HeadConfig>,
    /// The events that preceded the grant.
    events: Vec<HeadEvent>,
    /// The forwarder of a shared volume.
    forwarder: Option<HeadKey>,
}

impl LocalHeads {
    pub fn new(process: ProcessNonce) -> Self {
        Self {
            sequencer: HeadSequencer::new(process, TIMING),
            waiting: BTreeMap::new(),
            running: BTreeMap::new(),
            devices: BTreeMap::new(),
            actions: VecDeque::new(),
            is_executing: false,
            must_reconcile: false,
        }
    }

    pub fn entries(&self) -> &BTreeMap<VolumeId, HeadEntry> {
        self.sequencer.entries()
    }

    /// Returns the ID of a running head.
    pub fn id_of(&self, key: HeadKey) -> Option<u64> {
        self.running.get(&key).copied()
    }

    /// Returns the key of a running head.
    pub fn key_of(&self, id: u64) -> Option<HeadKey> {
        self.running.iter().find(|(_, running)| **running == id).map(|(key, _)| *key)
    }
}

impl SimCluster {
    fn local_heads(&mut self, peer: u64) -> &mut LocalHeads {
        &mut self.process(peer).heads
    }

    fn entry(&self, peer: u64, volume: VolumeId) -> Option<&HeadEntry> {
        self.meta.services()?.sim_peers[peer as usize].process.heads.entries().get(&volume)
    }

    pub fn is_fenced_at(&self, peer: u64, volume: VolumeId) -> bool {
        self.entry(peer, volume).is_some_and(|e| e.state == HeadState::Fenced && !e.is_job)
    }

    // Inputs.

    /// Passes an input to the peer's sequencer, and executes its actions.
    pub fn sequence(&mut self, peer: u64, input: Input) {
        if let Input::Volume(volume, input) = &input
            && !matches!(input, VolumeInput::Answered(..) | VolumeInput::ViewBarrier { .. })
        {
            self.note(|| format!("peer {peer}, volume {volume}: {input:?}"));
        }
        let now_us = self.peers[peer as usize].clock.local_us(self.now_us);
        let process = self.process(peer);
        let state = process.service.as_ref().and_then(|service| service.state());
        let heads = &mut process.heads;
        let view = PeerView { me: Some(id_of(peer)), state, now_us };
        heads.actions.extend(heads.sequencer.handle(view, input));
        // An action may cause further inputs, whose actions must not overtake the remaining ones.
        if std::mem::replace(&mut heads.is_executing, true) {
            return;
        }
        while let Some((volume, action)) = self.local_heads(peer).actions.pop_front() {
            self.execute_action(peer, volume, action);
        }
        let heads = self.local_heads(peer);
        heads.is_executing = false;
        // A device is taken down with the last entry of its volume.
        heads.devices.retain(|volume, _| heads.sequencer.entries().contains_key(volume));
        if std::mem::take(&mut heads.must_reconcile) {
            self.sync_state(peer);
        }
    }

    /// Queues an input behind the notifications that the peer has yet to handle.
    pub fn sequence_later(&mut self, peer: u64, volume: VolumeId, input: VolumeInput) {
        self.notify(peer, Notification::Volume(volume, input));
    }

    pub fn on_answered(
        &mut self,
        peer: u64,
        volume: VolumeId,
        purpose: Purpose,
        result: Result<Outcome, String>,
    ) {
        self.sequence(peer, Input::Volume(volume, VolumeInput::Answered(purpose, result)));
        let is_refused = |entry: &HeadEntry| {
            purpose == Purpose::Take(entry.key) && matches!(entry.state, HeadState::Refused { .. })
        };
        if self.entry(peer, volume).is_some_and(is_refused) {
            let wait = self.plan.lease_ms * 1000 / RETRY_PER_LEASE;
            self.schedule_service_event(peer, wait, ServiceEvent::Retry);
        }
    }

    /// Passes a command about a head's life cycle or its layers to the sequencer.
    pub fn report_head(&mut self, peer: u64, id: u64, volume: VolumeId, command: HeadCommand) {
        let Some(key) = self.local_heads(peer).key_of(id) else {
            return;
        };
        if matches!(command, HeadCommand::Released | HeadCommand::Fenced { .. }) {
            self.local_heads(peer).running.remove(&key);
        }
        let input = VolumeInput::Head(key, command);
        if self.entry(peer, volume).is_some_and(HeadEntry::is_shared) {
            // It must not overtake the notices of the forwarder.
            self.sequence_later(peer, volume, input)
        } else {
            self.sequence(peer, Input::Volume(volume, input))
        }
    }

    /// Sends a view to the peer's heads that use its policy.
    pub fn send_view_to_heads(&mut self, peer: u64, view: &PgView) {
        for id in self.heads_on(peer) {
            let entry = self.heads.get(&id).and_then(|head| self.entry(peer, head.volume));
            if entry.is_some_and(|entry| entry.uses(view.pg.policy)) {
                self.head_event(id, HeadEvent::View(view.clone()));
            }
        }
    }

    // Actions.

    fn execute_action(&mut self, peer: u64, volume: VolumeId, action: Action) {
        match action {
            Action::StartHead(key, config) => {
                self.connect_device(peer, volume);
                let head = WaitingHead { config, events: Vec::new(), forwarder: None };
                self.local_heads(peer).waiting.insert(key, head);
            }
            Action::StartForwarder(key) => {
                self.connect_device(peer, volume);
                self.start_endpoint(peer, volume, key);
            }
            Action::StartSharedHead { forwarder, key, config } => {
                let head = WaitingHead { config, events: Vec::new(), forwarder: Some(forwarder) };
                self.local_heads(peer).waiting.insert(key, head);
            }
            Action::DropSharedHead { forwarder, .. } => self.set_shared_head(peer, forwarder, None),
            Action::Head(key, event) => self.send_to_local_head(peer, volume, key, event),
            Action::Forwarder(key, event) => {
                if let Some(id) = self.endpoint_at(peer, key) {
                    self.shared_event(id, event);
                }
            }
            Action::Ended(key) => {
                self.end_endpoint(peer, key);
                self.sequence_later(peer, volume, VolumeInput::Ended(key));
            }
            Action::Remove(key) => {
                self.local_heads(peer).waiting.remove(&key);
                if let Some(id) = self.local_heads(peer).running.remove(&key) {
                    self.drop_head(id);
                }
            }
            Action::TakeHead { purpose, generation, expected } => {
                let id = self.services().fresh_id();
                self.process(peer).proposals.insert(id, Continuation::Volume(volume, purpose));
                self.drive(peer, |s, now| s.take_head(id, volume, generation, expected, now));
            }
            Action::Propose(purpose, command) => {
                self.propose(peer, command, Continuation::Volume(volume, purpose));
            }
            Action::FenceDevice(_) => _ = self.local_heads(peer).devices.remove(&volume),
            Action::Closed(_) | Action::Reconcile => self.local_heads(peer).must_reconcile = true,
            // The simulator has no front ends.
            Action::Export(_)
            | Action::Unexport(_)
            | Action::Disconnect(_)
            | Action::Rename(..)
            | Action::Changed(..)
            | Action::Ready => {}
        }
    }

    fn send_to_local_head(&mut self, peer: u64, volume: VolumeId, key: HeadKey, event: HeadEvent) {
        let heads = self.local_heads(peer);
        if let Some(id) = heads.id_of(key) {
            if let HeadEvent::Chain { chain, .. } = &event {
                self.on_chain_sent(peer, id, volume, chain);
            }
            return self.head_event(id, event);
        }
        let Some(mut head) = heads.waiting.remove(&key) else { return };
        match event {
            HeadEvent::Granted { .. } => self.launch_local_head(peer, key, head, event),
            HeadEvent::Revoked => {
                let fenced = HeadCommand::Fenced { installed: HeadEpoch::ZERO };
                self.sequence(peer, Input::Volume(volume, VolumeInput::Head(key, fenced)));
            }
            _ => {
                head.events.push(event);
                heads.waiting.insert(key, head);
            }
        }
    }

    fn launch_local_head(&mut self, peer: u64, key: HeadKey, head: WaitingHead, grant: HeadEvent) {
        let HeadEvent::Granted { head_epoch, reads, views } = grant else { return };
        let WaitingHead { config, events, forwarder } = head;
        let Some(&HeadEntry { generation, is_job, .. }) = self.entry(peer, config.volume) else {
            return;
        };
        let id = self.next_head;
        self.local_heads(peer).running.insert(key, id);
        if let Some(forwarder) = forwarder {
            self.set_shared_head(peer, forwarder, Some(id));
        }
        let newest = events.iter().rev().find_map(|event| match event {
            HeadEvent::Chain { chain, .. } => Some(&**chain),
            _ => None,
        });
        self.on_chain_sent(peer, id, config.volume, newest.unwrap_or(&config.chain));
        let timing = HeadTiming {
            report_after_us: 400_000,
            read_retry_us: 150_000,
            loaded_us: if self.plan.has_keys { config.timing.loaded_us } else { u64::MAX },
            ..config.timing
        };
        let config = HeadConfig { local_disks: self.plan.disks_of(peer), timing, ..*config };
        let used = self.used_blocks(config.size_bytes);
        let valid_until_us = self.process(peer).lease_until_ms * 1000;
        let launch =
            Launch { peer, generation, is_job, head_epoch, reads, views, used, valid_until_us };
        self.launch_head(config, launch, events);
    }

    /// Returns the number of used blocks in a volume of this size.
    pub fn used_blocks(&self, size_bytes: u64) -> u64 {
        (size_bytes / 4096 - 1) / self.plan.stride + 1
    }

    // Checkers.

    /// A new head or forwarder gets the requests of the volume's device, unless that is fenced.
    fn connect_device(&mut self, peer: u64, volume: VolumeId) {
        let Some(entry) = self.entry(peer, volume).filter(|entry| !entry.is_job) else { return };
        let generation = entry.generation;
        let device = self.local_heads(peer).devices.insert(volume, generation);
        if let Some(old) = device.filter(|old| *old != generation) {
            self.fail(format!(
                "volume {volume}: the device of attachment {old} reaches a new head"
            ));
        }
    }

    /// Checks that a newly active head does not belong to an older attachment than an earlier head
    /// did.
    pub fn on_head_active(&mut self, volume: VolumeId, generation: u64, head_epoch: HeadEpoch) {
        self.note_replicas_compared(volume, head_epoch);
        self.end_if_old_cluster_serves(head_epoch);
        // The attachments of a shared volume take turns.
        if self.plan.shared.is_some() {
            return;
        }
        let Some(services) = self.meta.services_mut() else { return };
        let newest = services.served.entry(volume).or_insert((head_epoch, generation));
        if newest.0 >= head_epoch {
            // This head was deposed while the last replies of its takeover were in flight.
            return;
        }
        if newest.1 > generation {
            let reason = format!("volume {volume} is served under attachment {generation} again");
            return self.fail(reason);
        }
        *newest = (head_epoch, generation);
    }
}
