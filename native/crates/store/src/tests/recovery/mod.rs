//! Tests of recovery after crashes and read errors.

mod exhaustive_crashes;
mod interrupted_format;
mod log;
mod log_tail;
mod random_crashes;
mod read_errors;
