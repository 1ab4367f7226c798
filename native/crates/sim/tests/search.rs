//! All orders of the smallest world, and walks through it: a tiny form here, more with
//! `npm run test:long -- --only search`.

use shoal_engine::mutants::{Mutant, enable};
use shoal_sim::search::{
    Configuration, PREPARED, STARTS, explore, large_configurations, small_configurations, walk,
    walk_from,
};

fn is_long() -> bool {
    std::env::var_os("SHOAL_SIM_LONG").is_some()
}

#[test]
fn walks_are_clean() {
    let walks = if is_long() { 200_000 } else { 3_000 };
    let mut steps = 0;
    for seed in 0..walks {
        let found = walk(seed);
        steps += found.states;
        assert!(found.broken.is_none(), "walk {seed}: {:#?}", found.broken);
    }
    assert!(steps > 10 * walks as usize, "they go somewhere: {steps} steps");
}

#[test]
fn all_orders_of_small_configurations_are_clean() {
    let states_max = if is_long() { 150_000 } else { 350 };
    let mut configurations = small_configurations();
    if is_long() {
        configurations.extend(large_configurations());
    }
    let found: Vec<(usize, usize)> = std::thread::scope(|scope| {
        let spawn = |one| scope.spawn(move || search(one, states_max));
        let threads: Vec<_> = configurations.iter().map(spawn).collect();
        threads.into_iter().map(|thread| thread.join().unwrap()).collect()
    });
    let states: usize = found.iter().map(|one| one.0).sum();
    let ended: usize = found.iter().map(|one| one.1).sum();
    let all = found.len() * SEARCHES;
    println!("{states} states in all orders, {ended} of {all} searches to their end");
    assert!(3 * ended >= all, "{ended} of {all}");
    let named = configurations.iter().zip(&found).filter(|(_, one)| one.1 == SEARCHES);
    let whole: Vec<&str> = named.map(|(configuration, _)| configuration.name).collect();
    assert!(!is_long() || WHOLE.iter().all(|name| whole.contains(name)), "only {whole:?} ended");
}

/// These come to their end from every start, and with both kinds of reads.
const WHOLE: [&str; 7] = [
    "a join",
    "a write and a take-over",
    "a read and a take-over",
    "a write and a removal",
    "two blocks: a write and a removal",
    "a join and a removal",
    "a join and a crash",
];

/// Of one configuration: from each start, with both kinds of reads.
const SEARCHES: usize = 2 * STARTS.len();

/// How many states were seen, and how many of its searches came to their end.
fn search(configuration: &Configuration, states_max: usize) -> (usize, usize) {
    let (mut states, mut ended) = (0, 0);
    for start in 0..STARTS.len() {
        for lease in [true, false] {
            let found = explore(start, lease, configuration, states_max);
            let what = format!("start {start}, lease {lease}, {}", configuration.name);
            assert!(found.broken.is_none(), "{what}: {:#?}", found.broken);
            states += found.states;
            ended += usize::from(found.complete);
        }
    }
    println!("{}: {ended} of {SEARCHES} ended, {states} states", configuration.name);
    (states, ended)
}

/// Walks that failed once, with what was found by them.
const KEPT: &[u64] = &[
    // A joiner that had come in sync told a round of its joining epoch that it held nothing.
    11059,
];

#[test]
fn walks_that_failed_once_are_clean() {
    for seed in KEPT {
        let found = walk(*seed);
        assert!(found.broken.is_none(), "walk {seed}: {:#?}", found.broken);
    }
}

#[test]
fn walks_from_prepared_starts_are_clean() {
    let walks = if is_long() { 10_000 } else { 60 };
    for start in STARTS.len()..STARTS.len() + PREPARED.len() {
        for seed in 0..walks {
            let found = walk_from(start, seed);
            assert!(found.broken.is_none(), "walk {seed} from {start}: {:#?}", found.broken);
        }
    }
}

/// Each with a walk below 1,000 in which it shows: what the large worlds meet too seldom.
const SHOWS_IN: &[(Mutant, u64)] = &[
    (Mutant::H3JoinerLeftOut, 14),
    (Mutant::H4StampsOnly, 56),
    (Mutant::H11ResyncWithoutHeadEpochs, 261),
    (Mutant::JoinerServesReads, 129),
];

/// Each with a prepared start, and a walk from there.
const SHOWS_FROM: &[(Mutant, usize, u64)] = &[
    (Mutant::H10SourceLeaves, 6, 5),
    (Mutant::H13ConfirmWithoutJoiner, 7, 14),
    (Mutant::H7JoinerMovesWatermark, 9, 2),
    (Mutant::H9ResyncOutlivesRestart, 10, 30),
    (Mutant::JoinEpochUnchecked, 11, 21),
    (Mutant::H5StampNotStored, 11, 141),
    (Mutant::TombstonesSkipped, 13, 0),
];

#[test]
fn rare_bugs_show_in_walks() {
    let any = SHOWS_IN.iter().map(|(bug, seed)| (*bug, None, *seed));
    let prepared = SHOWS_FROM.iter().map(|(bug, start, seed)| (*bug, Some(*start), *seed));
    for (bug, start, seed) in any.chain(prepared) {
        let play = || start.map_or_else(|| walk(seed), |start| walk_from(start, seed));
        enable(Some(bug));
        let broken = play().broken;
        enable(None);
        assert!(broken.is_some(), "{bug:?} does not show in walk {seed} from {start:?}");
        assert!(play().broken.is_none(), "walk {seed} from {start:?} is clean");
    }
}
