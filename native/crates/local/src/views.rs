//! Derives from the cluster state the PG views that heads and stores work with.

use shoal_state::{ClusterState, Touched};
use shoal_types::{MapEpoch, PgView, PolicyId};

pub fn all_views(state: &ClusterState) -> Vec<PgView> {
    let records = state.tables().values().flat_map(|table| table.records());
    records.map(|record| record.view()).collect()
}

/// Returns the views of all PGs of `policy` that have members.
pub fn views_of(state: &ClusterState, policy: PolicyId) -> Vec<PgView> {
    let table = state.table(policy);
    table.into_iter().flat_map(|t| t.records()).map(|record| record.view()).collect()
}

/// Returns the views to send to stores and heads that are up to date with map epoch `since`.
///
/// Returns `None` while the inventory after a cluster recovery is open, because the survivor's
/// state may list incomplete replicas as in sync (rule 32).
pub fn views_to_publish(state: &ClusterState, since: Option<MapEpoch>) -> Option<Vec<PgView>> {
    (!state.inventory().is_open).then(|| changed_views(state, since))
}

/// Returns the views that changed after `since`, or all views if `since` is `None` or older than
/// the change log.
pub fn changed_views(state: &ClusterState, since: Option<MapEpoch>) -> Vec<PgView> {
    let touched = match since {
        Some(epoch) if epoch == state.map_epoch() => return Vec::new(),
        Some(epoch) => state.changed_after(epoch),
        None => None,
    };
    let Some(touched) = touched else { return all_views(state) };
    let view = |part| match part {
        Touched::Pg(pg) => state.pg(pg).map(|record| record.view()),
        _ => None,
    };
    touched.into_iter().filter_map(view).collect()
}
