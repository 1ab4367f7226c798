//! The paths to one peer. A failed probe alone proves nothing about a path, because the peer may be dead
//! or overloaded. This module therefore judges the paths by comparing them.

use shoal_types::{PeerId, mutant};

use super::meters::OutageMeter;
use super::state::{Ending, Health, PROBE_TIMEOUT_US, PathState, Rank};
use super::{Class, Command, Fault, Member, Move, Networks, Outcome, Path, Report, Status};

/// The shortest time between two rounds of probes that silent connections start.
const ROUND_GAP_US: u64 = 200_000;
/// For how long a forwarder must be refused before relays are tried. By then, the head of a process that
/// has died has usually moved, and a process that restarts listens again.
const REFUSALS_US: u64 = 2_000_000;
/// The number of relays that are tried at once.
const RELAYS_MAX: usize = 2;
/// How long a path must be down before it is reported as a fault.
const FAULT_AFTER_US: u64 = 5_000_000;
/// How many times as fast another path must transfer the large ping for a path of low bandwidth to
/// be reported as slow.
const SLOW_FACTOR: u64 = 5;

#[derive(Debug)]
pub(super) struct PeerPaths {
    peer: PeerId,
    /// The direct paths in their registered order, followed by the relays.
    paths: Vec<PathState>,
    may_relay: bool,
    /// When the latest round of probes began.
    round_us: Option<u64>,
    /// Whether a connection has fallen silent since the last round of probes.
    is_suspected: bool,
    /// When a forwarder was first refused, if no probe has been answered since.
    refused_since_us: Option<u64>,
    /// Whether such refusals have lasted, and one has come since relays were last tried.
    has_refused_forwarder: bool,
    has_tried_relays: bool,
    /// The number of relays that have been tried, by which the next candidates are chosen while
    /// relays fail.
    relays_tried: usize,
    outages: OutageMeter,
    /// The paths with their ranks when the connections were last reviewed. A change of them may
    /// move connections (see [`Self::placement`]).
    reviewed: Vec<(Path, Rank, bool)>,
}

impl PeerPaths {
    pub fn new(peer: PeerId) -> Self {
        Self {
            peer,
            paths: Vec::new(),
            may_relay: false,
            round_us: None,
            is_suspected: false,
            refused_since_us: None,
            has_refused_forwarder: false,
            has_tried_relays: false,
            relays_tried: 0,
            outages: OutageMeter::default(),
            reviewed: Vec::new(),
        }
    }

    /// Updates the paths to a peer from its addresses in the cluster state. The paths that remain
    /// keep their state.
    pub fn update(&mut self, member: &Member, out: &mut Vec<Command>) {
        self.may_relay = member.may_relay;
        let is_listed = |state: &PathState| match &state.path {
            Path::Direct(address) => member.addresses.iter().any(|one| **one == **address),
            Path::Relay(_) => true,
        };
        self.remove(|state| !is_listed(state), out);
        for address in &member.addresses {
            let path = Path::Direct(address.as_str().into());
            if self.get(&path).is_none() {
                self.paths.insert(self.direct().count(), PathState::new(path));
                self.round_us = None;
            }
        }
    }

    pub fn remove(&mut self, is_removed: impl Fn(&PathState) -> bool, out: &mut Vec<Command>) {
        let removed = self.paths.extract_if(.., |state| is_removed(state));
        out.extend(removed.map(|state| Command::Close(self.peer, state.path)));
    }

    /// Decides for each path whether it is in a replication network, a fallback network or neither.
    /// A peer without an address in the networks is reached at all of its addresses, so that a
    /// wrong list cannot cut it off.
    pub fn classify(&mut self, networks: &Networks, out: &mut Vec<Command>) {
        let class_of = |state: &PathState| networks.class_of(state.remote());
        let is_outside = self.direct().all(|state| class_of(state) == Class::Excluded);
        for state in self.paths.iter_mut().filter(|state| state.is_direct()) {
            let class = if is_outside { Class::Fallback } else { class_of(state) };
            if class == Class::Excluded && state.class != class {
                state.probing_since_us = None;
                state.last = None;
                state.health = Health::Up;
                out.push(Command::Close(self.peer, state.path.clone()));
            }
            state.class = class;
        }
    }

    pub fn get(&self, path: &Path) -> Option<&PathState> {
        self.paths.iter().find(|state| state.path == *path)
    }

    pub fn get_mut(&mut self, path: &Path) -> Option<&mut PathState> {
        self.paths.iter_mut().find(|state| state.path == *path)
    }

    pub fn direct(&self) -> impl Iterator<Item = &PathState> {
        self.paths.iter().filter(|state| state.is_direct())
    }

    /// Returns the paths that may be probed and dialled.
    pub fn allowed(&self) -> impl Iterator<Item = &PathState> + Clone {
        self.paths.iter().filter(|state| state.class != Class::Excluded)
    }

    // Probing.

    pub fn suspect(&mut self) {
        mutant!(SilenceIgnored => return);
        self.is_suspected = true;
    }

    pub fn on_forwarder_refused(&mut self, now_us: u64) {
        mutant!(RefusedForwarderNotRelayed => return);
        if now_us >= *self.refused_since_us.get_or_insert(now_us) + REFUSALS_US {
            self.has_refused_forwarder = true;
            self.suspect();
        }
    }

    fn round_due_us(&self, interval_us: u64) -> u64 {
        let gap_us = if self.is_suspected { ROUND_GAP_US } else { interval_us };
        self.round_us.map_or(0, |round_us| round_us + gap_us)
    }

    pub fn next_deadline_us(&self, interval_us: u64) -> u64 {
        let began = self.paths.iter().filter_map(|state| state.probing_since_us);
        began.map(|at_us| at_us + PROBE_TIMEOUT_US).fold(self.round_due_us(interval_us), u64::min)
    }

    /// Ends the probes that have timed out, and starts a round if one is due.
    pub fn tick(&mut self, now_us: u64, interval_us: u64, out: &mut Vec<Command>) {
        for state in &mut self.paths {
            let is_late = |began_us: &mut u64| now_us >= *began_us + PROBE_TIMEOUT_US;
            let Some(began_us) = state.probing_since_us.take_if(is_late) else { continue };
            // A timeout does not end a silence. If only large packets are lost, the next probe connects,
            // and its handshake hangs.
            let was_silent = state.ending() == Some(Ending::Silent);
            state.last = Some((began_us, if was_silent { Ending::Silent } else { Ending::Failed }));
            out.push(Command::Close(self.peer, state.path.clone()));
        }
        self.judge(now_us, out);
        if now_us >= self.round_due_us(interval_us) {
            self.round_us = Some(now_us);
            self.is_suspected = false;
            self.has_tried_relays = false;
            self.start_probes(now_us, |_| true, out);
        }
    }

    fn start_probes(
        &mut self,
        now_us: u64,
        is_wanted: impl Fn(&PathState) -> bool,
        out: &mut Vec<Command>,
    ) {
        for state in self.paths.iter_mut().filter(|state| is_wanted(state)) {
            if state.class != Class::Excluded && state.probing_since_us.is_none() {
                state.probing_since_us = Some(now_us);
                out.push(Command::Probe(self.peer, state.path.clone()));
            }
        }
    }

    pub fn on_outcome(
        &mut self,
        now_us: u64,
        path: &Path,
        outcome: Outcome,
        out: &mut Vec<Command>,
    ) {
        // The path may have been removed, or its probe may have timed out.
        let Some(state) = self.get_mut(path) else { return };
        let Some(began_us) = state.probing_since_us else { return };
        match outcome {
            Outcome::Answered(answer) => {
                state.on_answer(now_us, began_us, answer);
                self.outages.on_answer();
                self.refused_since_us = None;
                self.has_refused_forwarder = false;
            }
            Outcome::Silent => {
                state.last = Some((began_us, Ending::Silent));
                state.loss.excuse_outage();
            }
            Outcome::Failed => {
                state.last = Some((began_us, Ending::Failed));
                state.probing_since_us = None;
            }
        }
        self.judge(now_us, out);
        // The answers on the other paths may be too old for a comparison.
        let is_undecided = self.get(path).is_some_and(|state| !state.is_down());
        if outcome == Outcome::Silent && is_undecided && self.direct().any(PathState::is_answering)
        {
            self.suspect();
        }
    }

    /// Marks the paths as down that have failed alone, and drops the relays that are of no use.
    fn judge(&mut self, now_us: u64, out: &mut Vec<Command>) {
        for index in 0..self.paths.len() {
            if !self.paths[index].is_down() && self.has_failed_alone(&self.paths[index]) {
                self.paths[index].mark_down(now_us);
            }
        }
        let works = self.direct().any(|state| state.is_answering() && state.health == Health::Up);
        mutant!(RelayKept => let works = false);
        let has_failed =
            |state: &PathState| matches!(state.ending(), Some(Ending::Silent | Ending::Failed));
        self.remove(|state| !state.is_direct() && (works || has_failed(state)), out);
        if self.is_unreachable() {
            self.outages.on_silence(now_us);
        }
    }

    /// Returns whether the latest probe of a path has failed, although the peer has answered one on
    /// another path that began no earlier.
    fn has_failed_alone(&self, state: &PathState) -> bool {
        let Some((began_us, ending @ (Ending::Silent | Ending::Failed))) = state.last else {
            return false;
        };
        mutant!(DownWithoutComparison => return true);
        if state.probing_since_us.is_some_and(|newer_us| newer_us > began_us) {
            return false;
        }
        mutant!(DownByOldAnswer => let began_us = 0);
        self.paths.iter().any(|other| match other.last {
            Some((other_began_us, Ending::Answered { is_prompt })) => {
                other_began_us >= began_us && (is_prompt || ending == Ending::Silent)
            }
            _ => false,
        })
    }

    // Relays.

    /// Returns whether every direct path has failed in a way that a relay can avoid. A peer whose host
    /// acknowledges the probes is merely slow or stopped. A refusal may also come from a firewall, which
    /// is worth finding out for a forwarder, because nothing else would end its wait.
    pub fn needs_relays(&self) -> bool {
        mutant!(NoRelay => return false);
        let endings = self.allowed().map(PathState::ending);
        let is_silent = endings.clone().any(|ending| ending == Some(Ending::Silent));
        mutant!(RelayForSlowPeer => let is_silent = true);
        let has_failed = |ending| matches!(ending, Some(Ending::Silent | Ending::Failed));
        let is_worth_trying = is_silent || self.has_refused_forwarder;
        is_worth_trying && !self.has_tried_relays && endings.clone().all(has_failed)
    }

    /// Returns the round-trip time to this peer if it can serve as a relay.
    pub fn relay_distance_us(&self) -> Option<u64> {
        if !self.may_relay {
            return None;
        }
        let answering = self.direct().filter(|state| state.is_answering());
        answering.filter_map(|state| state.times.rtt_us()).min()
    }

    /// Probes the next of the `candidates`, which are ordered by preference.
    pub fn try_relays(&mut self, now_us: u64, candidates: &[PeerId], out: &mut Vec<Command>) {
        assert!(self.paths.iter().all(PathState::is_direct), "failed relays are removed");
        self.has_tried_relays = !candidates.is_empty();
        self.has_refused_forwarder = false;
        for _ in 0..candidates.len().min(RELAYS_MAX) {
            let relay = candidates[self.relays_tried % candidates.len()];
            self.relays_tried += 1;
            self.paths.push(PathState::new(Path::Relay(relay)));
        }
        self.start_probes(now_us, |state| !state.is_direct(), out);
    }

    // Choosing.

    /// Returns whether a placement may have changed since the previous call.
    pub fn take_change(&mut self) -> bool {
        let summary = |state: &PathState| (state.path.clone(), state.rank(), state.is_answering());
        let now: Vec<_> = self.allowed().map(summary).collect();
        std::mem::replace(&mut self.reviewed, now) != self.reviewed
    }

    /// Sorts the allowed paths that pass `filter`. `slot` selects which of the best ones comes first.
    fn ordered(&self, slot: usize, filter: impl Fn(&PathState) -> bool) -> Vec<&PathState> {
        let mut states: Vec<_> = self.allowed().filter(|state| filter(state)).collect();
        states.sort_by_key(|state| state.rank());
        let best = states.iter().take_while(|state| state.rank() == states[0].rank()).count();
        mutant!(NoSpreading => let slot = 0);
        states[..best].rotate_left(slot % best.max(1));
        states
    }

    pub fn dial_order(&self, slot: usize) -> Vec<Path> {
        // A dial need not wait for the timeout of a path that is down while the peer answers, or that
        // has never worked. The probes will find out if it does.
        let is_reachable = self.paths.iter().any(PathState::is_answering);
        let has_other = self.allowed().any(|state| state.is_direct() && !state.is_down());
        let is_hopeless = |state: &PathState| {
            state.is_down() && (is_reachable || (has_other && !state.is_expected()))
        };
        let is_worth_dialling =
            |state: &PathState| state.is_answering() || (state.is_direct() && !is_hopeless(state));
        self.ordered(slot, is_worth_dialling).iter().map(|state| state.path.clone()).collect()
    }

    pub fn placement(&self, current: &Path, slot: Option<usize>) -> Option<Move> {
        let is_candidate = |state: &PathState| state.is_answering() || state.path == *current;
        let best = *self.ordered(slot.unwrap_or(0), is_candidate).first()?;
        let state = self.allowed().find(|state| state.path == *current);
        let is_as_good = slot.is_none() && state.is_some_and(|state| state.rank() == best.rank());
        if best.path == *current || is_as_good {
            return None;
        }
        Some(Move { to: best.path.clone(), is_urgent: state.is_some_and(PathState::is_down) })
    }

    // Reporting.

    /// Returns whether nothing answers, and the peer's host is silent on a path that is meant to work.
    pub fn is_unreachable(&self) -> bool {
        let is_silent =
            |state: &PathState| state.ending() == Some(Ending::Silent) && state.is_expected();
        let is_untried = |state: &PathState| state.is_direct() && state.last.is_none();
        self.allowed().any(is_silent)
            && !self.allowed().any(|state| state.is_answering() || is_untried(state))
    }

    /// Returns whether the link is intermittent, or all paths that answer are lossy or slow.
    pub fn is_impaired(&self, now_us: u64, fastest_us: u64) -> bool {
        let mut answering = self.allowed().filter(|state| state.is_answering()).peekable();
        let is_faulty = |state| self.fault_of(state, now_us, fastest_us).is_some();
        self.outages.is_intermittent(now_us)
            || (answering.peek().is_some() && answering.all(is_faulty))
    }

    /// Returns the best path if it is on a fallback network, although the peer has disks and an address
    /// in a replication network.
    pub fn fallback_in_use(&self) -> Option<&PathState> {
        let has_better = self.direct().any(|state| state.class == Class::Replication);
        let answering = self.allowed().filter(|state| state.is_answering());
        let best = answering.min_by_key(|state| state.rank())?;
        (self.may_relay && has_better && best.class == Class::Fallback).then_some(best)
    }

    /// Describes each path to this peer. `fastest_us` is the shortest time of a large ping on any
    /// path of this process.
    pub fn reports(&self, now_us: u64, fastest_us: u64) -> impl Iterator<Item = Report> {
        self.paths.iter().map(move |state| Report {
            peer: self.peer,
            path: state.path.clone(),
            route: state.route.clone(),
            class: state.class,
            status: self.status_of(state),
            fault: self.fault_of(state, now_us, fastest_us),
            rtt_us: if state.is_answering() { state.times.rtt_us() } else { None },
            answered_us: match state.last {
                Some((began_us, Ending::Answered { .. })) => Some(began_us),
                _ => None,
            },
            loss: state.loss.loss(),
            sent: state.sent,
        })
    }

    fn status_of(&self, state: &PathState) -> Status {
        let answering = self.allowed().filter(|state| state.is_answering());
        let best = answering.map(PathState::rank).min();
        match state.health {
            _ if state.class == Class::Excluded => Status::Unused,
            Health::Down { .. } if !state.is_expected() => Status::Unused,
            Health::Down { .. } if best.is_some() => Status::Down,
            _ if !state.is_answering() => Status::Unknown,
            _ if best == Some(state.rank()) => Status::Active,
            Health::Recovering { .. } => Status::Recovering,
            _ => Status::Standby,
        }
    }

    fn fault_of(&self, state: &PathState, now_us: u64, fastest_us: u64) -> Option<Fault> {
        // Excluded paths are not probed, so no comparison is possible. Connections of the consensus
        // may remain on them, and then keep the peer up although no replica there can be reached.
        let has_excluded = self.direct().any(|other| other.class == Class::Excluded);
        if has_excluded && self.is_unreachable() {
            let is_meant = state.is_direct() && self.status_of(state) == Status::Unknown;
            return is_meant.then_some(Fault::Down);
        }
        if let Health::Down { since_us } = state.health {
            if self.status_of(state) != Status::Down || now_us < since_us + FAULT_AFTER_US {
                return None;
            }
            let has_direct = self.direct().any(PathState::is_answering);
            return Some(if has_direct { Fault::Down } else { Fault::Relayed });
        }
        if !state.is_answering() {
            return None;
        }
        let is_slower = state.times.large_us().is_some_and(|us| us / SLOW_FACTOR >= fastest_us);
        if state.is_narrow() && is_slower {
            return Some(Fault::Slow);
        }
        state.is_lossy().then_some(Fault::Lossy)
    }
}
