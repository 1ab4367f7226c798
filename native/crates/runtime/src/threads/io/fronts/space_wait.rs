//! Decides how long the writes of a block device wait for space (`docs/internals/io-path.md`). A file
//! system stops at its first failed write, so a pool that is only briefly full must not fail any. The
//! ublk front end and the kernel's nbd client have one [`SpaceWait`] for each device.

/// How long a device holds its writes without any of them succeeding. The limit is needed because held
/// writes can occupy all tags of the device, so that reads and discards wait behind them.
pub const SPACE_WAIT_US: u64 = 60_000_000;
/// The interval at which held writes are repeated.
pub const SPACE_RETRY_US: u64 = 500_000;

/// The present lack of space of one device.
#[derive(Default)]
pub struct SpaceWait {
    /// The times of the first and of the latest write that found no space.
    refused_us: Option<(u64, u64)>,
}

impl SpaceWait {
    /// Records that a write has found no space, and returns whether to hold it. After the limit, writes
    /// fail at once, until none has been refused for as long again.
    pub fn holds(&mut self, now_us: u64) -> bool {
        let lasting = self.refused_us.filter(|(_, latest_us)| now_us < latest_us + SPACE_WAIT_US);
        let first_us = lasting.map_or(now_us, |(first_us, _)| first_us);
        self.refused_us = Some((first_us, now_us));
        now_us < first_us + SPACE_WAIT_US
    }

    /// Records that a held write has succeeded. Other writes prove nothing, because an overwrite needs
    /// no space.
    pub fn end(&mut self) {
        self.refused_us = None;
    }
}
