//! Runs the ledger of one peer against seeded clients that reconnect after takeovers and restarts, and
//! checks the files and the identification of processes.

use std::collections::BTreeSet;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::process::{Command, Stdio};

use shoal_types::rng::SeededRng;

use super::*;
use crate::mutants::{ENABLED, Mutant};

const SEEDS: u64 = 200;
const STEPS: usize = 300;
const MACHINES: usize = 4;
const VOLUME: VolumeId = VolumeId(17);

fn client(pid: u32, start_ticks: u64) -> Client {
    Client { process: Process { pid, start_ticks }, volume: VOLUME, protocol: Protocol::VhostUser }
}

/// One disk of a virtual machine. It reconnects for ever, and keeps nothing that a fence could use.
#[derive(Clone, Copy, Default)]
struct Disk {
    /// The export whose data the guest has cached. Only the checker reads it.
    export: Option<u64>,
    connection: Option<Ticket>,
}

/// A peer with one volume, and the machines on it. Each machine has the volume as up to two disks.
struct World {
    ledger: Ledger,
    stored: BTreeSet<Ticket>,
    /// The ID of the newest export. All earlier ones have ended.
    export: u64,
    /// The export according to the peer's cluster state, which may be outdated after a restart.
    known_export: u64,
    machines: [(Client, [Disk; 2]); MACHINES],
    refusals: usize,
    reconnections: usize,
}

impl World {
    fn step(&mut self, rng: &mut SeededRng) -> Result<(), &'static str> {
        let machine = rng.below(MACHINES as u64) as usize;
        let disk = rng.below(2) as usize;
        match rng.below(20) {
            0 => self.take_over_and_export(),
            1 => self.restart(rng.below(2)),
            2..5 => self.catch_up(),
            5 => self.replace(machine),
            6 => self.disconnect(machine, disk, false),
            7 | 8 => self.unplug(machine),
            _ => return self.connect(machine, disk),
        }
        Ok(())
    }

    fn take_over_and_export(&mut self) {
        self.export += 1;
        self.catch_up();
    }

    fn catch_up(&mut self) {
        if std::mem::replace(&mut self.known_export, self.export) != self.export {
            (0..2 * MACHINES).for_each(|at| self.disconnect(at / 2, at % 2, false));
        }
    }

    /// The new process starts from a state that lacks the `lag` newest exports.
    fn restart(&mut self, lag: u64) {
        self.ledger = Ledger::restore(self.stored.iter().copied());
        self.known_export = self.export - lag;
        let disks = self.machines.iter_mut().flat_map(|(_, disks)| disks);
        disks.for_each(|disk| disk.connection = None);
    }

    /// A machine is killed, and the next one gets its process ID.
    fn replace(&mut self, machine: usize) {
        (0..2).for_each(|disk| self.disconnect(machine, disk, false));
        let Process { pid, start_ticks } = self.machines[machine].0.process;
        self.machines[machine] = (client(pid, start_ticks + 1), Default::default());
    }

    /// A machine closes the disks that are connected. One that waits for a connection stays.
    fn unplug(&mut self, machine: usize) {
        (0..2).for_each(|disk| self.disconnect(machine, disk, true));
    }

    fn disconnect(&mut self, machine: usize, disk: usize, has_departed: bool) {
        let disk = &mut self.machines[machine].1[disk];
        let Some(ticket) = disk.connection.take() else { return };
        if self.ledger.disconnect(ticket, has_departed) {
            self.stored.remove(&ticket);
        }
        if has_departed {
            disk.export = None;
        }
    }

    fn connect(&mut self, machine: usize, at: usize) -> Result<(), &'static str> {
        let (client, disks) = &mut self.machines[machine];
        let is_waiting = |disk: &Disk| disk.export.is_some() && disk.connection.is_none();
        // A process is the unit of the fence, so it reconnects its disks before it opens another.
        let must_wait = disks[at].export.is_none() && disks.iter().any(is_waiting);
        if disks[at].connection.is_some() || must_wait {
            return Ok(());
        }
        let is_old = disks.iter().any(|disk| disk.export.is_some_and(|id| id != self.export));
        let is_served = self.known_export == self.export;
        match self.ledger.check(*client, &[self.known_export], 0) {
            Err(Refusal::Fenced(_)) if !is_old => return Err("a current client was fenced"),
            Err(Refusal::TooEarly) if is_served => return Err("a client waits for nothing"),
            Err(_) => self.refusals += 1,
            // The head of an export that has ended gets no epoch, so only the newest one can write.
            Ok(()) if is_old && is_served => return Err("an old client wrote"),
            Ok(()) => {
                let ticket = self.ledger.ticket_for(*client, self.known_export);
                self.stored.insert(ticket);
                self.ledger.connect(ticket);
                self.reconnections += usize::from(disks[at].export.is_some());
                disks[at] = Disk { export: Some(self.known_export), connection: Some(ticket) };
            }
        }
        Ok(())
    }
}

fn run(seed: u64) -> Result<World, &'static str> {
    let mut rng = SeededRng::new(seed);
    let mut world = World {
        ledger: Ledger::default(),
        stored: BTreeSet::new(),
        export: 2,
        known_export: 2,
        machines: std::array::from_fn(|pid| (client(pid as u32, 0), Default::default())),
        refusals: 0,
        reconnections: 0,
    };
    (0..STEPS).try_for_each(|_| world.step(&mut rng))?;
    Ok(world)
}

#[test]
fn an_old_client_never_writes_and_a_current_one_always_reconnects() {
    let check = |seed| run(seed).unwrap_or_else(|fault| panic!("seed {seed}: {fault}"));
    let worlds: Vec<World> = (0..SEEDS).map(check).collect();
    assert!(worlds.iter().all(|world| world.refusals > 0));
    assert!(worlds.iter().map(|world| world.reconnections).sum::<usize>() > 1_000);
}

#[test]
fn each_mutant_of_the_ledger_is_detected() {
    for (mutant, fault) in [
        (Mutant::EndedExportIgnored, "an old client wrote"),
        (Mutant::TicketsForgotten, "an old client wrote"),
        (Mutant::BreakReturnsTicket, "an old client wrote"),
        (Mutant::NewerTicketFenced, "a current client was fenced"),
    ] {
        ENABLED.set(Some(mutant));
        assert_eq!((0..SEEDS).find_map(|seed| run(seed).err()), Some(fault), "{mutant:?}");
    }
}

/// Lets machines write through connections that break, and returns how often one was refused. A machine
/// that has written has cached data until it exits or closes the export. The process that has opened a
/// connection may also hand it on and exit.
fn run_writers(seed: u64) -> Result<usize, &'static str> {
    let mut rng = SeededRng::new(seed);
    let writer =
        |pid, start_ticks| Client { protocol: Protocol::NbdWriter, ..client(pid, start_ticks) };
    let mut machines: [_; MACHINES] = std::array::from_fn(|pid| writer(pid as u32, 0));
    let mut connections: [Option<Ticket>; MACHINES] = [None; MACHINES];
    let mut ledger = Ledger::default();
    let mut owner = None;
    let mut refusals = 0;
    // The machine that runs without the process which has opened its connection. It cannot reconnect.
    let mut handed = None;
    for _ in 0..STEPS {
        let at = rng.below(MACHINES as u64) as usize;
        match (rng.below(8), connections[at]) {
            (0, _) => {
                ledger = Ledger::restore(Vec::from_iter(ledger.tickets().map(|(one, _)| one)));
                connections = [None; MACHINES];
                if handed.take().is_some() {
                    owner = None;
                }
            }
            (4, Some(_)) => {
                machines[at].process.start_ticks += 1;
                handed = Some(at);
            }
            (step @ 1..=3, Some(ticket)) => {
                let has_departed = step == 1;
                let has_exited = handed.take().is_some() || step == 2;
                ledger.disconnect(ticket, has_departed);
                connections[at] = None;
                machines[at].process.start_ticks += u64::from(has_exited);
                if has_departed || has_exited {
                    owner = None;
                }
            }
            (_, Some(_)) => {}
            (_, None) => {
                let is_running = |process| machines.iter().any(|one| one.process == process);
                let is_open = |ticket| connections.contains(&Some(ticket));
                let rival = ledger.rival_writer(machines[at], &[5], is_running, is_open);
                let is_refused = rival.is_some();
                match (is_refused, owner.is_some_and(|owner| owner != at)) {
                    (true, true) => refusals += 1,
                    (true, false) => return Err("the only writer was refused"),
                    (false, true) => return Err("two processes wrote"),
                    (false, false) => {
                        let ticket = ledger.ticket_for(machines[at], 5);
                        ledger.connect(ticket);
                        connections[at] = Some(ticket);
                        owner = Some(at);
                    }
                }
            }
        }
    }
    Ok(refusals)
}

#[test]
fn one_process_writes_until_it_has_exited_or_closed_the_export() {
    for seed in 0..SEEDS {
        assert!(run_writers(seed).is_ok_and(|refusals| refusals > 0), "seed {seed}");
    }
    for mutant in [Mutant::DisconnectedWriterIgnored, Mutant::HandedConnectionIgnored] {
        ENABLED.set(Some(mutant));
        let fault = (0..SEEDS).find_map(|seed| run_writers(seed).err());
        assert_eq!(fault, Some("two processes wrote"), "{mutant:?}");
    }
}

#[test]
fn only_the_tickets_of_running_processes_outlast_a_restart() {
    let dir = std::env::temp_dir().join(format!("shoal-clients-{}", std::process::id()));
    let names = || {
        let entries = fs::read_dir(dir.join("run/clients")).unwrap();
        Vec::from_iter(entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()))
    };
    let first = Arc::new(LocalClients::load(&dir).unwrap());
    let (socket, _other_end) = UnixStream::pair().unwrap();
    let Process { pid, start_ticks } = first.identify(socket.as_fd()).unwrap().unwrap();
    let running = client(pid, start_ticks);
    let exited = client(pid, start_ticks - 1);
    let admit = |client| match first.admit(client, 5, &[5]) {
        Admission::Admitted(pass) => pass,
        _ => panic!("a new client is admitted"),
    };
    let broken = admit(running);
    let orderly = admit(running);
    orderly.depart();
    drop((broken, admit(exited)));
    let earlier_boot = format!("run/clients/{:032}.{pid}.{start_ticks}.17.nbd.3.0", 0);
    fs::write(dir.join(earlier_boot), "").unwrap();

    let second = LocalClients::load(&dir).unwrap();
    assert_eq!(second.sweep().len(), 1);
    let boot = processes::boot_id().unwrap();
    assert_eq!(names(), [format!("{boot}.{pid}.{start_ticks}.17.vhost.5.0")]);
    assert_eq!(second.check(running, &[5]), Ok(()));
    assert!(matches!(second.check(running, &[6]), Err(Refusal::Fenced(_))));

    fs::write(dir.join("run/control.pid"), format!("{pid} {start_ticks} 1:2\n")).unwrap();
    assert_eq!(second.identify(socket.as_fd()).unwrap(), None);
    fs::remove_dir_all(&dir).unwrap();
}

#[test]
fn an_export_belongs_to_its_machine_across_a_restart_until_that_has_exited() {
    let dir = std::env::temp_dir().join(format!("shoal-owners-{}", std::process::id()));
    let mut machine = Command::new("cat").stdin(Stdio::piped()).spawn().unwrap();
    let owner = processes::with_id(machine.id()).unwrap().unwrap();
    let newcomer = processes::with_id(std::process::id()).unwrap();
    let first = Arc::new(LocalClients::load(&dir).unwrap());
    drop(first.admit(client(owner.pid, owner.start_ticks), 5, &[5]));

    let second = LocalClients::load(&dir).unwrap();
    assert_eq!([newcomer, None].map(|one| second.other_owner(5, one)), [Some(owner); 2]);
    assert_eq!(second.other_owner(5, Some(owner)), None);
    assert_eq!(second.other_owner(6, newcomer), None, "a new export has no owner");
    // The export is free even before the machine's parent has waited for it.
    drop(machine.stdin.take());
    while second.other_owner(5, newcomer).is_some() {
        std::thread::yield_now();
    }
    machine.wait().unwrap();
    fs::remove_dir_all(&dir).unwrap();
}
