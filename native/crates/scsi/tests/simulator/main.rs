//! A deterministic simulation of three gateways and four multipath initiators
//! (`docs/internals/iscsi.md`, "Tests").
//!
//! The gateways, forwarders and admissions are the production code. The head is a model of one
//! linearizable disk that refuses older epochs, and the cluster state a model of its commands.
//! `SHOAL_SIM_SEEDS=START..END` selects other seeds.

mod checker;
mod initiator;
mod network;
mod peer;
mod world;

use std::ops::Range;

use shoal_engine::mutants::{self, Mutant};

use checker::Violation;

fn seeds() -> Range<u64> {
    let default = match std::env::var("SHOAL_SIM_LONG").as_deref() {
        Err(_) => 0..30,
        Ok("short") => 0..600,
        Ok(_) => 0..5_000,
    };
    let Ok(text) = std::env::var("SHOAL_SIM_SEEDS") else { return default };
    let (start, end) = text.split_once("..").expect("the seeds have the form START..END");
    start.parse().unwrap()..end.parse().unwrap()
}

#[test]
fn no_seed_violates_a_rule() {
    let failures = seeds().filter_map(|seed| Some((seed, world::run(seed).err()?)));
    assert_eq!(failures.take(10).collect::<Vec<_>>(), []);
}

/// Each mutant, the violation that its rule prevents, and the seed at which the search for it begins.
const MUTANTS: [(Mutant, Violation, u64); Mutant::OF_GATEWAYS.len()] = [
    (Mutant::WriteWithoutPing, Violation::LateWrite, 6),
    (Mutant::FreshFromPingArrival, Violation::LateWrite, 20),
    (Mutant::StampIgnored, Violation::LateWrite, 24),
    (Mutant::StaleOpensBarrier, Violation::WriteAppliedTwice, 1),
    (Mutant::AbortedWriteResent, Violation::LateWrite, 6),
    (Mutant::GuardAtArrival, Violation::ForbiddenWrite, 17),
    (Mutant::ConflictNotValidated, Violation::FalseConflict, 17),
    (Mutant::ChangeWithoutLock, Violation::ForbiddenWrite, 29),
    (Mutant::ChangeReplayed, Violation::EffectDenied, 1),
    (Mutant::AbortOnlyLocal, Violation::AbortedWriteApplied, 415),
    (Mutant::CompareReplayed, Violation::EffectDenied, 1),
    (Mutant::DecidedNotFirst, Violation::ComparisonOutdated, 89),
    (Mutant::SizeNotChecked, Violation::FalseOutOfRange, 54),
    (Mutant::CutOffGatewayServes, Violation::DeadPathKept, 18),
    (Mutant::ServedProbeIgnored, Violation::WorkingPathClosed, 8),
];

#[test]
fn each_mutant_causes_the_violation_that_its_rule_prevents() {
    assert_eq!(MUTANTS.map(|(mutant, ..)| mutant), Mutant::OF_GATEWAYS);
    let is_missed = |&(mutant, violation, first): &(Mutant, Violation, u64)| {
        mutants::enable(Some(mutant));
        let seed = (first..first + 100).find(|seed| world::run(*seed) == Err(violation));
        println!("{mutant:?}: seed {seed:?}");
        seed.is_none()
    };
    assert_eq!(MUTANTS.into_iter().filter(is_missed).collect::<Vec<_>>(), []);
}
