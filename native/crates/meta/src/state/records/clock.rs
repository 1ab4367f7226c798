//! The replicated part of the cluster's clock (`docs/internals/time.md`). The time itself is the
//! timestamp of the latest proposal; `service/clock` decides those timestamps.

use serde::{Deserialize, Serialize};
use ts_rs::TS;

use crate::codec::{codec_enum, codec_struct};

/// Whether the cluster time can be trusted, and how often it was set.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, TS)]
pub struct ClockRecord {
    /// The number of steps so far. Times that were read before and after a step are not comparable.
    pub steps: u64,
    /// While expiry is suspended, the last cluster time that a majority of the clocks confirmed.
    pub suspended_ms: Option<u64>,
}

/// The reason for a step of the cluster time, which decides the deadlines that move with it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, TS)]
#[serde(rename_all = "snake_case")]
pub enum StepKind {
    /// The cluster has had no leader. No monotonic clock has measured for how long, so the deadlines
    /// that protect data are postponed by the step.
    Outage,
    /// The operator confirms that the time has passed. Only the deadlines that were set while expiry
    /// was suspended move, because they were computed from a time that was behind.
    Accept,
    /// The operator confirms that the cluster time was wrong. Every deadline moves.
    Correct,
}

codec_struct!(ClockRecord { steps, suspended_ms });
codec_enum!(StepKind: u8 { 1 => Outage, 2 => Accept, 3 => Correct });
