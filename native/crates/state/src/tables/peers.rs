//! The peers of the cluster, the voters among them, and their failure domains.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;

use shoal_tiebreak::Generation;
use shoal_types::PeerId;

use crate::limits::PEERS_MAX;
use crate::{
    Applied, ConfChange, Disk, FailureDomain, Faults, Fill, Invariants, Journal, Kind, MemberState,
    NewPeer, Outcome, Peer, Policy, Rejection, Rules, Severity, TieBreak, TieBreaker, Touched,
    Volume, Voters, ensure,
};

/// All peers by ID, and the Raft membership. Readers use it as a map.
#[derive(Clone, Debug, Default)]
pub struct Peers {
    pub(super) records: BTreeMap<PeerId, Peer>,
    pub(super) voters: Voters,
    pub(super) tie_break: Option<TieBreak>,
}

impl Deref for Peers {
    type Target = BTreeMap<PeerId, Peer>;

    fn deref(&self) -> &Self::Target {
        &self.records
    }
}

impl Peers {
    /// Returns the peers of a new cluster, whose founder is its only voter.
    pub(crate) fn founded_by(founder: Peer) -> Self {
        let voters = Voters { voters: [founder.id].into(), learners: BTreeSet::new() };
        Self { records: [(founder.id, founder)].into(), voters, tie_break: None }
    }

    pub(crate) fn voters(&self) -> &Voters {
        &self.voters
    }

    pub(crate) fn ids(&self) -> Vec<PeerId> {
        self.records.keys().copied().collect()
    }

    pub(crate) fn change_voters(&mut self, change: ConfChange) {
        assert!(self.voters.allows(change), "the caller has checked the change");
        let count = self.voters.voters.len();
        self.voters.change(change);
        if self.voters.voters.len() != count {
            self.close_generation();
        }
    }

    pub(crate) fn tie_break(&self) -> Option<&TieBreak> {
        self.tie_break.as_ref()
    }

    /// Returns the encrypted credentials of the tie-breaker, if it has any.
    pub(crate) fn sealed_mut(&mut self) -> Option<&mut String> {
        match &mut self.tie_break.as_mut()?.breaker {
            TieBreaker::Storage { sealed, .. } => Some(sealed).filter(|text| !text.is_empty()),
            TieBreaker::Operator => None,
        }
    }

    fn close_generation(&mut self) {
        if let Some(tie_break) = &mut self.tie_break {
            tie_break.generation.on_voters_changed(&self.voters.voters);
        }
    }

    pub(crate) fn set_tie_breaker(
        &mut self,
        journal: &mut Journal,
        breaker: Option<&TieBreaker>,
        expected: u64,
    ) -> Outcome {
        breaker.map_or(Ok(()), TieBreaker::check)?;
        let current = self.tie_break().map_or(0, |old| old.generation.number);
        if current != expected {
            return Err(Rejection::Stale { what: Kind::Cluster, expected, current });
        }
        if self.tie_break().map(|old| &old.breaker) != breaker {
            let message = format!("the tie-breaker was {}", breaker.map_or("removed", |_| "set"));
            journal.push_event(Severity::Info, "tie_breaker_changed", message, "cluster".into());
        }
        let generation = Generation::begin(journal.index(), &self.voters.voters);
        self.tie_break = breaker.map(|breaker| TieBreak { breaker: breaker.clone(), generation });
        Ok(Applied::Done)
    }

    pub(crate) fn concede_tie_break(&mut self, peer: PeerId) -> Outcome {
        if let Some(tie_break) = &mut self.tie_break {
            tie_break.generation.concede(peer, &self.voters.voters);
        }
        Ok(Applied::Done)
    }

    /// Leaves the state without voters, until a recovery calls [`Self::make_only_voter`].
    pub(crate) fn clear_voters(&mut self) {
        self.voters = Voters::default();
    }

    /// Makes `survivor` the only voter, in a cluster recovery. A client that is the last peer with
    /// a state has to vote, so it becomes an ordinary peer.
    pub(crate) fn make_only_voter(&mut self, survivor: PeerId) {
        self.voters = Voters { voters: [survivor].into(), learners: BTreeSet::new() };
        self.close_generation();
        self.records.get_mut(&survivor).expect("the survivor is a member").client = false;
    }

    pub(crate) fn peer(&self, id: PeerId) -> Result<&Peer, Rejection> {
        self.records.get(&id).ok_or(Rejection::NotFound { what: Kind::Peer, id: id.0 })
    }

    /// Returns the name of a peer for an event, or its ID if it has been removed.
    pub(crate) fn peer_name(&self, id: PeerId) -> String {
        self.peer(id).map_or_else(|_| format!("peer {}", id.0), |peer| peer.name.clone())
    }

    pub(crate) fn check_new_peer(&self, peer: &NewPeer) -> Result<(), Rejection> {
        peer.check()?;
        let taken = |p: &&Peer| p.name == peer.name || p.public_key == peer.public_key;
        if let Some(other) = self.records.values().find(taken) {
            return Err(Rejection::Exists { what: Kind::Peer, id: other.id.0 });
        }
        if self.records.len() >= PEERS_MAX {
            return Err(Rejection::Limit { what: Kind::Peer, max: PEERS_MAX as u64 });
        }
        Ok(())
    }

    /// Adds a peer that has passed [`Self::check_new_peer`], and returns its ID.
    pub(crate) fn insert_peer(&mut self, journal: &mut Journal, peer: NewPeer) -> PeerId {
        journal.counters.peer += 1;
        let id = PeerId(journal.counters.peer);
        self.records.insert(id, peer.into_peer(id, journal.time_ms()));
        journal.touch(Touched::Peer(id));
        id
    }

    /// Returns a peer's record for modification, and notes that the topology map changes.
    pub(crate) fn peer_mut(&mut self, journal: &mut Journal, id: PeerId) -> &mut Peer {
        journal.touch(Touched::Peer(id));
        self.records.get_mut(&id).expect("looked up by the same command")
    }

    pub(crate) fn drop_peer(&mut self, journal: &mut Journal, id: PeerId) {
        self.records.remove(&id);
        journal.touch(Touched::Peer(id));
    }

    /// Returns a key that identifies the failure domain of `disk`. A peer without a rack or zone
    /// name forms a domain of its own.
    fn domain(&self, disk: &Disk, domain: FailureDomain) -> (u64, &str, &str) {
        let peer = &self.records[&disk.peer];
        let alone = (disk.peer.0, "", "");
        match domain {
            FailureDomain::Disk => (disk.id.0, "", ""),
            FailureDomain::Peer => alone,
            FailureDomain::Rack if peer.domains.rack.is_empty() => alone,
            FailureDomain::Rack => (0, &peer.domains.zone, &peer.domains.rack),
            FailureDomain::Zone if peer.domains.zone.is_empty() => alone,
            FailureDomain::Zone => (0, &peer.domains.zone, ""),
        }
    }

    /// Returns whether too many of `disks` share a failure domain.
    pub(crate) fn exceeds_domain_limit(
        &self,
        policy: &Policy,
        rules: &Rules,
        disks: &[&Disk],
    ) -> bool {
        let own = [(policy.failure_domain, 1)];
        let mut bounds: BTreeMap<FailureDomain, u8> = own.into();
        bounds.extend(&rules.max_per);
        bounds.iter().any(|(domain, max)| {
            let mut domains: Vec<_> = disks.iter().map(|disk| self.domain(disk, *domain)).collect();
            domains.sort_unstable();
            domains.chunk_by(|a, b| a == b).any(|run| run.len() > usize::from(*max))
        })
    }

    pub(crate) fn takes_data(&self, disk: &Disk) -> bool {
        let ready = |state| matches!(state, MemberState::In | MemberState::Down);
        ready(disk.state) && ready(self.records[&disk.peer].state) && disk.weight > 0
    }

    /// Chooses the peer that runs a volume's background work. It keeps the current peer while it is
    /// suitable, and otherwise spreads the volumes by their ID. A peer that is draining or out is a
    /// last resort, because its state does not show if it runs. Among equals, an excluded peer is
    /// avoided, because it may reach no current replica.
    pub(crate) fn choose_job_peer(&self, volume: &Volume, faults: &Faults) -> Option<PeerId> {
        let with_state = |is_wanted: fn(MemberState) -> bool| -> Vec<PeerId> {
            let peers =
                self.records.values().filter(|p| !p.witness && !p.client && is_wanted(p.state));
            peers.map(|peer| peer.id).collect()
        };
        let mut peers = with_state(|state| state == MemberState::In);
        if peers.is_empty() {
            peers = with_state(|state| state != MemberState::Down);
        }
        let is_included = |peer: &PeerId| faults.exclusion_of(*peer).is_none();
        if peers.iter().any(is_included) {
            peers.retain(is_included);
        }
        let spread = || peers.get(volume.id.0.checked_rem(peers.len() as u64)? as usize).copied();
        // The data of a restore then crosses the network only once.
        let restoring = volume.fill.as_ref().and_then(Fill::copying_peer);
        restoring.into_iter().chain(volume.job).find(|peer| peers.contains(peer)).or_else(spread)
    }

    pub(crate) fn check(&self) -> Invariants {
        let Voters { voters, learners } = &self.voters;
        ensure(!voters.is_empty(), "a cluster has a voter")?;
        ensure(voters.union(learners).all(|id| self.contains_key(id)), "a voter is a peer")?;
        let is_open = self.tie_break().is_some_and(|one| one.generation.is_open);
        ensure(!is_open || voters.len() == 2, "an open generation has two voters")?;
        let keys: BTreeSet<_> = self.values().map(|peer| peer.public_key).collect();
        ensure(keys.len() == self.len(), "no two peers have the same key")
    }
}
