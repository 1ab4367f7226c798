//! The limits of a volume's I/O, which its head enforces.

use std::num::NonZeroU64;

use serde::{Deserialize, Serialize};
use shoal_engine::head::RateLimits;
use ts_rs::TS;

use crate::codec::codec_struct;

/// The limits that a volume has, or that a policy gives to those of its volumes that lack them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, TS)]
#[serde(deny_unknown_fields)]
pub struct IoLimits {
    /// Requests per second; not 0.
    pub iops_max: Option<u64>,
    /// Bytes read and written per second; not 0.
    pub bandwidth_max: Option<u64>,
}

impl IoLimits {
    /// Returns the limits in force for a volume whose policy has these `defaults`.
    pub fn or(self, defaults: Self) -> RateLimits {
        RateLimits {
            iops: self.iops_max.or(defaults.iops_max).and_then(NonZeroU64::new),
            bandwidth: self.bandwidth_max.or(defaults.bandwidth_max).and_then(NonZeroU64::new),
        }
    }
}

codec_struct!(IoLimits { iops_max, bandwidth_max });
