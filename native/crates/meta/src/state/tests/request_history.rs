//! Tests of the history of API requests.

use crate::codec::encode;
use crate::state::RequestOutcome::{Done, Refused, Started};
use crate::state::fixture::{Cluster, request};
use crate::state::limits::{HISTORY_CHANGES_BYTES_MAX, HISTORY_REFUSALS_BYTES_MAX};
use crate::state::*;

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

#[test]
fn a_report_cannot_carry_terminal_controls() {
    let mut cluster = Cluster::new(1);
    let forged = RequestReport { input: "\x1b[2J".into(), ..request(2, Done) };
    cluster.refused(Command::RecordRequests { requests: vec![request(1, Done), forged] });
}
