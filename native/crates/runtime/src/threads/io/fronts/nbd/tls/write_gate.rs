//! Holds back or refuses the writes of a session while another client writes to its volume
//! (docs/internals/clients.md, rule C5). The destination of a live migration opens the export while the
//! source still writes, so a second client cannot be refused in the negotiation.

use std::sync::Arc;

use shoal_control::reply::Hold;
use shoal_types::VolumeId;

use crate::clients::hosts::{End, Turn};
use crate::clients::{LocalClients, Process};
use crate::os::clock;
use crate::threads::io::fronts::nbd::ExportDirectory;
use crate::warnings::Warnings;

/// A wait that lasts longer is no longer the end of a migration, and is logged.
const REPORT_AFTER_MS: u64 = 10_000;

/// What to do with a request.
pub(super) enum Decision {
    Submit,
    Hold,
    Refuse,
}

/// One session's part in the choice of its volume's writer. Dropping it ends the session.
pub(super) struct WriteGate {
    directory: Arc<ExportDirectory>,
    volume: VolumeId,
    host: String,
    session: u64,
    has_requests: bool,
    has_written: bool,
    is_recording: bool,
    held_since_ms: Option<u64>,
    /// The number of its writes in flight.
    writes: u32,
    /// How the session has ended, once it has.
    pub end: End,
}

impl WriteGate {
    pub fn new(
        directory: Arc<ExportDirectory>,
        volume: VolumeId,
        host: String,
        session: u64,
    ) -> Self {
        directory.tls.writers.lock().open(volume, &host, session);
        Self {
            directory,
            volume,
            host,
            session,
            has_requests: false,
            has_written: false,
            is_recording: false,
            held_since_ms: None,
            writes: 0,
            end: End::Lost,
        }
    }

    /// Notes a request that changes nothing.
    #[inline]
    pub fn note_read(&mut self) {
        if !self.has_requests {
            self.has_requests = true;
            self.directory.tls.writers.lock().begin_reading(self.volume, self.session);
        }
    }

    /// Decides a write. One that is held must be decided again whenever the session is revisited.
    pub fn decide(&mut self, clients: &LocalClients, warnings: &Warnings) -> Decision {
        self.note_read();
        let writers = &self.directory.tls.writers;
        let now_ms = clock::now_ms();
        let turn = match self.local_writer(clients) {
            Some(Process { pid, .. }) => {
                let hold = Hold::Process { host: self.host.clone(), pid };
                writers.lock().hold(self.volume, self.session, hold.clone(), now_ms);
                Turn::Held(hold)
            }
            None => writers.lock().request(self.volume, &self.host, self.session, now_ms),
        };
        let host = &self.host;
        match turn {
            Turn::Granted => {
                self.has_written = true;
                self.held_since_ms = None;
                self.writes += 1;
                Decision::Submit
            }
            Turn::Held(Hold::Record { .. }) => {
                if !std::mem::replace(&mut self.is_recording, true) {
                    writers.wake();
                }
                Decision::Hold
            }
            Turn::Held(_) => {
                if now_ms >= *self.held_since_ms.get_or_insert(now_ms) + REPORT_AFTER_MS {
                    let message = format!(
                        "the writes of host {host} wait for the right to write; see shoal status"
                    );
                    warnings.send("writer_waits", Some(self.volume), message);
                }
                Decision::Hold
            }
            Turn::Refused(rival) => {
                let message = format!(
                    "the writes of a client on host {host} were refused, because another client on \
                     host {rival} has written to the volume; stop the refused client"
                );
                warnings.send("writer_refused", Some(self.volume), message);
                Decision::Refuse
            }
        }
    }

    /// Notes that a write which was submitted has ended.
    pub fn end_write(&mut self) {
        self.writes -= 1;
        self.directory.tls.writers.lock().end_write(self.volume);
    }

    /// Returns whether another session waits for the end of this one.
    pub fn is_awaited(&self) -> bool {
        self.directory.tls.writers.lock().is_awaited(self.volume, self.session)
    }

    fn local_writer(&self, clients: &LocalClients) -> Option<Process> {
        // No process can become the writer while this session is.
        if self.has_written {
            return None;
        }
        let target = self.directory.of_volume(self.volume).filter(|one| !one.ids.is_shared)?;
        clients.writer(self.volume, &target.ids.all)
    }
}

impl Drop for WriteGate {
    fn drop(&mut self) {
        let writers = &self.directory.tls.writers;
        writers.lock().close(self.volume, self.session, self.end, self.writes > 0, clock::now_ms());
        if self.end == End::Departed {
            writers.wake();
        }
    }
}
