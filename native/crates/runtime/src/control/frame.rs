//! Framing of the control protocol (docs/internals/formats/control.md): `u32 LE length | JSON`.
//!
//! A request is always one frame. A larger reply or event spans several frames, and all but the
//! last have bit 31 of the length set.

use std::io::{self, Read, Write};

use serde::Deserialize;
use serde_json::{Value, json};
use shoal_control::{ControlError, ErrorCode};

/// The largest frame in either direction, in bytes.
pub const FRAME_BYTES_MAX: usize = 16 << 20;

/// The largest reply or event, in bytes. It exceeds the state of the largest permitted cluster, and
/// still fits into one string in the control process.
pub const MESSAGE_BYTES_MAX: usize = 256 << 20;

/// The flag in a frame's length which indicates that the message continues in the next frame.
const MORE: u32 = 1 << 31;

/// The JSON body of a request.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RequestFrame {
    pub id: u64,
    pub method: String,
    #[serde(default)]
    pub params: Value,
}

/// Reads the body of the next frame. Returns `None` if the stream ends between frames.
///
/// # Errors
/// `InvalidData` if the frame exceeds [`FRAME_BYTES_MAX`], `UnexpectedEof` if it is truncated, or
/// the stream's error.
pub fn read_frame(stream: &mut impl Read) -> io::Result<Option<Vec<u8>>> {
    let mut header = [0u8; 4];
    if stream.read(&mut header[..1])? == 0 {
        return Ok(None);
    }
    stream.read_exact(&mut header[1..])?;
    let length = u32::from_le_bytes(header) as usize;
    if length > FRAME_BYTES_MAX {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "control frame is too long"));
    }
    let mut body = Vec::new();
    // The buffer grows only as bytes arrive, so a length header alone cannot force an allocation.
    stream.take(length as u64).read_to_end(&mut body)?;
    if body.len() < length {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(Some(body))
}

/// Writes one message, split into as many frames as needed.
///
/// The reader would close the connection on a message above [`MESSAGE_BYTES_MAX`]. Such a reply is
/// therefore replaced by an error, and such an event is dropped.
///
/// # Errors
/// The stream's write error.
pub fn write_message(stream: &mut impl Write, message: &Value) -> io::Result<()> {
    let body = serde_json::to_vec(message)?;
    if body.len() <= MESSAGE_BYTES_MAX {
        return write_frames(stream, &body);
    }
    tracing::warn!(bytes = body.len(), "dropping a control message that is too long to send");
    match message["id"].as_u64() {
        Some(id) => write_frames(stream, &serde_json::to_vec(&answer(id, Err(too_long(&body))))?),
        None => Ok(()),
    }
}

fn write_frames(stream: &mut impl Write, body: &[u8]) -> io::Result<()> {
    let last = body.len().saturating_sub(1) / FRAME_BYTES_MAX;
    for index in 0..=last {
        let part = &body[index * FRAME_BYTES_MAX..body.len().min((index + 1) * FRAME_BYTES_MAX)];
        let more = if index < last { MORE } else { 0 };
        let mut frame = Vec::with_capacity(4 + part.len());
        frame.extend_from_slice(&(part.len() as u32 | more).to_le_bytes());
        frame.extend_from_slice(part);
        stream.write_all(&frame)?;
    }
    Ok(())
}

fn too_long(body: &[u8]) -> ControlError {
    let message = format!("the reply is too long to send ({} bytes)", body.len());
    ControlError::new(ErrorCode::Unsupported, message)
}

/// Builds the reply to request `id`.
pub fn answer(id: u64, outcome: Result<Value, ControlError>) -> Value {
    match outcome {
        Ok(result) => json!({ "id": id, "result": result }),
        Err(error) => json!({ "id": id, "error": error }),
    }
}
