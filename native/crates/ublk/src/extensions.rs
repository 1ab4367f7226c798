//! The table of what Shoal uses of the ublk driver beyond Linux 6.5, the oldest kernel that it supports.
//! [`Control`](crate::Control) passes every command and every set of flags through it, so that a test
//! can make a new kernel behave like an older one (docs/internals/formats/ublk.md).

use libublk_rs_sys as sys;

use crate::device_info::Features;

/// A release of Linux, as its major and minor number.
pub type Release = (u16, u16);

/// The environment variable that hides everything after a release, such as `6.8`. It is for tests.
const LIMIT_VARIABLE: &str = "SHOAL_UBLK_KERNEL";

/// A command or a flag that the driver may lack.
struct Extension {
    /// The first release in which it works.
    since: Release,
    /// The flag by which the driver announces it. Without one, only trying the command shows that.
    flag: Features,
    command: Option<u32>,
}

const EXTENSIONS: [Extension; 4] = [
    // Linux 6.9 has added this command, but rejects it until commit 55fbb9a5d64e.
    Extension { since: (6, 11), flag: Features(0), command: Some(sys::UBLK_U_CMD_DEL_DEV_ASYNC) },
    Extension {
        since: (6, 16),
        flag: Features::UPDATE_SIZE,
        command: Some(sys::UBLK_U_CMD_UPDATE_SIZE),
    },
    Extension { since: (7, 0), flag: Features::NO_AUTO_PART_SCAN, command: None },
    Extension {
        since: (7, 0),
        flag: Features::SAFE_STOP,
        command: Some(sys::UBLK_U_CMD_TRY_STOP_DEV),
    },
];

/// The extensions that this process may try to use.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Extensions {
    /// The newest release whose extensions are used, or `None` for all that the driver has.
    limit: Option<Release>,
}

impl Extensions {
    /// Returns all extensions, unless a test has limited them.
    pub(crate) fn from_environment() -> Self {
        Self { limit: std::env::var(LIMIT_VARIABLE).ok().and_then(|text| parse_release(&text)) }
    }

    /// Returns `features` without the flags of the hidden extensions.
    pub(crate) fn filter(self, features: Features) -> Features {
        Features(self.hidden().fold(features.0, |bits, extension| bits & !extension.flag.0))
    }

    /// Returns whether the command with the code `op` must fail as an unknown one does.
    pub(crate) fn hides(self, op: u32) -> bool {
        self.hidden().any(|extension| extension.command == Some(op))
    }

    fn hidden(self) -> impl Iterator<Item = &'static Extension> {
        EXTENSIONS.iter().filter(move |one| self.limit.is_some_and(|limit| one.since > limit))
    }
}

fn parse_release(text: &str) -> Option<Release> {
    let (major, minor) = text.split_once('.')?;
    Some((major.parse().ok()?, minor.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_kernel_has_exactly_the_required_flags() {
        let used = Features(Features::REQUIRED.0 | Features::OPTIONAL.0 | Features::SAFE_STOP.0);
        let oldest = Extensions { limit: parse_release("6.5") };
        assert_eq!(oldest.filter(used), Features::REQUIRED);
        assert_eq!(Extensions { limit: None }.filter(used), used);
    }

    #[test]
    fn a_command_is_hidden_before_its_release() {
        let hides = |release| {
            Extensions { limit: parse_release(release) }.hides(sys::UBLK_U_CMD_DEL_DEV_ASYNC)
        };
        assert_eq!(["6.8", "6.10", "6.11", "7.0"].map(hides), [true, true, false, false]);
    }
}
