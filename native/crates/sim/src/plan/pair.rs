//! The plans of the feature `tie-breaker`: two voters and a storage. They are two servers, or with `sites`
//! one peer of each site, and there is then no witness.

use shoal_types::rng::SeededRng;

use super::paths::PRODUCTION_LEASE_MS;
use super::{PathPlan, Plan, Trial};

impl Plan {
    /// Converts a plan with two sites and a witness. Unless `keeps_sites`, it has two peers.
    pub(super) fn with_tie_breaker(mut self, keeps_sites: bool, seed: u64) -> Self {
        let mut rng = SeededRng::new(seed ^ 0x7061_6972_0000_0001);
        // The cluster passes through three voters, but does not tolerate the loss of a log.
        self.scenario.weights.lost_log = 0;
        self.scenario.weights.lost_vote = 0;
        let trial = Some(Trial::Pair { turn: seed });
        let plan = Self {
            has_tie_breaker: true,
            peers: self.peers - 1,
            volumes: [1, 3][rng.below(2) as usize],
            lease_ms: PRODUCTION_LEASE_MS,
            // A tie-break takes seconds, and the voters need time to meet again.
            fault_every_us: rng.range(1_000_000, 5_000_000),
            faults_until_us: 60_000_000,
            think_us: rng.range(200_000, 500_000),
            paths: self.paths.map(|paths| PathPlan { trial, ..paths }),
            ..self
        };
        if keeps_sites {
            return plan;
        }
        Self { peers: 2, replicas: 2, min_in_sync: 1, sites: None, ..plan }
    }

    /// Returns the peers of each of the two servers or sites.
    pub fn halves(&self) -> [Vec<u64>; 2] {
        let each = self.sites.map_or(1, |sites| sites.peers_per_site);
        [(0..each).collect(), (each..2 * each).collect()]
    }
}
