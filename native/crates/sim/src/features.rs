//! Selects what a run simulates by name, as in `--with erasure,calm`. The features and the seed
//! together determine a run.

use std::fmt;
use std::str::FromStr;

use shoal_types::rng::SeededRng;

/// The family of plans from which a seed draws. Most are built on others, so that they also meet
/// the features of those (`docs/internals/simulator.md`, "Features").
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Workload {
    Plain,
    Snapshots,
    Erasure,
    Reversals,
    Shared,
    Recovery,
    Compression,
    Splits,
    Keys,
    Thick,
    Options,
}

/// The workloads by name. Their number is prime, so that consecutive seeds combine each of them
/// with every scenario.
const WORKLOADS: [(&str, Workload); 11] = [
    ("plain", Workload::Plain),
    ("snapshots", Workload::Snapshots),
    ("erasure", Workload::Erasure),
    ("reversals", Workload::Reversals),
    ("shared", Workload::Shared),
    ("recovery", Workload::Recovery),
    ("compression", Workload::Compression),
    ("splits", Workload::Splits),
    ("keys", Workload::Keys),
    ("thick", Workload::Thick),
    ("options", Workload::Options),
];

impl Workload {
    /// Returns the seed of the run's random generators. The offsets keep the workloads from
    /// repeating one another's draws, and recorded seeds depend on them.
    pub fn generator_seed(self, seed: u64) -> u64 {
        let millions: u64 = match self {
            Self::Plain => 0,
            Self::Snapshots => 1_000,
            Self::Erasure => 2_000,
            Self::Reversals => 2_900,
            Self::Shared => 3_000,
            Self::Recovery => 6_000,
            Self::Compression => 7_000,
            Self::Splits => 8_000,
            Self::Keys => 9_000,
            Self::Thick => 9_600,
            Self::Options => 9_700,
        };
        seed.wrapping_add(millions * 1_000_000)
    }
}

/// One workload and any number of additions. It parses from and prints as a list of names that
/// are separated by commas. The default is `plain`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Features {
    /// An index into [`WORKLOADS`].
    workload: usize,
    /// The workloads take turns, by the seed.
    mixed: bool,
    /// Each seed also draws its additions.
    draws_additions: bool,
    /// The faults are interrupted by periods in which a connected majority must serve.
    pub(crate) calm: bool,
    /// The liveness check follows the final checks.
    pub(crate) liveness: bool,
    /// Peers are connected by paths that fail separately, and run the production path table.
    pub(crate) paths: bool,
    /// The cluster has two sites and a witness, and the links between them fail first.
    pub(crate) sites: bool,
    /// The cluster has two voters and a tie-breaker, whose storage fails too.
    pub(crate) tie_breaker: bool,
    /// With `sites`, the trial has a site that is lost or slow.
    pub(crate) outages: bool,
    /// Members compare chunks as a scrub does, and finally restore one that a replica has lost.
    pub(crate) audits: bool,
    /// Peers shut down more often, with all of their steps, and report the stores that they cannot open.
    /// After the final checks, each peer restarts and a disk moves.
    pub(crate) lifecycle: bool,
    /// Heads send one `Install` per disk, as at cluster level 2.
    pub(crate) batches: bool,
    /// The voters are also lost at the worst moments: just after a split, and while voters are being added.
    pub(crate) aimed_losses: bool,
    /// Every peer has a read cache, which all volumes and snapshots use until the faults end.
    pub(crate) cache: bool,
    /// Half of the reads are queries of the block status.
    pub(crate) block_status: bool,
    /// Disks fail for a while, and their stores are reopened without a restart of their peers.
    pub(crate) passing_faults: bool,
    /// The supervisors visit only the volumes that a change concerns, and have no timer for a full pass.
    pub(crate) partial_passes: bool,
    /// Heads read under the short lease of level 3, and a peer that refuses connections is not waited for.
    pub(crate) read_leases: bool,
    /// The production stores are upgraded to the formats of level 3 while they serve.
    pub(crate) store_upgrade: bool,
    /// A restricted client also attaches the volumes of a run that shares them.
    pub(crate) restricted: bool,
    /// Clients write zeros as data, where they would otherwise discard.
    pub(crate) zeros: bool,
    /// The peers of the workload `shared` are virtual machines, which are suspended with their clocks.
    pub(crate) virtual_peers: bool,
    /// The head of a shared volume moves to the peer that does most of the writing.
    pub(crate) moving_heads: bool,
    /// The forwarders of a shared volume read from the replicas, under permits.
    pub(crate) direct_reads: bool,
    /// The metadata threads are busy at times, and then take all waiting messages with one sync of the log.
    pub(crate) busy_threads: bool,
    /// After the final checks, a trial combines faults that exceed the redundancy for a while.
    pub(crate) double_faults: bool,
    /// After the final checks, machines are restored from images that no other replica can reveal.
    pub(crate) restores: bool,
    /// Heads are divided into lanes and joined again at random.
    pub(crate) lanes: bool,
    /// Heads combine partial writes and skip the extents that they have discarded, as those of a peer
    /// do. Clients send more of both kinds of requests.
    pub(crate) shortcuts: bool,
    /// A voter that has lost its log rebuilds it, and votes again.
    pub(crate) rebuilt_logs: bool,
    /// Volumes are created by restores, which fill them while clients use them.
    pub(crate) fills: bool,
    /// Members do not verify their replicas after a start (rule 34). This only serves to detect
    /// mutants, because the resync of that rule repairs much of what they leave behind.
    pub(crate) no_verification: bool,
}

/// A list of features is invalid.
#[derive(Debug, thiserror::Error)]
pub enum FeatureError {
    /// No feature has this name.
    #[error("{0}: unknown feature; see --help")]
    Unknown(String),
    /// The list names more than one workload.
    #[error("{0}: only one workload may be named; `options` and `mixed` combine the others")]
    SecondWorkload(String),
}

impl Features {
    /// Returns the features of one seed, in which `mixed` is replaced by that seed's workload, and `all`
    /// also by its additions.
    pub fn of_seed(self, seed: u64) -> Self {
        if !self.mixed {
            return self;
        }
        let workload = (seed % WORKLOADS.len() as u64) as usize;
        let mut own = Self { workload, mixed: false, draws_additions: false, ..self };
        if self.draws_additions {
            let workload = own.workload();
            let mut rng = SeededRng::new(seed ^ 0x616c_6c00_0000_0001);
            for (name, is_on) in own.additions() {
                *is_on |= rng.percent(percent_in_all(name, workload));
            }
        }
        own
    }

    pub(crate) fn workload(self) -> Workload {
        WORKLOADS[self.workload].1
    }

    fn additions(&mut self) -> [(&'static str, &mut bool); 29] {
        [
            ("calm", &mut self.calm),
            ("liveness", &mut self.liveness),
            ("paths", &mut self.paths),
            ("sites", &mut self.sites),
            ("audits", &mut self.audits),
            ("lifecycle", &mut self.lifecycle),
            ("batches", &mut self.batches),
            ("aimed-losses", &mut self.aimed_losses),
            ("cache", &mut self.cache),
            ("block-status", &mut self.block_status),
            ("passing-faults", &mut self.passing_faults),
            ("no-verification", &mut self.no_verification),
            ("tie-breaker", &mut self.tie_breaker),
            ("outages", &mut self.outages),
            ("partial-passes", &mut self.partial_passes),
            ("read-leases", &mut self.read_leases),
            ("store-upgrade", &mut self.store_upgrade),
            ("restricted", &mut self.restricted),
            ("zeros", &mut self.zeros),
            ("virtual-peers", &mut self.virtual_peers),
            ("double-faults", &mut self.double_faults),
            ("restores", &mut self.restores),
            ("lanes", &mut self.lanes),
            ("shortcuts", &mut self.shortcuts),
            ("rebuilt-logs", &mut self.rebuilt_logs),
            ("fills", &mut self.fills),
            ("moving-heads", &mut self.moving_heads),
            ("direct-reads", &mut self.direct_reads),
            ("busy-threads", &mut self.busy_threads),
        ]
    }

    pub(crate) fn workload_name(&self) -> &'static str {
        WORKLOADS[self.workload].0
    }
}

/// Returns the share of a workload's seeds to which `all` adds this addition.
fn percent_in_all(addition: &str, workload: Workload) -> u64 {
    match (addition, workload) {
        ("no-verification", _) => 0,
        ("sites", Workload::Plain | Workload::Snapshots) => 30,
        ("tie-breaker" | "outages", Workload::Plain | Workload::Snapshots) => 15,
        ("virtual-peers", Workload::Shared) => 50,
        ("double-faults", Workload::Plain | Workload::Erasure) => 30,
        ("sites" | "tie-breaker" | "outages" | "virtual-peers" | "double-faults", _) => 0,
        ("audits" | "block-status" | "zeros" | "restores" | "fills", _) => 30,
        ("lanes", _) => 50,
        _ => 70,
    }
}

impl FromStr for Features {
    type Err = FeatureError;

    fn from_str(list: &str) -> Result<Self, FeatureError> {
        let mut features = Self::default();
        let mut has_workload = false;
        for name in list.split(',') {
            if let Some((_, is_on)) = features.additions().into_iter().find(|one| one.0 == name) {
                *is_on = true;
                continue;
            }
            match (name, WORKLOADS.iter().position(|(known, _)| *known == name)) {
                (_, Some(workload)) => features.workload = workload,
                ("mixed", _) => features.mixed = true,
                ("all", _) => {
                    features.mixed = true;
                    features.draws_additions = true;
                }
                _ => return Err(FeatureError::Unknown(name.to_owned())),
            }
            if std::mem::replace(&mut has_workload, true) {
                return Err(FeatureError::SecondWorkload(name.to_owned()));
            }
        }
        Ok(features)
    }
}

impl fmt::Display for Features {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match (self.draws_additions, self.mixed) {
            (true, _) => "all",
            (false, true) => "mixed",
            (false, false) => self.workload_name(),
        })?;
        let mut copy = *self;
        let mut added = copy.additions().into_iter().filter(|(_, is_on)| **is_on);
        added.try_for_each(|(name, _)| write!(f, ",{name}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_of_all_features_is_replayed_by_the_printed_names() {
        let all: Features = "all".parse().expect("valid");
        assert!(all.of_seed(13).to_string().starts_with("erasure,"));
        for seed in 0..11 {
            let features = all.of_seed(seed);
            assert_eq!(features.to_string().parse::<Features>().expect("valid"), features);
        }
    }

    #[test]
    fn all_runs_with_and_without_each_addition_of_the_product() {
        let all: Features = "all".parse().expect("valid");
        for (at, (name, _)) in Features::default().additions().into_iter().enumerate() {
            let seeds = (0..200).filter(|seed| *all.of_seed(*seed).additions()[at].1).count();
            let expected = if name == "no-verification" { 0..1 } else { 1..200 };
            assert!(expected.contains(&seeds), "{seeds} seeds have {name}");
        }
    }

    #[test]
    fn rejects_unknown_names_and_a_second_workload() {
        for list in ["", "erasure,", "fast", "erasure,shared", "all,keys"] {
            assert!(list.parse::<Features>().is_err(), "{list}");
        }
    }
}
