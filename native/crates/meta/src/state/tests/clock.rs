//! Tests of the commands that step the cluster time. `service/tests/clock.rs` covers snapshots.

use shoal_types::{PeerId, VolumeId};

use crate::hex::Hex;
use crate::state::fixture::{Cluster, begin_snapshots, key};
use crate::state::*;

const DAY_MS: u64 = 86_400_000;

fn step(cluster: &Cluster, kind: StepKind, by_ms: i64) -> Command {
    Command::StepTime { kind, by_ms, expected: cluster.state.clock().steps }
}

fn create_api_token(cluster: &mut Cluster, name: &str, hash: u8) {
    let (name, hash) = (name.to_owned(), Hex([hash; 32]));
    cluster.ok(Command::CreateApiToken {
        name,
        hash,
        role: Role::Viewer,
        ttl_ms: DAY_MS,
        scope: None,
        parent: None,
    });
}

#[test]
fn a_step_prolongs_only_the_tokens_that_were_created_at_a_wrong_time() {
    let kinds = [
        (StepKind::Outage, [false, false, false]),
        (StepKind::Accept, [true, false, false]),
        (StepKind::Correct, [true, true, true]),
    ];
    for (kind, expected) in kinds {
        let mut cluster = Cluster::new(3);
        create_api_token(&mut cluster, "old", 1);
        let expires_ms = cluster.state.time_ms() + DAY_MS;
        cluster.ok(Command::CreateToken { hash: key(7), expires_ms, witness: false });
        cluster.ok(Command::SuspendExpiry { confirmed_ms: cluster.state.time_ms() });
        create_api_token(&mut cluster, "new", 2);
        cluster.ok(step(&cluster, kind, 2 * DAY_MS as i64));
        let view = cluster.state.view();
        let (api, join) = (&view.api_tokens, &view.tokens);
        let ends = [api[0].expires_ms, api[1].expires_ms, join[0].expires_ms];
        assert_eq!(ends.map(|end_ms| end_ms > view.time_ms), expected, "{kind:?}");
    }
}

#[test]
fn only_an_accepted_step_empties_the_recycle_bin() {
    let expire = Command::ExpireVolume { volume: VolumeId(1) };
    for kind in [StepKind::Outage, StepKind::Accept, StepKind::Correct] {
        let mut cluster = Cluster::new(3);
        cluster.ok(Command::RecycleVolume { volume: VolumeId(1) });
        cluster.ok(Command::SuspendExpiry { confirmed_ms: cluster.state.time_ms() });
        cluster.ok(step(&cluster, kind, 2 * DAY_MS as i64));
        assert_eq!(cluster.run(expire.clone()).is_ok(), kind == StepKind::Accept, "{kind:?}");
    }
}

#[test]
fn the_recycle_bin_keeps_its_volumes_while_expiry_is_suspended() {
    let mut cluster = Cluster::new(3);
    let expire = Command::ExpireVolume { volume: VolumeId(1) };
    cluster.ok(Command::RecycleVolume { volume: VolumeId(1) });
    let (id, confirmed_ms) = (cluster.fresh_id(), cluster.state.time_ms());
    let (time_ms, command) = (confirmed_ms + 2 * DAY_MS, Command::SuspendExpiry { confirmed_ms });
    cluster.run_proposal(Proposal { id, time_ms, command }).unwrap();
    cluster.refused(expire.clone());
    cluster.ok(Command::ConfirmTime {});
    cluster.ok(expire);
}

#[test]
fn only_a_correction_sets_the_time_back() {
    let mut cluster = Cluster::new(3);
    let invalid = Rejection::Invalid { what: Kind::Cluster, fault: Fault::Step };
    let steps = [
        (StepKind::Outage, -1),
        (StepKind::Accept, -1),
        (StepKind::Correct, i64::MIN),
        (StepKind::Correct, i64::MAX),
    ];
    for (kind, by_ms) in steps {
        assert_eq!(cluster.refused(step(&cluster, kind, by_ms)), invalid);
    }
}

#[test]
fn a_recovery_ends_no_lock_whatever_the_clock_of_the_survivor_shows() {
    let mut cluster = Cluster::new(3);
    cluster.ok(begin_snapshots(&[VolumeId(1)], "a", Some(DAY_MS)));
    let time_ms = cluster.state.time_ms();
    let recovered = cluster.state.recover_from(PeerId(1), key(9), time_ms + 365 * DAY_MS);
    assert_eq!(recovered.expiry_time_ms(), time_ms);
}
