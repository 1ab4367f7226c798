//! Deduplicates the warning that only this peer cannot reach a disk. The meta thread logs it once
//! per incident.

use std::collections::BTreeMap;

use shoal_types::DiskId;

/// The leader's verdict repeats about every second. An incident ends after this long without one.
const INCIDENT_END_MS: u64 = 30_000;

/// The time of the latest verdict for each disk with an ongoing incident.
#[derive(Default)]
pub struct UnreachableDisks {
    last_ms: BTreeMap<DiskId, u64>,
}

impl UnreachableDisks {
    /// Records a verdict. Returns true if it starts a new incident.
    pub fn record(&mut self, disk: DiskId, now_ms: u64) -> bool {
        self.last_ms.retain(|_, last_ms| now_ms.saturating_sub(*last_ms) < INCIDENT_END_MS);
        self.last_ms.insert(disk, now_ms).is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_incident_is_reported_once_and_a_recurrence_again() {
        let mut unreachable = UnreachableDisks::default();
        assert!(unreachable.record(DiskId(3), 1_000));
        for second in 1..200 {
            assert!(!unreachable.record(DiskId(3), 1_000 + second * 1_000), "second {second}");
        }
        assert!(unreachable.record(DiskId(4), 200_000), "another disk");
        assert!(
            unreachable.record(DiskId(3), 200_000 + INCIDENT_END_MS),
            "the earlier incident has ended"
        );
    }
}
