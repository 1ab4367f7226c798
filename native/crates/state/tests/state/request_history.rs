//! Tests of the history of API requests.

use shoal_state::RequestOutcome::{Done, Refused, Started};
use shoal_state::codec::encode;
use shoal_state::fixture::{Cluster, request};
use shoal_state::limits::{HISTORY_CHANGES_BYTES_MAX, HISTORY_REFUSALS_BYTES_MAX, HISTORY_SHARES};
use shoal_state::*;

fn record(cluster: &mut Cluster, requests: impl IntoIterator<Item = RequestReport>) {
    cluster.ok(Command::RecordRequests { requests: requests.into_iter().collect() });
}

fn entries(cluster: &Cluster) -> Vec<HistoryEntry> {
    cluster.state.requests().page(u64::MAX, usize::MAX)
}

fn bytes_of(cluster: &Cluster, outcome: RequestOutcome) -> usize {
    let all = entries(cluster);
    all.iter().filter(|one| one.request.outcome == outcome).map(|one| encode(one).len()).sum()
}

#[test]
fn an_outcome_replaces_the_start_and_keeps_its_place() {
    let mut cluster = Cluster::new(1);
    record(&mut cluster, [request(1, Started), request(2, Started), request(3, Started)]);
    record(&mut cluster, [request(4, Done), request(2, Refused), request(1, Done)]);
    let found: Vec<_> = entries(&cluster).iter().map(|one| (one.id, one.request.outcome)).collect();
    assert_eq!(found, [(4, Done), (3, Started), (2, Refused), (1, Done)]);
    let page = cluster.state.requests().page(3, 1);
    assert_eq!(page.iter().map(|one| one.id).collect::<Vec<_>>(), [2]);
}

#[test]
fn a_flood_of_refusals_displaces_no_change() {
    let mut cluster = Cluster::new(1);
    record(&mut cluster, [request(0, Done), request(1, Started)]);
    let flood = (2..60_000).flat_map(|key| [request(key, Started), request(key, Refused)]);
    record(&mut cluster, flood);
    let all = entries(&cluster);
    assert_eq!(all.iter().rev().take(2).map(|one| one.id).collect::<Vec<_>>(), [1, 2]);
    assert!(HISTORY_REFUSALS_BYTES_MAX - bytes_of(&cluster, Refused) < all[0].bytes());
}

#[test]
fn a_full_history_drops_its_oldest_changes_and_stays_out_of_the_disks_backups() {
    let mut cluster = Cluster::new(1);
    record(&mut cluster, (0..60_000).map(|key| request(key, Done)));
    let newest = entries(&cluster).remove(0);
    assert_eq!(newest.id, 60_000);
    assert!(HISTORY_CHANGES_BYTES_MAX - bytes_of(&cluster, Done) < newest.bytes());
    let decoded = ClusterState::decode(&cluster.state.encode()).unwrap();
    assert!(decoded.requests() == cluster.state.requests());
    assert!(cluster.state.encode_for_disk().len() < 32 << 10);
}

/// Returns a report of about 60 KB.
fn large(key: u64, actor: &str, outcome: RequestOutcome) -> RequestReport {
    RequestReport { actor: actor.into(), input: "x".repeat(60_000), ..request(key, outcome) }
}

fn count_of(cluster: &Cluster, actor: &str) -> usize {
    entries(cluster).iter().filter(|one| one.request.actor == actor).count()
}

#[test]
fn a_flood_displaces_only_the_entries_of_its_own_token_and_of_that_tokens_children() {
    for outcome in [Started, Done, Refused] {
        let mut cluster = Cluster::new(1);
        record(&mut cluster, (0..1_000).map(|key| request(key, outcome)));
        record(&mut cluster, (1_000..1_100).map(|key| large(key, "token stolen", outcome)));
        let of_child = |key| RequestReport {
            account: Some("token stolen".into()),
            ..large(key, &format!("token child-{key}"), outcome)
        };
        record(&mut cluster, (1_100..1_200).map(of_child));
        assert_eq!(count_of(&cluster, "token ci"), 1_000, "{outcome:?}");
        assert_eq!(count_of(&cluster, "token stolen"), 0);
        assert_eq!(entries(&cluster)[0].id, 1_200);
        let decoded = ClusterState::decode(&cluster.state.encode()).unwrap();
        assert!(decoded.requests() == cluster.state.requests());
    }
}

#[test]
fn many_former_tokens_make_room_for_a_caller_up_to_its_share() {
    let mut cluster = Cluster::new(1);
    record(&mut cluster, (0..100).map(|key| large(key, &format!("token job-{key}"), Done)));
    record(&mut cluster, (100..5_000).map(|key| request(key, Done)));
    let share = HISTORY_CHANGES_BYTES_MAX / HISTORY_SHARES / entries(&cluster)[0].bytes();
    let kept = count_of(&cluster, "token ci");
    assert!((share..share * 2).contains(&kept), "{kept}");
}

#[test]
fn a_report_cannot_carry_terminal_controls() {
    let mut cluster = Cluster::new(1);
    let forged = RequestReport { input: "\x1b[2J".into(), ..request(2, Done) };
    cluster.refused(Command::RecordRequests { requests: vec![request(1, Done), forged] });
}
