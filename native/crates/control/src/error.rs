//! The error reply of the control protocol. The control process turns it into a `ShoalError`, which
//! the CLI and the REST API show to the operator.

use std::io;

use serde::Serialize;
use shoal_meta::state::Rejection;
use ts_rs::TS;

/// The reason why a request failed.
#[derive(Clone, Debug, PartialEq, Serialize, TS, thiserror::Error)]
#[error("{message}")]
pub struct ControlError {
    /// The class of the error, for programs.
    pub code: ErrorCode,
    /// The description for the operator.
    pub message: String,
    /// Details in machine-readable form.
    pub data: Option<ErrorData>,
}

/// The class of a failed request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, TS)]
#[serde(rename_all = "snake_case")]
#[ts(rename = "ControlErrorCode")]
pub enum ErrorCode {
    /// The request is malformed or has an invalid value.
    BadRequest,
    /// The request names something that does not exist.
    NotFound,
    /// The object to be created exists already.
    Exists,
    /// The request contradicts the current state.
    Conflict,
    /// The object is in use; a later retry may succeed.
    Busy,
    /// A disk or file system is full.
    NoSpace,
    /// The cluster or a peer cannot be reached, or this peer is in no cluster.
    Unavailable,
    /// Only the leader can serve the request.
    NotLeader,
    /// A safety or admission check forbids the operation.
    Refused,
    /// A system call failed.
    Io,
    /// The operation did not finish in time and may still complete.
    Timeout,
    /// This version or this kernel cannot perform the operation.
    Unsupported,
    /// The data process has a bug or is in an unexpected state.
    Internal,
}

/// The details of a failed request.
#[derive(Clone, Debug, PartialEq, Serialize, TS)]
#[serde(untagged)]
pub enum ErrorData {
    /// Advice for the operator.
    Next {
        /// What the operator should do next, usually a command.
        next: String,
    },
    /// The disk to be formatted is not empty.
    Found {
        /// What the disk contains.
        found: String,
    },
    /// The cluster rejected the command that the request proposed.
    Rejected(Rejection),
}

impl ControlError {
    /// Creates an error without details.
    pub fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self { code, message: message.into(), data: None }
    }

    /// Attaches details.
    pub fn with_data(self, data: ErrorData) -> Self {
        Self { data: Some(data), ..self }
    }

    /// Attaches the operator's next step.
    pub fn with_next(self, next: impl Into<String>) -> Self {
        self.with_data(ErrorData::Next { next: next.into() })
    }

    /// Creates an error with [`ErrorCode::BadRequest`].
    pub fn bad_request(message: impl Into<String>) -> Self {
        Self::new(ErrorCode::BadRequest, message)
    }

    /// Creates an error with [`ErrorCode::NotFound`].
    pub fn not_found(message: impl Into<String>) -> Self {
        Self::new(ErrorCode::NotFound, message)
    }

    /// Creates an error with [`ErrorCode::Unavailable`].
    pub fn unavailable(message: impl Into<String>) -> Self {
        Self::new(ErrorCode::Unavailable, message)
    }

    /// Wraps an operating system error that occurred while doing `what`. The code follows the errno.
    pub fn io(what: &str, error: &io::Error) -> Self {
        let code = match error.raw_os_error() {
            Some(libc::ENOSPC) => ErrorCode::NoSpace,
            Some(libc::EBUSY) => ErrorCode::Busy,
            Some(libc::ENOENT) => ErrorCode::NotFound,
            _ => ErrorCode::Io,
        };
        Self::new(code, format!("{what}: {error}"))
    }
}
