//! The loop of the cluster state's thread.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::mpsc::SyncSender;
use std::time::Duration;

use shoal_engine::insync::Probe;
use shoal_meta::hex::{Hex, ProposalId};
use shoal_meta::log_store::{DirLog, FsDir, LogError, LogStore};
use shoal_meta::raft::{self, Fatal};
use shoal_meta::service::{MetaService, Now, Output, Pace, ServiceConfig, ServiceInit};
use shoal_meta::state::{Branch, ClusterState};
use shoal_types::{DiskId, PeerId};
use shoal_wire::hello::Purpose;
use shoal_wire::identity::PublicKey;

use super::handle::{Done, MetaError, MetaShared, Proposed, Service};
use super::peer_message::PeerMessage;
use super::peers::{Incoming, MetaPeers};
use super::state_cache::{Keeper, known};
use super::unreachable_disks::Blame;
use super::{ClusterFile, Contact, MetaMessage, MetaNotice, MetaStart};
use crate::net::{ConnEvent, DialError, DialTarget, Established, PeerAddress, PeerConns};
use crate::os::{clock, random};
use crate::ring::Tag;
use crate::ring::{Completion, Mailbox, Reactor, Sender};

/// Between two ticks of consensus, in ms.
const TICK_MS: u64 = 100;
/// How often a leader calls those that do not answer to it, in ms.
const CALL_EVERY_MS: u64 = 1_000;
/// Bytes of a start's last messages are given this long to leave.
const FAREWELL: Duration = Duration::from_millis(100);
/// Longest time that somebody else may take to lead instead.
const HAND_OVER_MS: u64 = 400;

pub struct MetaThread {
    start: MetaStart,
    shared: Arc<MetaShared>,
    reactor: Reactor<Tag>,
    inbox: Mailbox<MetaMessage>,
    conns: PeerConns,
    peers: MetaPeers,
    /// For questions about peers, and their answers.
    desk: MetaPeers,
    proposals: HashMap<ProposalId, Vec<Done<Proposed>>>,
    barriers: HashMap<u64, Done<()>>,
    next_barrier: u64,
    lease_until_ms: u64,
    pace: Pace,
    events: Vec<ConnEvent>,
    keeper: Keeper,
    blame: Blame,
    call_at_ms: u64,
    stop_asked: Option<SyncSender<()>>,
    stopping: Option<SyncSender<()>>,
}

impl MetaThread {
    pub fn new(
        start: MetaStart,
        shared: Arc<MetaShared>,
        reactor: Reactor<Tag>,
        inbox: Mailbox<MetaMessage>,
    ) -> Self {
        let keeper = Keeper::start(start.dir.clone());
        let ways = |purpose| {
            MetaPeers::new(purpose, inbox.sender(), start.book.clone(), start.dialer.clone())
        };
        let (peers, desk) = (ways(Purpose::Meta), ways(Purpose::Api));
        Self {
            start,
            shared,
            reactor,
            inbox,
            conns: PeerConns::new(),
            peers,
            desk,
            proposals: HashMap::new(),
            barriers: HashMap::new(),
            next_barrier: 1,
            lease_until_ms: 0,
            pace: Pace::default(),
            events: Vec::new(),
            keeper,
            blame: Blame::default(),
            call_at_ms: 0,
            stop_asked: None,
            stopping: None,
        }
    }

    /// Open the service of a member.
    pub fn enter(&mut self, file: &ClusterFile) -> Result<(), String> {
        let named =
            |error: &dyn std::fmt::Display| format!("{}: {error}", self.start.dir.display());
        let dir = FsDir::open(&self.start.dir).map_err(|error| named(&error))?;
        let mut log = DirLog::open(dir, file.cluster_id, file.peer_id);
        let has_log = log.exists();
        let mut config = ServiceConfig::new(file.peer(), Hex(self.start.process), random::number());
        config.lease_ms = self.start.lease_ms;
        config.raft_tick_ms = TICK_MS;
        let contacts = file.contacts.iter().map(|contact| PeerId(contact.peer_id)).collect();
        let state = known(&self.start.dir, file.cluster_id);
        if file.removed && state.is_some() {
            self.shared.set_final_state(state);
            return Ok(());
        }
        let init = ServiceInit { log, has_log, state, contacts };
        let service = MetaService::open(config, init, now()).map_err(|error| named(&error))?;
        self.know_contacts(file);
        self.shared.update(|slot| *slot = Some(Box::new(service)));
        self.drive(|_| Ok(()));
        Ok(())
    }

    /// Until the state is known, the contacts' addresses are all there is.
    fn know_contacts(&self, file: &ClusterFile) {
        let address = |contact: &Contact| PeerAddress {
            peer: PeerId(contact.peer_id),
            key: PublicKey(contact.public_key.0),
            addresses: contact.addresses.clone(),
        };
        self.start.book.replace(file.contacts.iter().map(address), []);
    }

    pub fn run(mut self) {
        loop {
            self.settle();
            if self.is_finished() {
                return;
            }
            self.turn();
            if let Some(answer) = self.stop_asked.take() {
                self.stop(answer);
            }
        }
    }

    /// Waits for whatever comes, at most until the next tick, and deals with it.
    fn turn(&mut self) {
        let mut done = Vec::new();
        let wait = Duration::from_millis(self.pace.at_ms.saturating_sub(clock::now_ms()));
        self.reactor.wait_with(&self.inbox, Some(wait), &mut done).expect("io_uring failed");
        for Completion { tag, result } in done {
            match tag {
                Tag::PeerRecv(conn) => self.conns.on_recv(conn, result, &mut self.events),
                Tag::PeerSend(conn) => self.conns.on_send(conn, result),
                _ => unreachable!("this thread has connections only"),
            }
        }
        self.take_messages();
        if self.pace.is_due(clock::now_ms()) {
            self.drive(|service| service.tick(now()));
            self.call_absent();
            self.keep_state();
        }
    }

    fn call_absent(&mut self) {
        let now_ms = clock::now_ms();
        if now_ms < self.call_at_ms || !self.shared.is_leader() {
            return;
        }
        self.call_at_ms = now_ms + CALL_EVERY_MS;
        self.drive(|service| {
            service.call_absent(now());
            Ok(())
        });
    }

    fn keep_state(&mut self) {
        let (keeper, now_ms) = (&mut self.keeper, clock::now_ms());
        self.shared.update(|slot| {
            let Some(service) = slot.as_deref() else { return };
            if let Some(state) = service.state() {
                keeper.offer(state, service.is_state_logged(), now_ms);
            }
        });
    }

    fn is_finished(&mut self) -> bool {
        let Some(answer) = &self.stopping else { return false };
        if self.reactor.in_flight() > 0 {
            self.conns.close_all();
            return false;
        }
        let _nobody_waits = answer.send(());
        true
    }

    fn take_messages(&mut self) {
        let mut batch = self.inbox.take();
        self.together(|thread| {
            for message in batch.drain(..) {
                thread.on_message(message);
            }
        });
        self.inbox.recycle(batch);
    }

    /// One sync of the log for everything that `work` brings.
    fn together(&mut self, work: impl FnOnce(&mut Self)) {
        self.drive(|service| {
            service.hold();
            Ok(())
        });
        work(self);
        self.drive(Service::settle_held);
    }

    fn on_message(&mut self, message: MetaMessage) {
        match message {
            MetaMessage::CreateCluster { state, answer } => {
                let _nobody_waits = answer.send(self.found(&state));
            }
            MetaMessage::Joined { file } => {
                if let Err(error) = self.enter(&file) {
                    say!("the cluster state cannot be opened: {error}");
                }
            }
            MetaMessage::Propose { id, command, done } => {
                if self.expect(id, done) {
                    self.drive(|service| service.propose(id, *command, now()));
                }
            }
            MetaMessage::TakeHead { volume, generation, expected, done } => {
                let id = Hex(random::bytes());
                if self.expect(id, done) {
                    self.drive(|service| {
                        service.take_head(id, volume, generation, expected, now())
                    });
                }
            }
            MetaMessage::Barrier { done } => self.barrier(done),
            MetaMessage::Report { disk, kind } => {
                self.drive(|service| service.report(disk, kind, now()));
            }
            MetaMessage::Probed { disk, probe } => {
                self.drive(|service| service.probed(disk, probe, now()));
            }
            MetaMessage::SendToPeer { to, message: letter } => {
                self.desk.send(clock::now_us(), to, letter, &mut self.conns);
            }
            MetaMessage::StaleLog { disk, state } => self.end_outlived(disk, &state),
            MetaMessage::Accepted(established) => self.on_accepted(*established),
            MetaMessage::Dialled { peer, purpose, result } => {
                self.on_dialled(peer, purpose, result);
            }
            MetaMessage::MembersChanged => self.conns.close_revoked(),
            MetaMessage::Reconnect => self.conns.close_all(),
            MetaMessage::Removed => self.on_removed(),
            MetaMessage::RequestKey => self.drive(|service| service.want_key(now())),
            MetaMessage::SendKey { to, seed } => {
                self.drive(|service| service.give_key(to, seed, now()));
            }
            MetaMessage::ControlAlive => self.drive(|service| {
                service.control_spoke(now());
                Ok(())
            }),
            MetaMessage::Stop { answer } => self.stop_asked = Some(answer),
        }
    }

    fn on_removed(&mut self) {
        self.conns.close_all();
        self.proposals.drain().flat_map(|(_, waiting)| waiting).for_each(|done| {
            done(Err(MetaError::Removed));
        });
        self.barriers.drain().for_each(|(_, done)| done(Err(MetaError::Removed)));
        let keeper = &mut self.keeper;
        if let Some(Err(error)) = self.shared.read_final_state(|state| keeper.keep_last(state)) {
            say!("the cluster state could not be kept: {error}");
        }
        self.keeper = Keeper::start(self.start.dir.clone());
    }

    /// An older copy of this peer's directory was put back, and whoever decides by it gives out ids that are
    /// in use. THE STATE COMES FIRST: the next start knows it, has no log, and waits for a person.
    fn end_outlived(&mut self, disk: DiskId, state: &ClusterState) {
        let peer = self.shared.update(|slot| slot.as_deref().map(Service::peer));
        let Some(peer) = peer else { return };
        let given_up = self.keeper.keep_last(state).map_err(LogError::from).and_then(|()| {
            let dir = FsDir::open(&self.start.dir)?;
            DirLog::open(dir, state.cluster_id(), peer.0).set_aside()
        });
        say!(
            "the consensus log is older than the cluster state on {disk} (index {}): an older copy of {} \
             was put back, and nothing is decided by it",
            state.index(),
            self.start.dir.display()
        );
        if let Err(error) = given_up {
            say!("it cannot be put aside: {error}");
        }
        std::process::exit(70);
    }

    /// Somebody else leads before this peer goes, if there is anybody.
    fn hand_over(&mut self) {
        let mut begun = false;
        self.drive(|service| {
            begun = service.hand_over_leadership(now())?;
            Ok(())
        });
        let deadline_ms = clock::now_ms() + HAND_OVER_MS;
        let leads =
            |slot: &mut Option<Box<Service>>| slot.as_deref().is_some_and(Service::is_leading);
        while begun && self.shared.update(leads) && clock::now_ms() < deadline_ms {
            self.settle();
            self.turn();
        }
    }

    fn keep_last_state(&mut self) {
        let keeper = &mut self.keeper;
        self.shared.update(|slot| {
            if let Some(state) = slot.as_deref().and_then(Service::state)
                && let Err(error) = keeper.keep_last(state)
            {
                say!("the cluster state could not be kept: {error}");
            }
        });
    }

    /// THE LEASE IS GIVEN BACK FIRST, and the message is given time to leave.
    fn stop(&mut self, answer: SyncSender<()>) {
        self.hand_over();
        self.keep_last_state();
        self.drive(|service| service.end_session(now()));
        self.settle();
        let mut done = Vec::new();
        self.reactor.hurry();
        let _on_the_way = self.reactor.wait(Some(FAREWELL), &mut done);
        for Completion { tag, result } in done {
            match tag {
                Tag::PeerRecv(conn) => self.conns.on_recv(conn, result, &mut self.events),
                Tag::PeerSend(conn) => self.conns.on_send(conn, result),
                _ => unreachable!("this thread has connections only"),
            }
        }
        self.stopping = Some(answer);
    }

    fn found(&self, state: &ClusterState) -> Result<(), String> {
        let named =
            |error: &dyn std::fmt::Display| format!("{}: {error}", self.start.dir.display());
        let dir = FsDir::open(&self.start.dir).map_err(|error| named(&error))?;
        let mut log = DirLog::open(dir, state.cluster_id(), 1);
        raft::found(&mut log, state).map_err(|error| named(&error))
    }

    /// Remember who waits for a proposal. False: there is no cluster, and it was told.
    fn expect(&mut self, id: ProposalId, done: Done<Proposed>) -> bool {
        if self.shared.update(|slot| slot.is_none()) {
            done(Err(self.shared.absence()));
            return false;
        }
        self.proposals.entry(id).or_default().push(done);
        true
    }

    fn barrier(&mut self, done: Done<()>) {
        if self.shared.update(|slot| slot.is_none()) {
            return done(Err(self.shared.absence()));
        }
        let token = self.next_barrier;
        self.next_barrier += 1;
        self.barriers.insert(token, done);
        self.drive(|service| service.barrier(token, now()));
    }

    /// Connections' events to the service, until there are none.
    fn settle(&mut self) {
        loop {
            let events = std::mem::take(&mut self.events);
            if !events.is_empty() {
                self.together(|thread| events.into_iter().for_each(|e| thread.on_event(e)));
            }
            self.conns.flush(&mut self.reactor, &mut self.events);
            if self.events.is_empty() {
                return;
            }
        }
    }

    fn on_event(&mut self, event: ConnEvent) {
        if self.desk.is_own(&event) {
            return self.on_letter(event);
        }
        match self.peers.on_event(event, &mut self.conns) {
            Some(Incoming::Message { from, bytes, incarnation }) => self.drive(|service| {
                let own = service.state().map_or(0, |state| u64::from(state.incarnation()));
                match incarnation < own {
                    true => service.receive_behind(from, &bytes, now()),
                    false => service.receive(from, &bytes, now()),
                }
            }),
            Some(Incoming::Disconnected { peer }) => {
                self.drive(|service| service.disconnected(peer, now()));
            }
            Some(Incoming::PeerMessage { .. }) | None => {}
        }
    }

    fn on_accepted(&mut self, established: Established) {
        let ways = match established.greeting.purpose {
            Purpose::Api => &mut self.desk,
            _ => &mut self.peers,
        };
        ways.on_accepted(established, &mut self.conns, &mut self.reactor, &mut self.events);
    }

    fn on_dialled(
        &mut self,
        peer: PeerId,
        purpose: Purpose,
        result: Result<Box<Established>, DialError>,
    ) {
        if let Some(branch) = result.as_ref().err().and_then(|error| error.branch) {
            self.drive(|service| service.meet_rival(peer, Branch(branch), now()));
        }
        if result.as_ref().is_err_and(|error| error.is_removal) {
            (self.start.notify)(MetaNotice::Removed);
        }
        let (conns, events) = (&mut self.conns, &mut self.events);
        let ways = match purpose {
            Purpose::Api => &mut self.desk,
            _ => &mut self.peers,
        };
        ways.on_dialled(clock::now_us(), peer, result, conns, &mut self.reactor, events);
    }

    /// The supervisor answers questions, and asked them.
    fn on_letter(&mut self, event: ConnEvent) {
        let incoming = self.desk.on_event(event, &mut self.conns);
        if let Some(Incoming::PeerMessage { from, letter }) = incoming {
            (self.start.notify)(MetaNotice::Query { from, message: letter });
        }
    }

    /// Let the service do something, then do what it says. A fatal error ends the process.
    fn drive(&mut self, act: impl FnOnce(&mut Service) -> Result<(), Fatal>) {
        let acted = self.shared.update(|slot| {
            let service = slot.as_deref_mut()?;
            let acted = act(service).map(|()| service.take_outputs());
            Some(acted.map(|outputs| (outputs, service.lease_until_ms(), service.pace())))
        });
        match acted {
            None => self.pace = Pace { at_ms: clock::now_ms() + TICK_MS, awake_ms: u64::MAX },
            Some(Ok((outputs, lease_until_ms, pace))) => {
                self.pace = pace;
                outputs.into_iter().for_each(|output| self.carry_out(output));
                self.tell_lease(lease_until_ms);
            }
            Some(Err(fatal)) => {
                say!("the cluster state cannot go on: {fatal}");
                std::process::exit(70);
            }
        }
    }

    fn tell_lease(&mut self, lease_until_ms: u64) {
        if lease_until_ms != self.lease_until_ms {
            self.lease_until_ms = lease_until_ms;
            (self.start.notify)(MetaNotice::Lease { valid_until_us: lease_until_ms * 1_000 });
        }
    }

    fn carry_out(&mut self, output: Output) {
        match output {
            Output::Send { to, bytes } => {
                self.peers.send(clock::now_us(), to, PeerMessage::meta(bytes), &mut self.conns);
            }
            Output::Proposed { id, result } => {
                let result = result.map(|(index, outcome)| Proposed { outcome, index });
                for done in self.proposals.remove(&id).unwrap_or_default() {
                    done(result.clone().map_err(MetaError::Unavailable));
                }
            }
            Output::Barrier { token, result } => {
                if let Some(done) = self.barriers.remove(&token) {
                    done(result.map_err(MetaError::Unavailable));
                }
            }
            Output::StateChanged { .. } => (self.start.notify)(MetaNotice::StateChanged),
            Output::Probe { disk, peer } => self.probe(disk, peer),
            Output::KeyWanted { from } => (self.start.notify)(MetaNotice::KeyWanted { from }),
            Output::Key { seed } => (self.start.notify)(MetaNotice::Key { seed }),
            Output::GaveWay => (self.start.notify)(MetaNotice::Yielded),
            Output::LogFailed { why } => say!("this peer goes on without a vote: {why}"),
            Output::Blamed { disk } => {
                if self.blame.is_news(disk, clock::now_ms()) {
                    say!("others reach {disk}, this peer does not: its network is at fault");
                }
            }
        }
    }

    /// The leader's own look: a connection to the very store.
    fn probe(&self, disk: DiskId, peer: PeerId) {
        let inbox: Sender<MetaMessage> = self.inbox.sender();
        let done = move |probe| inbox.send(MetaMessage::Probed { disk, probe });
        if (self.start.has_store)(disk) {
            return done(Probe::Reached);
        }
        match self.start.book.peer(peer) {
            Some(address) => {
                let target = DialTarget { address, purpose: Purpose::Replication(disk) };
                self.start.dialer.dial(target, move |result| {
                    done(match result {
                        Ok(_) => Probe::Reached,
                        Err(error) if error.is_refused => Probe::Refused,
                        Err(_) => Probe::Failed,
                    });
                });
            }
            None => done(Probe::Failed),
        }
    }
}

fn now() -> Now {
    Now { boot_ms: clock::now_ms(), wall_ms: clock::wall_ms() }
}
