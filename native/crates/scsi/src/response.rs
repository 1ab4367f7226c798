//! The outcome of a command: its status, its sense data and the data for the initiator.

use bytes::Bytes;

/// A sense key with its additional sense code and qualifier (SPC-4, 4.5.6).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sense {
    /// The sense key, the additional sense code and its qualifier.
    pub code: (u8, u8, u8),
    /// The INFORMATION field, if it is valid.
    pub information: Option<u32>,
    /// The position of the invalid byte in the CDB, if it is reported.
    pub field: Option<u8>,
}

macro_rules! senses {
    ($($name:ident = $key:literal $asc:literal $ascq:literal;)*) => {
        impl Sense {$(
            #[doc = concat!("Sense ", stringify!($key, $asc, $ascq), ".")]
            pub const $name: Self = Self { code: ($key, $asc, $ascq), information: None, field: None };
        )*}
    };
}

senses! {
    NONE = 0 0x00 0x00;
    WRITE_ERROR = 3 0x0c 0x00;
    READ_ERROR = 3 0x11 0x00;
    INVALID_FIELD_IN_INFORMATION_UNIT = 5 0x0e 0x03;
    PARAMETER_LIST_LENGTH = 5 0x1a 0x00;
    INVALID_OPCODE = 5 0x20 0x00;
    LBA_OUT_OF_RANGE = 5 0x21 0x00;
    INVALID_FIELD_IN_CDB = 5 0x24 0x00;
    LUN_NOT_SUPPORTED = 5 0x25 0x00;
    INVALID_FIELD_IN_PARAMETERS = 5 0x26 0x00;
    INVALID_RELEASE = 5 0x26 0x04;
    TOO_MANY_TARGET_DESCRIPTORS = 5 0x26 0x06;
    UNSUPPORTED_TARGET_DESCRIPTOR = 5 0x26 0x07;
    TOO_MANY_SEGMENT_DESCRIPTORS = 5 0x26 0x08;
    UNSUPPORTED_SEGMENT_DESCRIPTOR = 5 0x26 0x09;
    INLINE_DATA_LENGTH_EXCEEDED = 5 0x26 0x0b;
    SAVING_NOT_SUPPORTED = 5 0x39 0x00;
    TOO_MANY_REGISTRATIONS = 5 0x55 0x04;
    POWER_ON_OR_RESET = 6 0x29 0x00;
    UNIT_RESET = 6 0x29 0x03;
    RESERVATIONS_PREEMPTED = 6 0x2a 0x03;
    RESERVATIONS_RELEASED = 6 0x2a 0x04;
    REGISTRATIONS_PREEMPTED = 6 0x2a 0x05;
    ACCESS_STATE_CHANGED = 6 0x2a 0x06;
    CAPACITY_CHANGED = 6 0x2a 0x09;
    SOFT_THRESHOLD_REACHED = 6 0x38 0x07;
    WRITE_PROTECTED = 7 0x27 0x00;
    SPACE_ALLOCATION_FAILED = 7 0x27 0x07;
    COPY_ABORTED = 10 0x00 0x00;
    UNREACHABLE_COPY_TARGET = 10 0x08 0x04;
    THIRD_PARTY_FAILURE = 10 0x0d 0x01;
    COPY_TARGET_NOT_REACHABLE = 10 0x0d 0x02;
    INCORRECT_COPY_TARGET_TYPE = 10 0x0d 0x03;
    MISCOMPARE = 14 0x1d 0x00;
}

impl Sense {
    /// Returns the sense data in the fixed format (SPC-4, 4.5.3).
    pub fn to_bytes(self) -> [u8; 18] {
        let mut bytes = [0; 18];
        bytes[0] = if self.information.is_some() { 0xf0 } else { 0x70 };
        bytes[3..7].copy_from_slice(&self.information.unwrap_or(0).to_be_bytes());
        bytes[7] = 10;
        if let Some(position) = self.field {
            bytes[15..].copy_from_slice(&[0xc0, 0, position]);
        }
        (bytes[2], bytes[12], bytes[13]) = self.code;
        bytes
    }
}

/// The status of a command (SAM-5, 5.3).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    /// The command succeeded.
    Good,
    /// The command failed, or was not run because of a unit attention.
    CheckCondition(Sense),
    /// The command was not run, and may be repeated.
    Busy,
    /// A reservation forbids the command.
    ReservationConflict,
    /// The command was ended by another initiator, and may have run in part.
    TaskAborted,
}

impl Status {
    /// Returns the status byte.
    pub fn code(self) -> u8 {
        match self {
            Self::Good => 0x00,
            Self::CheckCondition(_) => 0x02,
            Self::Busy => 0x08,
            Self::ReservationConflict => 0x18,
            Self::TaskAborted => 0x40,
        }
    }
}

/// What the transport returns to the initiator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Response {
    /// The status.
    pub status: Status,
    /// The data for the initiator, in order.
    pub data: Vec<Bytes>,
    /// The number of bytes that the command calls for, in either direction. The transport reports
    /// its difference from the initiator's expectation as the residual.
    pub transfer_bytes: u32,
}

impl Response {
    /// Returns a success that has consumed `transfer_bytes` of the initiator's data.
    pub(crate) fn good(transfer_bytes: u32) -> Self {
        Self { status: Status::Good, data: Vec::new(), transfer_bytes }
    }

    /// Returns a success with as much of `data` as the allocation length admits.
    pub(crate) fn with_data(mut data: Vec<u8>, allocation_bytes: u32) -> Self {
        data.truncate(allocation_bytes as usize);
        Self { transfer_bytes: data.len() as u32, status: Status::Good, data: vec![data.into()] }
    }
}

impl From<Status> for Response {
    fn from(status: Status) -> Self {
        Self { status, data: Vec::new(), transfer_bytes: 0 }
    }
}

impl From<Sense> for Status {
    fn from(sense: Sense) -> Self {
        Self::CheckCondition(sense)
    }
}

impl From<Sense> for Response {
    fn from(sense: Sense) -> Self {
        Status::from(sense).into()
    }
}
