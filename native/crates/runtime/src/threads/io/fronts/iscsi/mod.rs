//! The iSCSI front end (docs/internals/iscsi.md). It accepts initiators, moves each to the thread of
//! its volume after the login, and there connects it to the volume's gateway.
//!
//! It shares the sockets and listeners of [`StreamFront`](super::stream::StreamFront), but not that
//! type itself, because the sessions of a volume affect one another and have timers.

mod client;
mod directory;
mod units;

use std::collections::{HashMap, VecDeque};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::sync::Arc;

use shoal_budget::RequestBudget;
use shoal_control::reply::IscsiSession;
use shoal_engine::client::OpResult;
use shoal_engine::shared::Verdict;
use shoal_iscsi::{Connection, Event, Fault};
use shoal_meta::hex::Hex;
use shoal_scsi::{AbortMark, Action, Command, CopyMessage, UnitView};
use shoal_types::VolumeId;
use shoal_types::buffer::BufferPool;
use slab::Slab;
use tracing::warn;

use client::{Client, Reason, Stage};
use directory::Grant;
pub use directory::{HostEntry, Place, Proof, Table, TargetDirectory, TargetEntry};
use units::Units;

use super::stream::{ACCEPT, ClientToken, Listeners, RECV, Socket};
use super::{FrontEnd, FrontIo, FrontMessage, FrontParts, VolumeChange};
use crate::os::{clock, random};
use crate::ring::{FrontTag, Sender};
use crate::threads::io::IoMessage;
use crate::threads::io::volumes::{Completed, PortKey};

/// The limit on connections of this peer. Further ones are closed at once.
const CLIENTS_MAX: usize = 8192;
/// The limit on one thread's connections that have no session, because they are logging in,
/// discovering or closing. A further one displaces the oldest.
const TRANSIENT_MAX: usize = 512;
/// How long a connection may exist without a session.
const TRANSIENT_US: u64 = 10_000_000;
/// The least interval between two log lines about ended connections, which anyone can cause.
const LOG_INTERVAL_US: u64 = 100_000;

/// The reason for which a gateway closes all sessions of a host or of a volume.
const WITHDRAWN: &str = "the host's access has changed, or this gateway has stopped serving";

pub(super) fn front_end(parts: &FrontParts) -> Box<dyn FrontEnd> {
    Box::new(IscsiFront {
        thread: parts.thread,
        threads: parts.threads.clone(),
        directory: parts.targets.clone(),
        pool: parts.pool.clone(),
        budget: parts.budget.clone(),
        listeners: Listeners::default(),
        clients: Slab::new(),
        tokens: ClientToken::default(),
        transient: VecDeque::new(),
        sessions: HashMap::new(),
        unanswered: Vec::new(),
        units: Units::default(),
        touched: Vec::new(),
        log_at_us: 0,
    })
}

/// Returns the message that replaces a thread's listener. Connected clients stay.
pub fn set_listener(listener: Option<TcpListener>) -> FrontMessage {
    FrontMessage::new(|front: &mut IscsiFront, io| {
        front.listeners.stop(io);
        listener.into_iter().for_each(|socket| front.listeners.add(socket.into(), None, io));
    })
}

/// Returns the message that closes the sessions which the directory no longer permits.
pub fn check_sessions() -> FrontMessage {
    FrontMessage::new(IscsiFront::check_sessions)
}

/// Returns the message that answers the logins which have been recorded meanwhile.
pub fn answer_logins() -> FrontMessage {
    FrontMessage::new(|front: &mut IscsiFront, _| {
        std::mem::take(&mut front.unanswered).into_iter().for_each(|one| front.answer_login(one));
    })
}

/// Returns the message that clears the reservations of a port, if they have this PRgeneration.
pub fn clear_reservations(port: PortKey, generation: u32) -> FrontMessage {
    FrontMessage::new(move |front: &mut IscsiFront, io| {
        if let Some(gateway) = front.units.gateway(port) {
            gateway.clear(io.now_us, generation);
            front.execute(port, io);
        }
    })
}

/// Returns the message that creates or updates the gateway of a port.
pub fn set_view(port: PortKey, view: UnitView) -> FrontMessage {
    FrontMessage::new(move |front: &mut IscsiFront, io| {
        front.units.set_view(port, view, io.now_us);
        front.execute(port, io);
    })
}

/// Returns the message that tells the gateways that this peer has lost its lease, so that they must
/// probe their volumes with this timeout. With `None`, it tells them that the lease is back (rule
/// G17).
pub fn set_probe_timeout(timeout_us: Option<u64>) -> FrontMessage {
    FrontMessage::new(move |front: &mut IscsiFront, io| {
        front.units.set_probe_timeout(timeout_us, io.now_us);
    })
}

struct IscsiFront {
    /// This thread's position in `threads`.
    thread: usize,
    threads: Vec<Sender<IoMessage>>,
    directory: Arc<TargetDirectory>,
    pool: BufferPool,
    budget: RequestBudget,
    listeners: Listeners,
    clients: Slab<Client>,
    /// Counts the clients that this thread has accepted: each holds a clone of this token.
    tokens: ClientToken,
    /// The deadline and the key of each client in [`Stage::Transient`], oldest first.
    transient: VecDeque<(u64, usize)>,
    /// The key of each session's client.
    sessions: HashMap<u64, usize>,
    /// The sessions whose login waits until the cluster state records it.
    unanswered: Vec<u64>,
    units: Units,
    /// The clients that the next `flush` must visit.
    touched: Vec<usize>,
    log_at_us: u64,
}

impl IscsiFront {
    // The life cycle of a client.

    fn admit(&mut self, socket: OwnedFd, io: &mut FrontIo) {
        let socket = TcpStream::from(socket);
        // The client may have reset the connection already.
        let Ok(source) = crate::net::set_options(&socket).and_then(|()| socket.peer_addr()) else {
            return;
        };
        if Arc::strong_count(&self.tokens) > CLIENTS_MAX {
            return self.directory.count_closed("limit");
        }
        if self.transient.len() >= TRANSIENT_MAX {
            let reason = Reason("limit", "too many connections are logging in".to_owned());
            self.abort(self.transient[0].1, reason, io);
        }
        let directory = self.directory.clone();
        let pool = self.pool.clone();
        let connection = Connection::new(directory, source.ip(), random::bytes(), pool)
            .with_budget(&self.budget);
        self.insert(
            Socket::new(Arc::new(socket.into()), connection),
            source,
            self.tokens.clone(),
            io.now_us,
        );
    }

    fn insert(
        &mut self,
        socket: Socket<Connection>,
        source: SocketAddr,
        token: ClientToken,
        now_us: u64,
    ) -> usize {
        let key = self.clients.insert(Client { socket, source, stage: Stage::Transient, token });
        self.transient.push_back((now_us + TRANSIENT_US, key));
        self.touched.push(key);
        key
    }

    /// Changes the stage of a client, and ends the session that it had.
    fn set_stage(&mut self, key: usize, stage: Stage, io: &mut FrontIo) {
        self.transient.retain(|(_, other)| *other != key);
        if matches!(stage, Stage::Transient) {
            self.transient.push_back((io.now_us + TRANSIENT_US, key));
        }
        if let Stage::Session { grant, listed } =
            std::mem::replace(&mut self.clients[key].stage, stage)
        {
            self.sessions.remove(&listed.id);
            if let Some(gateway) = self.units.gateway(grant.place.port) {
                gateway.close(io.now_us, listed.id);
            }
            self.execute(grant.place.port, io);
        }
    }

    /// Begins the session of a client that has logged in, or starts its move to the right thread. The
    /// directory may have changed since the login was checked.
    fn place(&mut self, key: usize, io: &mut FrontIo) {
        match self.clients[key].current_grant(&self.directory.table()) {
            Some(grant) if grant.place.thread != self.thread => {
                self.set_stage(key, Stage::Moving(grant), io);
            }
            Some(grant) if self.units.is_serving(grant.place.port) => self.open(key, grant, io),
            _ => self.abort(key, Fault::NotReady.into(), io),
        }
    }

    fn open(&mut self, key: usize, grant: Grant, io: &mut FrontIo) {
        let Client { socket, source, .. } = &self.clients[key];
        let login = socket.connection.login().expect("the client has logged in");
        let session = IscsiSession {
            initiator: login.initiator.clone(),
            isid: Hex(login.isid),
            source: source.to_string(),
            since_ms: clock::wall_ms(),
        };
        let listed = self.directory.add_session(&grant, session);
        let port = grant.place.port;
        let gateway = self.units.gateway(port).expect("the caller has checked it");
        gateway.open(io.now_us, listed.id, &login.initiator, login.isid, grant.is_read_only);
        self.sessions.insert(listed.id, key);
        self.set_stage(key, Stage::Session { grant, listed }, io);
        self.execute(port, io);
    }

    /// Answers the login of a session that its gateway has opened, or lets it wait for its record.
    fn answer_login(&mut self, session: u64) {
        // The initiator may have given up.
        let Some(&key) = self.sessions.get(&session) else { return };
        let Client { socket, stage, .. } = &mut self.clients[key];
        if matches!(stage, Stage::Session { listed, .. } if listed.may_answer()) {
            socket.connection.accept();
            self.touched.push(key);
        } else {
            self.unanswered.retain(|other| self.sessions.contains_key(other));
            self.unanswered.push(session);
        }
    }

    fn move_client(&mut self, key: usize, thread: usize) {
        let Client { socket, source, token, .. } = self.clients.remove(key);
        let (socket, connection) = socket.into_parts();
        let adopt = FrontMessage::new(move |front: &mut Self, io| {
            let key = front.insert(Socket::new(socket, connection), source, token, io.now_us);
            front.place(key, io);
        });
        self.threads[thread].send(IoMessage::Front(adopt));
    }

    /// Closes a connection at once, so that no command gets a status any more (rule G8).
    fn abort(&mut self, key: usize, reason: Reason, io: &mut FrontIo) {
        let socket = &mut self.clients[key].socket;
        let is_news = !socket.is_closed() && !socket.connection.is_ending();
        socket.close();
        socket.connection.end();
        if is_news {
            self.report(key, reason, io.now_us);
        }
        self.set_stage(key, Stage::Closed, io);
        self.touched.push(key);
    }

    fn report(&mut self, key: usize, Reason(label, reason): Reason, now_us: u64) {
        self.directory.count_closed(label);
        if now_us >= self.log_at_us {
            self.log_at_us = now_us + LOG_INTERVAL_US;
            let Client { socket, source, .. } = &self.clients[key];
            let initiator = socket.connection.claimed_name().unwrap_or_default();
            warn!(%source, ?initiator, %reason, "closed an iSCSI connection");
        }
    }

    fn abort_sessions(&mut self, must_end: impl Fn(&Client, &Grant) -> bool, io: &mut FrontIo) {
        for key in self.sessions.values().copied().collect::<Vec<_>>() {
            let client = &self.clients[key];
            if matches!(&client.stage, Stage::Session { grant, .. } if must_end(client, grant)) {
                self.abort(key, Reason("withdrawn", WITHDRAWN.to_owned()), io);
            }
        }
    }

    fn check_sessions(&mut self, io: &mut FrontIo) {
        let table = self.directory.table();
        self.abort_sessions(|client, old| client.current_grant(&table).as_ref() != Some(old), io);
    }

    // Between connections and gateways.

    fn take_events(&mut self, key: usize, io: &mut FrontIo) {
        let was_ending = self.clients[key].socket.connection.is_ending();
        while !self.clients[key].socket.is_closed() && self.take_event(key, io).is_some() {}
        let Client { socket, stage, .. } = &self.clients[key];
        let fault = if was_ending { None } else { socket.connection.fault() };
        let has_ended = socket.is_closed() || socket.connection.is_ending();
        if has_ended && !matches!(stage, Stage::Transient | Stage::Closed) {
            self.set_stage(key, Stage::Transient, io);
        }
        fault.into_iter().for_each(|fault| self.report(key, fault.into(), io.now_us));
        self.touched.push(key);
    }

    /// Handles one event of a client. Returns `None` if it has none.
    fn take_event(&mut self, key: usize, io: &mut FrontIo) -> Option<()> {
        let Client { socket: Socket { connection, .. }, stage, .. } = &mut self.clients[key];
        let Stage::Session { grant, listed } = stage else {
            match connection.next_event(0)? {
                Event::LoggedIn(login) if login.target.is_some() => self.place(key, io),
                Event::LoggedIn(_) => connection.accept(),
                // A discovery session can only log out.
                Event::Manage { tag, .. } => connection.complete_management(tag, true),
                Event::Command { .. } | Event::Pong(_) => {}
            }
            return Some(());
        };
        let port = grant.place.port;
        let session = listed.id;
        let gateway = self.units.gateway(port).expect("a gateway outlives its sessions");
        match connection.next_event(gateway.abort_mark(session).0)? {
            Event::Command { tag, lun, cdb, data, mark } => {
                let command = Command { tag, lun, cdb, data, mark: AbortMark(mark) };
                gateway.on_command(io.now_us, session, command);
            }
            Event::Manage { tag, function } => {
                listed.has_logged_out |= matches!(function, shoal_iscsi::Function::Logout);
                gateway.manage(io.now_us, session, tag, client::management(function));
            }
            Event::Pong(token) => gateway.on_pong(io.now_us, session, token),
            Event::LoggedIn(_) => unreachable!("a connection logs in once"),
        }
        self.execute(port, io);
        Some(())
    }

    /// Executes the actions of a port's gateway. Those for a session that has ended are dropped.
    fn execute(&mut self, port: PortKey, io: &mut FrontIo) {
        while let Some(action) = self.units.next_action(port, io) {
            if let Action::Send(message) = action {
                self.send(message);
                continue;
            }
            let key = action.session().and_then(|session| self.sessions.get(&session));
            let Some(&key) = key else { continue };
            let connection = &mut self.clients[key].socket.connection;
            match action {
                Action::Opened { session } => self.answer_login(session),
                Action::Respond { tag, response, .. } => {
                    connection.complete(tag, client::completion(response));
                }
                Action::Dropped { tag, .. } => connection.drop_task(tag),
                Action::Managed { tag, is_done, .. } => {
                    connection.complete_management(tag, is_done)
                }
                Action::Ping { token, .. } => connection.ping(token),
                Action::Close { reason, .. } => self.abort(key, reason.into(), io),
                Action::Forward(_) | Action::Send(_) => unreachable!("a request has no session"),
            }
            self.touched.push(key);
        }
    }

    /// Passes a message to the gateway of another unit, which may be on any thread.
    fn send(&self, message: CopyMessage) {
        let Some(&Place { thread, port, .. }) = self.directory.table().units.get(&message.to)
        else {
            return message.bounce().into_iter().for_each(|answer| self.send(answer));
        };
        let deliver = FrontMessage::new(move |front: &mut Self, io| {
            match front.units.gateway(port) {
                Some(gateway) => gateway.on_message(io.now_us, message),
                None => message.bounce().into_iter().for_each(|answer| front.send(answer)),
            }
            front.execute(port, io);
        });
        self.threads[thread].send(IoMessage::FrontData(deliver));
    }

    /// Starts a client's socket I/O, moves the client, or drops it once it is closed.
    fn flush_client(&mut self, key: usize, io: &mut FrontIo) {
        // A key can be listed twice, and its client may have been removed by then.
        let Some(Client { socket, stage, .. }) = self.clients.get_mut(key) else { return };
        if let Stage::Moving(grant) = stage
            && socket.can_move()
        {
            let thread = grant.place.thread;
            return self.move_client(key, thread);
        }
        if !socket.is_closed() && socket.connection.review_memory() {
            // This touches the client again.
            return self.take_events(key, io);
        }
        socket.start_io(key, !matches!(stage, Stage::Moving(_)), io);
        if socket.is_closed() && socket.is_idle() {
            self.set_stage(key, Stage::Closed, io);
            self.clients.remove(key);
        }
    }
}

impl FrontEnd for IscsiFront {
    fn on_completion(&mut self, tag: FrontTag, result: i32, io: &mut FrontIo) {
        match tag.detail {
            ACCEPT => {
                let accepted = self.listeners.on_accept(tag.key, result, io);
                return accepted.into_iter().for_each(|(socket, _)| self.admit(socket, io));
            }
            RECV => self.clients[tag.key].socket.on_recv(result),
            _ => self.clients[tag.key].socket.on_send(result),
        }
        self.take_events(tag.key, io);
    }

    fn on_result(&mut self, key: u64, result: OpResult, io: &mut FrontIo) -> Option<Completed> {
        self.on_verdict(key, Verdict::Done(result), io)
    }

    fn on_verdict(&mut self, key: u64, verdict: Verdict, io: &mut FrontIo) -> Option<Completed> {
        let (port, measured) = self.units.on_verdict(key, verdict, io.now_us);
        self.execute(port, io);
        measured
    }

    fn on_change(&mut self, change: VolumeChange, io: &mut FrontIo) {
        if let VolumeChange::Disconnected { port } | VolumeChange::Removed { port } = change
            && let Some(gateway) = self.units.gateway(port)
        {
            gateway.stop();
            self.execute(port, io);
            self.abort_sessions(|_, grant| grant.place.port == port, io);
            self.units.remove(port);
        }
    }

    fn flush(&mut self, io: &mut FrontIo) -> Option<u64> {
        let accept_us = self.listeners.retry(io);
        while let Some(&(_, key)) = self.transient.front().filter(|(at_us, _)| *at_us <= io.now_us)
        {
            self.abort(key, Reason("timeout", "no login within 10 s".to_owned()), io);
        }
        self.units.tick(io.now_us).into_iter().for_each(|port| self.execute(port, io));
        while let Some(key) = self.touched.pop() {
            self.flush_client(key, io);
        }
        let transient_us = self.transient.front().map(|(at_us, _)| *at_us);
        [accept_us, transient_us, self.units.next_deadline_us()].into_iter().flatten().min()
    }

    fn stop(&mut self, io: &mut FrontIo) {
        self.listeners.stop(io);
        self.units.set_probe_timeout(None, io.now_us);
        for (key, client) in &mut self.clients {
            client.socket.close();
            self.touched.push(key);
        }
    }

    /// Returns whether the volume at `port` has an iSCSI target here. The gateways of other peers
    /// use that volume too, so it counts as used even without a session.
    fn is_used(&self, port: PortKey, _volume: VolumeId) -> bool {
        self.units.contains(port)
    }
}
