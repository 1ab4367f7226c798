//! The configuration of the data process. The control process writes it as one JSON object
//! (docs/internals/formats/data-config.md), and [`run`](crate::run()) parses it at startup.

use std::path::PathBuf;

use serde::Deserialize;
use shoal_meta::state::limits::{LEASE_MS_MAX, LEASE_MS_MIN};

/// The settings of one data process. The control process applies the defaults.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DataConfig {
    /// The peer directory, which holds the identity, the cluster state and the disk list.
    pub dir: PathBuf,
    /// The control socket; see docs/internals/formats/control.md.
    pub control_socket: PathBuf,
    /// The socket that NBD clients connect to.
    pub nbd_socket: PathBuf,
    /// The permission bits of the NBD socket, such as `0o660`.
    pub nbd_socket_mode: u32,
    /// The directory of the device records; see docs/internals/formats/ublk.md.
    pub device_dir: PathBuf,
    /// The `host:port` on which other peers connect. Port 0 selects a free port.
    pub listen: String,
    /// Fallback `host:port` addresses to try for any peer that is unreachable at its known ones.
    pub seek: Vec<String>,
    /// The number of I/O threads, which run the heads and serve their clients.
    pub io_threads: usize,
    /// The memory budget of all stores of this peer, in bytes. `None` derives it from the disks.
    pub memory_budget_bytes: Option<u64>,
    /// The duration of the session lease.
    pub lease_ms: u64,
}

/// The reason why a configuration is rejected.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The text is not JSON, or a field is missing, unknown or of the wrong type.
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    /// `io_threads` is out of range.
    #[error("io_threads is {0}, but must be between 1 and 64")]
    IoThreads(usize),
    /// `lease_ms` is out of range.
    #[error("lease_ms is {0}, but must be between {LEASE_MS_MIN} and {LEASE_MS_MAX}")]
    LeaseMs(u64),
}

impl DataConfig {
    /// Parses and validates a configuration.
    ///
    /// # Errors
    /// [`ConfigError`] if the JSON does not match this type or a value is out of range.
    pub fn parse(json: &str) -> Result<Self, ConfigError> {
        let config: Self = serde_json::from_str(json)?;
        if !(1..=64).contains(&config.io_threads) {
            return Err(ConfigError::IoThreads(config.io_threads));
        }
        if !(LEASE_MS_MIN..=LEASE_MS_MAX).contains(&config.lease_ms) {
            return Err(ConfigError::LeaseMs(config.lease_ms));
        }
        Ok(config)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::golden;

    /// `test/golden/peer-directory.test.ts` checks that the control process writes this file.
    #[test]
    fn parses_the_golden_file_and_rejects_unknown_fields() {
        let text = golden::read("data-config.json");
        let config = DataConfig::parse(&text).unwrap();
        assert_eq!(config.dir, PathBuf::from("/srv/shoal"));
        assert_eq!((config.nbd_socket_mode, config.io_threads), (0o600, 2));
        assert_eq!((config.memory_budget_bytes, config.lease_ms), (Some(256 << 20), 2_000));
        let newer = text.replace("{", "{ \"more\": 1,");
        assert!(
            DataConfig::parse(&newer).unwrap_err().to_string().contains("unknown field `more`")
        );
        let older = text.replace("\"lease_ms\"", "\"lease\"");
        assert!(
            DataConfig::parse(&older).unwrap_err().to_string().contains("unknown field `lease`")
        );
    }
}
