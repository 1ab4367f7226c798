//! The running heads, each a production `Head`. This module delivers their events, schedules their
//! timers, and executes their commands against the simulated network and cluster state.

use shoal_engine::head::{
    Chain, Head, HeadCommand, HeadConfig, HeadEvent, HeadTiming, ReadMode, ReportReason,
};
use shoal_types::{HeadEpoch, LineageId, PgView, PolicyId, VolumeId};

use super::SimCluster;
use super::event::{Event, Requester, ToCluster};

const TICK_US_MAX: u64 = 2_000_000;

pub struct HeadProcess {
    pub peer: u64,
    pub volume: VolumeId,
    pub head_epoch: HeadEpoch,
    pub head: Head,
    pub active: bool,
    /// Number of used blocks in the volume, as far as this head knows.
    pub used: u64,
    /// The attachment generation under which the head was taken; 0 with the oracle.
    pub generation: u64,
    /// The head only cuts snapshots and sweeps layers, and has no clients.
    pub is_job: bool,
    tick_due: bool,
}

/// The initial state of a head.
pub struct Launch {
    pub peer: u64,
    pub generation: u64,
    pub is_job: bool,
    pub head_epoch: HeadEpoch,
    pub reads: ReadMode,
    pub views: Vec<PgView>,
    pub used: u64,
    pub valid_until_us: u64,
}

impl SimCluster {
    pub fn start_head(
        &mut self,
        peer: u64,
        volume: VolumeId,
        head_epoch: HeadEpoch,
        views: Vec<PgView>,
        used: u64,
    ) {
        let plan = &self.plan;
        let reads = if plan.confirmed_reads { ReadMode::Confirmed } else { ReadMode::Lease };
        let config = HeadConfig {
            volume,
            lineage: LineageId(volume.0),
            chain: Chain::flat(plan.layer_of(volume)),
            size_bytes: plan.blocks_spanned(used) * 4096,
            policy: PolicyId(1),
            pg_count: plan.pg_count,
            blocks_per_extent: plan.blocks_per_extent,
            layout: plan.layout,
            min_in_sync: plan.min_in_sync,
            local_disks: plan.disks_of(peer),
            timing: HeadTiming {
                report_after_us: 400_000,
                read_retry_us: 150_000,
                loaded_us: u64::MAX,
                ..HeadTiming::default()
            },
        };
        let valid_until_us = self.peers[peer as usize].lease.valid_until_ms() * 1000;
        let generation = 0;
        self.launch_head(
            config,
            Launch {
                peer,
                generation,
                is_job: false,
                head_epoch,
                reads,
                views,
                used,
                valid_until_us,
            },
            Vec::new(),
        );
    }

    /// Starts a head, and passes it the `earlier` events and then its grant.
    pub fn launch_head(&mut self, config: HeadConfig, launch: Launch, earlier: Vec<HeadEvent>) {
        let Launch { peer, generation, is_job, head_epoch, reads, views, used, valid_until_us } =
            launch;
        let (id, volume) = (self.next_head, config.volume);
        self.next_head += 1;
        let process = HeadProcess {
            peer,
            volume,
            head_epoch,
            head: Head::new(config),
            active: false,
            used,
            generation,
            is_job,
            tick_due: false,
        };
        self.heads.insert(id, process);
        self.head_event(id, HeadEvent::Lease { valid_until_us });
        earlier.into_iter().for_each(|event| self.head_event(id, event));
        self.head_event(id, HeadEvent::Granted { head_epoch, reads, views });
    }

    pub fn head_event(&mut self, id: u64, event: HeadEvent) {
        let Some(peer) = self.heads.get(&id).map(|h| h.peer) else { return };
        if let Some(wait) = self.remaining_pause_us(peer) {
            return self.defer(wait, Event::HeadInput { head: id, event });
        }
        let local_us = self.peers[peer as usize].clock.local_us(self.now_us);
        let mut commands = Vec::new();
        if let HeadEvent::Resize { size_bytes } = event {
            let used = self.used_blocks(size_bytes);
            self.heads.get_mut(&id).expect("checked above").used = used;
        }
        let process = self.heads.get_mut(&id).expect("checked above");
        process.head.handle(local_us, event, &mut commands);
        for command in commands {
            self.execute_head_command(id, peer, command);
        }
        self.schedule_head_tick(id);
    }

    pub fn head_event_soon(&mut self, head: u64, event: HeadEvent) {
        self.schedule(0, Event::HeadInput { head, event });
    }

    fn schedule_head_tick(&mut self, id: u64) {
        let Some(process) = self.heads.get_mut(&id) else { return };
        let Some(deadline) = process.head.next_deadline_us() else { return };
        if std::mem::replace(&mut process.tick_due, true) {
            return;
        }
        // The wait is capped because the clock may stop or jump meanwhile.
        let clock = &self.peers[process.peer as usize].clock;
        let wait = clock.wait_us(self.now_us, deadline).clamp(1, TICK_US_MAX);
        self.schedule(wait, Event::HeadTick { head: id });
    }

    pub fn tick_head(&mut self, id: u64) {
        if let Some(process) = self.heads.get_mut(&id) {
            process.tick_due = false;
            self.head_event(id, HeadEvent::Tick);
        }
    }

    fn execute_head_command(&mut self, id: u64, peer: u64, command: HeadCommand) {
        let Some(command) = self.on_shared_head_command(id, command) else { return };
        match command {
            HeadCommand::Send { disk, request_id, request } => {
                self.check_ciphertext(&request);
                self.send_request(Requester::Head(id), disk, request_id, request);
            }
            HeadCommand::Complete { op_id, result, .. } if self.is_snapshot_read(op_id) => {
                self.on_snapshot_read(op_id, result)
            }
            HeadCommand::Complete { op_id, result, .. } if self.is_liveness_request(op_id) => {
                self.on_liveness_reply(op_id, result)
            }
            HeadCommand::Complete { op_id, result, .. } => self.on_completed(op_id, result),
            HeadCommand::ReportUnreachable { disk, reason } => {
                if reason == ReportReason::LostWrites {
                    self.fail(format!("{disk} was wrongly reported to have lost writes"));
                }
                self.send_to_cluster(peer, ToCluster::Report { disk, reason, head: id });
            }
            HeadCommand::RefreshView { pg, refresh_id } => {
                self.send_to_cluster(peer, ToCluster::Refresh { head: id, pg, refresh_id });
            }
            HeadCommand::BadBlock { disk, block, .. } => {
                // A flatten stores the blocks that an ancestor has lost as lost (rule S19).
                let follows_loss =
                    self.is_checking_liveness() && self.disks[&disk].store.has_lost_blocks();
                if !self.plan.corruption && !follows_loss {
                    let reason =
                        format!("{disk} returned corrupt block {block} without a disk fault");
                    self.fail(reason);
                }
            }
            HeadCommand::Active { .. }
            | HeadCommand::Report { .. }
            | HeadCommand::Released
            | HeadCommand::Fenced { .. } => {
                self.on_life_cycle_command(id, peer, command);
            }
        }
    }

    fn on_life_cycle_command(&mut self, id: u64, peer: u64, command: HeadCommand) {
        let Some(process) = self.heads.get_mut(&id) else { return };
        let HeadProcess { volume, head_epoch, generation, .. } = *process;
        match command {
            HeadCommand::Active { .. } => {
                process.active = true;
                self.clients.served(volume, head_epoch);
                self.on_head_active(volume, generation, head_epoch);
            }
            HeadCommand::Released | HeadCommand::Fenced { .. } => _ = self.drop_head(id),
            _ => {}
        }
        if self.has_services() {
            self.report_head(peer, id, volume, command);
        } else if matches!(command, HeadCommand::Released) {
            self.send_to_cluster(peer, ToCluster::Released { volume, head_epoch });
        }
    }

    /// Removes a head. The outcome of its unanswered requests is unknown.
    pub fn drop_head(&mut self, id: u64) -> Option<HeadProcess> {
        let process = self.heads.remove(&id)?;
        self.net.forget(Requester::Head(id));
        self.abort_requests_of(id);
        self.abort_snapshot_reads_of(id);
        Some(process)
    }

    pub fn revoke_head(&mut self, id: u64) -> Option<(VolumeId, HeadEpoch)> {
        let process = self.heads.get(&id)?;
        let of = (process.volume, process.head_epoch);
        self.head_event(id, HeadEvent::Revoked);
        Some(of)
    }

    pub fn revoke_older_heads(&mut self, peer: u64, newest: &[(VolumeId, HeadEpoch)]) {
        for id in self.heads_on(peer) {
            let head = &self.heads[&id];
            let over = newest.iter().any(|(v, he)| *v == head.volume && *he > head.head_epoch);
            if over {
                self.head_event(id, HeadEvent::Revoked);
            }
        }
    }

    pub fn heads_on(&self, peer: u64) -> Vec<u64> {
        self.heads.iter().filter(|(_, h)| h.peer == peer).map(|(id, _)| *id).collect()
    }

    pub fn send_to_heads(&mut self, peer: u64, event: HeadEvent) {
        for id in self.heads_on(peer) {
            self.head_event(id, event.clone());
        }
    }
}
