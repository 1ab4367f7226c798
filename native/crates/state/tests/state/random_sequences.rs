//! Applies random sequences of all commands, with recoveries and changes of the voters in between. No
//! command may panic, a rejected one must change nothing, and every state must keep its invariants.
//!
//! `SHOAL_SEEDS=0..2000` runs one million commands.

use std::collections::BTreeSet;

use shoal_local as local;
use shoal_state::fixture::seeds;
use shoal_state::fixture::{self, Cluster, content};
use shoal_state::level;
use shoal_state::*;
use shoal_types::PeerId;

use super::fill_rules;
use super::properties::{check_invariants, check_monotonic};
use super::random::Generator;

const COMMANDS_PER_SEED: usize = 500;

pub(super) fn recover(state: ClusterState) -> ClusterState {
    let Some(survivor) =
        state.peers().values().find(|peer| !peer.is_restricted()).map(|peer| peer.id)
    else {
        return state;
    };
    state.recover_from(survivor, fixture::key(77), 0)
}

pub(super) fn restore(state: ClusterState) -> Option<ClusterState> {
    let restored = state.restore_from_disks(fixture::new_peer(100), fixture::key(78), 0);
    restored.ok().map(|(state, _)| state)
}

/// Sometimes changes the state in one of the ways that are not commands.
fn disturb(generator: &mut Generator, state: &mut ClusterState) {
    let peer = PeerId(1 + generator.random.below(5));
    let next = state.index() + 1;
    let incarnation = state.incarnation();
    match generator.random.below(1_000) {
        0 => *state = recover(state.clone()),
        1 => *state = restore(state.clone()).unwrap_or_else(|| state.clone()),
        2..=4 => drop(state.apply_conf_change(next, ConfChange::AddLearner { peer })),
        5..=7 => drop(state.apply_conf_change(next, ConfChange::AddVoter { peer })),
        8..=10 => drop(state.apply_conf_change(next, ConfChange::Remove { peer })),
        _ => {}
    }
    if state.incarnation() > incarnation {
        fill_rules::check_recovery(state);
    }
}

/// Runs what every peer derives from a new state, and reads the state back as after a restart.
fn use_state(state: &ClusterState) {
    let bytes = state.encode();
    assert!(ClusterState::decode(&bytes).expect("a snapshot can be read").encode() == bytes);
    state.view();
    local::volume_chains(state);
    local::changed_views(state, None);
    for &disk in state.disks().keys() {
        local::pending_scrubs(state, disk);
        local::lost_blocks_on(state, disk);
        local::disputes_on(state, disk);
        local::layers_to_purge(state, disk).for_each(drop);
    }
}

/// Prints the end of a sequence that fails.
struct Trace {
    seed: u64,
    commands: Vec<Command>,
}

impl Drop for Trace {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let last = &self.commands[self.commands.len().saturating_sub(20)..];
            last.iter().for_each(|command| eprintln!("{command:?}"));
            eprintln!("SHOAL_SEEDS={}..{} fails at that command", self.seed, self.seed + 1);
        }
    }
}

/// Runs one sequence, and returns the names of the commands that were accepted, and of their effects on restores.
fn run(seed: u64, mut generator: Generator, first_level: u32) -> BTreeSet<&'static str> {
    level::act_as(first_level);
    let mut cluster = Cluster::new(4);
    level::act_as(level::NEWEST);
    // With the default, no volume would stay in the recycle bin until it expires.
    let settings = Settings { volume_retention_ms: 100, ..Settings::default() };
    cluster.ok(Command::SetSettings { settings });
    let mut trace = Trace { seed, commands: Vec::new() };
    let mut accepted = BTreeSet::new();
    while trace.commands.len() < COMMANDS_PER_SEED {
        disturb(&mut generator, &mut cluster.state);
        let command = generator.command(&cluster.state);
        let before = cluster.state.clone();
        let name = command.name();
        trace.commands.push(command.clone());
        if cluster.run(command.clone()).is_err() {
            let is_unchanged = content(before) == content(cluster.state.clone());
            assert!(is_unchanged, "the rejection left changes");
            continue;
        }
        accepted.insert(name);
        accepted.extend(fill_rules::check_command(&before, &command, &cluster.state));
        check_monotonic(&before, &cluster.state);
        check_invariants(&cluster.state);
        check_claims(&cluster.state);
        if generator.random.percent(20) {
            use_state(&cluster.state);
        }
    }
    use_state(&cluster.state);
    accepted
}

/// `ClusterState::check` lacks these, because a cluster that began at level 1 may violate them.
fn check_claims(state: &ClusterState) {
    for export in state.exports().values() {
        let held = state.volumes()[&export.volume].attachment_of(export.peer);
        assert!(held.is_some(), "an export holds its volume");
    }
    let mut attachments = state.volumes().values().flat_map(|volume| &volume.attachments);
    assert!(attachments.all(|held| state.peers().contains_key(&held.peer)));
    let mirrors = state.sites().mirrors.iter().filter(|one| one.state.role != MirrorRole::Primary);
    for &volume in mirrors.flat_map(|mirror| &mirror.volumes) {
        assert!(state.iscsi().target(volume).is_none_or(|target| !target.is_enabled));
        assert!(state.service_of(volume).is_none_or(|service| !service.settings.is_enabled));
    }
}

#[test]
fn no_command_panics_and_a_rejection_changes_nothing() {
    let seeds = seeds(40);
    let is_enough = seeds.end - seeds.start >= 40;
    // Every other sequence starts in a cluster of the previous release, and may raise its level.
    let level_of = |seed: u64| if seed.is_multiple_of(2) { level::NEWEST } else { level::OLDEST };
    let accepted: BTreeSet<&str> =
        seeds.flat_map(|seed| run(seed, Generator::new(seed), level_of(seed))).collect();
    let samples = crate::formats::every_command();
    let all = samples.iter().map(Command::name);
    let missing: Vec<&str> = all.filter(|name| !accepted.contains(name)).collect();
    assert!(missing.is_empty() || !is_enough, "add these to tests/random: {missing:?}");
}

#[test]
fn restores_that_serve_clients_keep_their_rules() {
    let seeds = seeds(6);
    let is_enough = seeds.end - seeds.start >= 6;
    let seen: BTreeSet<&str> = seeds
        .flat_map(|seed| run(seed, Generator::new(seed).with_fills(), level::NEWEST))
        .collect();
    let missing: Vec<_> = fill_rules::EVENTS.iter().filter(|name| !seen.contains(*name)).collect();
    assert!(missing.is_empty() || !is_enough, "the sequences never reach: {missing:?}");
}
