//! Runs the ledger of writers against seeded machines that die, lose their connections and are started
//! twice, a peer that restarts, and a log whose commits take time.

use shoal_control::reply::Hold;
use shoal_types::VolumeId;
use shoal_types::rng::SeededRng;

use super::writers::LOST_GRACE_MS;
use super::*;
use crate::mutants::{ENABLED, Mutant};

const SEEDS: u64 = 300;
const STEPS: u64 = 400;
const STEP_MS: u64 = 1_000;
const VOLUME: VolumeId = VolumeId(17);
const HOSTS: [&str; 3] = ["a", "b", "spare"];

const TWO_WRITERS: &str = "a machine wrote again after another one";
const OUTDATED: &str = "an outdated machine wrote";
const BLOCKED: &str = "a successor waits for the operator";

/// A peer with one export, and the cluster state.
#[derive(Default)]
struct Peer {
    writers: Writers,
    recorded: Record,
    /// The record that is being committed, with the one that it is to replace.
    proposed: Option<(Record, Record)>,
    is_at_level_5: bool,
    now_ms: u64,
    sessions: u64,
}

impl Peer {
    fn started() -> Self {
        let mut peer = Self::default();
        peer.restart();
        peer
    }

    fn restart(&mut self) {
        self.writers = Writers::default();
        self.proposed = None;
        self.reconcile();
    }

    /// Ends the commit that is in flight, and proposes the next one.
    fn reconcile(&mut self) {
        if let Some((record, expected)) = self.proposed.take() {
            let commit = if expected == self.recorded { Commit::Done } else { Commit::Stale };
            if commit == Commit::Done {
                self.recorded = record;
            }
            self.writers.finish(VOLUME, commit, self.now_ms);
        }
        let recorded = self.recorded.clone();
        let terms = Terms { recorded, hosts: &HOSTS, may_bar: !self.is_at_level_5 };
        let record = self.writers.follow(VOLUME, terms, self.now_ms);
        self.proposed = record.map(|record| (record, self.recorded.clone()));
    }

    fn open(&mut self, host: &str) -> u64 {
        self.sessions += 1;
        self.writers.open(VOLUME, host, self.sessions);
        self.sessions
    }

    fn request(&mut self, host: &str, session: u64) -> Turn {
        self.writers.request(VOLUME, host, session, self.now_ms)
    }

    /// Repeats a request for longer than any wait that needs no operator, and returns the last answer.
    fn insist(&mut self, host: &str, session: u64) -> Turn {
        for _ in 0..LOST_GRACE_MS / STEP_MS + 5 {
            self.request(host, session);
            self.now_ms += STEP_MS;
            self.reconcile();
        }
        self.request(host, session)
    }

    fn close(&mut self, session: u64, end: End) {
        self.writers.close(VOLUME, session, end, false, self.now_ms);
    }

    /// Does what `shoal host set --restarted` does.
    fn confirm_restart(&mut self, host: &str) {
        self.recorded.writer.take_if(|writer| writer == host);
        self.recorded.barred.remove(host);
    }
}

#[derive(Clone, Copy, Default)]
struct Connection {
    session: u64,
    has_read: bool,
    has_written: bool,
    is_waiting: bool,
    /// Whether the other machine has written since this connection's first request.
    has_missed_writes: bool,
    /// Whether those writes cannot have been those of a migration's source.
    is_outdated: bool,
}

#[derive(Clone, Copy, Default)]
struct Machine {
    connection: Option<Connection>,
    has_written: bool,
    is_superseded: bool,
}

/// Lets two machines on these hosts write, and returns how often the writer has changed.
fn run(seed: u64, hosts: [&str; 2]) -> Result<usize, &'static str> {
    let mut rng = SeededRng::new(seed);
    let mut peer = Peer::started();
    let mut machines = [Machine::default(); 2];
    // Two machines on one host can be told apart only while they stay connected.
    let loses_connections = hosts[0] != hosts[1];
    let mut changes = 0;
    for _ in 0..STEPS {
        peer.now_ms += STEP_MS;
        let at = rng.below(2) as usize;
        let [machine, other] = machines.get_disjoint_mut([at, 1 - at]).unwrap();
        match (rng.below(32), machine.connection) {
            (0..=2, None) => {
                let session = peer.open(hosts[at]);
                machine.connection = Some(Connection { session, ..Connection::default() });
            }
            (0..=2, Some(_)) => read(&mut peer, machine),
            (3..=14, Some(_)) => changes += write(&mut peer, hosts[at], machine, other)?,
            (15, Some(_)) => end(&mut peer, End::Departed, machine, other),
            (16, Some(_)) => end(&mut peer, End::Closed, machine, other),
            (17, Some(_)) if loses_connections => end(&mut peer, End::Lost, machine, other),
            (18, None) if loses_connections && rng.below(2) == 0 => {
                *machine = Machine::default();
                peer.confirm_restart(hosts[at]);
            }
            (19, _) if loses_connections && rng.below(2) == 0 => {
                peer.restart();
                machines = machines.map(|one| Machine { connection: None, ..one });
            }
            (20.., _) => peer.reconcile(),
            _ => {}
        }
    }
    // Both hosts lose their power, and the machine is started on a third.
    for connection in machines.iter().filter_map(|machine| machine.connection) {
        peer.close(connection.session, End::Lost);
    }
    let session = peer.open("spare");
    if peer.insist("spare", session) == Turn::Granted { Ok(changes) } else { Err(BLOCKED) }
}

fn read(peer: &mut Peer, machine: &mut Machine) {
    let connection = machine.connection.as_mut().unwrap();
    if !std::mem::replace(&mut connection.has_read, true) {
        peer.writers.begin_reading(VOLUME, connection.session);
    }
}

/// Returns 1 if the machine has become the writer.
fn write(
    peer: &mut Peer,
    host: &str,
    machine: &mut Machine,
    other: &mut Machine,
) -> Result<usize, &'static str> {
    read(peer, machine);
    let connection = machine.connection.as_mut().unwrap();
    if peer.request(host, connection.session) != Turn::Granted {
        connection.is_waiting = true;
        return Ok(0);
    }
    if machine.is_superseded {
        return Err(TWO_WRITERS);
    }
    if connection.is_outdated {
        return Err(OUTDATED);
    }
    peer.writers.end_write(VOLUME);
    connection.is_waiting = false;
    connection.has_written = true;
    other.is_superseded = other.has_written;
    if let Some(theirs) = &mut other.connection {
        theirs.has_missed_writes = theirs.has_read;
        theirs.is_outdated |= theirs.is_waiting;
    }
    Ok(usize::from(!std::mem::replace(&mut machine.has_written, true)))
}

fn end(peer: &mut Peer, end: End, machine: &mut Machine, other: &mut Machine) {
    let connection = machine.connection.take().unwrap();
    peer.close(connection.session, end);
    if connection.has_written
        && end != End::Departed
        && let Some(theirs) = &mut other.connection
    {
        theirs.is_outdated |= theirs.has_missed_writes;
    }
    if end != End::Lost {
        *machine = Machine::default();
    }
}

#[test]
fn one_machine_writes_at_a_time_and_a_crashed_one_is_succeeded() {
    for hosts in [["a", "b"], ["a", "a"]] {
        let check = |seed| run(seed, hosts).unwrap_or_else(|fault| panic!("seed {seed}: {fault}"));
        let changes: usize = (0..SEEDS).map(check).sum();
        assert!(changes > 3 * SEEDS as usize, "{changes}");
    }
}

#[test]
fn each_mutant_of_the_writers_is_detected() {
    for (mutant, hosts, fault) in [
        (Mutant::BreakFreesVolume, ["a", "b"], TWO_WRITERS),
        (Mutant::WriterUnrecorded, ["a", "b"], TWO_WRITERS),
        (Mutant::OvertakenWriterWaits, ["a", "b"], OUTDATED),
        (Mutant::SecondConnectionWrites, ["a", "a"], TWO_WRITERS),
        (Mutant::OutdatedReaderSucceeds, ["a", "b"], OUTDATED),
        (Mutant::LostWriterAwaited, ["a", "b"], BLOCKED),
        (Mutant::DisplacedHostTrusted, ["a", "b"], TWO_WRITERS),
    ] {
        ENABLED.set(Some(mutant));
        assert!((0..SEEDS).any(|seed| run(seed, hosts) == Err(fault)), "{mutant:?}");
    }
}

/// Starts a machine twice on one host, and restarts the peer. Returns the answer to the first to reconnect.
fn reconnect_after_a_double_start() -> (Peer, u64, Turn) {
    let mut peer = Peer::started();
    let [first, second] = ["a", "a"].map(|host| peer.open(host));
    assert_eq!(peer.insist("a", first), Turn::Granted);
    peer.request("a", second);
    assert_eq!(peer.request("a", first), Turn::Granted);
    assert_eq!(peer.insist("a", second), Turn::Refused("a".to_owned()));
    peer.restart();
    let session = peer.open("a");
    let turn = peer.insist("a", session);
    (peer, session, turn)
}

#[test]
fn a_refused_machine_does_not_win_by_reconnecting_first() {
    let (mut peer, session, turn) = reconnect_after_a_double_start();
    let barred = Hold::Barred { host: "a".to_owned() };
    assert_eq!(turn, Turn::Held(barred.clone()));
    assert_eq!(peer.writers.longest_wait(VOLUME).map(|(hold, _)| hold), Some(barred));
    peer.confirm_restart("a");
    assert_eq!(peer.insist("a", session), Turn::Granted);
    assert_eq!(peer.writers.longest_wait(VOLUME), None);

    ENABLED.set(Some(Mutant::RefusalUnrecorded));
    assert_eq!(reconnect_after_a_double_start().2, Turn::Granted);
}

#[test]
fn at_level_5_only_a_writer_whose_host_has_closed_the_connection_is_succeeded() {
    for (end, is_succeeded) in [(End::Closed, true), (End::Lost, false)] {
        let mut peer = Peer { is_at_level_5: true, ..Peer::started() };
        let first = peer.open("a");
        assert_eq!(peer.insist("a", first), Turn::Granted);
        peer.close(first, end);
        let second = peer.open("b");
        assert_eq!(peer.insist("b", second) == Turn::Granted, is_succeeded);
        assert!(peer.recorded.barred.is_empty());
    }
}
