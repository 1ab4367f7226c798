//! The replicas that are about to leave their PGs, by commands that the leader has decided but not yet
//! applied. They still answer probes, but no other eviction may rely on them (rule 18).

use std::collections::{BTreeMap, BTreeSet};

use shoal_state::hex::ProposalId;
use shoal_state::{ClusterState, Command, Proposal, Target};
use shoal_types::{DiskId, PgId, mutant};

use crate::service::leader::Leader;

/// The disks that one command removes from in-sync sets.
#[derive(Debug)]
struct Departure {
    disks: BTreeSet<DiskId>,
    /// The affected PGs, or `None` for all.
    pgs: Option<BTreeSet<PgId>>,
}

impl Departure {
    fn of(state: &ClusterState, command: &Command) -> Option<Self> {
        match command {
            Command::PgRemove { target, only, .. } => {
                let disks = match *target {
                    Target::Disk(disk) => [disk].into(),
                    Target::Peer(peer) => {
                        let owned = state.disks().values().filter(|disk| disk.peer == peer);
                        owned.map(|disk| disk.id).collect()
                    }
                };
                let pgs = only.as_ref().map(|rows| rows.iter().map(|(pg, _)| *pg).collect());
                Some(Self { disks, pgs })
            }
            Command::MarkStoreUnfit { disk } => Some(Self { disks: [*disk].into(), pgs: None }),
            Command::SetPgTable { policy, changes, .. } => {
                let (mut disks, mut pgs) = (BTreeSet::new(), BTreeSet::new());
                for row in &changes.0 {
                    let pg = PgId { policy: *policy, index: row.index };
                    let in_sync = state.pg(pg).into_iter().flat_map(|record| &record.in_sync);
                    let is_dropped =
                        |disk: &&DiskId| !row.members.contains(disk) && !row.leaving.contains(disk);
                    for disk in in_sync.filter(is_dropped) {
                        disks.insert(*disk);
                        pgs.insert(pg);
                    }
                }
                Some(Self { disks, pgs: Some(pgs) })
            }
            _ => None,
        }
    }

    fn includes(&self, disk: DiskId, pg: PgId) -> bool {
        self.disks.contains(&disk) && self.pgs.as_ref().is_none_or(|pgs| pgs.contains(&pg))
    }
}

/// The departures in the leader's log that are not applied yet. A new leader starts without any, because
/// it decides nothing before it has applied the entries of its predecessors.
#[derive(Debug, Default)]
pub struct Departures(BTreeMap<ProposalId, Departure>);

impl Departures {
    /// Records a proposal that the leader has appended to its log.
    pub fn add(&mut self, state: &ClusterState, proposal: &Proposal) {
        if let Some(departure) = Departure::of(state, &proposal.command) {
            self.0.insert(proposal.id, departure);
        }
    }

    /// Forgets a proposal that was applied.
    pub fn remove(&mut self, id: ProposalId) {
        self.0.remove(&id);
    }

    /// Returns a test of whether a disk is about to leave a PG. It includes the decisions of the current
    /// step, which are still in the outbox.
    pub fn lookup<'a>(&'a self, leader: &Leader<'_>) -> impl Fn(DiskId, PgId) -> bool + use<'a> {
        let decided = leader.outbox.proposals().iter();
        let decided: Vec<Departure> =
            decided.filter_map(|one| Departure::of(leader.state, &one.command)).collect();
        move |disk, pg| {
            mutant!(EvictionsOverlap => return false);
            self.0.values().chain(&decided).any(|departure| departure.includes(disk, pg))
        }
    }
}
