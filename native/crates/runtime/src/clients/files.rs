//! Stores each ticket as the name of an empty file (`docs/internals/formats/peer.md`). Nothing is synced,
//! because no client outlives the kernel. The callers are I/O threads, which must keep serving their other
//! clients while the system disk hangs, so every change has a time limit.

use std::path::PathBuf;
use std::time::Duration;
use std::{fs, io};

use shoal_types::VolumeId;
use tracing::warn;

use super::{Client, Process, Protocol, Ticket};
use crate::bounded_worker::BoundedWorker;

/// How long a caller waits for a file. After one timeout, callers fail at once until the disk responds.
const CHANGE_LIMIT: Duration = Duration::from_secs(2);

const PROTOCOLS: [(Protocol, &str); 3] =
    [(Protocol::Nbd, "nbd"), (Protocol::VhostUser, "vhost"), (Protocol::NbdWriter, "writer")];

/// The directory in which the records (tickets) of the exports' client processes are saved.
#[derive(Debug)]
pub struct TicketFiles {
    dir: PathBuf,
    boot_id: String,
    writer: BoundedWorker,
}

impl TicketFiles {
    pub fn new(dir: PathBuf, boot_id: String) -> Self {
        Self { dir, boot_id, writer: BoundedWorker::new("tickets") }
    }

    /// Returns the tickets of this boot, and deletes those of earlier ones.
    pub fn load(&self) -> io::Result<Vec<Ticket>> {
        // A full disk must not prevent the start. `create` tries again.
        if fs::create_dir_all(&self.dir).is_err() && !self.dir.try_exists()? {
            return Ok(Vec::new());
        }
        let mut tickets = Vec::new();
        for entry in fs::read_dir(&self.dir)? {
            let entry = entry?;
            match entry.file_name().to_string_lossy().strip_prefix(&self.boot_id) {
                Some(name) => tickets.extend(parse(name)),
                None => drop(fs::remove_file(entry.path())),
            }
        }
        Ok(tickets)
    }

    /// Stores a ticket. After a timeout its file may still appear, and then remains like an undeleted one.
    pub fn create(&self, ticket: Ticket) -> io::Result<()> {
        let dir = self.dir.clone();
        let path = self.path_of(ticket);
        self.writer.run(CHANGE_LIMIT, move || {
            fs::create_dir_all(dir)?;
            fs::File::create(path).map(drop)
        })
    }

    /// Deletes the file of a client's ticket. A failure is only logged: a ticket that remains can
    /// only cause a refusal, and lasts no longer than its process.
    pub fn delete(&self, ticket: Ticket) {
        let path = self.path_of(ticket);
        if let Err(error) = self.writer.run(CHANGE_LIMIT, move || fs::remove_file(path)) {
            warn!(%error, "failed to delete the ticket of a client");
        }
    }

    fn path_of(&self, Ticket { client, export, serial }: Ticket) -> PathBuf {
        let Client { process: Process { pid, start_ticks }, volume: VolumeId(volume), .. } = client;
        let known = PROTOCOLS.iter().find(|(one, _)| *one == client.protocol);
        let ((_, protocol), boot) = (known.expect("every protocol has a name"), &self.boot_id);
        self.dir.join(format!("{boot}.{pid}.{start_ticks}.{volume}.{protocol}.{export}.{serial}"))
    }
}

/// Parses a ticket from its file name, without the ID of the boot with which that name begins.
fn parse(name: &str) -> Option<Ticket> {
    let fields: Vec<&str> = name.split('.').collect();
    let ["", pid, start_ticks, volume, protocol, export, serial] = fields[..] else { return None };
    let client = Client {
        process: Process { pid: pid.parse().ok()?, start_ticks: start_ticks.parse().ok()? },
        volume: VolumeId(volume.parse().ok()?),
        protocol: PROTOCOLS.iter().find(|(_, known)| *known == protocol)?.0,
    };
    Some(Ticket { client, export: export.parse().ok()?, serial: serial.parse().ok()? })
}
