//! The `shoal-sim` command, usually run through `scripts/sim`. It replays one seed with its trace,
//! runs a range of seeds in parallel, or searches the interleavings of one PG. It exits with 1 if a
//! check fails and with 2 on a usage error.

mod options;

use std::io::Write;
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc;
use std::time::Instant;

use mimalloc::MiMalloc;
use options::{Options, Task, USAGE};
use shoal_sim::report::Report;
use shoal_sim::search::{
    PREPARED, STARTS, explore, large_configurations, small_configurations, walk, walk_from,
};
use shoal_sim::{Outcome, run};

/// The simulator allocates mostly small objects, for which mimalloc is fast.
#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

fn main() -> ExitCode {
    let options = match Options::parse(std::env::args().skip(1)) {
        Ok(options) => options,
        Err(message) => {
            eprintln!("error: {message}\n{USAGE}");
            return ExitCode::from(2);
        }
    };
    match options.task {
        Task::Help => {
            print_line(USAGE);
            ExitCode::SUCCESS
        }
        Task::One { seed } => run_seed(seed, &options),
        Task::Many { from, to } => run_seeds(from, to, &options),
        Task::Walks { from, to } => run_walks(from, to, &options),
        Task::All { start } => run_search(start, &options),
    }
}

/// Prints a line and ignores write errors, such as a closed pipe.
fn print_line(text: &str) {
    let _ = writeln!(std::io::stdout(), "{text}");
}

fn run_seed(seed: u64, options: &Options) -> ExitCode {
    options.enable_mutant();
    let outcome = run(options.features, seed, true);
    print_line(&format!("{outcome:#?}"));
    if outcome.failure.is_some() { ExitCode::FAILURE } else { ExitCode::SUCCESS }
}

fn run_seeds(from: u64, to: u64, options: &Options) -> ExitCode {
    // A panic is reported at the end, as the failure of its seed.
    std::panic::set_hook(Box::new(|_| {}));
    let started = now();
    let next = AtomicU64::new(from);
    let stop = AtomicBool::new(false);
    let mut report = Report::default();
    let mut failed: Vec<Outcome> = Vec::new();
    let (send, receive) = mpsc::channel();
    std::thread::scope(|scope| {
        for _ in 0..options.jobs {
            let send = send.clone();
            let next = &next;
            let stop = &stop;
            scope.spawn(move || {
                options.enable_mutant();
                while !stop.load(Ordering::Relaxed) {
                    let seed = next.fetch_add(options.every, Ordering::Relaxed);
                    if seed >= to || send.send(run(options.features, seed, false)).is_err() {
                        return;
                    }
                }
            });
        }
        drop(send);
        for outcome in receive {
            report.add(&outcome);
            let timed_out = options.limit.is_some_and(|limit| now() - started > limit);
            if let Some(failure) = &outcome.failure {
                if options.keep_going {
                    print_line(&format!("{}: {failure}", outcome.replay_options()));
                }
                failed.push(outcome);
            }
            let gives_up = !failed.is_empty() && !options.keep_going;
            stop.store(timed_out || gives_up, Ordering::Relaxed);
        }
    });
    failed.sort_by_key(|o| o.seed);
    match failed.first() {
        None => {
            print_line(&report.to_string());
            let excessive = report.excessive_exemptions();
            for exemption in &excessive {
                print_line(&format!("the rate of \"{}\" exceeds its bound", exemption.name()));
            }
            if excessive.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
        }
        Some(first) => {
            print_line(&format!("{report}\n{}", first.failure.clone().unwrap_or_default()));
            print_line(&format!("failing seed: {}", first.replay_options()));
            ExitCode::FAILURE
        }
    }
}

fn run_walks(from: u64, to: u64, options: &Options) -> ExitCode {
    options.enable_mutant();
    std::panic::set_hook(Box::new(|_| {}));
    let starts = STARTS.len() + PREPARED.len();
    if options.start.is_some_and(|start| start >= starts as u64) {
        eprintln!("error: the start must be between 0 and {}: {STARTS:?} {PREPARED:?}", starts - 1);
        return ExitCode::from(2);
    }
    let mut steps = 0;
    for seed in from..to {
        let result = match options.start {
            Some(start) => walk_from(start as usize, seed),
            None => walk(seed),
        };
        steps += result.states;
        if let Some((reason, trace)) = result.violation {
            print_line(&format!("{}\n{reason}\nfailing walk {seed}", trace.join("\n")));
            return ExitCode::FAILURE;
        }
    }
    print_line(&format!("{} walks, {steps} steps", to - from));
    ExitCode::SUCCESS
}

fn run_search(start: u64, options: &Options) -> ExitCode {
    options.enable_mutant();
    if start >= STARTS.len() as u64 {
        eprintln!("error: the start must be between 0 and {}: {STARTS:?}", STARTS.len() - 1);
        return ExitCode::from(2);
    }
    std::panic::set_hook(Box::new(|_| {}));
    let mut failed = false;
    for lease in [true, false] {
        for configuration in small_configurations().iter().chain(&large_configurations()) {
            let name = configuration.name;
            let result = explore(start as usize, lease, configuration, options.states_max);
            let end = if result.complete { "complete" } else { "state limit reached" };
            print_line(&format!(
                "start {start}, lease {lease}, {name}: {} states, {end}",
                result.states
            ));
            if let Some((reason, trace)) = result.violation {
                print_line(&format!("{}\n{reason}", trace.join("\n")));
                failed = true;
            }
        }
    }
    if failed { ExitCode::FAILURE } else { ExitCode::SUCCESS }
}

/// Reads the real clock, which only the `--for` limit uses.
#[allow(clippy::disallowed_methods)]
fn now() -> Instant {
    Instant::now()
}
