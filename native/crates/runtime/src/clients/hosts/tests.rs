//! Runs the ledgers against seeded hosts, gateways that crash, and a log whose commits take time.

use shoal_types::VolumeId;
use shoal_types::rng::SeededRng;

use super::logins::LoginWrite;
use super::*;
use crate::mutants::{ENABLED, Mutant};

const SEEDS: u64 = 300;
const STEPS: u64 = 400;
const VOLUME: VolumeId = VolumeId(17);

#[derive(Default)]
struct Gateway {
    logins: Logins,
    write: Option<LoginWrite>,
    /// The number of the initiator's session, and whether its login has been answered.
    session: Option<(u64, bool)>,
}

/// Lets one initiator use two gateways, one at a time. Returns how many logins were answered.
fn run_logins(seed: u64) -> Result<usize, &'static str> {
    let mut rng = SeededRng::new(seed);
    let login = Login { volume: VOLUME, initiator: "iqn.2026-01.test:a".to_owned() };
    let mut gateways: [Gateway; 2] = Default::default();
    let mut version = 0;
    let mut may_hold_writes = false;
    let mut answered = 0;
    for step in 1..=STEPS {
        let is_idle = gateways.iter().all(|one| one.session.is_none());
        let gateway = &mut gateways[rng.below(2) as usize];
        match (rng.below(12), gateway.session) {
            (0..=1, None) if is_idle => {
                gateway.logins.begin(login.clone(), step);
                gateway.session = Some((step, false));
            }
            (0..=2, Some((number, false))) if gateway.logins.may_answer(&login, number) => {
                gateway.session = Some((number, true));
                may_hold_writes = true;
                answered += 1;
            }
            (3..=4, Some((_, true))) => {
                may_hold_writes = rng.below(4) == 0;
                gateway.logins.end(&login, !may_hold_writes);
                gateway.session = None;
            }
            (5..=7, _) => {
                let planned = gateway.logins.plan(|_| Some(version), true, step).pop();
                gateway.write = gateway.write.take().or(planned);
            }
            (8..=10, _) => {
                let Some(write) = gateway.write.take() else { continue };
                let commit = if write.expected == version { Commit::Done } else { Commit::Stale };
                if commit == Commit::Done {
                    version = if write.is_open { step } else { 0 };
                }
                gateway.logins.finish(&write, commit, step);
                // The supervisor plans again before it announces the result.
                gateway.write = gateway.logins.plan(|_| Some(version), true, step).pop();
            }
            (11, _) if rng.below(4) == 0 => *gateway = Gateway::default(),
            _ => {}
        }
        if may_hold_writes && version == 0 {
            return Err("a login is not recorded");
        }
    }
    Ok(answered)
}

#[derive(Clone, Copy, Default)]
struct Machine {
    session: Option<u64>,
    has_written: bool,
    /// While it waits: whether the other machine has written meanwhile.
    is_outdated: Option<bool>,
}

/// Lets two machines write through a peer that restarts. Returns how often the writer has changed.
fn run_writers(seed: u64) -> Result<usize, &'static str> {
    const HOSTS: [&str; 2] = ["a", "b"];
    let mut rng = SeededRng::new(seed);
    let mut machines = [Machine::default(); 2];
    let mut recorded: Option<String> = None;
    let mut proposed: Option<Option<String>> = None;
    let mut writers = Writers::default();
    writers.follow(VOLUME, None, &HOSTS, 0);
    let mut changes = 0;
    for step in 1..=STEPS {
        let at = rng.below(2) as usize;
        let [machine, other] = machines.get_disjoint_mut([at, 1 - at]).unwrap();
        match (rng.below(16), machine.session) {
            (0..=3, None) => {
                writers.open(VOLUME, HOSTS[at], step);
                machine.session = Some(step);
            }
            (0..=5, Some(session)) => match writers.request(VOLUME, HOSTS[at], session) {
                Turn::Granted if other.has_written => return Err("two machines wrote"),
                Turn::Granted | Turn::Recording if machine.is_outdated == Some(true) => {
                    return Err("an outdated machine wrote");
                }
                Turn::Granted => {
                    changes += usize::from(!machine.has_written);
                    *machine = Machine { has_written: true, is_outdated: None, ..*machine };
                    other.is_outdated = other.is_outdated.map(|_| true);
                }
                Turn::After(_) => drop(machine.is_outdated.get_or_insert(false)),
                Turn::Recording => machine.is_outdated = None,
                Turn::Refused(_) => {}
            },
            (6..=7, Some(session)) => {
                let has_departed = rng.below(2) == 0;
                writers.close(VOLUME, session, has_departed);
                let has_written = machine.has_written && !has_departed;
                *machine = Machine { has_written, ..Machine::default() };
            }
            (8..=14, _) => {
                if let Some(writer) = proposed.take() {
                    recorded = writer;
                    writers.finish(VOLUME, Commit::Done, step);
                }
                if writers.follow(VOLUME, recorded.as_deref(), &HOSTS, step) {
                    proposed = Some(writers.writer_of(VOLUME).map(str::to_owned));
                }
            }
            (15, _) => {
                writers = Writers::default();
                proposed = None;
                writers.follow(VOLUME, recorded.as_deref(), &HOSTS, step);
                machines = machines.map(|one| Machine { session: None, is_outdated: None, ..one });
            }
            _ => {}
        }
    }
    Ok(changes)
}

#[test]
fn an_answered_login_stays_recorded_until_its_logout() {
    let answered: usize = (0..SEEDS).map(|seed| run_logins(seed).unwrap()).sum();
    assert!(answered > 3 * SEEDS as usize, "{answered}");
}

#[test]
fn one_machine_writes_at_a_time() {
    let changes: usize = (0..SEEDS).map(|seed| run_writers(seed).unwrap()).sum();
    assert!(changes > 3 * SEEDS as usize, "{changes}");
}

#[test]
fn without_a_quorum_only_a_recorded_initiator_is_answered() {
    for (version, is_answered) in [(0, false), (7, true)] {
        let login = Login { volume: VOLUME, initiator: "iqn.2026-01.test:a".to_owned() };
        let mut logins = Logins::default();
        logins.begin(login.clone(), 1);
        logins.plan(|_| Some(version), false, 0);
        assert_eq!(logins.may_answer(&login, 1), is_answered);
    }
}

#[test]
fn each_mutant_of_the_ledgers_is_detected() {
    type Run = fn(u64) -> Result<usize, &'static str>;
    let cases: [(Mutant, Run, &str); 5] = [
        (Mutant::LoginAnsweredUnrecorded, run_logins, "a login is not recorded"),
        (Mutant::LogoutDeletesLaterLogin, run_logins, "a login is not recorded"),
        (Mutant::BreakFreesVolume, run_writers, "two machines wrote"),
        (Mutant::WriterUnrecorded, run_writers, "two machines wrote"),
        (Mutant::OvertakenWriterWaits, run_writers, "an outdated machine wrote"),
    ];
    for (mutant, run, fault) in cases {
        ENABLED.set(Some(mutant));
        assert!((0..SEEDS).any(|seed| run(seed) == Err(fault)), "{mutant:?}");
    }
}
