//! Lets the threads return freed memory to the kernel. The allocator does that only while it is being
//! called, which an idle process never does. The program that chooses the allocator supplies the function.

use std::sync::OnceLock;

static RELEASE: OnceLock<fn()> = OnceLock::new();

/// Sets the function that returns freed memory to the kernel. Only the first call counts.
pub fn set_memory_release(release: fn()) {
    RELEASE.get_or_init(|| release);
}

/// Returns the memory that the calling thread has freed. It may take milliseconds.
pub(crate) fn release_memory() {
    if let Some(release) = RELEASE.get() {
        release();
    }
}
