//! What is to be measured, and what came of it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use shoal_engine::head::ClientError;

use crate::metrics::Latencies;
use crate::threads::io::HeadKey;

#[derive(Clone, Copy, Debug)]
pub struct Load {
    pub writes: bool,
    pub is_random: bool,
    pub block_bytes: u32,
    /// Requests in flight.
    pub depth: u32,
    pub seconds: u32,
    /// Of the volume; at least one block.
    pub size_bytes: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LoadReport {
    pub requests: u64,
    pub elapsed_us: u64,
    pub p50_us: u64,
    pub p99_us: u64,
    pub p999_us: u64,
    pub max_us: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LoadError {
    /// Another one runs on the same thread.
    Busy,
    /// The volume was to be written, and somebody uses it.
    InUse,
    /// The first request that failed ends a load.
    Failed(ClientError),
    /// So many requests have no answer yet, long after the end.
    Unanswered(u32),
}

type Done = Box<dyn FnOnce(Result<LoadReport, LoadError>) + Send>;

pub struct LoadRequest {
    pub head: HeadKey,
    pub load: Load,
    /// Whoever asked has gone.
    is_forsaken: Arc<AtomicBool>,
    done: Option<Done>,
}

impl LoadRequest {
    pub fn new(
        head: HeadKey,
        load: Load,
        is_forsaken: Arc<AtomicBool>,
        done: impl FnOnce(Result<LoadReport, LoadError>) + Send + 'static,
    ) -> Self {
        Self { head, load, is_forsaken, done: Some(Box::new(done)) }
    }

    pub fn is_forsaken(&self) -> bool {
        self.is_forsaken.load(Ordering::Relaxed)
    }

    /// Then only late answers of the head are waited for.
    pub fn is_answered(&self) -> bool {
        self.done.is_none()
    }

    /// Tells whoever asked; only the first one counts.
    pub fn answer(&mut self, result: Result<LoadReport, LoadError>) {
        if let Some(done) = self.done.take() {
            done(result);
        }
    }
}

impl LoadReport {
    pub fn new(latencies: &Latencies, elapsed_us: u64) -> Self {
        Self {
            requests: latencies.count(),
            elapsed_us,
            p50_us: latencies.within_us(0.5),
            p99_us: latencies.within_us(0.99),
            p999_us: latencies.within_us(0.999),
            max_us: latencies.max_us(),
        }
    }
}
