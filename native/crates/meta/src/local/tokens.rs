//! Computes the expiry time of join tokens.

use crate::state::ClusterState;

/// Returns the expiry time, in ms since the Unix epoch, of a token created now with a lifetime of
/// `ttl_ms`.
///
/// The lifetime counts from cluster time if that is ahead of `wall_ms`. One leader with a fast
/// clock advances cluster time permanently, and every new token would otherwise be expired already.
/// In that case the token stays valid until `ttl_ms` after real time has caught up.
pub fn token_expiry_ms(state: &ClusterState, wall_ms: u64, ttl_ms: u64) -> u64 {
    wall_ms.max(state.time_ms()).saturating_add(ttl_ms)
}
