//! Command-line options of `shoal-sim`. `main` parses them once and shares them with its threads.

use std::time::Duration;

#[cfg(feature = "mutants")]
use shoal_engine::mutants::Mutant;
use shoal_sim::{FeatureError, Features};

pub const USAGE: &str = "\
usage: shoal-sim --seed N                              replay one seed and print its trace
       shoal-sim --seeds A..B [--jobs J] [--for 40s] [--every K]
                                                       run seeds A to B-1; exit 1 if one fails
       shoal-sim --walks A..B [--from N]               run random walks over one PG
       shoal-sim --all N [--states M]                  search all interleavings from start N

  --with    features, separated by commas (default: plain)
              one workload: plain, snapshots, erasure, reversals, shared, recovery,
                compression, splits, keys, thick, options, or mixed (each in turn)
              additions: calm, liveness, paths, sites, audits, lifecycle, batches, block-status,
                aimed-losses, cache, passing-faults, tie-breaker, outages, no-verification,
                partial-passes, read-leases, store-upgrade, restricted, zeros, virtual-peers,
                double-faults, restores, lanes, shortcuts, rebuilt-logs, fills, moving-heads,
                direct-reads, busy-threads
              all is mixed, and each seed draws its additions
  --jobs    number of threads (default: all cores)
  --for     start no further seed after this time, such as 40s, 10m or 2h
  --keep-going
            continue after a failure, and print each one at once
  --every   run every Kth seed; with 32, all seeds have the same scenario
  --from    start state of the walks (default: each basic start in turn)
  --states  maximum number of states per search (default: 2000000)
  --mutant  enable the named mutant; may be repeated (requires the `mutants` feature)";

/// An invalid command line.
#[derive(Debug, thiserror::Error)]
pub enum UsageError {
    #[error("{0} needs a value")]
    MissingValue(String),
    #[error("{0}: unknown option")]
    UnknownOption(String),
    #[error("one of --seed, --seeds, --walks and --all is required")]
    NoTask,
    #[error("only one of --seed, --seeds, --walks and --all may be given")]
    SeveralTasks,
    #[error("{0}: expected a number from 0 to {max}", max = u64::MAX)]
    Number(String),
    #[error("{0}: expected a range A..B")]
    Range(String),
    #[error("{0}: the range is empty; its end is exclusive")]
    EmptyRange(String),
    #[error("--jobs: expected a number from 1 to {JOBS_MAX}")]
    Jobs,
    #[error("{0}: expected a duration such as 40s, 10m or 2h")]
    Duration(String),
    #[error(transparent)]
    Feature(#[from] FeatureError),
    #[cfg(feature = "mutants")]
    #[error("{0}: unknown mutant; expected one of {all:?}", all = Mutant::ALL)]
    UnknownMutant(String),
}

/// The parsed command line. [`USAGE`] describes the options.
pub struct Options {
    pub task: Task,
    pub jobs: usize,
    pub limit: Option<Duration>,
    pub every: u64,
    pub keep_going: bool,
    pub start: Option<u64>,
    pub states_max: usize,
    pub features: Features,
    #[cfg(feature = "mutants")]
    mutants: Vec<Mutant>,
}

/// What to run. The end of a range is exclusive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Task {
    Help,
    One { seed: u64 },
    Many { from: u64, to: u64 },
    Walks { from: u64, to: u64 },
    All { start: u64 },
}

impl Options {
    /// Parses the arguments that follow the program name.
    pub fn parse(mut args: impl Iterator<Item = String>) -> Result<Self, UsageError> {
        let mut task = None;
        let mut options = Self {
            task: Task::Help,
            jobs: std::thread::available_parallelism().map_or(1, |n| n.get()),
            limit: None,
            every: 1,
            keep_going: false,
            start: None,
            states_max: 2_000_000,
            features: Features::default(),
            #[cfg(feature = "mutants")]
            mutants: Vec::new(),
        };
        while let Some(name) = args.next() {
            if matches!(name.as_str(), "--help" | "-h") {
                return Ok(options);
            }
            let mut value = || args.next().ok_or_else(|| UsageError::MissingValue(name.clone()));
            match name.as_str() {
                "--seed" => set_task(&mut task, Task::One { seed: parse_number(&value()?)? })?,
                "--seeds" => set_task(&mut task, parse_range(&value()?)?)?,
                "--walks" => match parse_range(&value()?)? {
                    Task::Many { from, to } => set_task(&mut task, Task::Walks { from, to })?,
                    _ => unreachable!("a range parses as Task::Many"),
                },
                "--all" => set_task(&mut task, Task::All { start: parse_number(&value()?)? })?,
                "--jobs" => options.jobs = parse_jobs(&value()?)?,
                "--every" => options.every = parse_number(&value()?)?.max(1),
                "--keep-going" => options.keep_going = true,
                "--from" => options.start = Some(parse_number(&value()?)?),
                "--states" => options.states_max = parse_number(&value()?)? as usize,
                "--for" => options.limit = Some(parse_duration(&value()?)?),
                "--with" => options.features = value()?.parse()?,
                #[cfg(feature = "mutants")]
                "--mutant" => options.mutants.push(parse_mutant(&value()?)?),
                other => return Err(UsageError::UnknownOption(other.to_owned())),
            }
        }
        options.task = task.ok_or(UsageError::NoTask)?;
        Ok(options)
    }

    /// Enables the mutants of `--mutant` in the calling thread.
    #[cfg(feature = "mutants")]
    pub fn enable_mutant(&self) {
        shoal_engine::mutants::enable_only(&self.mutants);
    }

    #[cfg(not(feature = "mutants"))]
    pub fn enable_mutant(&self) {}
}

fn set_task(task: &mut Option<Task>, to: Task) -> Result<(), UsageError> {
    match task.replace(to) {
        None => Ok(()),
        Some(_) => Err(UsageError::SeveralTasks),
    }
}

fn parse_number(text: &str) -> Result<u64, UsageError> {
    text.parse().map_err(|_| UsageError::Number(text.to_owned()))
}

fn parse_range(text: &str) -> Result<Task, UsageError> {
    let (from, to) = text.split_once("..").ok_or_else(|| UsageError::Range(text.to_owned()))?;
    let from = parse_number(from)?;
    let to = parse_number(to)?;
    if from >= to {
        return Err(UsageError::EmptyRange(text.to_owned()));
    }
    Ok(Task::Many { from, to })
}

/// Upper limit of `--jobs`.
const JOBS_MAX: u64 = 1024;

fn parse_jobs(text: &str) -> Result<usize, UsageError> {
    match parse_number(text)? {
        jobs @ 1..=JOBS_MAX => Ok(jobs as usize),
        _ => Err(UsageError::Jobs),
    }
}

fn parse_duration(text: &str) -> Result<Duration, UsageError> {
    let (digits, unit) = text.split_at(text.len() - usize::from(text.ends_with(['s', 'm', 'h'])));
    let seconds = match unit {
        "m" => 60,
        "h" => 3600,
        _ => 1,
    };
    let seconds = parse_number(digits).ok().and_then(|n| n.checked_mul(seconds));
    seconds.map(Duration::from_secs).ok_or_else(|| UsageError::Duration(text.to_owned()))
}

#[cfg(feature = "mutants")]
fn parse_mutant(name: &str) -> Result<Mutant, UsageError> {
    let all = Mutant::ALL;
    let named = all.iter().find(|mutant| format!("{mutant:?}") == name);
    named.copied().ok_or_else(|| UsageError::UnknownMutant(name.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Options, UsageError> {
        Options::parse(line.split_whitespace().map(str::to_owned))
    }

    #[test]
    fn parses_the_documented_options() {
        let options = parse("--seeds 3..9 --jobs 2 --for 2m").expect("valid");
        assert_eq!(options.task, Task::Many { from: 3, to: 9 });
        assert_eq!((options.jobs, options.limit), (2, Some(Duration::from_secs(120))));
        assert_eq!(parse("--seed 7").expect("valid").task, Task::One { seed: 7 });
        assert_eq!(parse("--help").expect("valid").task, Task::Help);
    }

    #[test]
    fn rejects_invalid_command_lines() {
        for line in [
            "",
            "--seed",
            "--seed x",
            "--seed -1",
            "--seed 1 --seed 2",
            "--seed 1 --seeds 1..2",
            "--seeds 5",
            "--seeds 5..5",
            "--seeds 9..5",
            "--seeds ..5",
            "--seeds 1..2 --jobs 0",
            "--seeds 1..2 --jobs 9999999",
            "--seeds 1..2 --for s",
            "--seeds 1..2 --for 99999999999999999999h",
            "--seeds 1..2 --fast",
            "--seeds 1..2 --with speed",
        ] {
            assert!(parse(line).is_err(), "{line}");
        }
    }
}
