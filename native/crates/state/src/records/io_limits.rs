//! The limits of a volume's I/O, which its head enforces.

use std::num::NonZeroU64;

use serde::{Deserialize, Serialize};
use shoal_engine::head::{ProjectRates, Rate, RateLimits};
use ts_rs::TS;

use crate::ClusterState;
use crate::codec::codec_struct;

/// The key of the document with a project's I/O limits, without the project's prefix
/// (`src/state/documents/project-io.ts`).
pub(crate) const PROJECT_KEY_PREFIX: &str = "project-io/";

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
    pub fn or(self, defaults: Self, project: ProjectRates) -> RateLimits {
        RateLimits {
            project,
            iops: self.iops_max.or(defaults.iops_max).and_then(NonZeroU64::new),
            bandwidth: self.bandwidth_max.or(defaults.bandwidth_max).and_then(NonZeroU64::new),
        }
    }
}

/// The document with the limits that a project sets for each of its volumes.
#[derive(Default, Deserialize)]
#[serde(default)]
struct ProjectDocument {
    iops_max: Option<NonZeroU64>,
    bandwidth_max: Option<NonZeroU64>,
    read_iops_max: Option<NonZeroU64>,
    read_bandwidth_max: Option<NonZeroU64>,
    write_iops_max: Option<NonZeroU64>,
    write_bandwidth_max: Option<NonZeroU64>,
    burst_ms: Option<u64>,
    suspended: bool,
}

/// Returns the rates that the project of the volume called `name` allows it. They follow from the
/// name alone, so no way of creating or renaming a volume avoids them.
pub fn project_rates(name: &str, state: &ClusterState) -> ProjectRates {
    let document = state.documents.with_key_that_begins(&format!("{PROJECT_KEY_PREFIX}{name}"));
    let limits: ProjectDocument = document
        .filter(|one| one.key.starts_with(PROJECT_KEY_PREFIX))
        .and_then(|one| serde_json::from_str(&one.body).ok())
        .unwrap_or_default();
    ProjectRates {
        total: Rate { iops: limits.iops_max, bandwidth: limits.bandwidth_max },
        read: Rate { iops: limits.read_iops_max, bandwidth: limits.read_bandwidth_max },
        write: Rate { iops: limits.write_iops_max, bandwidth: limits.write_bandwidth_max },
        burst_ms: limits.burst_ms.unwrap_or(0),
        is_suspended: limits.suspended,
    }
}

codec_struct!(IoLimits { iops_max, bandwidth_max });
