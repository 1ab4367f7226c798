//! The control socket, over which the control process sends requests to the data process and
//! receives events (docs/internals/formats/control.md). This module owns the connections and the
//! framing; `shoal-control` defines the messages, and the supervisor handles the requests.

mod client;
mod frame;
mod server;
mod signals;
#[cfg(test)]
mod tests;

pub use client::Call;
pub use server::ControlServer;
pub use signals::Termination;
