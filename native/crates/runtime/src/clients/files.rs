//! Stores each ticket as the name of an empty file (`docs/internals/formats/peer.md`). Nothing is synced,
//! because no client outlives the kernel.

use std::path::PathBuf;
use std::{fs, io};

use shoal_types::VolumeId;
use tracing::warn;

use super::{Client, Process, Protocol, Ticket};

const PROTOCOLS: [(Protocol, &str); 2] = [(Protocol::Nbd, "nbd"), (Protocol::VhostUser, "vhost")];

/// The directory of the tickets.
#[derive(Debug)]
pub struct TicketFiles {
    dir: PathBuf,
    boot_id: String,
}

impl TicketFiles {
    pub fn new(dir: PathBuf, boot_id: String) -> Self {
        Self { dir, boot_id }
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

    pub fn create(&self, ticket: Ticket) -> io::Result<()> {
        fs::create_dir_all(&self.dir)?;
        fs::File::create(self.path_of(ticket)).map(drop)
    }

    /// A ticket that remains can only cause a refusal, and lasts no longer than its process.
    pub fn delete(&self, ticket: Ticket) {
        if let Err(error) = fs::remove_file(self.path_of(ticket)) {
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

/// Parses what follows the ID of the boot.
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
