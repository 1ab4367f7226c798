//! This peer's consensus log: opened when it votes or learns, put aside when it does not, and given up
//! when it fails. A PEER WITHOUT ITS LOG GOES ON WITHOUT A VOTE: its disks and heads need none, and what
//! was not durable was never promised.

use shoal_engine::mutants::{Mutant, is_enabled};
use shoal_types::PeerId;

use super::api::Output;
use super::meta_service::MetaService;
use super::proposals::Pending;
use crate::follow::Follower;
use crate::log_store::{LogError, LogStore};
use crate::raft::{Fatal, RaftNode, known_state};
use crate::state::{ClusterState, Command, Severity};

/// Between two attempts to go on with a log that could not be written.
const REOPEN_MS: u64 = 10_000;

/// The log cannot be written now: a full disk, or one that fails.
#[derive(Debug)]
pub struct LogFault {
    why: String,
    retry_ms: u64,
    /// It forgot what it had promised, and could not be put aside: it is not opened, however well it loads.
    is_lost: bool,
}

impl<S: LogStore> MetaService<S> {
    /// Why this peer does not vote now, though it should: its log cannot be written.
    pub fn log_fault(&self) -> Option<&str> {
        self.log_fault.as_ref().map(|fault| fault.why.as_str())
    }

    /// At the start: what the log holds is all that is known.
    pub(super) fn begin_with_log(&mut self, mut log: S) -> Result<(), Fatal> {
        match log.load() {
            Ok(recovered) => {
                let node = RaftNode::resume(self.config.raft, log, recovered)?;
                // ONE THAT PROMISED NOTHING IS NONE: who has voted, and has no other, forgot what it promised.
                self.log_is_empty = node.is_blank();
                match self.log_is_empty {
                    true => self.spare_log = Some(node.into_log()),
                    false => self.node = Some(node),
                }
                let newest = self.legacy().map(|(state, _)| state).filter(|_| self.node.is_some());
                let alone = newest.filter(|state| is_only_voter(state, self.config.peer));
                self.ended_at = alone.map(|state| (u64::from(state.incarnation()), state.index()));
                Ok(())
            }
            Err(error) => {
                let known = known_state(&log.glance()).into_iter();
                let known = known.chain(self.follower.state().cloned());
                self.follower = Follower::new(known.max_by_key(ClusterState::index));
                self.log_is_empty = false;
                self.lose_log(log, error)
            }
        }
    }

    /// A disk keeps a state of this order, incarnation and index, and the log by which this peer decides alone
    /// did not hold it: it is an older copy of itself. WHAT IS DECIDED BY IT gives out ids that are in use.
    /// `before`: the disk keeps what it kept when this process began.
    pub fn is_outlived_by(&self, kept: (u64, u64), before: bool) -> bool {
        let order = |state: &ClusterState| (u64::from(state.incarnation()), state.index());
        // Where it was put aside for that, another disk may know more still.
        let waits = self.lost_log && self.decides_alone();
        let now = self.state().filter(|_| waits || self.ended_at.is_some()).map(order);
        let end = self.ended_at.filter(|_| before).or(self.ended_at.max(now));
        end.is_some_and(|end| end < kept)
    }

    /// A follower has applied more than was ever decided here, where nobody else decides: this log is an older
    /// copy. NOTHING IS DECIDED BY IT until a person has said from whom the cluster goes on.
    pub(super) fn give_up_if_outrun(&mut self, applied: u64) {
        let leads_alone = self.is_leader() && self.decides_alone();
        let outrun = self.state().filter(|state| leads_alone && state.index() < applied);
        let Some(incarnation) = outrun.map(ClusterState::incarnation) else { return };
        self.superseded_by = self.superseded_by.max(incarnation + 1);
        self.rest_log();
        self.holder.end();
        self.lost_log = true;
        self.outputs.push(Output::GaveWay);
        self.outputs.push(Output::LogFailed { why: LogError::OlderCopy.to_string() });
    }

    /// Follows the state's word on who votes: opens a log when it learns, puts it aside when removed, or
    /// when its incarnation is over.
    pub(super) fn adopt_role(&mut self) -> Result<(), Fatal> {
        let peer = self.config.peer;
        self.put_log_aside();
        let Some(state) = self.state().filter(|_| !self.is_superseded()) else { return Ok(()) };
        let learns = state.voters().learners.contains(&peer);
        let votes = state.voters().voters.contains(&peer);
        let incarnation = state.incarnation();
        let may_forget = self.log_is_empty && !is_enabled(Mutant::LostLogVotes);
        // WHO HAS VOTED AND FORGOT IT COULD VOTE TWICE: never again under this id.
        let forgot = may_forget && state.maintenance().voted.contains(&peer);
        self.lost_log = self.node.is_none() && (votes || learns) && forgot;
        self.log_fault.take_if(|_| !learns && !votes);
        let now_ms = self.now.boot_ms;
        let rests = self.log_fault.as_ref().is_some_and(|fault| fault.retry_ms > now_ms);
        // AN OLD STATE DOES NOT KNOW WHO HAS VOTED SINCE; with a lease it is as new as this process.
        let may_be_old = may_forget && self.holder.valid_until_ms() <= now_ms;
        if self.node.is_none()
            && (learns || votes)
            && !self.lost_log
            && !rests
            && !may_be_old
            && let Some(log) = self.spare_log.take()
        {
            self.open_log(log, incarnation)?;
        }
        Ok(())
    }

    fn put_log_aside(&mut self) {
        let Some(node) = self.node.as_ref().filter(|node| node.state().is_some()) else { return };
        let Some(state) = self.state().filter(|_| !self.is_superseded()) else { return };
        let is_member = state.voters().contains(self.config.peer);
        if !is_member || node.is_of_before(state.incarnation()) {
            self.rest_log();
        }
    }

    /// Follows from here on, with all that consensus brought.
    pub(super) fn rest_log(&mut self) {
        self.follower = Follower::new(self.state().cloned());
        if let Some(node) = self.node.take() {
            self.spare_log = Some(node.into_log());
            self.log_is_empty = false;
        }
    }

    /// THOSE WHO VOTED BEFORE THE CLUSTER WAS RECOVERED WOULD ELECT EACH OTHER by the membership in their
    /// logs, and decide beside the new incarnation: nothing in such a log counts any more.
    fn open_log(&mut self, mut log: S, incarnation: u32) -> Result<(), Fatal> {
        let is_lost = self.log_fault.as_ref().is_some_and(|fault| fault.is_lost);
        let loaded =
            log.load().and_then(|it| if is_lost { Err(LogError::OlderCopy) } else { Ok(it) });
        let recovered = match loaded {
            Ok(recovered) => recovered,
            Err(error) => return self.lose_log(log, error),
        };
        let node = RaftNode::resume(self.config.raft, log, recovered)?;
        self.log_fault = None;
        self.node = Some(match node.is_of_before(incarnation) {
            true => RaftNode::open_anew(self.config.raft, node.into_log())?,
            false => node,
        });
        Ok(())
    }

    /// Consensus stopped in the middle of a write; what it had decided before stays known here.
    pub(super) fn lose_node(&mut self, error: LogError) -> Result<(), Fatal> {
        self.rest_log();
        self.finish_known_proposals();
        match self.spare_log.take() {
            Some(log) => self.lose_log(log, error),
            None => Err(error.into()),
        }
    }

    /// `leader` counts on what this log had acknowledged, and it is not there: as good as lost.
    pub(super) fn forget_log(&mut self, leader: PeerId) -> Result<(), Fatal> {
        // A learner that begins anew has nothing that could be older; who decides alone has no leader.
        let has_state = self.node.as_ref().is_some_and(|node| node.state().is_some());
        if !has_state || self.decides_alone() {
            return Ok(());
        }
        self.rest_log();
        self.leader_hint = Some(leader);
        self.following.ask_anew();
        match self.spare_log.take() {
            Some(log) => self.lose_log(log, LogError::OlderCopy),
            None => Ok(()),
        }
    }

    pub(super) fn decides_alone(&self) -> bool {
        self.state().is_some_and(|state| is_only_voter(state, self.config.peer))
    }

    /// One that cannot be written is tried again from its beginning, as a new process would. One that is
    /// damaged may have forgotten a vote: it is as good as lost, and kept for whoever wants to look at it.
    fn lose_log(&mut self, mut log: S, error: LogError) -> Result<(), Fatal> {
        let (mut why, mut is_aside) = (error.to_string(), false);
        let is_lost = error.is_damage();
        if is_lost {
            if self.decides_alone() || self.ask_whom().is_none() {
                return Err(Fatal::Alone(error));
            }
            match log.set_aside() {
                Ok(()) => (self.log_is_empty, is_aside) = (true, true),
                Err(error) => why = error.to_string(),
            }
        } else if !matches!(error, LogError::Io(_)) {
            return Err(error.into());
        }
        self.spare_log = Some(log);
        let is_news = is_aside || self.log_fault.is_none();
        let retry_ms = self.now.boot_ms + REOPEN_MS;
        self.log_fault = (!is_aside).then(|| LogFault { why: why.clone(), retry_ms, is_lost });
        if is_news { self.tell_log_fault(why) } else { Ok(()) }
    }

    fn tell_log_fault(&mut self, why: String) -> Result<(), Fatal> {
        let peer = self.config.peer;
        self.outputs.push(Output::LogFailed { why: why.clone() });
        let name = self.state().and_then(|state| state.peers().get(&peer)).map(|p| p.name.clone());
        let Some(name) = name else { return Ok(()) };
        let command = Command::RecordEvent {
            severity: Severity::Error,
            code: "consensus_log".into(),
            message: format!("{name} does not vote: {why}"),
            subject: format!("peer:{}", peer.0),
        };
        let id = self.proposals.fresh_id();
        self.add_pending(id, Pending::Command(command))
    }
}

fn is_only_voter(state: &ClusterState, peer: PeerId) -> bool {
    let voters = &state.voters().voters;
    voters.len() == 1 && voters.contains(&peer)
}
