//! The clocks of the data process. Timeouts and leases use `CLOCK_BOOTTIME`, which keeps running
//! during a suspend, so that a lease never outlives one.

use std::io;
use std::os::unix::thread::JoinHandleExt;
use std::thread::JoinHandle;
use std::time::{Duration, UNIX_EPOCH};

/// Returns the microseconds since boot.
pub fn now_us() -> u64 {
    let spec = read(libc::CLOCK_BOOTTIME);
    spec.tv_sec as u64 * 1_000_000 + spec.tv_nsec as u64 / 1_000
}

/// Returns the milliseconds since boot.
pub fn now_ms() -> u64 {
    now_us() / 1_000
}

/// Returns the milliseconds since the Unix epoch, for logs and for checking the cluster time. This
/// clock can jump, so safety must never depend on it.
pub fn wall_ms() -> u64 {
    let spec = read(libc::CLOCK_REALTIME);
    spec.tv_sec as u64 * 1_000 + spec.tv_nsec as u64 / 1_000_000
}

/// Returns the current UTC time in RFC 3339 format, such as `2026-12-23T10:47:07.123Z`.
pub fn wall_text() -> impl std::fmt::Display {
    humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(wall_ms()))
}

/// Measures the processor time of one thread.
#[derive(Clone, Copy)]
pub struct ThreadClock(libc::clockid_t);

impl ThreadClock {
    /// Returns the clock that measures the processor time of `thread`.
    ///
    /// # Errors
    /// If the thread has ended.
    pub fn of<T>(thread: &JoinHandle<T>) -> io::Result<Self> {
        let mut clock = 0;
        // SAFETY: the handle keeps the thread's ID valid, and `clock` is valid for writes.
        match unsafe { libc::pthread_getcpuclockid(thread.as_pthread_t(), &mut clock) } {
            0 => Ok(Self(clock)),
            code => Err(io::Error::from_raw_os_error(code)),
        }
    }

    /// Returns the microseconds for which the thread has run, or `None` if it has ended or its clock
    /// is negative.
    pub fn used_us(&self) -> Option<u64> {
        let mut spec = libc::timespec { tv_sec: 0, tv_nsec: 0 };
        // SAFETY: `spec` is valid for writes.
        let status = unsafe { libc::clock_gettime(self.0, &mut spec) };
        if status != 0 {
            return None;
        }
        // libfaketime, which the tests of clock jumps use, also sets this clock back.
        let seconds = u64::try_from(spec.tv_sec).ok()?;
        Some(seconds * 1_000_000 + spec.tv_nsec as u64 / 1_000)
    }
}

fn read(clock: libc::clockid_t) -> libc::timespec {
    let mut spec = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: `spec` is valid for writes.
    let status = unsafe { libc::clock_gettime(clock, &mut spec) };
    assert_eq!(status, 0, "clock_gettime failed");
    spec
}
