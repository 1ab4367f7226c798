//! Why a store is out of service. An [`Outage`] lasts from the failure of a store, or of an attempt to open
//! it, until a store serves again. Its `StoreEntry` owns it.

use shoal_meta::local::Obstacle;
use shoal_store::Device;

use crate::disk::{DeviceId, Shrinkage};
use crate::threads::store::StoreFault;

/// What an attempt to open a store has found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Symptom {
    /// The store waits for the cluster, or for this machine's boot.
    Undecided,
    /// The store is damaged, and waits for the cluster to say that it may be formatted.
    Damaged,
    /// The drive has no device node, or its size is 0.
    DriveMissing,
    LogMissing,
    /// The drive or the log device does not respond.
    Hung,
    /// The path leads to a blank drive, which may be another one.
    Blank,
    Other,
}

impl Symptom {
    pub(super) fn obstacle(self) -> Obstacle {
        match self {
            Self::Undecided | Self::Damaged => Obstacle::Cluster,
            _ => Obstacle::Disk,
        }
    }
}

/// Why a serving store was fenced.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Cause {
    #[error("{0}")]
    Fault(StoreFault),
    #[error("{0}")]
    Shrunk(Shrinkage),
}

/// Which blank disks an attempt may format as the store's disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BlankRule {
    /// Any blank disk may be formatted, because the operator has asked for the disk at this path.
    Any,
    /// Only a blank disk that is not a replacement may be formatted: a file of zeros, a disk whose
    /// formatting was interrupted, and the device or file on which the store has served in this
    /// process, if there is one.
    Own(Option<DeviceId>),
    /// Any blank disk may be formatted, once the machine has detected its drives, because the
    /// addition of the disk was interrupted.
    Unfinished,
    /// No blank disk may be formatted, because another host may be formatting it.
    Never,
}

#[derive(Default)]
pub(super) struct Outage {
    /// Why the store has stopped serving, or `None` if it has not served in this process.
    cause: Option<Cause>,
    /// The result of the last attempt.
    attempt: Option<(Symptom, String)>,
    /// Whether the operator has added the blank disk at the store's path.
    pub may_format: bool,
}

impl Outage {
    pub fn caused_by(cause: Cause) -> Self {
        Self { cause: Some(cause), ..Self::default() }
    }

    /// Returns whether this outage began with the failure of a store that was serving.
    pub fn is_fenced(&self) -> bool {
        self.cause.is_some()
    }

    pub fn symptom(&self) -> Option<Symptom> {
        self.attempt.as_ref().map(|(symptom, _)| *symptom)
    }

    pub fn on_attempt_failed(&mut self, symptom: Symptom, reason: String) {
        // The requests of a drive that is being removed fail before it disappears.
        if symptom == Symptom::DriveMissing && self.is_fenced() {
            self.cause = Some(Cause::Shrunk(Shrinkage { device: Device::Data, bytes: 0 }));
        }
        self.attempt = Some((symptom, reason));
    }

    /// Returns whether the drive or the log device has disappeared while it served, and is still missing.
    pub fn is_drive_removed(&self) -> bool {
        matches!(self.cause, Some(Cause::Shrunk(shrinkage)) if shrinkage.is_removal())
            && matches!(self.symptom(), None | Some(Symptom::DriveMissing | Symptom::LogMissing))
    }

    /// Returns which blank disks may be formatted in place of this store. `device` is the block
    /// device on which the store has last served.
    pub fn blank_rule(&self, device: Option<DeviceId>) -> BlankRule {
        match self.cause {
            _ if self.may_format => BlankRule::Any,
            Some(Cause::Fault(StoreFault::Formatted)) => BlankRule::Never,
            _ => BlankRule::Own(device),
        }
    }

    /// Describes the outage for the operator; `None` before anything has failed.
    pub fn describe(&self) -> Option<String> {
        match (self.cause, &self.attempt) {
            (Some(cause), Some((_, reason))) => {
                Some(format!("{cause}; it does not reopen: {reason}"))
            }
            (Some(cause), None) => Some(cause.to_string()),
            (None, attempt) => attempt.as_ref().map(|(_, reason)| reason.clone()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_drive_counts_as_removed_while_it_is_missing_and_the_errno_is_kept_otherwise() {
        let mut outage =
            Outage::caused_by(Cause::Fault(StoreFault::Write(Device::Data, libc::EIO)));
        outage.on_attempt_failed(Symptom::Other, "it is read-only".to_owned());
        assert!(!outage.is_drive_removed());
        assert!(
            outage
                .describe()
                .unwrap()
                .ends_with("(os error 5); it does not reopen: it is read-only")
        );
        outage.on_attempt_failed(Symptom::DriveMissing, String::new());
        assert!(outage.is_drive_removed());
        outage.on_attempt_failed(Symptom::Blank, String::new());
        assert!(!outage.is_drive_removed());
    }

    #[test]
    fn a_disk_that_another_host_formats_is_left_alone_until_the_operator_adds_it() {
        let mut outage = Outage::caused_by(Cause::Fault(StoreFault::Formatted));
        assert_eq!(outage.blank_rule(None), BlankRule::Never);
        outage.may_format = true;
        assert_eq!(outage.blank_rule(None), BlankRule::Any);
    }
}
