//! The leader's record of the read leases (rule 11). From cluster level 3 on, a grant lets the holder's
//! heads read for only the first quarter of its session. Both sides derive that from the level.

use shoal_engine::lease::{Granter, granter_wait_ms};
use shoal_state::ClusterState;
use shoal_state::limits::LEASE_MS_MAX;
use shoal_types::{PeerId, mutant};

use crate::service::ServiceConfig;

/// Returns whether a peer with this state uses read leases. A grant takes effect only once the holder's
/// state is as new as the leader's was, so the holder never assumes more than the leader.
pub fn has_read_leases(config: &ServiceConfig, state: Option<&ClusterState>) -> bool {
    config.has_read_leases && state.is_some_and(|state| state.level() >= 3)
}

/// Returns whether the peer runs a head that reads under its read lease. Others let that lease lapse.
pub fn needs_read_lease(config: &ServiceConfig, state: Option<&ClusterState>) -> bool {
    let mut owners =
        state.into_iter().flat_map(|state| state.volumes().busy()).filter_map(|one| one.head.owner);
    has_read_leases(config, state) && owners.any(|owner| owner.peer == config.peer)
}

/// Returns the length of the read lease within a session of `session_ms`.
pub fn read_lease_ms(session_ms: u64) -> u64 {
    session_ms / 4
}

/// When the read lease of each peer ends at the latest.
#[derive(Debug, Default)]
pub struct ReadLeases {
    /// Exists while this peer leads.
    granter: Option<Granter>,
    /// From this time on, no lease from before level 3 is valid. Such a lease was requested before
    /// the level was committed, and so before this peer first saw that level.
    long_until_ms: Option<u64>,
}

impl ReadLeases {
    /// Every peer calls this after each change of its state, because it may lead later.
    pub fn follow_level(
        &mut self,
        config: &ServiceConfig,
        state: Option<&ClusterState>,
        now_ms: u64,
    ) {
        if !has_read_leases(config, state) {
            self.long_until_ms = None;
            return;
        }
        let longest_ms = state.map_or(0, ClusterState::longest_lease_ms);
        mutant!(LongLeasesForgotten => let longest_ms = 0);
        self.long_until_ms.get_or_insert(now_ms + granter_wait_ms(longest_ms));
    }

    /// Begins a term of leadership at `led_since_ms`, or ends one.
    pub(super) fn reset(&mut self, led_since_ms: Option<u64>) {
        self.granter = led_since_ms.map(|now_ms| Granter::new(now_ms, LEASE_MS_MAX));
    }

    /// Earlier leaders have granted sessions before `since_ms`, of at most `longest_ms`.
    pub(super) fn inherit(&mut self, since_ms: u64, longest_ms: u64) {
        self.granter
            .as_mut()
            .expect("this peer leads")
            .inherit(since_ms, read_lease_ms(longest_ms));
    }

    pub(super) fn grant(&mut self, peer: PeerId, session_ms: u64, now_ms: u64) {
        let granter = self.granter.as_mut().expect("this peer leads");
        granter.set_duration(read_lease_ms(session_ms));
        granter.grant(peer, now_ms);
    }

    /// Returns the time from which the peer has no read lease, or `None` if only its session bounds it.
    pub(super) fn expires_at_ms(&self, peer: PeerId) -> Option<u64> {
        mutant!(ReadLeaseNotAwaited => return Some(0));
        Some(self.granter.as_ref()?.expires_at_ms(peer).max(self.long_until_ms?))
    }
}
