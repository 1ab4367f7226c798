//! Runs the path table in a simulated network, with a check and a mutant for each rule.

mod model;
mod watch;

use shoal_types::PeerId;

use super::*;
use crate::mutants::{self, Mutant};
use model::{Host, MS, Model, PEER, S, address};

type Verdict = Result<(), String>;
type Scenario = fn(u64) -> Verdict;

const SEEDS: u64 = 100;
/// The longest time for which a connection may stay on a dead path.
const STALL_US_MAX: u64 = 500 * MS;

fn require(holds: bool, rule: &str) -> Verdict {
    if holds { Ok(()) } else { Err(rule.to_owned()) }
}

fn fails_over_and_returns(seed: u64) -> Verdict {
    let mut model = Model::new(seed, 2 + seed as usize % 2);
    let before = model.used();
    require(before[0] != before[1], "connections are spread")?;
    let dead = before[seed as usize / 2 % 2].clone();
    for hold_us in [10 * S, 20 * S, 40 * S] {
        model.cut(&dead);
        model.run(STALL_US_MAX);
        require(!model.used().contains(&dead), "connections leave a dead path")?;
        model.run(10 * S);
        require(model.faults() == [(dead.clone(), Fault::Down)], "only the dead path is reported")?;
        model.repair();
        model.run(hold_us - S);
        require(!model.used().contains(&dead), "a path is held down, longer each time")?;
        model.run(10 * S);
        require(model.used() == before && model.faults().is_empty(), "connections return")?;
    }
    Ok(())
}

fn reports_a_dead_standby(seed: u64) -> Verdict {
    let mut model = Model::new(seed, 2);
    let subnet = |text| vec![Subnet::parse(text).unwrap()];
    model.set_networks(Networks {
        replication: subnet("10.0.1.0/24"),
        fallback: subnet("10.0.0.0/24"),
    });
    let fallback = address(0, PEER);
    let preferred = address(1, PEER);
    require(model.used() == [preferred.clone(), preferred.clone()], "a fallback stands by")?;
    model.cut(&fallback);
    model.run(10 * S);
    require(model.faults() == [(fallback.clone(), Fault::Down)], "a dead standby is reported")?;
    // A path in its hold-down time is better than none.
    model.repair();
    model.run(5 * S);
    model.cut(&preferred);
    model.run(STALL_US_MAX);
    require(model.used() == [fallback.clone(), fallback], "a fallback takes over")
}

fn reports_the_only_chosen_network(seed: u64) -> Verdict {
    let mut model = Model::new(seed, 2);
    let replication = vec![Subnet::parse("10.0.1.0/24").unwrap()];
    model.set_networks(Networks { replication, fallback: Vec::new() });
    let chosen = address(1, PEER);
    for path in [chosen.clone(), Path::Relay(PeerId(2)), Path::Relay(PeerId(3))] {
        model.cut(&path);
    }
    model.run(10 * S);
    require(model.faults() == [(chosen, Fault::Down)], "the only chosen network is reported")?;
    model.repair();
    model.run(20 * S);
    require(model.faults().is_empty(), "the report ends")
}

fn relays_a_dead_link(seed: u64) -> Verdict {
    let mut model = Model::new(seed, 1 + seed as usize % 2);
    let before = model.used();
    before.iter().for_each(|path| model.cut(path));
    model.run(S);
    let is_relayed = |path: &Path| matches!(path, Path::Relay(PeerId(2 | 3)));
    require(model.used().iter().all(is_relayed), "a dead link is relayed, but not by a witness")?;
    model.run(10 * S);
    require(model.faults().contains(&(before[0].clone(), Fault::Relayed)), "a relay is reported")?;
    let failed = model.used()[0].clone();
    model.cut(&failed);
    model.run(S);
    require(
        model.used().iter().all(|path| is_relayed(path) && *path != failed),
        "relays fail over",
    )?;
    model.repair();
    model.run(20 * S);
    require(model.used() == before, "connections leave the relay")?;
    require(!model.has_relays(), "a relay that is not needed is not probed")
}

fn relays_a_refused_forwarder(seed: u64) -> Verdict {
    let mut model = Model::new(seed, 1 + seed as usize % 2);
    let before = model.used();
    let redial = |model: &mut Model, host, dials| {
        model.host = host;
        for _ in 0..dials {
            model.table.on_forwarder_refused(model.now_us, PEER);
            model.run(100 * MS);
        }
    };
    redial(&mut model, Host::Refusing, 15);
    require(model.relay_probes == 0, "a restart causes no relayed traffic")?;
    model.host = Host::Running;
    model.run(5 * S);
    redial(&mut model, Host::Filtered, 30);
    model.run(10 * S);
    let is_relayed = |path: &Path| matches!(path, Path::Relay(_));
    require(model.used().iter().all(is_relayed), "a refused forwarder is relayed")?;
    model.host = Host::Running;
    model.run(20 * S);
    require(model.used() == before, "connections leave the relay")
}

fn blames_no_path_for_its_peer(seed: u64) -> Verdict {
    let mut model = Model::new(seed, 1 + seed as usize % 3);
    for host in [Host::Overloaded, Host::Paused, Host::Refusing, Host::Dead] {
        let moves = model.moves;
        let relay_probes = model.relay_probes;
        model.host = host;
        model.run(15 * S);
        require(host == Host::Dead || model.relay_probes == relay_probes, "no relay is tried")?;
        require(model.faults().is_empty(), "a failed peer is no faulty path")?;
        model.host = Host::Running;
        model.run(6 * S);
        require(
            model.statuses().iter().all(|status| *status == Status::Active),
            "none is held down",
        )?;
        // Connections may gather on the first of three paths that answer, and spread again.
        require(model.moves == moves || model.statuses().len() > 2, "no connection moves")?;
    }
    Ok(())
}

/// Cuts and repairs paths at random. Once the network is stable, connections use paths that work.
fn converges(seed: u64) -> Verdict {
    let mut model = Model::new(seed, 1 + seed as usize % 3);
    for _ in 0..5 {
        for _ in 0..6 {
            model.change_at_random();
        }
        model.run(8 * S);
        require(model.is_served_if_possible(), "connections find a path that works")?;
    }
    Ok(())
}

const SCENARIOS: [Scenario; 7] = [
    fails_over_and_returns,
    reports_a_dead_standby,
    reports_the_only_chosen_network,
    relays_a_dead_link,
    relays_a_refused_forwarder,
    blames_no_path_for_its_peer,
    converges,
];

#[test]
fn every_scenario_passes() {
    for (index, scenario) in SCENARIOS.iter().enumerate() {
        for seed in 0..SEEDS {
            assert_eq!(scenario(seed), Ok(()), "scenario {index}, seed {seed}");
        }
    }
}

#[test]
fn each_mutant_breaks_its_rule() {
    let cases: [(Mutant, Scenario, &str); 11] = [
        (Mutant::SilenceIgnored, fails_over_and_returns, "connections leave a dead path"),
        (Mutant::DownWithoutComparison, blames_no_path_for_its_peer, "none is held down"),
        (Mutant::DownByOldAnswer, blames_no_path_for_its_peer, "none is held down"),
        (Mutant::NoHoldDown, fails_over_and_returns, "a path is held down, longer each time"),
        (Mutant::HoldDownConstant, fails_over_and_returns, "a path is held down, longer each time"),
        (Mutant::NoRelay, relays_a_dead_link, "a dead link is relayed, but not by a witness"),
        (
            Mutant::RefusedForwarderNotRelayed,
            relays_a_refused_forwarder,
            "a refused forwarder is relayed",
        ),
        (Mutant::RelayForSlowPeer, blames_no_path_for_its_peer, "no relay is tried"),
        (Mutant::RelayKept, relays_a_dead_link, "a relay that is not needed is not probed"),
        (Mutant::NoSpreading, fails_over_and_returns, "connections are spread"),
        (Mutant::FallbackPreferred, reports_a_dead_standby, "a fallback stands by"),
    ];
    for (mutant, scenario, rule) in cases {
        mutants::enable(Some(mutant));
        assert!(
            (0..SEEDS).any(|seed| scenario(seed) == Err(rule.to_owned())),
            "{mutant:?} survives"
        );
    }
    mutants::enable(None);
}

#[test]
fn an_unlisted_network_is_not_dialled_unless_the_peer_has_no_other() {
    let mut model = Model::new(0, 2);
    let only =
        |text| Networks { replication: vec![Subnet::parse(text).unwrap()], fallback: vec![] };
    model.set_networks(only("10.0.1.0/24"));
    assert_eq!(model.table.dial_order(PEER, 0), Some(vec![address(1, PEER)]));
    assert_eq!(model.statuses(), [Status::Unused, Status::Active]);
    model.set_networks(only("192.0.2.0/24"));
    assert_eq!(model.statuses(), [Status::Active, Status::Active]);
}

#[test]
fn the_address_of_another_cable_is_no_fault() {
    let mut model = Model::unstarted(0, 2);
    model.routed = Some(address(0, PEER));
    model.cut(&address(0, PEER));
    model.run(30 * S);
    assert_eq!((model.statuses(), model.faults()), (vec![Status::Unused, Status::Active], vec![]));
    assert_eq!(model.table.dial_order(PEER, 0), Some(vec![address(1, PEER)]));
}

#[test]
fn steady_loss_is_a_fault_but_a_burst_is_not() {
    let mut model = Model::new(0, 2);
    let path = address(0, PEER);
    let mut send = |seconds, lost| {
        for _ in 0..seconds {
            let traffic = Traffic { segments: 1_000, lost, bytes: 0 };
            model.table.on_traffic(model.now_us, PEER, &path, traffic);
            model.run(S);
        }
        (model.faults(), model.used().contains(&path))
    };
    assert_eq!(send(60, 1), (vec![], true), "congestion");
    assert_eq!(send(3, 500), (vec![], true), "a burst");
    assert_eq!(send(70, 0), (vec![], true));
    assert_eq!(send(45, 10), (vec![(path.clone(), Fault::Lossy)], false));
    assert_eq!(send(60, 0), (vec![], true));
}

#[test]
fn a_narrow_path_is_a_fault_but_a_distant_one_is_not() {
    let mut model = Model::new(0, 2);
    let path = address(0, PEER);
    model.timings = Some((path.clone(), 20 * MS, 64 * MS));
    model.run(30 * S);
    assert_eq!(model.faults(), []);
    model.timings = Some((path.clone(), 100, 4 * MS));
    model.run(30 * S);
    assert_eq!(model.faults(), [(path.clone(), Fault::Slow)]);
    assert!(!model.used().contains(&path));
}

#[test]
fn subnets_are_parsed_and_matched() {
    let contains =
        |subnet, address: &str| Subnet::parse(subnet).unwrap().contains(address.parse().unwrap());
    assert!(contains("10.0.2.0/23", "10.0.3.9") && !contains("10.0.2.0/23", "10.0.4.0"));
    assert!(contains("0.0.0.0/0", "::ffff:1.2.3.4") && !contains("0.0.0.0/0", "fd00::1"));
    assert!(contains("fd00::/64", "fd00::1") && contains("10.0.0.1/32", "10.0.0.1"));
    assert_eq!(["10.0.0.0", "10.0.0.0/33", "host/8"].map(Subnet::parse), [None; 3]);
}

#[test]
fn a_link_is_faulty_only_if_no_path_and_no_relay_is_good() {
    let mut model = Model::new(0, 1);
    let faulty = |model: &Model| model.table.faulty_links(model.now_us);
    let paths = [address(0, PEER), Path::Relay(PeerId(2)), Path::Relay(PeerId(3))];
    for host in [Host::Paused, Host::Refusing, Host::Running] {
        model.host = host;
        model.run(5 * S);
        assert_eq!(faulty(&model), FaultyLinks::default());
    }
    for outage in 1..=3 {
        paths.iter().for_each(|path| model.cut(path));
        model.run(3 * S);
        assert_eq!(faulty(&model).unreachable, [PEER]);
        model.repair();
        model.run(5 * S);
        assert_eq!(faulty(&model).unreachable, []);
        assert_eq!(faulty(&model).impaired.is_empty(), outage < 2);
    }
    model.run(100 * S);
    model.cut(&paths[0]);
    model.run(S);
    assert_eq!(faulty(&model), FaultyLinks::default(), "a relay works");
}

#[test]
fn a_silent_link_stays_faulty_while_new_connections_hang() {
    let mut model = Model::new(0, 1);
    let paths = [address(0, PEER), Path::Relay(PeerId(2)), Path::Relay(PeerId(3))];
    model.run(5 * S);
    paths.iter().for_each(|path| model.cut(path));
    model.run(3 * S);
    model.host = Host::Paused;
    model.repair();
    model.run(30 * S);
    assert_eq!(model.table.faulty_links(model.now_us).unreachable, [PEER]);
    model.host = Host::Refusing;
    model.run(5 * S);
    assert_eq!(model.table.faulty_links(model.now_us), FaultyLinks::default());
}

#[test]
fn a_fallback_network_is_reported_while_it_stands_in() {
    let mut model = Model::new(0, 2);
    let subnets = |text| vec![Subnet::parse(text).unwrap()];
    let replication = subnets("10.0.0.0/24");
    let fallback = subnets("10.0.1.0/24");
    model.set_networks(Networks { replication, fallback });
    assert_eq!(model.table.fallback_speed_mbit(), None);
    model.cut(&address(0, PEER));
    model.run(S);
    assert_eq!(model.table.fallback_speed_mbit(), Some(1_000));
}
