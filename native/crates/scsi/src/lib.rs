//! A shared volume as a SCSI logical unit that several gateways serve at once
//! (`docs/internals/iscsi.md`).
//!
//! Each gateway runs one [`Gateway`] per volume. It receives the commands of all local sessions from
//! a transport, and turns them into guarded requests for the volume's forwarder. The reservations are
//! in the [`UnitRecord`], which the cluster state stores. The crate performs no I/O and reads no
//! clock. Section numbers refer to SPC-4 and SBC-3.

#![warn(missing_docs)]

mod commands;
mod gateway;
#[cfg(test)]
#[path = "../../../../test/golden/golden.rs"]
mod golden;
mod record;
mod reservations;
mod response;
mod unit;

use shoal_engine::mutants;

pub use gateway::{
    AbortMark, Action, Command, CopyMessage, Gateway, Management, SessionEnd, UnitView,
};
pub use record::{Holder, Nexus, Registration, Reservation, ReservationType, UnitRecord};
pub use response::{Response, Sense, Status};
pub use unit::{Designator, TRANSFER_BYTES_MAX, Unit};
