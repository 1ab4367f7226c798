//! The error codes that are sent to clients, and the reasons why a connection ends.
/// An error code of the NBD protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u32)]
pub enum Errno {
    /// EPERM: the export is read-only.
    NotPermitted = 1,
    /// EIO: the data could not be read or written.
    Io = 5,
    /// ENOMEM: the server is out of memory.
    NoMemory = 12,
    /// EINVAL: the request is invalid.
    Invalid = 22,
    /// ENOSPC: no space is left, or a write extends beyond the export.
    NoSpace = 28,
    /// EOVERFLOW: a read is too large.
    Overflow = 75,
    /// ENOTSUP: zeroing with FAST_ZERO would not be faster than writing.
    NotSupported = 95,
    /// ESHUTDOWN: the export is gone.
    Shutdown = 108,
}

impl Errno {
    /// Returns the value on the wire.
    pub fn code(self) -> u32 {
        self as u32
    }

    /// Returns the text of a structured error reply, which clients write to their logs.
    pub fn message(self) -> &'static str {
        match self {
            Self::NotPermitted => "not permitted on this export",
            Self::Io => "input/output error",
            Self::NoMemory => "out of memory",
            Self::Invalid => "invalid request",
            Self::NoSpace => "no space left",
            Self::Overflow => "request is too large",
            Self::NotSupported => "not supported, or not faster than a write",
            Self::Shutdown => "the server is shutting down",
        }
    }
}

/// The reason why a connection has finished.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CloseReason {
    /// The client sent ABORT during negotiation or DISC during transmission.
    Disconnected,
    /// `Connection::shutdown` was called, and no request is in flight any more.
    Shutdown,
    /// `Connection::leave` was called. Requests in flight got no reply.
    Left,
    /// The client violated the protocol. Requests in flight got no reply.
    Violation(Violation),
}

/// A client error for which the protocol has no error reply, so the connection is closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Violation {
    /// The client set a handshake flag that the server did not offer.
    #[error("unknown client flags {0:#x}")]
    UnknownClientFlags(u32),
    /// An option does not start with `IHAVEOPT`.
    #[error("invalid option magic {0:#x}")]
    BadOptionMagic(u64),
    /// An option exceeds 1 MiB.
    #[error("an option of {0} bytes is too long")]
    OptionTooLong(u32),
    /// The negotiation exceeds 4,096 options.
    #[error("too many options")]
    TooManyOptions,
    /// The export named by EXPORT_NAME is unavailable.
    #[error("export refused")]
    ExportRefused,
    /// Plaintext follows STARTTLS. It must not be mistaken for a part of the encrypted stream.
    #[error("plaintext after STARTTLS")]
    PlaintextAfterStartTls,
    /// A request does not start with the request magic.
    #[error("invalid request magic {0:#x}")]
    BadRequestMagic(u32),
    /// A write exceeds 32 MiB.
    #[error("a payload of {0} bytes is too long")]
    PayloadTooLong(u32),
}
