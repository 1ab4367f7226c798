//! One connection. It owns the socket and the eventfds, and performs the I/O that its [`Device`] asks for.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use shoal_budget::Share;
use shoal_types::VolumeId;
use shoal_vhost::{Device, Inbox, Output, Violation};

use super::socket;
use super::waits::{Awaited, ClientEvent, Waits};
use crate::clients::Pass;
use crate::threads::io::fronts::FrontIo;

/// The most receives for one client in one iteration of the event loop.
const RECEIVES_PER_TURN_MAX: usize = 16;

/// Why a connection ends.
pub enum End {
    Closed,
    /// The client has closed its socket.
    HungUp,
    Violation(Violation),
}

impl From<Violation> for End {
    fn from(violation: Violation) -> Self {
        Self::Violation(violation)
    }
}

/// The eventfd that interrupts the guest for one queue. It has at most one write in flight.
#[derive(Default)]
struct Call {
    eventfd: Option<Arc<OwnedFd>>,
    is_writing: bool,
    /// Whether the guest needs another interrupt after the write that is in flight.
    is_due: bool,
}

pub struct Client {
    key: usize,
    pub volume: VolumeId,
    pub device: Device,
    /// The memory that the client's submitted requests hold.
    pub memory: Share,
    socket: Arc<OwnedFd>,
    inbox: Inbox,
    /// The socket for the requests of the back end.
    channel: Option<OwnedFd>,
    calls: BTreeMap<u8, Call>,
    awaits_turn: bool,
    /// Whether the connection has to be checked before further requests are started.
    pub is_in_doubt: bool,
    /// Whether the report of local clients currently shows this device as waiting for space.
    is_reported_waiting: bool,
    /// Binds the client's process to the export, unless that process is unknown.
    pub pass: Option<Pass>,
    /// The queues that are running. It is `None` until the first has started.
    running: Option<BTreeSet<u8>>,
}

impl Client {
    pub fn new(
        key: usize,
        volume: VolumeId,
        device: Device,
        memory: Share,
        socket: Arc<OwnedFd>,
    ) -> Self {
        let (inbox, channel, calls, pass, running) = Default::default();
        Self {
            key,
            volume,
            device,
            memory,
            socket,
            inbox,
            channel,
            calls,
            awaits_turn: false,
            is_in_doubt: false,
            is_reported_waiting: false,
            pass,
            running,
        }
    }

    /// Ends the connection. A client that has stopped its queues before it hung up has removed the disk.
    /// So has one that never started a queue, on this connection or on an earlier one.
    pub fn end(self, end: &End) {
        let has_stopped = match &self.running {
            Some(queues) => queues.is_empty(),
            None => self.pass.as_ref().is_some_and(Pass::is_first),
        };
        let has_departed = matches!(end, End::HungUp) && has_stopped && !self.device.is_fenced();
        if has_departed && let Some(pass) = self.pass {
            pass.depart();
        }
    }

    pub fn has_hung_up(&self) -> bool {
        socket::has_hung_up(&self.socket)
    }

    /// Handles the completion of an operation on `fd`, and starts the next one.
    pub fn on_event(
        &mut self,
        event: ClientEvent,
        fd: Arc<OwnedFd>,
        result: i32,
        waits: &mut Waits,
        io: &mut FrontIo,
    ) -> Result<(), End> {
        match event {
            ClientEvent::Message | ClientEvent::Kick(_) if result < 0 => return Err(End::Closed),
            ClientEvent::Message => {
                waits.start(Awaited::Client(self.key, event), fd, io);
                self.receive(waits, io)?;
            }
            ClientEvent::Kick(queue) => {
                waits.start(Awaited::Client(self.key, event), fd, io);
                self.device.kick(queue);
            }
            // A write fails only if the counter is full, which is an interrupt too.
            ClientEvent::Interrupt(queue) => {
                let call = self.calls.entry(queue).or_default();
                call.is_writing = false;
                if std::mem::take(&mut call.is_due) {
                    self.interrupt(queue, waits, io);
                }
            }
            ClientEvent::Turn => self.awaits_turn = false,
        }
        Ok(())
    }

    /// Makes the event loop call this client again in its next iteration.
    pub fn request_turn(&mut self, waits: &mut Waits, io: &mut FrontIo) {
        if !std::mem::replace(&mut self.awaits_turn, true) {
            waits.start(Awaited::Client(self.key, ClientEvent::Turn), self.socket.clone(), io);
        }
    }

    fn receive(&mut self, waits: &mut Waits, io: &mut FrontIo) -> Result<(), End> {
        for _ in 0..RECEIVES_PER_TURN_MAX {
            let mut buffer = vec![0; self.inbox.wanted()];
            let (count, fds) = match socket::receive(&self.socket, &mut buffer) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Ok((0, _)) => return Err(End::HungUp),
                Err(_) => return Err(End::Closed),
                Ok(received) => received,
            };
            if let Some(message) = self.inbox.push(&buffer[..count], fds)? {
                self.device.handle(message)?;
                self.flush(waits, io)?;
            }
        }
        Ok(())
    }

    /// Sends the interrupts and the replies that are due.
    pub fn flush(&mut self, waits: &mut Waits, io: &mut FrontIo) -> Result<(), End> {
        self.device.flush()?;
        let waits_for_space = self.device.waits_for_space();
        if std::mem::replace(&mut self.is_reported_waiting, waits_for_space) != waits_for_space {
            self.pass.iter().for_each(|pass| pass.set_waiting(waits_for_space));
        }
        while let Some(output) = self.device.next_output() {
            match output {
                Output::Reply(bytes, fd) => {
                    if !socket::send(&self.socket, &bytes, fd) {
                        return Err(End::Closed);
                    }
                }
                Output::Kick(queue, eventfd) => {
                    let kick = Awaited::Client(self.key, ClientEvent::Kick(queue));
                    waits.abandon(|awaited| awaited == kick);
                    let running = self.running.get_or_insert_default();
                    running.remove(&queue);
                    if let Some(eventfd) = eventfd {
                        running.insert(queue);
                        waits.start(kick, Arc::new(socket::require_eventfd(eventfd)?), io);
                    }
                }
                Output::Call(queue, eventfd) => {
                    let eventfd = eventfd.map(socket::require_eventfd).transpose()?;
                    eventfd.iter().for_each(socket::set_nonblocking);
                    self.calls.entry(queue).or_default().eventfd = eventfd.map(Arc::new);
                }
                Output::Interrupt(queue) => self.interrupt(queue, waits, io),
                Output::Channel(channel) => self.channel = Some(channel),
                // If the channel is full, the client has yet to read an equal notice.
                Output::Notice(bytes) => {
                    if let Some(channel) = &self.channel {
                        socket::send(channel, &bytes, None);
                    }
                }
            }
        }
        Ok(())
    }

    fn interrupt(&mut self, queue: u8, waits: &mut Waits, io: &mut FrontIo) {
        let call = self.calls.entry(queue).or_default();
        let Some(eventfd) = &call.eventfd else { return };
        call.is_due = std::mem::replace(&mut call.is_writing, true);
        if !call.is_due {
            waits.start(
                Awaited::Client(self.key, ClientEvent::Interrupt(queue)),
                eventfd.clone(),
                io,
            );
        }
    }
}
