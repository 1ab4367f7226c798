//! Message-level tests of the protocol, with byte sequences written from the specification.

use super::*;
use crate::constants::{STRUCTURED_REPLY_MAGIC, chunk, cmd_flag, flag, opt, rep};
use crate::{BlockSizes, Command, ExportEntry, Extent, LookupError, ReadPart};

mod contexts;
mod limits;
mod negotiate;
mod support;
mod transmit;

use support::*;
