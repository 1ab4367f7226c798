//! The trace of a run. Every event enters a hash, which the determinism tests compare. Events are
//! printed only in verbose mode.

use std::fmt::{Debug, Write as _};
use std::hash::{Hash, Hasher};
use std::io::Write as _;

pub struct Trace {
    verbose: bool,
    hash: Fnv,
    events: u64,
}

/// Maximum length of a printed event, in bytes.
const LINE_BYTES: usize = 400;

impl Trace {
    pub fn new(verbose: bool) -> Self {
        Self { verbose, hash: Fnv(0xCBF2_9CE4_8422_2325), events: 0 }
    }

    /// Records an event. Only `key` is hashed, because formatting every event would dominate the
    /// run time.
    pub fn event(&mut self, now_us: u64, event: &impl Debug, key: impl Hash) {
        self.events += 1;
        (now_us, key).hash(&mut self.hash);
        if self.verbose {
            let mut text = String::new();
            let _ = write!(TruncatingWriter(&mut text), "{event:?}");
            print_line(now_us, &text);
        }
    }

    /// Prints a remark in verbose mode. It does not affect the hash.
    pub fn note(&self, now_us: u64, text: impl FnOnce() -> String) {
        if self.verbose {
            print_line(now_us, &text());
        }
    }

    /// Adds a value to the hash without counting an event.
    pub fn mix(&mut self, key: impl Hash) {
        key.hash(&mut self.hash);
    }

    pub fn hash(&self) -> u64 {
        self.hash.0
    }

    pub fn events(&self) -> u64 {
        self.events
    }
}

fn print_line(now_us: u64, text: &str) {
    // A closed pipe (`| head`) ends the output, but the run continues.
    let _ = writeln!(std::io::stdout(), "{:>12.6} {text}", now_us as f64 / 1e6);
}

/// A variant of FNV-1a. It has no random state, so hashes are comparable across processes.
struct Fnv(u64);

impl Hasher for Fnv {
    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.write_u64(u64::from(*byte));
        }
    }

    fn write_u64(&mut self, word: u64) {
        self.0 = (self.0 ^ word).wrapping_mul(0x0000_0100_0000_01B3).rotate_left(23);
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

/// A writer that stops at [`LINE_BYTES`], so that block contents do not flood the trace.
struct TruncatingWriter<'a>(&'a mut String);

impl std::fmt::Write for TruncatingWriter<'_> {
    fn write_str(&mut self, part: &str) -> std::fmt::Result {
        if self.0.len() + part.len() > LINE_BYTES {
            // The error aborts the formatting, which skips the rest of the event.
            return Err(std::fmt::Error);
        }
        self.0.push_str(part);
        Ok(())
    }
}
