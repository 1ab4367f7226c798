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

mod checks;
mod cluster;
mod context;
mod control_plane;
mod faults;
mod history;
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
pub use plan::{
    FIRST_ERASURE_SEED, FIRST_KEY_SEED, FIRST_OPTIONS_SEED, FIRST_PACKING_SEED, FIRST_QOS_SEED,
    FIRST_RECOVERY_SEED, FIRST_REVERSAL_SEED, FIRST_SHARED_SEED, FIRST_SNAPSHOT_SEED,
    FIRST_SPLIT_SEED,
};

/// The result of simulating one seed.
#[derive(Clone, Debug)]
pub struct Outcome {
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
pub fn run(seed: u64, verbose: bool) -> Outcome {
    run_plan(seed, Plan::from_seed(base_of(seed)), verbose)
}

/// Like [`run`], but members do not verify their replicas after a start (rule 34).
///
/// This is not what production does, and serves only to detect mutants. The resync that rule 34
/// adds to most restarts repairs much of what the omission of other rules leaves behind.
pub fn run_without_verification(seed: u64, verbose: bool) -> Outcome {
    run_plan(seed, Plan::from_seed(seed).without_verification(), verbose)
}

/// Like [`run`], but the clients also query block status. Every hole must read as zeros.
pub fn run_with_block_status(seed: u64) -> Outcome {
    run_plan(seed, Plan { allocations: true, ..Plan::from_seed(seed) }, false)
}

/// Like [`run`], but the members also compare chunks as a scrub does, and finally have to restore one
/// that a replica has silently lost.
pub fn run_with_audits(seed: u64, verbose: bool) -> Outcome {
    run_plan(seed, Plan { audits: true, ..Plan::from_seed(seed) }, verbose)
}

/// This plus any seed below it repeats that seed, and then runs the liveness check.
pub const FIRST_LIVENESS_SEED: u64 = 10_000_000_000;

fn base_of(seed: u64) -> u64 {
    if seed / FIRST_LIVENESS_SEED == 1 { seed - FIRST_LIVENESS_SEED } else { seed }
}

fn run_plan(seed: u64, plan: Plan, verbose: bool) -> Outcome {
    let simulate = || {
        let mut cx = Context::new(base_of(seed), plan, verbose);
        Simulation::new(base_of(seed), &cx).run(base_of(seed) != seed, &mut cx);
        let packed_bytes = cx.disks.values().map(|disk| disk.store.packed_bytes()).sum();
        Outcome {
            seed,
            hash: cx.trace.hash(),
            events: cx.trace.events(),
            simulated_us: cx.now_us,
            counts: Counts { packed_bytes, ..cx.counts.clone() },
            failure: cx.failure().cloned(),
            cover: BTreeMap::new(),
        }
    };
    drop(cover::take());
    let outcome = std::panic::catch_unwind(simulate).unwrap_or_else(|panic| Outcome {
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
