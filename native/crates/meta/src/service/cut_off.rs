//! Peers that alone cannot reach a disk (docs/decisions/0011). The leader knows who; everybody else hears of it by two
//! events, one when it begins and one when it is over.

use std::collections::BTreeSet;

use shoal_types::{DiskId, PeerId, PolicyId};

use super::judgement::policies_on;
use super::meta_service::MetaService;
use crate::log_store::LogStore;
use crate::raft::Fatal;
use crate::state::{ClusterState, Command, Severity};

const BEGINS: &str = "peer_cut_off";
const ENDS: &str = "peer_cut_off_over";
/// Between two looks at the events: what was proposed is among them by then.
const LOOK_EVERY_MS: u64 = 1_000;

impl<S: LogStore> MetaService<S> {
    /// As the leader: the peer has no way to a disk that volumes of this policy need.
    pub(super) fn is_cut_off(&self, peer: PeerId, policy: PolicyId) -> bool {
        let Some(state) = self.state() else { return false };
        let mut ways = self.judge.cut_off().filter(|(from, _)| *from == peer);
        ways.any(|(_, disk)| policies_on(state, disk).any(|one| one == policy))
    }

    /// As the leader: makes the events say what is so, whoever told them, and also after they have left their ring.
    pub(super) fn drive_cut_off(&mut self) -> Result<(), Fatal> {
        let now_ms = self.now.boot_ms;
        // A new leader has not heard the complaints yet.
        if !self.is_leader() || now_ms < self.judge.look_at_ms || self.sessions.is_settling(now_ms)
        {
            return Ok(());
        }
        self.judge.look_at_ms = now_ms + LOOK_EVERY_MS;
        let state = self.state().expect("a leader has a state");
        let told = told_in(state);
        let begun = self.judge.cut_off().filter(|way| !told.contains(way));
        let over = told.iter().filter(|(peer, disk)| !self.judge.is_reported(*peer, *disk));
        let begun = begun.map(|way| event(state, way, true));
        let news: Vec<Command> = begun.chain(over.map(|way| event(state, *way, false))).collect();
        news.into_iter().try_for_each(|command| self.propose_own(command))
    }
}

/// Who is cut off from what, as the events say.
pub(super) fn told_in(state: &ClusterState) -> BTreeSet<(PeerId, DiskId)> {
    let mut ways = BTreeSet::new();
    for event in state.events() {
        match event.code.as_str() {
            BEGINS => ways.extend(way_of(&event.subject)),
            ENDS => _ = way_of(&event.subject).map(|way| ways.remove(&way)),
            _ => {}
        }
    }
    ways
}

fn way_of(subject: &str) -> Option<(PeerId, DiskId)> {
    let (peer, disk) = subject.strip_prefix("peer:")?.split_once(" disk:")?;
    Some((PeerId(peer.parse().ok()?), DiskId(disk.parse().ok()?)))
}

fn event(state: &ClusterState, (peer, disk): (PeerId, DiskId), begins: bool) -> Command {
    let name = state.peers().get(&peer).map_or("a removed peer", |record| &record.name);
    let (severity, code, message) = match begins {
        true => (Severity::Error, BEGINS, format!("{name} does not reach {disk}, and others do")),
        false => (Severity::Info, ENDS, format!("{name} does not wait for {disk} any more")),
    };
    let subject = format!("peer:{} disk:{}", peer.0, disk.0);
    Command::RecordEvent { severity, code: code.into(), message, subject }
}
