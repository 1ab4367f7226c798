//! Strangers get as far as showing a token only while the cluster has an open one.

use super::Supervisor;
use crate::os::clock;

/// The cluster's time: what its state says, and what has passed since. This peer's own clock may be
/// wrong, and ages no token.
#[derive(Default)]
pub struct ClusterTime {
    said_ms: u64,
    heard_ms: u64,
}

impl ClusterTime {
    fn now_ms(&mut self, said_ms: u64, boot_ms: u64) -> u64 {
        if said_ms != self.said_ms {
            *self = Self { said_ms, heard_ms: boot_ms };
        }
        said_ms + (boot_ms - self.heard_ms)
    }
}

impl Supervisor {
    /// Again on each tick: a token that expires changes nothing in the state.
    pub(super) fn tick_door(&mut self) {
        let time = &mut self.cluster_time;
        let is_open = self
            .context
            .meta
            .read(|state| state.has_open_token(time.now_ms(state.time_ms(), clock::now_ms())));
        self.context.trust.keys.set_joins_open(is_open == Some(true));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_clusters_time_goes_on_between_its_commands() {
        let mut time = ClusterTime::default();
        assert_eq!(time.now_ms(5_000, 100), 5_000);
        assert_eq!(time.now_ms(5_000, 400), 5_300);
        assert_eq!(time.now_ms(6_000, 500), 6_000);
    }
}
