//! Worlds whose faults aim at one kind of mistake: what the others meet too seldom. Most of them have
//! the production record.

use shoal_types::rng::SeededRng;

use super::{Growth, GrowthWeights};
use crate::plan::{Plan, Weights};

impl Plan {
    /// Leaders and heads are cut off or stand still while their volumes are taken over, devices are
    /// attached again where they were fenced, and voters forget what they promised.
    pub(super) fn contested(self, rng: &mut SeededRng) -> Self {
        let peers = [3, 3, 4, 5, 5][rng.below(5) as usize];
        let weights = GrowthWeights {
            contest: rng.below(3),
            leader_crash: rng.below(2),
            clogged_link: rng.below(2),
            usurp: 6,
            attach_back: 2,
            forgotten_vote: 1,
            ..GrowthWeights::default()
        };
        let growth = Growth { services: true, fenced_stay: true, weights, ..Growth::default() };
        let faults = Weights {
            crash: 1,
            take_over: rng.range(1, 4),
            removal: rng.below(2),
            ..Weights::none()
        };
        Self {
            clients: rng.range(4, 8),
            think_us: rng.range(2_000, 15_000),
            fault_every_us: rng.range(800_000, 2_500_000),
            confirmed_reads: false,
            lease_ms: rng.range(1_500, 2_500),
            ..self.small(peers, rng).with(faults, growth)
        }
    }

    /// Resyncs that take long are cut short, again and again, at the moment at which the group changes.
    pub(super) fn rejoining(self, rng: &mut SeededRng) -> Self {
        let weights = GrowthWeights { overtaken_join: 10, ..GrowthWeights::default() };
        let growth = Growth { services: true, weights, ..Growth::default() };
        let faults = Weights { removal: 10, break_connection: 2, ..Weights::none() };
        Self {
            // Far apart: each is copied by a message of its own.
            stride: 40,
            blocks: rng.range(3, 8),
            clients: rng.range(2, 4),
            think_us: rng.range(10_000, 60_000),
            copy_pause_us: [200_000, 800_000][rng.below(2) as usize],
            fault_every_us: rng.range(100_000, 600_000),
            lease_ms: rng.range(800, 2_500),
            ..self.small(3, rng).with(faults, growth)
        }
    }

    /// One disk cannot read a block any more, and the other one, which can, is away. Links break when it comes
    /// back, and hardly anybody hears of a view.
    pub(super) fn returning(self, rng: &mut SeededRng) -> Self {
        let weights = GrowthWeights { last_copy_away: 10, ..GrowthWeights::default() };
        let (told_percent, retold_percent) = (rng.range(10, 60), rng.range(2, 20));
        let growth = Growth { told_percent, retold_percent, weights, ..Growth::default() };
        let faults = Weights {
            crash: 2,
            head_crash: rng.below(4),
            take_over: rng.below(4),
            break_connection: rng.range(2, 12),
            partition: rng.below(6),
            ..Weights::none()
        };
        Self {
            copies: 2,
            min_in_sync: 1,
            blocks: rng.range(2, 8),
            clients: rng.range(2, 5),
            fault_every_us: rng.range(100_000, 1_000_000),
            lies: true,
            ..self.small(2, rng).with(faults, growth)
        }
    }

    /// More disks than copies: groups move, peers stop in order, and what is away for too long is made anew.
    pub(super) fn moving(self, rng: &mut SeededRng) -> Self {
        let copies = rng.range(2, 4);
        let peers = copies + rng.range(1, 3);
        let mut weight = |most: u64| if rng.percent(25) { 0 } else { rng.range(1, most + 1) };
        let weights = GrowthWeights {
            orderly_stop: weight(6),
            drain: weight(4),
            dead_disk: weight(8),
            contest: weight(1),
            leader_crash: weight(2),
            control_gone: weight(1),
            clogged_link: weight(1),
            delete: weight(1),
            ..GrowthWeights::default()
        };
        let faults = Weights {
            crash: 1 + weight(3),
            partition: weight(2),
            pause: weight(1),
            break_connection: weight(3),
            disk_error: weight(1),
            stalled_disk: weight(1),
            wipe: weight(1),
            old_image: weight(1),
            ..Weights::none()
        };
        let rebuild_after_us = Some(rng.range(1_000_000, 5_000_000));
        let disks_per_peer = rng.range(1, 3);
        let growth = Growth {
            disks_per_peer,
            services: true,
            rebuild_after_us,
            weights,
            ..Growth::default()
        };
        Self {
            copies: copies as usize,
            min_in_sync: rng.range(1, 3) as u32,
            pg_count: 1 << rng.below(3),
            volumes: rng.range(1, 3),
            blocks: rng.range(2, 7),
            stride: [1, 12, 40][rng.below(3) as usize],
            clients: rng.range(2, 5),
            think_us: rng.range(5_000, 40_000),
            copy_pause_us: [1, 1, 200_000][rng.below(3) as usize],
            fault_every_us: rng.range(150_000, 900_000),
            lease_ms: rng.range(800, 2_500),
            ..self.small(peers, rng).with(faults, growth)
        }
    }

    /// A cluster that begins as small as its copies allow.
    pub(super) fn growing(self, rng: &mut SeededRng) -> Self {
        let mut plan = self.moving(rng);
        plan.peers += rng.below(3);
        plan.growth.newcomers = plan.peers - plan.copies as u64;
        plan.growth.weights.newcomer = rng.range(1, 5);
        plan.growth.weights.goodbye = rng.below(4);
        plan
    }

    /// One group, of which each of the first three peers has a copy.
    fn small(self, peers: u64, rng: &mut SeededRng) -> Self {
        Self {
            peers,
            copies: 3,
            min_in_sync: rng.range(1, 3) as u32,
            volumes: 1,
            blocks: rng.range(1, 4),
            stride: 1,
            pg_count: 1,
            // The least that a policy allows.
            blocks_per_extent: 32,
            delay_us_max: [300, 2_000, 20_000][rng.below(3) as usize],
            copy_pause_us: 1,
            turn_us: 60_000,
            production_store: false,
            capacity: 100_000,
            lies: false,
            ..self
        }
    }

    fn with(self, weights: Weights, growth: Growth) -> Self {
        Self { weights, growth, ..self }
    }
}
