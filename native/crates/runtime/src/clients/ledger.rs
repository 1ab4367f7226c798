//! Decides which processes may use an export (`docs/internals/clients.md`, whose rules the comments
//! cite). The [`Ledger`] performs no I/O; its owner stores the tickets.

use std::collections::BTreeMap;

use shoal_types::{VolumeId, mutant};

/// A process of this boot. The start time tells it from a later one with the same ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Process {
    pub pid: u32,
    /// Clock ticks since the boot.
    pub start_ticks: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Protocol {
    Nbd,
    VhostUser,
    /// A second ticket of an NBD connection, from its first write on (rule C5).
    NbdWriter,
}

/// A process as the user of one volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Client {
    pub process: Process,
    pub volume: VolumeId,
    pub protocol: Protocol,
}

/// Records that a client has opened an export, and has not closed it in an orderly way. The client may
/// therefore have writes to resend, or cached data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ticket {
    pub client: Client,
    pub export: u64,
    /// Distinguishes the simultaneous connections of a client.
    pub serial: u32,
}

/// Why a client is not served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The export of this ticket has ended (rule C2).
    Fenced(Ticket),
    /// The client has used an export that this peer has yet to learn of again (rule C2).
    TooEarly,
}

/// What has happened with a client's ticket (its record of having opened an export) since this data
/// process started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Activity {
    pub connections: u32,
    /// When its client was last refused because of it, in monotonic milliseconds.
    pub refused_at_ms: Option<u64>,
    /// Whether its connection has writes that are held until the pool has space.
    pub waits_for_space: bool,
}

/// The tickets of one peer, each of which records that a local process has opened an export.
#[derive(Debug, Default)]
pub struct Ledger {
    tickets: BTreeMap<Ticket, Activity>,
}

impl Ledger {
    /// Returns the ledger of a new data process, which has no connections.
    pub fn restore(stored: impl IntoIterator<Item = Ticket>) -> Self {
        mutant!(TicketsForgotten => return Self::default());
        Self { tickets: stored.into_iter().map(|ticket| (ticket, Activity::default())).collect() }
    }

    pub fn tickets(&self) -> impl Iterator<Item = (Ticket, Activity)> {
        self.tickets.iter().map(|(ticket, activity)| (*ticket, *activity))
    }

    /// Checks that a client process may use a volume. `exports` are the IDs of the volume's present
    /// exports for the client's protocol.
    ///
    /// # Errors
    /// If it has a ticket of any other export. A fence is noted with the time `now_ms`.
    pub fn check(&mut self, client: Client, exports: &[u64], now_ms: u64) -> Result<(), Refusal> {
        let foreign = self.tickets_of(client).find(|(one, _)| !exports.contains(&one.export));
        mutant!(EndedExportIgnored => let foreign = None);
        let Some((ticket, _)) = foreign else { return Ok(()) };
        let is_newer = exports.iter().max().is_some_and(|newest| ticket.export > *newest);
        mutant!(NewerTicketFenced => let is_newer = false);
        if is_newer {
            return Err(Refusal::TooEarly);
        }
        self.tickets.entry(ticket).or_default().refused_at_ms = Some(now_ms);
        Err(Refusal::Fenced(ticket))
    }

    /// Returns the ticket for a new connection of a client that has passed [`Self::check`]. That is the
    /// ticket of a broken connection if there is one, so that reconnections leave none behind.
    pub fn ticket_for(&self, client: Client, export: u64) -> Ticket {
        let is_in_use = |ticket| self.tickets.get(&ticket).is_some_and(|one| one.connections > 0);
        let broken = self.tickets_of(client).find(|(_, activity)| activity.connections == 0);
        let mut ticket = broken.map_or(Ticket { client, export, serial: 0 }, |(ticket, _)| ticket);
        while is_in_use(ticket) {
            ticket.serial += 1;
        }
        ticket
    }

    /// Returns the processes that have a ticket of `export`, with or without a connection (rule C5).
    pub fn holders(&self, export: u64, protocol: Protocol) -> Vec<Process> {
        let is_wanted = |one: &&Ticket| one.export == export && one.client.protocol == protocol;
        self.tickets.keys().filter(is_wanted).map(|ticket| ticket.client.process).collect()
    }

    /// Returns another process that keeps `client` from writing (rule C5). `exports` are the IDs of the
    /// volume's present exports. A process that has written already has no rival.
    ///
    /// A ticket counts while its process runs, and also while its connection `is_open`, because the process
    /// may have handed that on.
    pub fn rival_writer(
        &self,
        client: Client,
        exports: &[u64],
        is_running: impl Fn(Process) -> bool,
        is_open: impl Fn(Ticket) -> bool,
    ) -> Option<Process> {
        let is_writer = |ticket: &Ticket| {
            ticket.client.volume == client.volume
                && ticket.client.protocol != Protocol::Nbd
                && exports.contains(&ticket.export)
        };
        let mut writers: Vec<_> = self.tickets().filter(|(ticket, _)| is_writer(ticket)).collect();
        mutant!(DisconnectedWriterIgnored => writers.retain(|(_, one)| one.connections > 0));
        let tickets: Vec<_> = writers.drain(..).map(|(ticket, _)| ticket).collect();
        if tickets.iter().any(|ticket| ticket.client.process == client.process) {
            return None;
        }
        let has_right = |ticket: &Ticket| {
            let has_connection = is_open(*ticket);
            mutant!(HandedConnectionIgnored => let has_connection = false);
            has_connection || is_running(ticket.client.process)
        };
        tickets.into_iter().find(has_right).map(|ticket| ticket.client.process)
    }

    /// Returns whether a client has a ticket, with or without a connection.
    pub fn has_ticket(&self, client: Client) -> bool {
        self.tickets_of(client).next().is_some()
    }

    /// Returns whether a client has a ticket without a connection.
    pub fn has_broken_ticket(&self, client: Client) -> bool {
        self.tickets_of(client).any(|(_, activity)| activity.connections == 0)
    }

    pub fn contains(&self, ticket: Ticket) -> bool {
        self.tickets.contains_key(&ticket)
    }

    /// Counts a connection. A new ticket must have been stored before (rule C1).
    pub fn connect(&mut self, ticket: Ticket) {
        self.tickets.entry(ticket).or_default().connections += 1;
    }

    pub fn set_waiting(&mut self, ticket: Ticket, waits_for_space: bool) {
        let activity = self.tickets.get_mut(&ticket).expect("a connection keeps its ticket");
        activity.waits_for_space = waits_for_space;
    }

    /// Ends a connection, and returns whether its ticket is to be deleted. Only a client that
    /// `has_departed` gives its ticket up (rule C1).
    pub fn disconnect(&mut self, ticket: Ticket, has_departed: bool) -> bool {
        let activity = self.tickets.get_mut(&ticket).expect("a connection keeps its ticket");
        activity.connections -= 1;
        activity.waits_for_space = false;
        mutant!(BreakReturnsTicket => let has_departed = true);
        has_departed && self.forget(ticket)
    }

    /// Removes a ticket unless it has a connection, and returns whether it did.
    pub fn forget(&mut self, ticket: Ticket) -> bool {
        let is_unused = self.tickets.get(&ticket).is_some_and(|one| one.connections == 0);
        is_unused && self.tickets.remove(&ticket).is_some()
    }

    fn tickets_of(&self, client: Client) -> impl Iterator<Item = (Ticket, Activity)> {
        let first = Ticket { client, export: 0, serial: 0 };
        let own = self.tickets.range(first..).take_while(move |(one, _)| one.client == client);
        own.map(|(ticket, activity)| (*ticket, *activity))
    }
}
