//! Runs the ledger of logins against seeded hosts, gateways that crash, and a log whose commits take time.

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

#[test]
fn an_answered_login_stays_recorded_until_its_logout() {
    let answered: usize = (0..SEEDS).map(|seed| run_logins(seed).unwrap()).sum();
    assert!(answered > 3 * SEEDS as usize, "{answered}");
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
fn each_mutant_of_the_logins_is_detected() {
    for mutant in [Mutant::LoginAnsweredUnrecorded, Mutant::LogoutDeletesLaterLogin] {
        ENABLED.set(Some(mutant));
        let is_detected = |seed| run_logins(seed) == Err("a login is not recorded");
        assert!((0..SEEDS).any(is_detected), "{mutant:?}");
    }
}
