//! The disks of a peer whose record is kept by services: opened, announced, made anew
//! (docs/internals/protocol.md rule 30, "Damaged stores").

use shoal_engine::insync::PgRecord;
use shoal_engine::member::{Member, MemberConfig};
use shoal_meta::local::{self, DeletedVolumes, StoreViewTracker};
use shoal_meta::service::Unavailable;
use shoal_meta::state::{ClusterState, Command, Outcome, Rejection};
use shoal_types::DiskId;

use crate::cluster::SimCluster;
use crate::cluster::services::sim_peer::After;
use crate::cluster::services::{RecordEvent, uuid_of};
use crate::store::fault::OpenError;

/// Pause before a store that could not be announced is opened again.
const AGAIN_US: u64 = 400_000;
/// So long a world goes on after more was lost than the promise bears.
const LOOKED_ON_US: u64 = 5_000_000;

impl SimCluster {
    /// BEFORE A STORE IS WRITTEN TO, the cluster says how far its log had come.
    pub fn open_disk(&mut self, id: DiskId) {
        if self.disks[&id].member.is_some() || self.is_forgotten(id) {
            return;
        }
        self.reset_disk(id);
        let found = self.disk(id).store.open(id);
        match found {
            Ok(_) if self.disks[&id].store.may_have_lost() => self.open_right(id),
            Ok(recovered) => {
                self.disk(id).opened = Some(recovered);
                self.ask(id);
            }
            Err(OpenError::OtherDisk { found }) => {
                self.note(|| format!("{id} holds the store of {found}"));
            }
            Err(OpenError::Damaged(why)) => {
                self.note(|| format!("{id} is damaged: {why}"));
                self.disk(id).store.close();
                self.mark_unfit(id);
            }
        }
    }

    /// What the store holds is compared with the others first.
    fn tell_copies(&mut self, disk: DiskId) {
        let state = &self.disks[&disk];
        let Some(recovered) = &state.opened else { return };
        let copies = recovered.replicas(|pg| state.store.newest_stamp(pg));
        let (store, position, lost_writes) = (uuid_of(disk), state.store.position(), false);
        let after = After::Heard { disk, life: state.life };
        let command = Command::ReportReplicas {
            disk,
            store,
            log_position: position,
            lost_writes,
            replicas: copies,
        };
        self.propose(self.plan.peer_of(disk), command, after);
    }

    pub fn on_heard(&mut self, disk: DiskId, result: Result<Outcome, Unavailable>) {
        match result {
            Ok(Ok(_)) => self.ask(disk),
            _ => self.open_again(disk),
        }
    }

    /// The cluster was recovered since these were opened: old heads write there no more, and what each holds is told anew.
    pub fn reopen_disks(&mut self, peer: u64) {
        let newest = self.read(peer, ClusterState::incarnation).unwrap_or_default();
        for disk in self.plan.disks_of(peer) {
            let state = &self.disks[&disk];
            let is_open = state.member.is_some() || state.opened.is_some();
            if is_open && state.opened_in < newest {
                self.crash_member(disk);
                self.open_disk(disk);
            }
        }
    }

    fn ask(&mut self, disk: DiskId) {
        let incarnation = self.read(self.plan.peer_of(disk), ClusterState::incarnation);
        let state = self.disk(disk);
        state.opened_in = incarnation.unwrap_or_default();
        let life = state.life;
        // Never more than was heard: it is refused, and the refusal says what was.
        self.tell_position(disk, 0, After::Asked { disk, life });
    }

    fn tell_position(&mut self, disk: DiskId, session: u64, after: After) {
        let command = Command::AnnounceStore { disk, store: uuid_of(disk), log_position: session };
        self.propose(self.plan.peer_of(disk), command, after);
    }

    pub fn on_asked(&mut self, disk: DiskId, result: Result<Outcome, Unavailable>) {
        let (position, life) = (self.disks[&disk].store.position(), self.disks[&disk].life);
        match result {
            Ok(Err(Rejection::Stale { current, .. })) if current <= position => {
                self.begin(disk, life);
            }
            // The cluster was recovered.
            Ok(Err(Rejection::InventoryPending { .. })) => self.tell_copies(disk),
            Ok(Err(Rejection::Stale { .. } | Rejection::Invalid { .. })) => {
                self.note(|| format!("{disk} has an older image"));
                self.disk(disk).store.close();
                self.mark_unfit(disk);
            }
            _ => self.open_again(disk),
        }
    }

    /// BEFORE A STORE SERVES, the cluster hears of the first record of its run.
    pub fn on_announced(&mut self, disk: DiskId, result: Result<Outcome, Unavailable>) {
        let session = self.disks[&disk].store.position();
        match result {
            Ok(outcome) if local::is_announced(&outcome, session) => self.serve(disk),
            _ => self.open_again(disk),
        }
    }

    fn open_again(&mut self, disk: DiskId) {
        self.disk(disk).store.close();
        self.record_soon(self.plan.peer_of(disk), AGAIN_US, RecordEvent::Open { disk });
    }

    /// What it held is on other members; if not, the fault did not happen. ONCE THE CLUSTER WAS TOLD it
    /// did: the command may be decided at any time, whatever the answer.
    fn mark_unfit(&mut self, disk: DiskId) {
        let state = &self.disks[&disk];
        if !state.given_up && !state.is_dead && !self.may_lose(disk) {
            return self.open_right(disk);
        }
        let peer = self.plan.peer_of(disk);
        if !self.are_sources_served(peer, disk) {
            return self.open_again(disk);
        }
        self.disk(disk).given_up = true;
        let life = self.disks[&disk].life;
        self.propose(peer, Command::MarkStoreUnfit { disk }, After::Unfit { disk, life });
    }

    /// `ask_for_sources` of the data process: its copies are given up only once others that have them serve.
    fn are_sources_served(&self, peer: u64, disk: DiskId) -> bool {
        let serves = |one: &DiskId| {
            let (owner, state) = (self.plan.peer_of(*one), &self.disks[one]);
            let is_up = self.peers[owner as usize].alive && self.pause_left(owner).is_none();
            is_up && self.net.both_ways(peer, owner) && state.member.is_some() && !state.failed
        };
        let groups = self.read(peer, |state| local::alternative_sources(state, disk));
        groups.is_some_and(|groups| groups.iter().all(|group| group.iter().any(serves)))
    }

    /// ORDER: out of all in-sync sets and marked, durably; only then it is formatted.
    pub fn on_unfit(&mut self, disk: DiskId, result: Result<Outcome, Unavailable>) {
        let is_last = |state: &ClusterState| local::has_invalid_last_replica(state, disk);
        match result {
            Ok(outcome) if local::is_fully_evicted(&outcome) => self.format_anew(disk),
            Ok(Ok(_)) if self.read(self.plan.peer_of(disk), is_last) == Some(true) => {
                self.go_on_unfit(disk);
            }
            // Others serve, and the cluster does not call them so yet.
            Ok(Ok(_)) => self.open_again(disk),
            // Its peer was taken out meanwhile.
            Ok(Err(_)) if self.is_forgotten(disk) => {}
            Ok(Err(why)) => self.fail(format!("{disk} cannot be marked: {why:?}")),
            Err(_) => self.open_again(disk),
        }
    }

    /// It is opened as it is, and serves nothing where it lost writes; one that cannot be opened waits.
    fn go_on_unfit(&mut self, disk: DiskId) {
        let is_alone = |record: &PgRecord| {
            let others = record.in_sync.iter().filter(|one| **one != disk);
            record.is_in_sync(disk) && !others.into_iter().any(|one| record.has_valid_data(*one))
        };
        if self.cluster.records.values().any(is_alone) {
            self.too_much_is_lost(disk);
        }
        // An older image was taken while it was in use: nobody asks any more for what was under way then.
        self.disks.get_mut(&disk).expect("every peer has its disk").store.crash(&mut self.rng);
        match self.disk(disk).store.open(disk) {
            Ok(recovered) => {
                let life = self.disks[&disk].life;
                self.disk(disk).opened = Some(recovered);
                self.begin(disk, life);
            }
            Err(_) => self.open_again(disk),
        }
    }

    /// The others left while the command was on its way: nobody is promised that a group is served whose last
    /// member lost what it held. BUT NOTHING OLD IS READ: that is looked on for a while.
    fn too_much_is_lost(&mut self, disk: DiskId) {
        if self.disks[&disk].is_dead {
            return self.fail(format!("{disk} is dead, and the last in sync of some group"));
        }
        self.note(|| format!("{disk} was the last in sync of some group"));
        self.ends_us = self.ends_us.min(self.now_us + LOOKED_ON_US);
    }

    fn begin(&mut self, disk: DiskId, life: u64) {
        self.disk(disk).store.begin();
        let position = self.disks[&disk].store.position();
        self.tell_position(disk, position, After::Announced { disk, life });
    }

    fn format_anew(&mut self, disk: DiskId) {
        let peer = self.plan.peer_of(disk);
        let session = self.read(peer, |s| s.disks().get(&disk).map(|d| d.log_position));
        let Some(Some(session)) = session else { return self.open_again(disk) };
        self.note(|| format!("{disk} is made anew"));
        let state = self.disk(disk);
        (state.kept, state.old) = (None, None);
        (state.given_up, state.is_dead) = (false, false);
        state.store.format(disk, session);
        self.open_disk(disk);
    }

    /// The promise needs this copy.
    fn open_right(&mut self, disk: DiskId) {
        if let Some(recovered) = self.put_right(disk) {
            self.disk(disk).opened = Some(recovered);
            self.ask(disk);
        }
    }

    fn serve(&mut self, disk: DiskId) {
        let peer = self.plan.peer_of(disk);
        let worthless =
            self.read(peer, |state| local::invalid_replicas(state, disk)).unwrap_or_default();
        let state = self.disk(disk);
        let Some(mut recovered) = state.opened.take() else { return };
        recovered.unfit_pgs = worthless;
        state.told = StoreViewTracker::at_start(recovered.pgs.iter().map(|(pg, _)| *pg).collect());
        state.kept = None;
        state.dropped = recovered.deleted_layers.iter().map(|(_, layer)| *layer).collect();
        state.found = DeletedVolumes::on_disk(
            recovered.heads.iter().map(|(volume, _)| *volume),
            recovered.layers.iter().map(|(_, layer)| *layer),
        );
        let config = MemberConfig { disk, admit_all_pgs: false, copy_window_bytes: 4096 };
        let mut member = Member::new(config, recovered);
        member.set_free_blocks(state.store.free_blocks());
        state.member = Some(member);
        self.process(peer).deleting.retain(|(of, _)| *of != disk);
        self.counts.recoveries += u64::from(self.record.services().is_some_and(|s| s.is_set_up));
        self.tell_all_views(peer, disk);
        if self.process(peer).is_current {
            self.sync_deletions(peer);
        }
        self.set_down(peer, disk, false);
    }
}
