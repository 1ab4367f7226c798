//! The configuration of the data process. The control process writes it to `run/data.json`, and the
//! data process reads it once at startup (docs/internals/formats/data-config.md).

use std::path::PathBuf;

use serde::Deserialize;
use shoal_meta::state::limits::{LEASE_MS_MAX, LEASE_MS_MIN};
use ts_rs::TS;

/// The content of `run/data.json`. The control process fills in every field that it knows.
///
/// It may be of another version, if a package was installed since it started. Unknown fields are
/// therefore ignored, and a field that a later release adds needs a default.
#[derive(Clone, Debug, Deserialize, TS)]
pub struct DataConfig {
    /// The peer directory, which holds the identity, the cluster state and the list of disks.
    pub dir: PathBuf,
    /// The path of the control socket.
    pub control_socket: PathBuf,
    /// The path of the socket that NBD clients connect to.
    pub nbd_socket: PathBuf,
    /// The file mode of the NBD socket, such as 0o660.
    pub nbd_socket_mode: u32,
    /// The directory of the device files (docs/internals/formats/ublk.md).
    pub device_dir: PathBuf,
    /// The `host:port` on which to listen for other peers. Port 0 selects a free port.
    pub listen: String,
    /// Fallback `host:port` addresses, tried for a peer that does not respond at its recorded one.
    pub seek: Vec<String>,
    /// The number of threads that run heads and serve their clients, 1 to 64.
    pub io_threads: usize,
    /// The number of link threads that each I/O thread starts under load; 0 for none.
    #[serde(default)]
    pub link_threads: u8,
    /// The most I/O threads among which a busy volume is divided; 0 if none is.
    #[serde(default)]
    pub lanes: u8,
    /// How long an I/O or store thread may poll instead of sleeping, in microseconds; 0 for never.
    pub poll_us: u16,
    /// The memory budget of all stores of this peer, in bytes. If unset, it depends on the disks.
    pub memory_budget_bytes: Option<u64>,
    /// The length of the session lease, in milliseconds.
    pub lease_ms: u64,
    /// Whether the clock may stop while time passes, as that of a suspended virtual machine does.
    #[serde(default)]
    pub clock_may_stop: bool,
    /// Whether the peer is known not to start from an old image of its machine.
    #[serde(default)]
    #[ts(as = "Option<bool>", optional)]
    pub is_vouched_for: bool,
}

/// The reason why a configuration is invalid.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The text is not JSON, or a field is missing or of the wrong type.
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    /// `io_threads` is out of range.
    #[error("io_threads is {0}, but must be between 1 and 64")]
    IoThreads(usize),
    /// `lease_ms` is out of range.
    #[error("lease_ms is {0}, but must be between {LEASE_MS_MIN} and {LEASE_MS_MAX}")]
    Lease(u64),
}

impl DataConfig {
    /// Parses and validates the content of `run/data.json`.
    ///
    /// # Errors
    /// A [`ConfigError`] that names the offending field.
    pub fn parse(json: &str) -> Result<Self, ConfigError> {
        let config: Self = serde_json::from_str(json)?;
        if !(1..=64).contains(&config.io_threads) {
            return Err(ConfigError::IoThreads(config.io_threads));
        }
        if !(LEASE_MS_MIN..=LEASE_MS_MAX).contains(&config.lease_ms) {
            return Err(ConfigError::Lease(config.lease_ms));
        }
        Ok(config)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `test/golden/peer-directory.test.ts` checks that the control process writes this file.
    #[test]
    fn parses_the_golden_file_and_ignores_unknown_fields() {
        let text = include_str!("../../../../test/golden/data-config.json");
        let config = DataConfig::parse(text).unwrap();
        assert_eq!(config.dir, PathBuf::from("/srv/shoal"));
        assert_eq!((config.nbd_socket_mode, config.io_threads), (0o600, 2));
        assert_eq!((config.memory_budget_bytes, config.lease_ms), (Some(256 << 20), 2_000));
        let error = |text: String| DataConfig::parse(&text).unwrap_err().to_string();
        let of_release_1 = text.replace("\"link_threads\"", "\"unknown\"");
        assert_eq!(DataConfig::parse(&of_release_1).unwrap().link_threads, 0);
        assert!(DataConfig::parse(&text.replace("{", "{ \"more\": 1,")).is_ok());
        assert!(
            error(text.replace("\"lease_ms\"", "\"lease\"")).contains("missing field `lease_ms`")
        );
    }
}
