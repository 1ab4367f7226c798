//! Holds back or refuses the writes of a session while another client writes to its volume
//! (docs/internals/clients.md, rule C11). The destination of a live migration opens the export while the
//! source still writes, so a second host cannot be refused in the negotiation.

use std::sync::Arc;

use shoal_types::VolumeId;

use crate::clients::hosts::Turn;
use crate::clients::{LocalClients, Process};
use crate::os::clock;
use crate::threads::io::fronts::nbd::ExportDirectory;
use crate::warnings::Warnings;

/// A wait that lasts longer is no longer the end of a migration, and is reported.
const REPORT_AFTER_MS: u64 = 10_000;

/// What to do with a write.
pub(super) enum Decision {
    Submit,
    Hold,
    Refuse,
}

/// One session's part in the choice of its volume's writer.
pub(super) struct WriteGate {
    directory: Arc<ExportDirectory>,
    volume: VolumeId,
    host: String,
    session: u64,
    has_written: bool,
    is_recording: bool,
    held_since_ms: Option<u64>,
    /// Whether the client has closed the export in an orderly way.
    pub has_departed: bool,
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
            has_written: false,
            is_recording: false,
            held_since_ms: None,
            has_departed: false,
        }
    }

    /// Decides a write. One that is held must be decided again whenever the session is revisited.
    pub fn decide(&mut self, clients: &LocalClients, warnings: &Warnings) -> Decision {
        let writers = &self.directory.tls.writers;
        if let Some(Process { pid, .. }) = self.local_writer(clients) {
            writers.lock().wait_for_process();
            return self.hold(warnings, &format!("process {pid} on its peer"), "stop that process");
        }
        let turn = writers.lock().request(self.volume, &self.host, self.session);
        match turn {
            Turn::Granted => {
                self.has_written = true;
                self.held_since_ms = None;
                Decision::Submit
            }
            Turn::Recording => {
                if !std::mem::replace(&mut self.is_recording, true) {
                    writers.wake();
                }
                Decision::Hold
            }
            Turn::After(rival) => {
                let advice = format!("if it has crashed: shoal host set {rival} --restarted");
                self.hold(warnings, &format!("host {rival}"), &advice)
            }
            Turn::Refused(rival) => {
                let message = format!(
                    "the writes of host {} were refused, because host {rival} writes to the volume; \
                     stop one of the two clients",
                    self.host
                );
                warnings.send("writer_refused", Some(self.volume), message);
                Decision::Refuse
            }
        }
    }

    fn local_writer(&self, clients: &LocalClients) -> Option<Process> {
        // No process can become the writer while this host is.
        if self.has_written {
            return None;
        }
        let target = self.directory.of_volume(self.volume).filter(|one| !one.ids.is_shared)?;
        clients.writer(self.volume, &target.ids.all)
    }

    fn hold(&mut self, warnings: &Warnings, rival: &str, advice: &str) -> Decision {
        let now_ms = clock::now_ms();
        if now_ms >= *self.held_since_ms.get_or_insert(now_ms) + REPORT_AFTER_MS {
            let host = &self.host;
            let message =
                format!("the writes of host {host} wait until {rival} closes the volume; {advice}");
            warnings.send("writer_waits", Some(self.volume), message);
        }
        Decision::Hold
    }
}

impl Drop for WriteGate {
    fn drop(&mut self) {
        let writers = &self.directory.tls.writers;
        let is_free = writers.lock().close(self.volume, self.session, self.has_departed);
        if is_free {
            writers.wake();
        }
    }
}
