//! Checks that two voters never both continue alone, and that they notice it if the operator makes them
//! (`docs/internals/tie-breaker.md`). Each function only reads, and returns the violation that it finds.

use shoal_meta::state::ClusterState;

use crate::context::{Context, id_of};

/// Returns whether `peer` leads as the only voter.
pub fn leads_alone(peer: u64, cx: &Context) -> bool {
    let is_only = |state: &ClusterState| state.voters().is_only(id_of(peer));
    cx.nodes[peer].is_leader() && cx.read(peer, is_only) == Some(true)
}

/// Finds a running peer whose history has split from that of `peer`.
pub fn find_split(peer: u64, cx: &Context) -> Option<String> {
    let own = &cx.nodes[peer].state()?.maintenance().continuations;
    let has_split = |other: &u64| {
        let differs = |state: &ClusterState| own.has_split_from(&state.maintenance().continuations);
        cx.read(*other, differs) == Some(true) || leads_alone(peer, cx) && leads_alone(*other, cx)
    };
    let other = (0..cx.plan.peers).filter(|other| *other != peer).find(has_split)?;
    Some(format!("the peers {peer} and {other} have both continued alone"))
}

/// Checks two servers that have both continued alone, and have been in contact since. Each must name the
/// other, and exactly one must still lead and hold a lease.
pub fn find_unhandled_split([one, two]: [u64; 2], cx: &Context) -> Option<String> {
    let mut serving = 0;
    for (peer, other) in [(one, two), (two, one)] {
        let service = cx.nodes[peer].service.as_ref().expect("both peers are running");
        if service.rival().map(|rival| rival.peer) != Some(id_of(other)) {
            return Some(format!("peer {peer} does not report the split"));
        }
        let has_lease = service.lease_until_ms() > cx.now_of(peer).boot_ms;
        serving += u32::from(service.is_leading() || has_lease);
    }
    (serving != 1).then(|| format!("{serving} peers serve after the split"))
}
