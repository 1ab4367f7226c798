//! Serves one connection from the control process, with a reader thread and a writer thread. The
//! reader turns frames into [`Call`]s; the writer drains a bounded queue of replies and events.

use std::io;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::thread;
use std::time::Duration;

use serde_json::Value;
use shoal_control::{ControlError, ErrorCode, ReplySink};

use super::frame::{self, RequestFrame};

/// The most messages queued for one client. A client that falls further behind is disconnected and
/// must reconnect and retry, so that a stalled control process cannot affect the data process.
const QUEUE_MESSAGES_MAX: usize = 4096;

/// How long [`ReplySink::send_and_flush`] waits for a client that does not read.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// A control request, together with the handle that answers it.
pub struct Call {
    /// The method name (docs/internals/formats/control.md).
    pub method: String,
    /// The parameters; null if the request has none.
    pub params: Value,
    /// Delivers the reply.
    pub sink: Box<dyn ReplySink>,
}

/// Answers one request, once, from any thread. Dropping it unanswered sends an `internal` error.
struct RawResponder {
    id: u64,
    link: Option<Arc<Link>>,
}

/// The sending half of a client connection.
pub struct Link {
    queue: SyncSender<Queued>,
    stream: UnixStream,
    /// Set when the reader thread has finished.
    has_ended: Arc<AtomicBool>,
}

struct Queued {
    message: Value,
    /// Signalled once the message is written; dropped if the write fails.
    written: Option<SyncSender<()>>,
}

impl ReplySink for RawResponder {
    fn disconnect_flag(&self) -> Arc<AtomicBool> {
        self.link.as_ref().map(|link| link.has_ended.clone()).unwrap_or_default()
    }

    fn send(mut self: Box<Self>, outcome: Result<Value, ControlError>) {
        if let Some(link) = self.link.take() {
            link.send(frame::answer(self.id, outcome));
        }
    }

    fn send_and_flush(mut self: Box<Self>, outcome: Result<Value, ControlError>) {
        let Some(link) = self.link.take() else { return };
        let (written, ended) = sync_channel(1);
        if link.queue(frame::answer(self.id, outcome), Some(written)) {
            let _ = ended.recv_timeout(FLUSH_TIMEOUT);
        }
    }
}

impl Drop for RawResponder {
    fn drop(&mut self) {
        if let Some(link) = self.link.take() {
            let lost = ControlError::new(ErrorCode::Internal, "the request was dropped; retry it");
            link.send(frame::answer(self.id, Err(lost)));
        }
    }
}

impl Link {
    /// Queues a message. Returns false if the client has disconnected or its queue is full.
    pub fn send(&self, message: Value) -> bool {
        self.queue(message, None)
    }

    fn queue(&self, message: Value, written: Option<SyncSender<()>>) -> bool {
        match self.queue.try_send(Queued { message, written }) {
            Ok(()) => true,
            Err(TrySendError::Full(_)) => {
                // The reader thread then sees end of file and unregisters the client.
                let _ = self.stream.shutdown(std::net::Shutdown::Both);
                false
            }
            Err(TrySendError::Disconnected(_)) => false,
        }
    }
}

/// Starts the two threads that serve `stream`. Both callbacks run on the reader thread: `on_call`
/// for each request, and `on_end` once the connection has closed.
///
/// # Errors
/// If the socket cannot be duplicated or a thread cannot be started.
pub fn serve(
    stream: UnixStream,
    on_call: impl Fn(Call) + Send + 'static,
    on_end: impl FnOnce() + Send + 'static,
) -> io::Result<Arc<Link>> {
    let (queue, messages) = sync_channel(QUEUE_MESSAGES_MAX);
    let link = Arc::new(Link { queue, stream: stream.try_clone()?, has_ended: Arc::default() });
    let writer = stream.try_clone()?;
    thread::Builder::new()
        .name("control-write".into())
        .spawn(move || write_all(writer, messages))?;
    let reader_link = link.clone();
    thread::Builder::new().name("control-read".into()).spawn(move || {
        read_all(stream, &reader_link, on_call);
        on_end();
    })?;
    Ok(link)
}

fn write_all(mut stream: UnixStream, messages: Receiver<Queued>) {
    for Queued { message, written } in messages {
        if frame::write_message(&mut stream, &message).is_err() {
            break;
        }
        if let Some(written) = written {
            let _ = written.send(());
        }
    }
    // Either the last `Link` was dropped and the queue is drained, or the client disconnected.
    let _ = stream.shutdown(std::net::Shutdown::Both);
}

fn read_all(mut stream: UnixStream, link: &Arc<Link>, on_call: impl Fn(Call)) {
    while let Ok(Some(body)) = frame::read_frame(&mut stream) {
        match serde_json::from_slice::<RequestFrame>(&body) {
            Ok(request) => on_call(Call {
                method: request.method,
                params: request.params,
                sink: Box::new(RawResponder { id: request.id, link: Some(link.clone()) }),
            }),
            Err(error) => {
                let bad = ControlError::bad_request(format!("not a control request: {error}"));
                link.send(frame::answer(0, Err(bad)));
                break;
            }
        }
    }
    link.has_ended.store(true, Ordering::Relaxed);
    let _ = stream.shutdown(std::net::Shutdown::Read);
}
