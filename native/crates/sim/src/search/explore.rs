//! The two search strategies: a depth-first search of all interleavings that skips visited states,
//! and seeded random walks. The binary and `tests/search.rs` call them.

use std::collections::HashSet;
use std::panic::{AssertUnwindSafe, catch_unwind};

use shoal_types::rng::SeededRng;
use shoal_types::{Reply, Request};

use super::fingerprint::fingerprint;
use super::prepared::prepared;
use super::starts::{STARTS, start};
use super::state::{Budget, Packet, SearchState, Step};

/// Maximum number of random steps in a walk.
const STEPS_MAX: usize = 160;

/// The result of a search or a walk.
#[derive(Clone, Debug)]
pub struct SearchResult {
    /// Distinct states visited by a search, or random steps taken by a walk.
    pub states: usize,
    /// Whether every interleaving was explored. Always `false` for a walk.
    pub complete: bool,
    /// The first violation or panic, and the steps that lead to it.
    pub violation: Option<(String, Vec<String>)>,
}

/// Runs one random walk. The seed determines the start in [`STARTS`], the budget and every step.
pub fn walk(seed: u64) -> SearchResult {
    let mut rng = SeededRng::new(seed);
    let state = start((seed % STARTS.len() as u64) as usize, rng.percent(40), budget(&mut rng));
    let starts_with_head = rng.percent(80);
    continue_walk(state, starts_with_head, rng)
}

/// Runs one random walk from start `number`, which indexes [`STARTS`] followed by
/// [`PREPARED`](super::PREPARED).
pub fn walk_from(number: usize, seed: u64) -> SearchResult {
    let mut rng = SeededRng::new(seed);
    match number.checked_sub(STARTS.len()) {
        None => {
            let state = start(number, rng.percent(40), budget(&mut rng));
            let starts_with_head = rng.percent(80);
            continue_walk(state, starts_with_head, rng)
        }
        Some(number) => {
            let budget = budget(&mut rng);
            match catch_unwind(AssertUnwindSafe(|| prepared(number, budget))) {
                Ok(state) => continue_walk(state, false, rng),
                Err(panic) => {
                    let violation = Some((crate::panic_message(&*panic), Vec::new()));
                    SearchResult { states: 0, complete: false, violation }
                }
            }
        }
    }
}

fn continue_walk(
    mut state: SearchState,
    starts_with_head: bool,
    mut rng: SeededRng,
) -> SearchResult {
    let mut trace = Vec::new();
    let walked = catch_unwind(AssertUnwindSafe(|| {
        if starts_with_head {
            state.take_over();
            deliver_all(&mut state);
        }
        for _ in 0..STEPS_MAX {
            let Some(step) = random_step(&state, &mut rng) else { break };
            trace.push(describe_step(&state, step));
            state.apply(step);
            if state.violation.is_some() {
                return;
            }
        }
        // Finish with a takeover and deliver everything, so that the members can be compared.
        state.take_over();
        deliver_all(&mut state);
    }));
    let violation = walked.err().map(|p| crate::panic_message(&*p)).or(state.violation);
    SearchResult {
        states: trace.len(),
        complete: false,
        violation: violation.map(|reason| (reason, trace)),
    }
}

fn budget(rng: &mut SeededRng) -> Budget {
    let mut up_to = |max: u64| rng.below(max + 1) as u32;
    Budget {
        writes: 1 + up_to(4),
        reads: up_to(3),
        removals: up_to(2),
        joins: 1 + up_to(3),
        takeovers: up_to(2),
        member_crashes: up_to(2),
        head_crashes: up_to(1),
        breaks: up_to(2),
        ticks: up_to(6),
    }
}

/// The bounds of an exhaustive search.
pub struct Configuration {
    /// A description for reports.
    pub name: &'static str,
    /// Number of blocks that clients use: 1 or 2.
    pub blocks: u64,
    /// The requests and faults that may occur.
    pub budget: Budget,
}

/// Returns the configurations that are small enough for the default test run.
pub fn small_configurations() -> Vec<Configuration> {
    let one = |name, budget| Configuration { name, blocks: 1, budget };
    vec![
        one("a write and a takeover", Budget { writes: 1, takeovers: 1, ..Budget::default() }),
        one("a read and a takeover", Budget { reads: 1, takeovers: 1, ..Budget::default() }),
        one("a write and a removal", Budget { writes: 1, removals: 1, ..Budget::default() }),
        one("a join", Budget { joins: 1, ..Budget::default() }),
        one("a write and a join", Budget { writes: 1, joins: 1, ..Budget::default() }),
    ]
}

/// Returns the configurations that take minutes or hours to search completely.
pub fn large_configurations() -> Vec<Configuration> {
    let of = |name, blocks, budget| Configuration { name, blocks, budget };
    vec![
        of(
            "a write, a read and a takeover",
            1,
            Budget { writes: 1, reads: 1, takeovers: 1, ..Budget::default() },
        ),
        of(
            "two blocks: a write, a removal and a takeover",
            2,
            Budget { writes: 1, removals: 1, takeovers: 1, ..Budget::default() },
        ),
        of(
            "two blocks: a write and a removal",
            2,
            Budget { writes: 1, removals: 1, ..Budget::default() },
        ),
        of("a write and two removals", 1, Budget { writes: 1, removals: 2, ..Budget::default() }),
        of("a join and a takeover", 1, Budget { joins: 1, takeovers: 1, ..Budget::default() }),
        of("a join and a removal", 1, Budget { joins: 1, removals: 1, ..Budget::default() }),
        of("a join and a crash", 1, Budget { joins: 2, member_crashes: 1, ..Budget::default() }),
        of(
            "two removals and a takeover",
            2,
            Budget { removals: 2, takeovers: 1, ..Budget::default() },
        ),
    ]
}

/// Picks a random step. It prefers deliveries, or the budget would be spent before any packet
/// arrived.
fn random_step(state: &SearchState, rng: &mut SeededRng) -> Option<Step> {
    let steps = state.steps();
    let is_delivery = |s: &Step| {
        matches!(s, Step::Deliver(_) | Step::SendViewToHead(_) | Step::SendViewToMember(_))
    };
    let packets = steps.iter().filter(|s| is_delivery(s)).count();
    if packets > 0 && rng.percent(75) {
        return steps
            .iter()
            .filter(|s| is_delivery(s))
            .nth(rng.below(packets as u64) as usize)
            .copied();
    }
    rng.pick(&steps).copied()
}

/// Delivers all packets and views in order, including those that the deliveries cause.
pub(super) fn deliver_all(state: &mut SearchState) {
    for _ in 0..2_000 {
        let is_delivery = |s: &Step| {
            matches!(s, Step::Deliver(_) | Step::SendViewToHead(_) | Step::SendViewToMember(_))
        };
        let Some(step) = state.steps().into_iter().find(is_delivery) else { return };
        state.apply(step);
        if state.violation.is_some() {
            return;
        }
    }
}

fn describe_step(state: &SearchState, step: Step) -> String {
    match step {
        Step::Deliver(i) => {
            let mut text = format!("{:?}", state.net[i]);
            text.truncate(text.char_indices().nth(300).map_or(text.len(), |(at, _)| at));
            text
        }
        step => format!("{step:?}"),
    }
}

/// Explores every interleaving from `STARTS[number]`, until it finds a violation or has visited
/// `states_max` states. Heads use lease reads if `lease` is set, and confirmed reads otherwise.
pub fn explore(
    number: usize,
    lease: bool,
    configuration: &Configuration,
    states_max: usize,
) -> SearchResult {
    let Configuration { blocks, budget, .. } = configuration;
    let mut first = start(number, lease, budget.clone());
    first.blocks = *blocks;
    first.take_over();
    deliver_all(&mut first);
    let mut seen = HashSet::from([fingerprint(&first)]);
    let mut stack = vec![Frame::new(first)];
    while let Some(frame) = stack.last_mut() {
        let Some(step) = frame.steps.pop() else {
            stack.pop();
            continue;
        };
        if seen.len() >= states_max {
            return SearchResult { states: seen.len(), complete: false, violation: None };
        }
        frame.taken = Some(step);
        let mut after = frame.state.clone();
        let taken = catch_unwind(AssertUnwindSafe(|| {
            after.apply(step);
            deliver_layer_packets(&mut after);
        }));
        let violation = taken.err().map(|p| crate::panic_message(&*p)).or(after.violation.take());
        if let Some(reason) = violation {
            let trace =
                stack.iter().filter_map(|f| Some(describe_step(&f.state, f.taken?))).collect();
            return SearchResult {
                states: seen.len(),
                complete: false,
                violation: Some((reason, trace)),
            };
        }
        if seen.insert(fingerprint(&after)) {
            stack.push(Frame::new(after));
        }
    }
    SearchResult { states: seen.len(), complete: true, violation: None }
}

/// Delivers `OpenLayer` requests and replies immediately. They do not affect the invariants and
/// would only multiply the interleavings. Walks still deliver them in any order.
fn deliver_layer_packets(state: &mut SearchState) {
    while let Some(at) = state.net.iter().position(|packet| is_layer_packet(packet)) {
        state.apply(Step::Deliver(at));
    }
}

fn is_layer_packet(packet: &Packet) -> bool {
    matches!(
        packet,
        Packet::Request { request: Request::OpenLayer { .. }, .. }
            | Packet::Reply { reply: Reply::LayerOpened, .. }
    )
}

/// A state on the path to the current one.
struct Frame {
    state: SearchState,
    /// Steps not yet explored from this state.
    steps: Vec<Step>,
    taken: Option<Step>,
}

impl Frame {
    fn new(state: SearchState) -> Self {
        Self { steps: state.steps(), state, taken: None }
    }
}
