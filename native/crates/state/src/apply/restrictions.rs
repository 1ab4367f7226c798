//! Keeps the attachments of restricted clients within their grants, and gives each of their volumes a
//! trusted peer that runs its head (`docs/internals/restricted-clients.md`, rules R6 and R7). A volume whose
//! restore would otherwise wait for a peer that is down gets such a peer too.

use shoal_types::{PeerId, VolumeId, mutant};

use crate::records::grant::check_grants;
use crate::{
    Applied, Attachment, ClusterState, Fault, Grant, GrantScope, Invariants, Kind, MemberState,
    Outcome, Peer, Rejection, Rights, Severity, Volume, ensure,
};

/// The handler that enforces the grants of restricted clients. It needs the whole state, because it
/// wraps other handlers.
pub(crate) struct Restrictions<'a>(pub &'a mut ClusterState);

impl Restrictions<'_> {
    /// Changes the grants of a restricted client. A new grant replaces one of the same scope.
    /// Grants of volumes that no longer exist are dropped.
    pub(crate) fn change_grants(
        &mut self,
        id: PeerId,
        add: &[Grant],
        remove: &[GrantScope],
    ) -> Outcome {
        let trusted = Rejection::Invalid { what: Kind::Peer, fault: Fault::Trusted };
        let old = self.0.peers.peer(id)?.grants.as_ref().ok_or(trusted)?;
        check_grants(add)?;
        let mut grants = old.clone();
        grants.retain(|grant| !remove.contains(&grant.scope));
        for new in add {
            match grants.iter_mut().find(|grant| grant.scope == new.scope) {
                Some(grant) => grant.read_only = new.read_only,
                None => grants.push(new.clone()),
            }
        }
        grants.retain(|grant| match grant.scope {
            GrantScope::Volume { volume } => self.0.volumes.contains_key(&volume),
            GrantScope::Prefix { .. } => true,
        });
        check_grants(&grants)?;
        if grants == *old {
            return Ok(Applied::Done);
        }
        self.fencing_losers(|state| {
            state.peers.peer_mut(&mut state.journal, id).grants = Some(grants);
            Ok(Applied::Done)
        })
    }

    /// Withdraws every grant after a cluster recovery, whose state may be too old to know that the
    /// operator has withdrawn one (rule R7). An event lists the former grants of each client.
    pub(crate) fn withdraw_all_grants(&mut self) {
        for id in self.0.peers.ids() {
            let grants = self.0.peers[&id].grants.clone().unwrap_or_default();
            if grants.is_empty() {
                continue;
            }
            let name = &self.0.peers[&id].name;
            let list: Vec<String> = grants.iter().filter_map(|one| self.describe(one)).collect();
            let message =
                format!("the recovery has withdrawn the grants of {name}: {}", list.join(", "));
            let subject = format!("peer {}", id.0);
            self.0.journal.push_event(Severity::Error, "grants_withdrawn", message, subject);
            let scopes: Vec<GrantScope> = grants.into_iter().map(|grant| grant.scope).collect();
            self.change_grants(id, &[], &scopes).expect("a client may have no grant");
        }
    }

    /// Describes a grant for the operator, unless its volume no longer exists.
    fn describe(&self, grant: &Grant) -> Option<String> {
        let scope = match &grant.scope {
            GrantScope::Prefix { prefix } => format!("project {prefix}*"),
            GrantScope::Volume { volume } => format!("volume {}", self.0.volumes.get(volume)?.name),
        };
        Some(if grant.read_only { scope + " (read-only)" } else { scope })
    }

    /// Runs `change`, and fences each attachment whose peer then has lower rights (rule R7).
    pub(crate) fn fencing_losers(
        &mut self,
        change: impl FnOnce(&mut ClusterState) -> Outcome,
    ) -> Outcome {
        let state = &mut *self.0;
        let mut before = Vec::new();
        for volume in state.volumes.busy() {
            let holders = volume.attachments.iter().map(|held| held.peer);
            for id in holders.chain(volume.fenced.iter().map(|fenced| fenced.peer)) {
                let peer = state.peers.get(&id).filter(|peer| peer.is_restricted());
                before.extend(peer.map(|peer| (volume.id, id, peer.rights_on(volume))));
            }
        }
        let applied = change(state)?;
        mutant!(WithdrawalWithoutFence => return Ok(applied));
        for (id, peer, rights_before) in before {
            let volume = &state.volumes[&id];
            let rights = state.peers[&peer].rights_on(volume);
            if rights < rights_before
                && let Some(held) = volume.attachment_of(peer)
            {
                state.attachment_handler().fence(id, held, "because its grant was withdrawn");
            }
            // The client no longer sees the record of its fenced device, and could never delete it.
            if rights == Rights::None {
                state.volumes.volume_mut(id).fenced.retain(|fenced| fenced.peer != peer);
            }
        }
        Ok(applied)
    }

    /// Starts, moves or ends the proxy heads of the volumes that the current command has changed, or of
    /// all attached volumes if it has changed which peers are suitable.
    pub(crate) fn assign_proxies(&mut self, have_peers_changed: bool) {
        let volumes = &self.0.volumes;
        let ids: Vec<VolumeId> = if have_peers_changed {
            volumes.busy().map(|volume| volume.id).collect()
        } else {
            volumes.uncommitted().collect()
        };
        for id in ids {
            // The job of a detached volume is not a proxy head.
            let attached = self.0.volumes.get(&id).filter(|one| !one.attachments.is_empty());
            let Some(volume) = attached else { continue };
            let proxy = self.choose_proxy(volume);
            if proxy != volume.job {
                let volume = self.0.volumes.volume_mut(id);
                // The former peer must not be able to take the head again.
                volume.generation += u64::from(volume.job.is_some());
                volume.job = proxy;
            }
        }
    }

    /// Chooses the peer that runs the head of a restricted client's volume. Keeps the current peer
    /// while no other is more suitable, and otherwise spreads the volumes.
    fn choose_proxy(&self, volume: &Volume) -> Option<PeerId> {
        let ClusterState { peers, disks, faults, .. } = &*self.0;
        let is_restricted =
            |held: &Attachment| peers.get(&held.peer).is_some_and(Peer::is_restricted);
        if !volume.attachments.iter().any(is_restricted) {
            return self.choose_restoring_peer(volume);
        }
        mutant!(ProxyNeverMoves => if volume.job.is_some() { return volume.job });
        // The state of a peer that is draining or out does not show whether it runs.
        let rank = |peer: &Peer| {
            let has_bad_link = faults.is_cut_off(peer.id) || faults.exclusion_of(peer.id).is_some();
            let is_diskless = disks.disks_of(peer.id).next().is_none();
            (has_bad_link, peer.state != MemberState::In, is_diskless)
        };
        let can_run =
            |peer: &&Peer| !peer.witness && !peer.client && peer.state != MemberState::Down;
        let mut ranked: Vec<_> = peers.values().filter(can_run).map(|p| (rank(p), p.id)).collect();
        let (best, _) = *ranked.iter().min()?;
        ranked.retain(|(rank, _)| *rank == best);
        let current = volume.job.filter(|job| ranked.contains(&(best, *job)));
        current.or(Some(ranked[(volume.id.0 % ranked.len() as u64) as usize].1))
    }

    /// Chooses the peer that runs the head for a restore, while all peers that have attached the volume
    /// are shut down (`docs/internals/backups.md`, rule P8).
    fn choose_restoring_peer(&self, volume: &Volume) -> Option<PeerId> {
        let ClusterState { peers, faults, .. } = &*self.0;
        volume.fill.as_ref()?.copying_peer()?;
        let is_down = |held: &Attachment| {
            peers.get(&held.peer).is_some_and(|peer| peer.state == MemberState::Down)
        };
        let is_idle = volume.attachments.iter().all(is_down) && !volume.may_have_requests();
        is_idle.then(|| peers.choose_job_peer(volume, faults)).flatten()
    }

    pub(crate) fn check(state: &ClusterState) -> Invariants {
        for volume in state.volumes.values() {
            let holders =
                || volume.attachments.iter().filter_map(|held| state.peers.get(&held.peer));
            let is_granted = holders().all(|peer| peer.rights_on(volume) > Rights::None);
            ensure(is_granted, "a restricted client has attached only what it was granted")?;
            let is_unattended = holders().all(|peer| peer.state == MemberState::Down);
            let may_have_job = volume.attachments.is_empty()
                || holders().any(Peer::is_restricted)
                || (volume.fill.is_some() && is_unattended);
            ensure(volume.job.is_none() || may_have_job, "a trusted attachment replaces a job")?;
        }
        Ok(())
    }
}
