//! Tracks the absences of peers and disks, and which peers may vote.

use shoal_types::{DiskId, PeerId};

use crate::{
    Applied, ConfChange, Disk, Disks, Journal, Kind, Maintenance, MemberState, Outcome, Peers,
    Rejection, RestoreProgress, Settings, Severity, check_text,
};

impl Maintenance {
    pub(crate) fn set_settings(&mut self, settings: Settings) -> Outcome {
        self.settings = settings;
        Ok(Applied::Done)
    }

    pub(crate) fn set_preferred_zone(&mut self, zone: Option<&str>) -> Outcome {
        zone.map_or(Ok(()), |zone| check_text(Kind::Cluster, zone))?;
        self.preferred_zone = zone.filter(|zone| !zone.is_empty()).map(str::to_owned);
        Ok(Applied::Done)
    }

    /// Returns whether `peer` can be a voter. A removed peer must not vote, and neither may a peer
    /// that lost the record of its votes.
    pub(crate) fn may_vote(&self, peers: &Peers, peer: PeerId) -> bool {
        peers.get(&peer).is_some_and(|peer| !peer.client) && !self.never_vote.contains(&peer)
    }

    pub(crate) fn count_voters_down(&self, peers: &Peers) -> usize {
        peers.voters().voters.iter().filter(|voter| self.peers_down.contains_key(voter)).count()
    }

    pub(crate) fn record_voter_change(
        &mut self,
        journal: &mut Journal,
        peers: &Peers,
        change: ConfChange,
    ) {
        let peer = change.peer();
        let name = peers.get(&peer).map_or_else(|| peer.to_string(), |p| p.name.clone());
        let (code, message) = match change {
            ConfChange::AddLearner { .. } => return,
            ConfChange::AddVoter { .. } => {
                self.voted.insert(peer);
                ("voter_added", format!("{name} is now a voter"))
            }
            ConfChange::Remove { .. } => ("voter_removed", format!("{name} is no longer a voter")),
        };
        journal.push_event(Severity::Info, code, message, format!("peer {}", peer.0));
    }

    pub(crate) fn never_vote(
        &mut self,
        journal: &mut Journal,
        peers: &Peers,
        id: PeerId,
        level: u32,
    ) -> Outcome {
        let name = peers.peer(id)?.name.clone();
        if self.never_vote.insert(id) {
            let effect = if level >= 5 {
                "cannot vote until it has rebuilt it"
            } else {
                "can never vote again under this ID"
            };
            let message = format!("{name} lost its consensus log and {effect}");
            journal.push_event(
                Severity::Error,
                "voter_lost_log",
                message,
                format!("peer {}", id.0),
            );
        }
        Ok(Applied::Done)
    }

    pub(crate) fn restore_vote(
        &mut self,
        journal: &mut Journal,
        peers: &Peers,
        id: PeerId,
    ) -> Outcome {
        let name = &peers.peer(id)?.name;
        if self.never_vote.remove(&id) {
            let message = format!("{name} has rebuilt its consensus log, and may vote again");
            journal.push_event(Severity::Info, "vote_restored", message, format!("peer {}", id.0));
        }
        Ok(Applied::Done)
    }

    pub(crate) fn track_peer_state(&mut self, journal: &Journal, id: PeerId, state: MemberState) {
        let down = &mut self.peers_down;
        let now_ms = journal.time_ms();
        match state {
            MemberState::Down => drop(down.entry(id).or_insert(now_ms)),
            MemberState::In | MemberState::Draining | MemberState::Out => drop(down.remove(&id)),
        }
    }

    /// Tracks since when the disk is down. An explicit change of state overrides an automatic
    /// give-up.
    pub(crate) fn track_disk_state(&mut self, journal: &Journal, id: DiskId, state: MemberState) {
        self.given_up.remove(&id);
        let down = &mut self.disks_down;
        let now_ms = journal.time_ms();
        match state {
            MemberState::Down => drop(down.entry(id).or_insert(now_ms)),
            MemberState::In | MemberState::Draining | MemberState::Out => drop(down.remove(&id)),
        }
    }

    /// Returns whether the disk was given up because the disk itself was down, and not its peer.
    pub fn is_given_up_while_peer_up(&self, disk: DiskId) -> bool {
        self.given_up.contains(&disk) && self.disks_down.contains_key(&disk)
    }

    /// Returns whether the owning peer reported the disk down and has not reported it up since.
    /// This includes a disk that was given up in the meantime.
    pub fn is_disk_down(&self, disks: &Disks, disk: DiskId) -> bool {
        let is_down = |disk: &Disk| disk.state == MemberState::Down;
        disks.get(&disk).is_some_and(is_down) || self.is_given_up_while_peer_up(disk)
    }

    /// Returns whether the state considers the disk available: neither it nor its peer is down, and
    /// it is neither given up nor missing after a restore. A peer that is draining or out counts as
    /// up, because those states carry no liveness information.
    pub fn is_disk_available(
        &self,
        peers: &Peers,
        disks: &Disks,
        restored: &RestoreProgress,
        id: DiskId,
    ) -> bool {
        let Some(disk) = disks.get(&id) else { return false };
        let is_peer_up = peers.get(&disk.peer).is_some_and(|p| p.state != MemberState::Down);
        let is_gone = self.given_up.contains(&id) || restored.missing.contains(&id);
        is_peer_up && !is_gone && !self.is_disk_down(disks, id)
    }

    pub(crate) fn check_lock_length(&self, lock_ms: Option<u64>) -> Result<(), Rejection> {
        let max_ms = self.settings.longest_lock_ms;
        match lock_ms {
            Some(lock_ms) if lock_ms > max_ms => Err(Rejection::LockTooLong { max_ms }),
            _ => Ok(()),
        }
    }
}
