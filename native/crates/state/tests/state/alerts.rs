//! Tests of alert targets, silences and notifications.

use shoal_state::fixture::{Cluster, alert_notification, alert_target};
use shoal_state::limits::NOTIFICATIONS_MAX;
use shoal_state::*;

fn record(expected: u64, id: &str) -> Command {
    let notification = alert_notification(id);
    let active = vec![notification.changes[0].alert.clone()];
    Command::RecordAlerts { expected, active, notification: Some(notification) }
}

fn deliver(id: &str, failure: Option<&str>) -> Command {
    let failure = failure.map(str::to_owned);
    Command::RecordAlertDelivery { target: "ops".into(), notification: id.into(), failure }
}

fn cluster_with_target() -> Cluster {
    let mut cluster = Cluster::new(1);
    cluster.ok(Command::AddAlertTarget { target: alert_target() });
    cluster
}

#[test]
fn two_leaders_cannot_both_announce_a_change() {
    let mut cluster = cluster_with_target();
    cluster.ok(record(0, "first"));
    cluster.refused(record(0, "second"));
    assert_eq!(cluster.state.view().alerts.notifications.len(), 1);
}

#[test]
fn a_notification_is_pending_until_its_delivery_succeeds() {
    let mut cluster = cluster_with_target();
    cluster.ok(record(0, "first"));
    cluster.ok(deliver("first", Some("refused")));
    assert!(cluster.state.view().alerts.notifications[0].pending.contains("ops"));
    assert!(cluster.state.view().alerts.targets[0].failure.is_some());
    cluster.ok(deliver("first", None));
    assert!(cluster.state.view().alerts.notifications[0].pending.is_empty());
    assert_eq!(cluster.state.view().alerts.targets[0].failure, None);
}

#[test]
fn the_notifications_are_bounded_and_forget_a_removed_target() {
    let mut cluster = cluster_with_target();
    cluster.refused(Command::AddAlertTarget { target: alert_target() });
    for revision in 0..=NOTIFICATIONS_MAX as u64 {
        cluster.ok(record(revision, &revision.to_string()));
    }
    cluster.ok(Command::RemoveAlertTarget { name: "ops".into() });
    let Alerts { notifications, active, .. } = &cluster.state.view().alerts;
    assert_eq!((notifications.len(), notifications[0].id.as_str()), (NOTIFICATIONS_MAX, "1"));
    assert!(active.is_empty() && notifications.iter().all(|one| one.pending.is_empty()));
}

#[test]
fn a_silence_replaces_the_one_for_the_same_code() {
    let mut cluster = Cluster::new(1);
    let silence = |code: Option<&str>, for_ms| Command::SilenceAlerts {
        code: code.map(str::to_owned),
        for_ms,
        reason: String::new(),
    };
    cluster.ok(silence(None, 1 << 40));
    cluster.ok(silence(Some("degraded"), 1 << 40));
    cluster.ok(silence(Some("degraded"), 1 << 41));
    assert_eq!(cluster.state.view().alerts.silences.len(), 2);
    cluster.ok(silence(None, 0));
    assert_eq!(cluster.state.view().alerts.silences[0].code.as_deref(), Some("degraded"));
}

#[test]
fn the_debug_output_of_a_target_omits_its_url() {
    assert!(!format!("{:?}", alert_target()).contains("hunter2"));
}
