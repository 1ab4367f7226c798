//! Enforces the quotas of scoped API tokens. The state machine does so, because only it sees the
//! concurrent requests that enter through different peers in one order.

use crate::state::{ClusterState, Rejection, TokenScope, Volume};

impl ClusterState {
    /// Checks every quota. `growth` returns the bytes that a command adds under a prefix.
    pub(super) fn check_quotas(&self, growth: impl Fn(&str) -> u64) -> Result<(), Rejection> {
        let valid = self.api.tokens.values().filter(|token| token.expires_ms > self.time_ms);
        for TokenScope { prefix, quota_bytes } in valid.filter_map(|token| token.scope.as_ref()) {
            let added_bytes = growth(prefix);
            if added_bytes == 0 {
                continue;
            }
            let Some(quota_bytes) = *quota_bytes else { continue };
            let counted = self.volumes.with_prefix(prefix).filter(|volume| is_counted(volume));
            let used_bytes: u64 = counted.map(|volume| volume.size_bytes).sum();
            if used_bytes.saturating_add(added_bytes) > quota_bytes {
                return Err(Rejection::Quota { prefix: prefix.clone(), quota_bytes, used_bytes });
            }
        }
        Ok(())
    }

    /// Checks the quotas for a command that adds `bytes` under one name.
    pub(super) fn check_quotas_of(&self, name: &str, bytes: u64) -> Result<(), Rejection> {
        self.check_quotas(|prefix| if name.starts_with(prefix) { bytes } else { 0 })
    }
}

fn is_counted(volume: &Volume) -> bool {
    volume.is_active() && volume.reader.is_none() && volume.recycled.is_none()
}
