//! The control protocol: the requests, replies and events that the control process and the data
//! process exchange (docs/internals/formats/control.md), and the data process's configuration.
//!
//! This crate is the only definition of these types. `shoal-runtime` serves them on the control
//! socket, and `tests/generated` derives the TypeScript declarations in `src/data/generated/` from
//! them. [`Request`] is the table of methods, and [`Event`] is the table of events.

#![warn(missing_docs)]

#[cfg(not(feature = "typescript"))]
extern crate shoal_no_typescript as ts_rs;

mod config;
#[cfg(feature = "testing")]
mod dry_run;
mod error;
pub mod event;
mod method;
pub mod params;
pub mod reply;
pub mod rescue;
mod responder;

pub use config::{ConfigError, DataConfig};
#[cfg(feature = "testing")]
pub use dry_run::{DryRun, DryRunResult, dry_run};
pub use error::{ControlError, ErrorCode, ErrorData};
pub use event::Event;
pub use method::Request;
#[cfg(feature = "typescript")]
pub use method::{MethodVisitor, visit_methods};
pub use responder::{PreparedReply, ReplySink, Responder};

/// The only version of the control protocol that this build speaks. A release raises it, together with
/// `src/data/protocol.ts`, if it changes a request or a reply.
pub const PROTOCOL_VERSION: u32 = 6 + cfg!(feature = "next-level") as u32;

/// The parameters, result or event payload that has no fields: `{}`.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize, ts_rs::TS,
)]
pub struct Empty {}
