//! Applies the commands for automatic maintenance: clean shutdowns, disks that stay down, and voter
//! eligibility.

use std::collections::BTreeSet;

use shoal_types::{DiskId, PeerId};

use crate::hex::ProcessNonce;
use crate::state::{
    Applied, ClusterState, ConfChange, Kind, MemberState, Outcome, PgOutcome, PgResult, Rejection,
    Settings, Severity, Touched,
};

impl ClusterState {
    pub(in crate::state) fn set_settings(&mut self, settings: Settings) -> Outcome {
        self.maintenance.settings = settings;
        Ok(Applied::Done)
    }

    /// A removed peer must not vote, and neither may a peer that lost the record of its votes.
    pub(super) fn may_vote(&self, peer: PeerId) -> bool {
        self.peers.get(&peer).is_some_and(|peer| !peer.client)
            && !self.maintenance.never_vote.contains(&peer)
    }

    pub(super) fn record_voter_change(&mut self, change: ConfChange) {
        let peer = change.peer();
        let name = self.peers.get(&peer).map_or_else(|| peer.to_string(), |p| p.name.clone());
        let (code, message) = match change {
            ConfChange::AddLearner { .. } => return,
            ConfChange::AddVoter { .. } => {
                self.maintenance.voted.insert(peer);
                ("voter_added", format!("{name} is now a voter"))
            }
            ConfChange::Remove { .. } => ("voter_removed", format!("{name} is no longer a voter")),
        };
        self.push_event(Severity::Info, code, message, format!("peer {}", peer.0));
    }

    pub(in crate::state) fn never_vote(&mut self, id: PeerId) -> Outcome {
        let name = self.peer(id)?.name.clone();
        if self.maintenance.never_vote.insert(id) {
            let message =
                format!("{name} lost its consensus log and can never vote again under this ID");
            self.push_event(Severity::Error, "voter_lost_log", message, format!("peer {}", id.0));
        }
        Ok(Applied::Done)
    }

    pub(super) fn track_peer_state(&mut self, id: PeerId, state: MemberState) {
        let down = &mut self.maintenance.peers_down;
        let now_ms = self.time_ms;
        match state {
            MemberState::Down => drop(down.entry(id).or_insert(now_ms)),
            MemberState::In | MemberState::Draining | MemberState::Out => drop(down.remove(&id)),
        }
    }

    /// Tracks since when the disk is down. An explicit change of state overrides an automatic
    /// give-up.
    pub(super) fn track_disk_state(&mut self, id: DiskId, state: MemberState) {
        self.maintenance.given_up.remove(&id);
        let down = &mut self.maintenance.disks_down;
        let now_ms = self.time_ms;
        match state {
            MemberState::Down => drop(down.entry(id).or_insert(now_ms)),
            MemberState::In | MemberState::Draining | MemberState::Out => drop(down.remove(&id)),
        }
    }

    /// Cancels the peer's joins and marks it down. The leader has already evicted its disks from
    /// the PGs that can spare them (`service/eviction/guard.rs`).
    pub(in crate::state) fn leave_peer(&mut self, id: PeerId, process: ProcessNonce) -> Outcome {
        let name = self.peer(id)?.name.clone();
        let disks: BTreeSet<DiskId> = self.disks_of(id).map(|disk| disk.id).collect();
        let mut results = Vec::new();
        for record in self.tables.values_mut().flat_map(|table| table.records_mut()) {
            let joiner = record.joining.map(|j| j.disk).filter(|disk| disks.contains(disk));
            if let Some(disk) = joiner {
                record.cancel_join(disk, None).expect("it is joining");
                let outcome = PgOutcome::Changed { epoch: record.epoch };
                results.push(PgResult { pg: record.pg, outcome });
            }
        }
        self.touch_pgs(results.iter().map(|r| r.pg));
        self.maintenance.left.insert(id, process);
        self.transition_peer(id, MemberState::In, MemberState::Down);
        let message = format!("{name} shut down cleanly");
        self.push_event(Severity::Info, "peer_left", message, format!("peer {}", id.0));
        Ok(Applied::Pgs { results })
    }

    pub(in crate::state) fn return_peer(&mut self, id: PeerId) -> Outcome {
        let name = self.peer(id)?.name.clone();
        if self.maintenance.left.remove(&id).is_some() {
            self.transition_peer(id, MemberState::Down, MemberState::In);
            let message = format!("{name} has returned");
            self.push_event(Severity::Info, "peer_returned", message, format!("peer {}", id.0));
        }
        Ok(Applied::Done)
    }

    fn transition_peer(&mut self, id: PeerId, from: MemberState, to: MemberState) {
        let peer = self.peers.get_mut(&id).expect("looked up by the same command");
        if peer.state == from {
            peer.state = to;
            self.track_peer_state(id, to);
            self.touch(Touched::Peer(id));
        }
    }

    pub(in crate::state) fn give_up_disks(&mut self, disks: &[DiskId]) -> Outcome {
        self.check_disks(disks)?;
        for id in disks {
            let disk = self.disks.get_mut(id).expect("checked above");
            // A disk that is missing after a restore may hold the only current replica, so the
            // operator must decide.
            let is_missing = self.restored.missing.contains(id);
            if is_missing || !matches!(disk.state, MemberState::In | MemberState::Down) {
                continue;
            }
            disk.state = MemberState::Out;
            let path = disk.path.clone();
            self.maintenance.given_up.insert(*id);
            self.touch(Touched::Disk(*id));
            let message =
                format!("disk {} ({path}) has been down too long; its data will be rebuilt", id.0);
            self.push_event(Severity::Warn, "disk_given_up", message, format!("disk {}", id.0));
        }
        Ok(Applied::Done)
    }

    pub(in crate::state) fn take_back_disks(&mut self, disks: &[DiskId]) -> Outcome {
        self.check_disks(disks)?;
        for id in disks {
            if !self.maintenance.given_up.remove(id) {
                continue;
            }
            self.maintenance.disks_down.remove(id);
            self.disks.get_mut(id).expect("checked above").state = MemberState::In;
            self.touch(Touched::Disk(*id));
            let message = format!("disk {} has returned", id.0);
            self.push_event(Severity::Info, "disk_returned", message, format!("disk {}", id.0));
        }
        Ok(Applied::Done)
    }

    fn check_disks(&self, disks: &[DiskId]) -> Result<(), Rejection> {
        let missing = disks.iter().find(|id| !self.disks.contains_key(id));
        missing.map_or(Ok(()), |id| Err(Rejection::NotFound { what: Kind::Disk, id: id.0 }))
    }
}
