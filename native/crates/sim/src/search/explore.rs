//! Every order, with a memory of states; or one order after the other, by chance.

use std::collections::HashSet;
use std::panic::{AssertUnwindSafe, catch_unwind};

use shoal_types::rng::SeededRng;
use shoal_types::{Reply, Request};

use super::fingerprint::mark;
use super::prepared::prepared;
use super::starts::{STARTS, start};
use super::state::{Budget, Packet, Small, Step};

/// Longest walk.
const STEPS_MAX: usize = 160;

/// What a search came to.
#[derive(Clone, Debug)]
pub struct Found {
    pub states: usize,
    /// Every order was tried to its end.
    pub complete: bool,
    /// What is wrong, and the steps that lead to it.
    pub broken: Option<(String, Vec<String>)>,
}

/// One order, by chance: everything of the seed.
pub fn walk(seed: u64) -> Found {
    let mut rng = SeededRng::new(seed);
    let small = start((seed % STARTS.len() as u64) as usize, rng.percent(40), budget(&mut rng));
    let serves = rng.percent(80);
    go_on(small, serves, rng)
}

/// One order from this start: those of `STARTS` come first, then those of `PREPARED`.
pub fn walk_from(number: usize, seed: u64) -> Found {
    let mut rng = SeededRng::new(seed);
    match number.checked_sub(STARTS.len()) {
        None => {
            let small = start(number, rng.percent(40), budget(&mut rng));
            let serves = rng.percent(80);
            go_on(small, serves, rng)
        }
        Some(number) => {
            let budget = budget(&mut rng);
            match catch_unwind(AssertUnwindSafe(|| prepared(number, budget))) {
                Ok(small) => go_on(small, false, rng),
                Err(panic) => {
                    let broken = Some((crate::panic_text(&*panic), Vec::new()));
                    Found { states: 0, complete: false, broken }
                }
            }
        }
    }
}

fn go_on(mut small: Small, serves: bool, mut rng: SeededRng) -> Found {
    let mut trace = Vec::new();
    let walked = catch_unwind(AssertUnwindSafe(|| {
        if serves {
            small.take_over();
            settle(&mut small);
        }
        for _ in 0..STEPS_MAX {
            let Some(step) = next(&small, &mut rng) else { break };
            trace.push(text(&small, step));
            small.take(step);
            if small.broken.is_some() {
                return;
            }
        }
        // The end of it: all hears of all, and a head that serves.
        small.take_over();
        settle(&mut small);
    }));
    let broken = walked.err().map(|p| crate::panic_text(&*p)).or(small.broken);
    Found { states: trace.len(), complete: false, broken: broken.map(|why| (why, trace)) }
}

fn budget(rng: &mut SeededRng) -> Budget {
    let mut some = |most: u64| rng.below(most + 1) as u32;
    Budget {
        writes: 1 + some(4),
        reads: some(3),
        removals: some(2),
        joins: 1 + some(3),
        take_overs: some(2),
        member_crashes: some(2),
        head_crashes: some(1),
        breaks: some(2),
        ticks: some(6),
    }
}

/// What may happen in a search of all orders.
pub struct Configuration {
    pub name: &'static str,
    pub blocks: u64,
    pub budget: Budget,
}

/// Small enough to be searched whole, from each start and in both modes.
pub fn small_configurations() -> Vec<Configuration> {
    let one = |name, budget| Configuration { name, blocks: 1, budget };
    vec![
        one("a write and a take-over", Budget { writes: 1, take_overs: 1, ..Budget::default() }),
        one("a read and a take-over", Budget { reads: 1, take_overs: 1, ..Budget::default() }),
        one("a write and a removal", Budget { writes: 1, removals: 1, ..Budget::default() }),
        one("a join", Budget { joins: 1, ..Budget::default() }),
        one("a write and a join", Budget { writes: 1, joins: 1, ..Budget::default() }),
    ]
}

/// Those that take minutes or hours each.
pub fn large_configurations() -> Vec<Configuration> {
    let of = |name, blocks, budget| Configuration { name, blocks, budget };
    vec![
        of(
            "a write, a read and a take-over",
            1,
            Budget { writes: 1, reads: 1, take_overs: 1, ..Budget::default() },
        ),
        of(
            "two blocks: a write, a removal and a take-over",
            2,
            Budget { writes: 1, removals: 1, take_overs: 1, ..Budget::default() },
        ),
        of(
            "two blocks: a write and a removal",
            2,
            Budget { writes: 1, removals: 1, ..Budget::default() },
        ),
        of("a write and two removals", 1, Budget { writes: 1, removals: 2, ..Budget::default() }),
        of("a join and a take-over", 1, Budget { joins: 1, take_overs: 1, ..Budget::default() }),
        of("a join and a removal", 1, Budget { joins: 1, removals: 1, ..Budget::default() }),
        of("a join and a crash", 1, Budget { joins: 2, member_crashes: 1, ..Budget::default() }),
        of(
            "two removals and a take-over",
            2,
            Budget { removals: 2, take_overs: 1, ..Budget::default() },
        ),
    ]
}

/// Packets mostly, lest everything happens before anything arrives.
fn next(small: &Small, rng: &mut SeededRng) -> Option<Step> {
    let steps = small.steps();
    let quiet = |s: &Step| matches!(s, Step::Deliver(_) | Step::TellHead(_) | Step::TellMember(_));
    let packets = steps.iter().filter(|s| quiet(s)).count();
    if packets > 0 && rng.percent(75) {
        return steps.iter().filter(|s| quiet(s)).nth(rng.below(packets as u64) as usize).copied();
    }
    rng.pick(&steps).copied()
}

/// Whatever is under way arrives, in order.
pub(super) fn settle(small: &mut Small) {
    for _ in 0..2_000 {
        let quiet =
            |s: &Step| matches!(s, Step::Deliver(_) | Step::TellHead(_) | Step::TellMember(_));
        let Some(step) = small.steps().into_iter().find(quiet) else { return };
        small.take(step);
        if small.broken.is_some() {
            return;
        }
    }
}

fn text(small: &Small, step: Step) -> String {
    match step {
        Step::Deliver(i) => {
            let mut text = format!("{:?}", small.net[i]);
            text.truncate(text.char_indices().nth(300).map_or(text.len(), |(at, _)| at));
            text
        }
        step => format!("{step:?}"),
    }
}

/// Every order from a start, up to so many states.
pub fn explore(
    number: usize,
    lease: bool,
    configuration: &Configuration,
    states_max: usize,
) -> Found {
    let Configuration { blocks, budget, .. } = configuration;
    let mut first = start(number, lease, budget.clone());
    first.blocks = *blocks;
    first.take_over();
    settle(&mut first);
    let mut seen = HashSet::from([mark(&first)]);
    let mut stack = vec![Frame::new(first)];
    while let Some(frame) = stack.last_mut() {
        let Some(step) = frame.steps.pop() else {
            stack.pop();
            continue;
        };
        if seen.len() >= states_max {
            return Found { states: seen.len(), complete: false, broken: None };
        }
        frame.taken = Some(step);
        let mut after = frame.small.clone();
        let taken = catch_unwind(AssertUnwindSafe(|| {
            after.take(step);
            hasten(&mut after);
        }));
        let broken = taken.err().map(|p| crate::panic_text(&*p)).or(after.broken.take());
        if let Some(why) = broken {
            let trace = stack.iter().filter_map(|f| Some(text(&f.small, f.taken?))).collect();
            return Found { states: seen.len(), complete: false, broken: Some((why, trace)) };
        }
        if seen.insert(mark(&after)) {
            stack.push(Frame::new(after));
        }
    }
    Found { states: seen.len(), complete: true, broken: None }
}

/// Whether a layer is open there has no part in what is searched for, and its requests would only multiply the
/// orders of all others. Walks have them in any order.
fn hasten(small: &mut Small) {
    while let Some(at) = small.net.iter().position(|packet| is_of_layer(packet)) {
        small.take(Step::Deliver(at));
    }
}

fn is_of_layer(packet: &Packet) -> bool {
    matches!(
        packet,
        Packet::Ask { request: Request::OpenLayer { .. }, .. }
            | Packet::Answer { reply: Reply::LayerOpened, .. }
    )
}

/// A state on the way to the present one.
struct Frame {
    small: Small,
    /// Not taken from here yet.
    steps: Vec<Step>,
    taken: Option<Step>,
}

impl Frame {
    fn new(small: Small) -> Self {
        Self { steps: small.steps(), small, taken: None }
    }
}
