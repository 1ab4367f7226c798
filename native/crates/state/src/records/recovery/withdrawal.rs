//! Reads whether the leader has withdrawn the grants that a cluster recovery has brought back
//! (`docs/internals/access.md`). The result of no command depends on it.

use crate::{ClusterState, HostAccess};

/// The document with the newest incarnation whose grants have been withdrawn
/// (`src/services/failover/recovery.ts`).
const SETTLED_KEY: &str = "services-recovered/last";
/// The incarnation of a cluster that has never been recovered.
const FIRST_INCARNATION: u32 = 1;

/// Returns the hosts of an export that a peer may admit. After a recovery, the list may have hosts
/// that the operator had removed, so none is admitted until the leader has withdrawn them.
pub fn admitted_hosts<'a>(listed: &'a [HostAccess], state: &ClusterState) -> &'a [HostAccess] {
    let settled = state.documents.get(SETTLED_KEY).and_then(|one| one.body.parse::<u32>().ok());
    if state.incarnation() == settled.unwrap_or(FIRST_INCARNATION) { listed } else { &[] }
}
