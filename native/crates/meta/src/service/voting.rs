//! The leader looks after the voters: see `crate::voting`.

use std::collections::BTreeMap;

use shoal_types::PeerId;

use super::message::ServiceMessage;
use super::meta_service::MetaService;
use crate::log_store::LogStore;
use crate::raft::{Fatal, RaftNode};
use crate::state::{ClusterState, Command, Proposal};
use crate::voting::{Answers, Attendance, Step, next_step, wanted_voters};

/// Between two looks at who is there and who should vote.
const LOOK_MS: u64 = 500;

#[derive(Debug, Default)]
pub struct Roll {
    /// Peers without a session, and since when this leader has missed them.
    absent_since: BTreeMap<PeerId, u64>,
    next_look_ms: u64,
    /// The last step was a change: what else is to be changed follows as soon as it is applied.
    is_changing: bool,
    /// Of the state in which there was nothing to be done while everybody was there: so it is until it changes.
    settled_at: Option<u64>,
}

impl<S: LogStore> MetaService<S> {
    pub(super) fn drive_voters(&mut self) -> Result<(), Fatal> {
        let now_ms = self.now.boot_ms;
        if !self.chooses_voters() {
            self.roll = Roll::default();
            return Ok(());
        }
        if self.roll.next_look_ms > now_ms {
            return Ok(());
        }
        self.roll.next_look_ms = now_ms + LOOK_MS;
        self.call_the_roll();
        let Some(state) = self.node.as_ref().and_then(|node| node.state()) else { return Ok(()) };
        let (index, all_there) = (state.index(), self.roll.absent_since.is_empty());
        if all_there && self.roll.settled_at == Some(index) {
            return Ok(());
        }
        // Those who learn catch up without a change of the state.
        let learns = !state.voters().learners.is_empty();
        let step = self.voting_step();
        self.roll.settled_at = (step.is_none() && all_there && !learns).then_some(index);
        self.take_step(step)
    }

    /// BETWEEN ONE VOTER AND THREE THERE ARE TWO, and if either of them fails, nobody leads: that must
    /// not last until the next look. Says whether something was changed.
    pub(super) fn go_on_with_voters(&mut self) -> Result<bool, Fatal> {
        let is_applied = |node: &RaftNode<S>| !node.is_changing_voters();
        let is_next = self.roll.is_changing && self.node.as_ref().is_some_and(is_applied);
        if !is_next || !self.chooses_voters() {
            return Ok(false);
        }
        self.call_the_roll();
        let step = self.voting_step();
        self.take_step(step)?;
        Ok(self.roll.is_changing)
    }

    fn chooses_voters(&self) -> bool {
        // An older leader's sessions look alive until they are over: nothing is known before.
        let knows = self.is_leader() && !self.sessions.is_settling(self.now.boot_ms);
        knows && self.config.manages_voters
    }

    fn call_the_roll(&mut self) {
        let now_ms = self.now.boot_ms;
        let Some(state) = self.node.as_ref().and_then(|node| node.state()) else { return };
        let absent = &mut self.roll.absent_since;
        absent.retain(|peer, _| state.peers().contains_key(peer));
        for peer in state.peers().keys() {
            if self.sessions.is_over(*peer, now_ms) && *peer != self.config.peer {
                absent.entry(*peer).or_insert(now_ms);
            } else {
                absent.remove(peer);
            }
        }
    }

    fn attendance(&self, state: &ClusterState, peer: PeerId) -> Attendance {
        let upkeep = state.maintenance();
        let Some(since) = self.roll.absent_since.get(&peer) else {
            let left = upkeep.left.contains_key(&peer);
            return if left { Attendance::Absent } else { Attendance::Present };
        };
        let planned = state.peers()[&peer].maintenance_until_ms > self.now.wall_ms;
        let long = self.now.boot_ms - since >= upkeep.settings.replace_voter_after_ms;
        if long && !planned { Attendance::Gone } else { Attendance::Absent }
    }

    fn voting_step(&self) -> Option<Step> {
        let node = self.node.as_ref()?;
        let state = node.state()?;
        let wanted = wanted_voters(state, self.config.peer, |peer| self.attendance(state, peer));
        let answers = |peer| Answers::of(state, peer, self.attendance(state, peer));
        let caught_up = |peer| node.has_caught_up(peer);
        next_step(state.voters(), &wanted, self.config.peer, caught_up, answers)
    }

    fn take_step(&mut self, step: Option<Step>) -> Result<(), Fatal> {
        self.roll.is_changing = false;
        let Some(node) = self.node.as_mut() else { return Ok(()) };
        match step {
            // Not possible now (leadership is moving): the next look decides anew.
            Some(Step::Change(change)) => {
                self.roll.is_changing = node.propose_conf_change(change)?.is_ok();
            }
            Some(Step::HandOver { to }) => node.transfer_leadership(to)?,
            None => {}
        }
        Ok(())
    }

    /// Leadership to the voter that is there and least behind. False: there is nobody, or this
    /// peer does not lead.
    pub(super) fn hand_over(&mut self) -> Result<bool, Fatal> {
        let Some(to) = self.successor(|_, _| true) else { return Ok(false) };
        let node = self.node.as_mut().expect("a leader has a node");
        node.transfer_leadership(to)?;
        Ok(true)
    }

    /// Of those that `suits` says yes to.
    pub(super) fn successor(&self, suits: impl Fn(&RaftNode<S>, PeerId) -> bool) -> Option<PeerId> {
        let node = self.node.as_ref().filter(|node| node.is_leader())?;
        let state = node.state()?;
        let voters = state.voters().voters.iter().copied();
        let others = voters.filter(|peer| *peer != self.config.peer);
        let present = others.filter(|peer| {
            let over = self.sessions.is_over(*peer, self.now.boot_ms);
            !over && !state.maintenance().left.contains_key(peer) && suits(node, *peer)
        });
        present.min_by_key(|peer| (node.lag_of(*peer), *peer))
    }

    /// Said with every renewal until the cluster knows it.
    pub(super) fn confess_lost_log(&mut self, leader: PeerId) {
        let known = |s: &ClusterState| s.maintenance().never_vote.contains(&self.config.peer);
        if self.lost_log && !self.state().is_some_and(known) && leader != self.config.peer {
            self.send(leader, ServiceMessage::LostLog {});
        }
    }

    pub(super) fn on_lost_log(&mut self, peer: PeerId) -> Result<(), Fatal> {
        let news = |s: &ClusterState| {
            s.peers().contains_key(&peer) && !s.maintenance().never_vote.contains(&peer)
        };
        if !self.is_leader() || !self.state().is_some_and(news) {
            return Ok(());
        }
        let id = self.proposals.fresh_id();
        let (time_ms, own) = (self.now.wall_ms, self.config.peer);
        let command = Command::NeverVote { peer };
        self.propose_as_leader(own, Proposal { id, time_ms, command })
    }
}
