//! Lets the threads return freed memory to the kernel. The allocator does that only while it is being
//! called, which an idle process never does. The program that chooses the allocator supplies the function.

use std::sync::OnceLock;

use shoal_types::buffer::BufferPool;

/// A buffer is freed after it has been idle for one to two such intervals.
const TRIM_INTERVAL_MS: u64 = 30_000;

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

/// Returns the memory of past bursts to the kernel. The supervisor owns it.
pub(crate) struct MemoryTrimmer {
    pool: BufferPool,
    due_ms: u64,
}

impl MemoryTrimmer {
    pub fn new(pool: BufferPool) -> Self {
        Self { pool, due_ms: 0 }
    }

    /// Frees the pool's unused buffers, once in each interval. `now_ms` is monotonic.
    pub fn tick(&mut self, now_ms: u64) {
        if now_ms >= self.due_ms {
            self.due_ms = now_ms + TRIM_INTERVAL_MS;
            self.pool.trim();
            release_memory();
        }
    }
}
