//! Takes, starts, fences and releases the heads of the volumes that are attached to a peer, as the
//! supervisor does. It also checks that heads never serve under an older attachment.

use shoal_engine::head::{Chain, HeadEvent, HeadTiming};
use shoal_meta::local::{self, ChainTracker};
use shoal_meta::service::Unavailable;
use shoal_meta::state::{Applied, ClusterState, Outcome, Rejection};
use shoal_types::{HeadEpoch, PolicyId, VolumeId, mutant};

use crate::cluster::SimCluster;
use crate::cluster::event::ToCluster;
use crate::cluster::heads::Launch;
use crate::cluster::services::ServiceEvent;
use crate::cluster::services::sim_peer::Continuation;

/// The head of one attachment, as the peer's current process tracks it.
#[derive(Clone, Debug)]
pub struct Entry {
    /// Distinguishes this entry from earlier ones of the same volume, whose replies may arrive
    /// late.
    pub key: u64,
    pub generation: u64,
    /// The attachment generation that the last take named.
    pub requested_generation: u64,
    pub state: EntryState,
    /// The running head, from its grant until it ends.
    pub head: Option<u64>,
    /// The volume is detached, so the head only cuts snapshots and sweeps layers.
    pub is_job: bool,
    pub tracker: ChainTracker,
    /// The chain with which the head starts, or `None` if it was revoked before its grant.
    chain: Option<Chain>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EntryState {
    /// A take is in flight.
    Taking,
    /// The take was not granted and will be retried.
    Refused,
    Granted,
    /// The head is being released gracefully.
    Closing,
    /// Another attachment took over. The device serves nothing until it is detached.
    Fenced,
}

/// Retries of a refused take per lease duration.
const RETRY_PER_LEASE: u64 = 8;

impl SimCluster {
    pub fn want_head(&mut self, peer: u64, volume: VolumeId, generation: u64) {
        if self.process(peer).heads.contains_key(&volume) {
            return;
        }
        let start = |state: &ClusterState| {
            let record = state.volumes().get(&volume)?;
            let chain = local::chain_of(state, record)?;
            Some((
                record.job.is_some(),
                ChainTracker::new(record, generation, chain.clone()),
                Some(chain),
            ))
        };
        let Some(Some((is_job, tracker, chain))) = self.read(peer, start) else { return };
        let process = self.process(peer);
        let key = process.next_key;
        process.next_key += 1;
        let entry = Entry {
            key,
            generation,
            requested_generation: generation,
            state: EntryState::Taking,
            head: None,
            is_job,
            tracker,
            chain,
        };
        process.heads.insert(volume, entry);
        self.take(peer, volume);
    }

    pub fn take(&mut self, peer: u64, volume: VolumeId) {
        let expected = |state: &ClusterState| Some(state.volumes().get(&volume)?.head.epoch);
        let Some(Some(expected)) = self.read(peer, expected) else { return };
        let id = self.services().fresh_id();
        let newest = |s: &ClusterState| s.volumes().get(&volume).map(|v| v.generation);
        let newest = self.read(peer, newest).flatten();
        let Some(entry) = self.process(peer).heads.get_mut(&volume) else { return };
        let generation = entry.generation;
        mutant!(FencedDeviceReattached => let generation = newest.unwrap_or(generation));
        (entry.state, entry.requested_generation) = (EntryState::Taking, generation);
        let key = entry.key;
        self.process(peer).proposals.insert(id, Continuation::Taken { volume, key });
        self.drive(peer, |service, now| service.take_head(id, volume, generation, expected, now));
    }

    pub fn on_taken(
        &mut self,
        peer: u64,
        volume: VolumeId,
        key: u64,
        result: Result<Outcome, Unavailable>,
    ) {
        let is_current =
            self.process(peer).heads.get(&volume).is_some_and(|entry| entry.key == key);
        match result {
            Ok(Ok(Applied::Head { head_epoch })) if is_current => {
                return self.on_granted(peer, volume, head_epoch);
            }
            // The grant arrived after the entry was dropped, so release the head again.
            Ok(Ok(Applied::Head { head_epoch })) => {
                return self.send_to_cluster(peer, ToCluster::Released { volume, head_epoch });
            }
            Ok(Err(Rejection::NotAttached { .. })) if is_current => {
                return self.on_fenced(peer, volume);
            }
            _ => {}
        }
        let entry = self.process(peer).heads.get_mut(&volume).filter(|_| is_current);
        if let Some(entry) = entry.filter(|entry| entry.state == EntryState::Taking) {
            entry.state = EntryState::Refused;
            let wait = self.plan.lease_ms * 1000 / RETRY_PER_LEASE;
            self.schedule_service_event(peer, wait, ServiceEvent::Retry);
        }
    }

    pub fn retry_heads(&mut self, peer: u64) {
        let heads = self.process(peer).heads.iter();
        let refused = heads.filter(|(_, entry)| entry.state == EntryState::Refused);
        for volume in refused.map(|(volume, _)| *volume).collect::<Vec<_>>() {
            self.take(peer, volume);
        }
    }

    /// Starts a granted head. The views are read after the grant was applied locally (rule 12).
    fn on_granted(&mut self, peer: u64, volume: VolumeId, head_epoch: HeadEpoch) {
        self.send_chains(peer);
        let local_disks = self.plan.disks_of(peer);
        let timing = HeadTiming {
            report_after_us: 400_000,
            read_retry_us: 150_000,
            ..HeadTiming::default()
        };
        let settings = self.read(peer, |state| {
            let record = state.volumes().get(&volume)?;
            let config = local::head_config(state, record, local_disks, timing)?;
            let reads = local::head_reads(state, volume, head_epoch);
            Some((config, reads, local::views_of(state, PolicyId(1))))
        });
        let Some(Some((mut config, reads, views))) = settings else { return };
        let valid_until_us = self.process(peer).lease_until_ms * 1000;
        let Some(entry) = self.process(peer).heads.get_mut(&volume) else { return };
        let Some(chain) = entry.chain.clone().filter(|_| entry.state != EntryState::Fenced) else {
            entry.state = EntryState::Fenced;
            return self.send_to_cluster(peer, ToCluster::Released { volume, head_epoch });
        };
        config.chain = chain;
        entry.state = EntryState::Granted;
        let (generation, old, is_job) = (entry.generation, entry.head, entry.is_job);
        // Revoke this peer's previous head of the volume, if it still runs.
        if let Some(old) = old {
            self.head_event(old, HeadEvent::Revoked);
        }
        let used = self.used_blocks(config.size_bytes);
        let launch =
            Launch { peer, generation, is_job, head_epoch, reads, views, used, valid_until_us };
        let head = self.launch_head(config, launch);
        if let Some(entry) = self.process(peer).heads.get_mut(&volume) {
            entry.head = Some(head);
        }
    }

    /// Sends each head the layers of the peer's current state (`docs/internals/snapshots.md`, rule S9).
    pub fn send_chains(&mut self, peer: u64) {
        self.reconcile_shared(peer);
        if self.plan.snapshots.is_none() {
            return;
        }
        for volume in self.process(peer).heads.keys().copied().collect::<Vec<_>>() {
            let services = self.meta.services_mut().expect("the run has metadata services");
            let process = &mut services.sim_peers[peer as usize].process;
            let state = process.service.as_ref().and_then(|service| service.state());
            let (Some(state), Some(entry)) = (state, process.heads.get_mut(&volume)) else {
                continue;
            };
            let granted = entry.head.and_then(|id| self.heads.get(&id)).map(|head| head.head_epoch);
            match (entry.tracker.update(state, granted), entry.head) {
                (None, _) => {}
                (Some(event), Some(head)) => self.head_event(head, event),
                (Some(HeadEvent::Chain { chain, .. }), None) => {
                    entry.chain = entry.chain.as_ref().and(Some(*chain));
                }
                (Some(_), None) => entry.chain = None,
            }
        }
    }

    /// Checks that a newly active head does not belong to an older attachment than an earlier head
    /// did.
    pub fn on_head_active(&mut self, volume: VolumeId, generation: u64, head_epoch: HeadEpoch) {
        self.note_replicas_compared(volume, head_epoch);
        // The attachments of a shared volume take turns.
        let services = self.meta.services_mut().filter(|_| self.plan.shared.is_none());
        let Some(services) = services else { return };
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

    /// Fences the volume's entry and revokes its head. The take may still be in flight.
    pub fn on_fenced(&mut self, peer: u64, volume: VolumeId) {
        let Some(entry) = self.process(peer).heads.get_mut(&volume) else { return };
        if entry.state != EntryState::Closing {
            entry.state = EntryState::Fenced;
        }
        if let Some(head) = entry.head {
            self.head_event(head, HeadEvent::Revoked);
        }
    }

    pub fn close_head(&mut self, peer: u64, volume: VolumeId, for_us: u64) {
        let local_us = self.peers[peer as usize].clock.local_us(self.now_us);
        let process = self.meta.services_mut().expect("the run has metadata services");
        let process = &mut process.sim_peers[peer as usize].process;
        let Some(entry) = process.heads.get_mut(&volume) else { return };
        match (entry.state, entry.head) {
            (EntryState::Closing, _) => {}
            (EntryState::Granted, Some(head)) => {
                entry.state = EntryState::Closing;
                self.head_event(head, HeadEvent::Close { deadline_us: local_us + for_us });
            }
            _ => drop(process.heads.remove(&volume)),
        }
    }

    /// Handles a head that has closed. Its reads have stopped before the release is proposed.
    pub fn head_released(&mut self, peer: u64, id: u64, volume: VolumeId, head_epoch: HeadEpoch) {
        if let Some(process) = self.own_entry(peer, id, volume) {
            process.heads.remove(&volume);
        }
        self.send_to_cluster(peer, ToCluster::Released { volume, head_epoch });
    }

    /// Handles a head that a member or its own peer has fenced. It is released now that it serves
    /// nothing; otherwise its successor would wait for as long as this peer runs.
    pub fn head_fenced(&mut self, peer: u64, id: u64, volume: VolumeId, head_epoch: HeadEpoch) {
        let Some(process) = self.own_entry(peer, id, volume) else { return };
        let entry = process.heads.get_mut(&volume).expect("checked above");
        entry.head = None;
        match entry.state {
            EntryState::Closing => drop(process.heads.remove(&volume)),
            _ => entry.state = EntryState::Fenced,
        }
        mutant!(FencedHeadNotReleased => return);
        self.send_to_cluster(peer, ToCluster::Released { volume, head_epoch });
    }

    fn own_entry(
        &mut self,
        peer: u64,
        id: u64,
        volume: VolumeId,
    ) -> Option<&mut crate::cluster::services::sim_peer::Process> {
        let services = self.meta.services_mut()?;
        let process = &mut services.sim_peers[peer as usize].process;
        let own = process.heads.get(&volume).is_some_and(|entry| entry.head == Some(id));
        own.then_some(process)
    }

    /// Returns the number of used blocks in a volume of this size.
    pub fn used_blocks(&self, size_bytes: u64) -> u64 {
        (size_bytes / 4096 - 1) / self.plan.stride + 1
    }

    pub fn is_fenced_at(&self, peer: u64, volume: VolumeId) -> bool {
        let services = self.meta.services().expect("the run has metadata services");
        let entry = services.sim_peers[peer as usize].process.heads.get(&volume);
        entry.is_some_and(|entry| entry.state == EntryState::Fenced && !entry.is_job)
    }
}
