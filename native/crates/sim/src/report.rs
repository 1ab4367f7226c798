//! Statistics over many seeds. The binary and the seed tests add each [`Outcome`] to a [`Report`]
//! and print it, to show that the runs exercised the faults and code paths they were meant to.

use std::collections::BTreeMap;
use std::fmt;

use crate::{Exemption, Outcome};

/// The runs by which a small sample may exceed the bound of an exemption.
const SAMPLE_SLACK: u64 = 2;

/// The runs from which one workload of a mixed range must keep the bounds by itself.
const WORKLOAD_RUNS_MIN: u64 = 200;

/// How many of some runs have used each exemption.
#[derive(Default)]
struct ExemptionRates {
    runs: u64,
    used: BTreeMap<Exemption, u64>,
}

impl ExemptionRates {
    fn add(&mut self, outcome: &Outcome) {
        self.runs += 1;
        outcome.counts.exemptions.iter().for_each(|one| *self.used.entry(*one).or_default() += 1);
    }

    fn runs_with(&self, exemption: Exemption) -> u64 {
        self.used.get(&exemption).copied().unwrap_or(0)
    }

    fn is_excessive(&self, exemption: Exemption) -> bool {
        self.runs_with(exemption) > self.runs * exemption.percent_max() / 100 + SAMPLE_SLACK
    }
}

/// Totals over the added outcomes. `Display` prints them with histograms of faults and requests.
#[derive(Default)]
pub struct Report {
    /// Number of seeds added.
    pub seeds: u64,
    /// Number of seeds for which [`Outcome::is_counted`] holds.
    pub counted: u64,
    /// Total virtual time, in microseconds.
    pub simulated_us: u64,
    faults: BTreeMap<&'static str, u64>,
    ops: BTreeMap<&'static str, u64>,
    exemptions: ExemptionRates,
    exemptions_by_workload: BTreeMap<&'static str, ExemptionRates>,
    calm_periods: u64,
    /// Calm periods throughout which some peer was isolated.
    pub calm_periods_with_isolation: u64,
    path_runs: u64,
    moves: u64,
    /// Connections that moved to a relay.
    pub moves_to_relays: u64,
    /// Peers that were excluded because of their links.
    pub exclusions: u64,
    no_space: u64,
    ops_failed: u64,
    recoveries: u64,
    takeovers: u64,
    removals: u64,
    joins: u64,
    divisions: u64,
    restored_disks: u64,
    refused_clones: u64,
    repaired_chunks: u64,
    service_runs: u64,
    commands: u64,
    service_messages: u64,
    blamed: u64,
    /// Client requests that succeeded while all metadata messages were being dropped.
    pub ops_in_meta_outage: u64,
    /// Number of seeds in which a store packed data.
    pub packing_seeds: u64,
    packed_bytes: u64,
    /// Writes of thick volumes whose reservation was checked.
    pub reserved_writes: u64,
    cover: BTreeMap<&'static str, u64>,
}

impl Report {
    /// Adds the statistics of one run, whether it passed or failed.
    pub fn add(&mut self, outcome: &Outcome) {
        let counts = &outcome.counts;
        self.seeds += 1;
        self.counted += u64::from(outcome.is_counted());
        self.simulated_us += outcome.simulated_us;
        add_all(&mut self.faults, &counts.faults);
        add_all(&mut self.ops, &counts.op_kinds);
        add_all(&mut self.cover, &outcome.cover);
        self.exemptions.add(outcome);
        self.exemptions_by_workload
            .entry(outcome.features.workload_name())
            .or_default()
            .add(outcome);
        self.calm_periods += counts.calm_periods;
        self.calm_periods_with_isolation += counts.calm_periods_with_isolation;
        self.path_runs += counts.path_runs;
        self.moves += counts.moves;
        self.moves_to_relays += counts.moves_to_relays;
        self.exclusions += counts.exclusions;
        self.no_space += counts.no_space;
        self.ops_failed += counts.ops_failed;
        self.recoveries += counts.recoveries;
        self.takeovers += counts.takeovers;
        self.removals += counts.removals;
        self.joins += counts.joins;
        self.divisions += counts.divisions;
        self.refused_clones += counts.refused_clones;
        self.repaired_chunks += counts.repaired_chunks;
        self.restored_disks += counts.restored_disks;
        self.service_runs += counts.service_runs;
        self.commands += counts.commands;
        self.service_messages += counts.service_messages;
        self.blamed += counts.blamed;
        self.packing_seeds += u64::from(counts.packed_bytes > 0);
        self.packed_bytes += counts.packed_bytes;
        self.reserved_writes += counts.reserved_writes;
        self.ops_in_meta_outage += counts.ops_in_meta_outage;
    }

    /// Returns the exemptions that more runs have used than [`Exemption::percent_max`] allows, in
    /// total or within one workload.
    pub fn excessive_exemptions(&self) -> Vec<Exemption> {
        let is_excessive = |one: &Exemption| {
            self.exemptions.is_excessive(*one) || self.workloads_above_bound(*one).next().is_some()
        };
        Exemption::ALL.iter().copied().filter(is_excessive).collect()
    }

    fn workloads_above_bound(
        &self,
        exemption: Exemption,
    ) -> impl Iterator<Item = (&str, &ExemptionRates)> {
        let workloads = self.exemptions_by_workload.iter().map(|(name, rates)| (*name, rates));
        workloads.filter(move |(_, rates)| {
            rates.runs >= WORKLOAD_RUNS_MIN && rates.is_excessive(exemption)
        })
    }

    fn write_exemptions(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{:<32} {:>6} {:>8} {:>7}", "exemptions", "runs", "rate", "bound")?;
        for exemption in Exemption::ALL {
            let runs = self.exemptions.runs_with(*exemption);
            let percent = 100.0 * runs as f64 / self.seeds.max(1) as f64;
            let name = exemption.name();
            let bound = exemption.percent_max();
            writeln!(f, "  {name:<30} {runs:>6} {percent:>6.1} % {bound:>5} %")?;
            for (workload, rates) in self.workloads_above_bound(*exemption) {
                writeln!(
                    f,
                    "    {} of {} runs of {workload}",
                    rates.runs_with(*exemption),
                    rates.runs
                )?;
            }
        }
        Ok(())
    }

    /// Returns the total number of injected faults.
    pub fn faults(&self) -> u64 {
        self.faults.values().sum()
    }
}

fn add_all(to: &mut BTreeMap<&'static str, u64>, from: &BTreeMap<&'static str, u64>) {
    for (name, count) in from {
        *to.entry(name).or_default() += count;
    }
}

/// Width of the longest histogram bar, in columns.
const BAR_COLUMNS: u64 = 40;

fn histogram(
    f: &mut fmt::Formatter<'_>,
    title: &str,
    counts: &BTreeMap<&'static str, u64>,
) -> fmt::Result {
    writeln!(f, "{title}")?;
    let max = counts.values().copied().max().unwrap_or(1).max(1);
    for (name, count) in counts {
        let bar = "#".repeat((count * BAR_COLUMNS).div_ceil(max) as usize);
        writeln!(f, "  {name:<24} {count:>12}  {bar}")?;
    }
    Ok(())
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        histogram(f, "faults", &self.faults)?;
        histogram(f, "requests", &self.ops)?;
        self.write_exemptions(f)?;
        let all = shoal_engine::cover::POINTS;
        let hit = all.iter().filter(|point| self.cover.contains_key(**point)).count();
        writeln!(f, "engine coverage points: {hit} of {} hit", all.len())?;
        for point in all.iter().filter(|point| !self.cover.contains_key(**point)) {
            writeln!(f, "  never hit: {point}")?;
        }
        writeln!(
            f,
            "{} failed requests ({} for lack of space), {} recoveries, {} takeovers, {} removals, \
             {} joins",
            self.ops_failed,
            self.no_space,
            self.recoveries,
            self.takeovers,
            self.removals,
            self.joins
        )?;
        if self.divisions > 0 {
            writeln!(f, "{} divisions into lanes", self.divisions)?;
        }
        writeln!(
            f,
            "{} disks restored with their peer, {} clones refused, {} erased chunks repaired",
            self.restored_disks, self.refused_clones, self.repaired_chunks
        )?;
        if self.path_runs > 0 {
            let Self { path_runs, moves, moves_to_relays, exclusions, .. } = self;
            writeln!(
                f,
                "{path_runs} seeds with path faults: {moves} connections moved, {moves_to_relays} of \
                 them to a relay; {exclusions} peers excluded"
            )?;
        }
        if self.calm_periods > 0 {
            let all = self.calm_periods;
            let isolating = self.calm_periods_with_isolation;
            writeln!(f, "{all} calm periods, {isolating} of them with isolated peers")?;
        }
        if self.reserved_writes > 0 {
            writeln!(f, "{} writes had a reservation", self.reserved_writes)?;
        }
        if self.packing_seeds > 0 {
            writeln!(f, "{} seeds packed {} cells", self.packing_seeds, self.packed_bytes / 4096)?;
        }
        writeln!(
            f,
            "metadata service: {} commands, {} messages, {} heads blamed, {} requests completed \
             during outages",
            self.commands, self.service_messages, self.blamed, self.ops_in_meta_outage
        )?;
        write!(
            f,
            "{} seeds, {} of them counted, {} with the metadata service, {:.1} simulated minutes, \
             {} faults",
            self.seeds,
            self.counted,
            self.service_runs,
            self.simulated_us as f64 / 60e6,
            self.faults()
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_exemption_above_its_bound_is_excessive() {
        let exemption = Exemption::LastReplicaLost;
        let mut report = Report::default();
        report.exemptions.runs = 100;
        report.exemptions.used.insert(exemption, exemption.percent_max() + SAMPLE_SLACK);
        assert_eq!(report.excessive_exemptions(), []);
        report.exemptions.used.insert(exemption, exemption.percent_max() + SAMPLE_SLACK + 1);
        assert_eq!(report.excessive_exemptions(), [exemption]);
    }
}
