//! A deterministic cluster simulator. It runs the production head, member, metadata and store code
//! in one thread over a simulated network, disks and clocks, injects faults, and checks the
//! results.
//!
//! [`run`] simulates one seed, and [`search`] explores the interleavings of a single PG. The
//! `shoal-sim` binary and this crate's tests call both. See `docs/internals/simulator.md`.
//!
//! Regression tests name seeds. A change to the order of random draws or of events changes what
//! those seeds test.

#![warn(missing_docs)]

mod atlas;
mod checks;
mod cluster;
mod context;
mod control_plane;
mod exemptions;
mod faults;
mod features;
mod history;
mod key_files;
mod observer;
mod operator;
mod oracle;
mod plan;
pub mod report;
mod run;
pub mod search;
mod store;
mod supervisor;
mod trace;

use std::collections::BTreeMap;

use context::Context;
use plan::Plan;
use run::Simulation;
use shoal_engine::{cover, mutants};

pub use context::Counts;
pub use exemptions::Exemption;
pub use features::{FeatureError, Features};

/// The result of simulating one seed.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// The features of the run, with the workload that its seed selected.
    pub features: Features,
    /// The seed that determined the plan and every random choice.
    pub seed: u64,
    /// Hash of the whole trace. Equal seeds give equal hashes.
    pub hash: u64,
    /// Number of events processed.
    pub events: u64,
    /// Virtual time at the end of the run, in microseconds.
    pub simulated_us: u64,
    /// Statistics of the run. They are all zero after a panic.
    pub counts: Counts,
    /// The first violation or panic; `None` if the run passed.
    pub failure: Option<String>,
    /// Hits per coverage point of the engine. Empty in builds that do not record coverage.
    pub cover: BTreeMap<&'static str, u64>,
}

impl Outcome {
    /// Returns the options of `scripts/sim` that replay the run.
    pub fn replay_options(&self) -> String {
        format!("--with {} --seed {}", self.features, self.seed)
    }

    /// Returns whether the run was long and eventful enough to count as a meaningful test: at least
    /// 60 simulated seconds, [`OPS_COUNTED`] requests, ten faults of three kinds, and one restart
    /// of a member.
    pub fn is_counted(&self) -> bool {
        let counts = &self.counts;
        self.simulated_us >= 60_000_000
            && counts.ops >= OPS_COUNTED
            && counts.faults.values().sum::<u64>() >= 10
            && counts.faults.len() >= 3
            && counts.recoveries >= 1
    }
}

/// Minimum number of client requests in a run that [`Outcome::is_counted`] accepts.
pub const OPS_COUNTED: u64 = 1_000;

/// Simulates one seed, and prints its trace to standard output if `verbose` is set.
///
/// A panic, such as a failed assertion in production code, is caught and returned in
/// [`Outcome::failure`].
pub fn run(features: Features, seed: u64, verbose: bool) -> Outcome {
    let features = features.of_seed(seed);
    let simulate = || {
        let generator_seed = features.workload().generator_seed(seed);
        let mut cx = Context::new(generator_seed, Plan::with_features(features, seed), verbose);
        Simulation::new(generator_seed, &cx).run(features, &mut cx);
        let packed_bytes = cx.disks.values().map(|disk| disk.store.packed_bytes()).sum();
        Outcome {
            features,
            seed,
            hash: cx.trace.hash(),
            events: cx.trace.events(),
            simulated_us: cx.now_us,
            counts: Counts {
                packed_bytes,
                exemptions: cx.verdict.exemptions(),
                ..cx.counts.clone()
            },
            failure: cx.failure().cloned(),
            cover: BTreeMap::new(),
        }
    };
    drop(cover::take());
    let outcome = std::panic::catch_unwind(simulate).unwrap_or_else(|panic| Outcome {
        features,
        seed,
        hash: 0,
        events: 0,
        simulated_us: 0,
        counts: Counts::default(),
        failure: Some(panic_message(&*panic)),
        cover: BTreeMap::new(),
    });
    Outcome { cover: cover::take(), ..outcome }
}

pub(crate) fn panic_message(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().cloned();
    let text = text.or_else(|| panic.downcast_ref::<&str>().map(|s| (*s).to_owned()));
    format!("panic: {}", text.unwrap_or_default())
}
