//! Reports a peer that cannot reach a disk which other peers do reach (decision 0011). Only the
//! leader knows of it, so the leader records one event when the condition begins and one when it
//! ends.

use std::collections::BTreeSet;

use shoal_types::{DiskId, PeerId, PolicyId};

use super::policies_on;
use crate::log_store::LogStore;
use crate::raft::Fatal;
use crate::service::MetaService;
use crate::state::{ClusterState, Command, Severity};

const BEGINS: &str = "peer_cut_off";
const ENDS: &str = "peer_cut_off_over";
/// The interval between checks. It is long enough for an event that was proposed to be applied.
const CHECK_INTERVAL_MS: u64 = 1_000;

impl<S: LogStore> MetaService<S> {
    /// Returns whether `peer` is cut off from a disk that the volumes of `policy` need. Only the
    /// leader knows.
    pub(in crate::service) fn is_cut_off(&self, peer: PeerId, policy: PolicyId) -> bool {
        let Some(state) = self.state() else { return false };
        let mut links = self.eviction.reports.cut_off().filter(|(from, _)| *from == peer);
        links.any(|(_, disk)| policies_on(state, disk).any(|one| one == policy))
    }

    /// Proposes events until the event log matches the current reports. This also covers the events
    /// of earlier leaders, and events that have dropped out of the log.
    pub(in crate::service) fn drive_cut_off(&mut self) -> Result<(), Fatal> {
        let now_ms = self.now.boot_ms;
        // A new leader has not received the reports yet.
        if !self.is_leader()
            || now_ms < self.eviction.next_cut_off_check_ms
            || self.sessions.is_settling(now_ms)
        {
            return Ok(());
        }
        self.eviction.next_cut_off_check_ms = now_ms + CHECK_INTERVAL_MS;
        let state = self.state().expect("a leader has a state");
        let recorded = recorded_cut_offs(state);
        let begun = self.eviction.reports.cut_off().filter(|link| !recorded.contains(link));
        let ended = recorded
            .iter()
            .filter(|(peer, disk)| !self.eviction.reports.is_reported_by(*peer, *disk));
        let begun = begun.map(|link| event(state, link, true));
        let events: Vec<Command> =
            begun.chain(ended.map(|link| event(state, *link, false))).collect();
        events.into_iter().try_for_each(|command| self.propose_own(command))
    }
}

/// Returns the peers that the event log shows as cut off, each with the disk concerned.
pub fn recorded_cut_offs(state: &ClusterState) -> BTreeSet<(PeerId, DiskId)> {
    let mut links = BTreeSet::new();
    for event in state.events() {
        match event.code.as_str() {
            BEGINS => links.extend(parse_link(&event.subject)),
            ENDS => _ = parse_link(&event.subject).map(|link| links.remove(&link)),
            _ => {}
        }
    }
    links
}

fn parse_link(subject: &str) -> Option<(PeerId, DiskId)> {
    let (peer, disk) = subject.strip_prefix("peer:")?.split_once(" disk:")?;
    Some((PeerId(peer.parse().ok()?), DiskId(disk.parse().ok()?)))
}

fn event(state: &ClusterState, (peer, disk): (PeerId, DiskId), begins: bool) -> Command {
    let name = state.peers().get(&peer).map_or("a removed peer", |record| &record.name);
    let (severity, code, message) = match begins {
        true => (
            Severity::Error,
            BEGINS,
            format!("{name} cannot reach {disk}, although other peers can"),
        ),
        false => (Severity::Info, ENDS, format!("{name} no longer reports {disk} as unreachable")),
    };
    let subject = format!("peer:{} disk:{}", peer.0, disk.0);
    Command::RecordEvent { severity, code: code.into(), message, subject }
}
