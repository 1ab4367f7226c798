//! Metrics of the data plane: latency histograms and a log of slow operations. The I/O threads
//! record them, and the supervisor renders them for the control process.

mod exposition;
mod heads;
mod histogram;
mod slow;
mod stages;
mod volume;

pub use exposition::Exposition;
pub use heads::HeadMetrics;
pub use histogram::{CoarseHistogram, FineHistogram};
pub use slow::{SlowLog, slow_operation};
pub use volume::VolumeMetrics;
