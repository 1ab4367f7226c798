//! The service itself: who this peer is, what comes in, what goes out.

use std::collections::BTreeMap;

use shoal_engine::insync::Probe;
use shoal_engine::lease::Holder;
use shoal_types::{DiskId, HeadEpoch, MapEpoch, PeerId, VolumeId};

use super::api::{Now, Output, ServiceConfig, ServiceInit, SessionState};
use super::guard::Held;
use super::judgement::Judge;
use super::message::{ReportKind, ServiceMessage};
use super::proposals::{Pending, Proposals};
use super::reads::Reads;
use super::sessions::Sessions;
use super::silence::Silence;
use super::slow_disks::SlowDisks;
use super::store_checks::StoreChecks;
use super::voting::Roll;
use crate::follow::Follower;
use crate::hex::ProposalId;
use crate::log_store::LogStore;
use crate::raft::{Effects, Fatal, RaftNode, Refused};
use crate::state::{ClusterState, Command, ConfChange};

/// See the module's description.
pub struct MetaService<S> {
    pub(super) config: ServiceConfig,
    pub(super) node: Option<RaftNode<S>>,
    /// Kept until this peer learns, and after it stopped voting.
    pub(super) spare_log: Option<S>,
    pub(super) log_fault: Option<super::own_log::LogFault>,
    pub(super) follower: Follower,
    pub(super) following: super::following::Following,
    pub(super) proposals: Proposals,
    pub(super) reads: Reads,
    pub(super) sessions: Sessions,
    pub(super) holder: Holder,
    pub(super) judge: Judge,
    pub(super) store_checks: StoreChecks,
    /// Proposals that wait for stores to answer.
    pub(super) held: BTreeMap<ProposalId, Held>,
    pub(super) slow_disks: SlowDisks,
    /// When it was last proposed that a recovered cluster goes on without who is unheard.
    pub(super) hearing_ended_ms: u64,
    /// Peers whose sessions were over, and when that was proposed.
    pub(super) marked_down: std::collections::BTreeMap<PeerId, u64>,
    pub(super) roll: Roll,
    pub(super) silence: Silence,
    pub(super) outputs: Vec<Output>,
    pub(super) now: Now,
    pub(super) leader_hint: Option<PeerId>,
    pub(super) last_raft_tick_ms: u64,
    pub(super) ticked_ms: u64,
    shown: (u64, MapEpoch),
    /// What is in `spare_log` is nothing: it never promised anything, or forgot what.
    pub(super) log_is_empty: bool,
    /// Has voted, and has no log: it must be removed and added under a new id.
    pub(super) lost_log: bool,
    /// Incarnation and index with which the log of the only voter ended at the start.
    pub(super) ended_at: Option<(u64, u64)>,
    /// A newer incarnation exists: until its state is here, this peer takes no part in any.
    pub(super) superseded_by: u32,
    pub(super) rival: Option<super::succession::Rival>,
    /// The authority's key was asked for.
    pub(super) wants_key: bool,
    /// Several calls are settled together.
    is_held: bool,
}

impl<S: LogStore> MetaService<S> {
    pub fn open(config: ServiceConfig, init: ServiceInit<S>, now: Now) -> Result<Self, Fatal> {
        let mut service = Self {
            config,
            node: None,
            spare_log: None,
            log_fault: None,
            follower: Follower::new(init.state),
            following: super::following::Following::new(init.contacts),
            proposals: Proposals::new(config.process),
            reads: Reads::default(),
            sessions: Sessions::default(),
            holder: Holder::new(),
            judge: Judge::default(),
            store_checks: StoreChecks::default(),
            held: BTreeMap::new(),
            slow_disks: SlowDisks::default(),
            hearing_ended_ms: 0,
            marked_down: Default::default(),
            roll: Roll::default(),
            silence: Silence::default(),
            outputs: vec![],
            now,
            leader_hint: None,
            last_raft_tick_ms: now.boot_ms,
            ticked_ms: now.boot_ms,
            shown: Default::default(),
            log_is_empty: true,
            lost_log: false,
            ended_at: None,
            superseded_by: 0,
            rival: None,
            wants_key: false,
            is_held: false,
        };
        match init.has_log {
            true => service.begin_with_log(init.log)?,
            false => service.spare_log = Some(init.log),
        }
        service.settle()?;
        Ok(service)
    }

    /// The state as applied here: of consensus where it is ahead, else as followed.
    pub fn state(&self) -> Option<&ClusterState> {
        let voted = self.node.as_ref().and_then(RaftNode::state);
        let followed = self.follower.state();
        match (voted, followed) {
            (Some(a), Some(b)) if b.index() > a.index() => Some(b),
            (None, b) => b,
            (a, _) => a,
        }
    }

    pub fn is_leader(&self) -> bool {
        self.node.as_ref().is_some_and(RaftNode::is_settled_leader)
    }

    pub fn leader(&self) -> Option<PeerId> {
        match &self.node {
            Some(node) if node.leader().is_some() => node.leader(),
            _ => self.leader_hint,
        }
    }

    /// As `leader`, for people: ONLY WHOM THIS PEER HEARS ITSELF. Peers that are cut off together name the old one
    /// to each other for a while.
    pub fn present_leader(&self) -> Option<PeerId> {
        let now_ms = self.now.boot_ms;
        let was_granted = self.holder.held_since_ms(now_ms, self.config.lease_ms).is_some();
        self.heard_leader().or_else(|| self.leader_hint.filter(|_| was_granted))
    }

    /// This peer is a voter that has lost its log. It follows, and never votes again.
    pub fn lost_log(&self) -> bool {
        self.lost_log
    }

    pub fn peer(&self) -> PeerId {
        self.config.peer
    }

    pub fn node(&self) -> Option<&RaftNode<S>> {
        self.node.as_ref()
    }

    /// Everything to be done since the last call. Act in order.
    pub fn take_outputs(&mut self) -> Vec<Output> {
        std::mem::take(&mut self.outputs)
    }

    /// Call it when `pace` says so; more often does no harm.
    pub fn tick(&mut self, now: Now) -> Result<(), Fatal> {
        self.see(now);
        self.ticked_ms = self.now.boot_ms;
        self.tick_consensus()?;
        self.settle()?;
        self.drive_proposals()?;
        self.drive_reads()?;
        self.drive_lease_length()?;
        self.drive_sessions()?;
        self.drive_judgement()?;
        self.drive_held()?;
        self.drive_slow_disks()?;
        self.drive_cut_off()?;
        self.drive_hearing()?;
        self.drive_voters()?;
        self.drive_silence()?;
        self.drive_following();
        self.settle()
    }

    /// As often as time has passed for.
    fn tick_consensus(&mut self) -> Result<(), Fatal> {
        let (now_ms, tick_ms) = (self.now.boot_ms, self.config.raft_tick_ms);
        while now_ms.saturating_sub(self.last_raft_tick_ms) >= tick_ms {
            self.last_raft_tick_ms += tick_ms;
            // After a pause there is nothing to catch up: others ran elections meanwhile.
            if now_ms - self.last_raft_tick_ms > 4 * tick_ms {
                self.last_raft_tick_ms = now_ms;
            }
            if let Some(node) = &mut self.node {
                node.tick()?;
            }
        }
        Ok(())
    }

    /// What comes until `settle_held` is settled together: ONE SYNC OF THE LOG FOR ALL OF IT, and no
    /// message or answer before that.
    pub fn hold(&mut self) {
        self.is_held = true;
    }

    pub fn settle_held(&mut self) -> Result<(), Fatal> {
        self.is_held = false;
        self.settle()
    }

    /// A message from `from`, as its connection proves. One that cannot be read is dropped.
    pub fn receive(&mut self, from: PeerId, bytes: &[u8], now: Now) -> Result<(), Fatal> {
        self.see(now);
        let Ok(message) = ServiceMessage::decode(bytes) else { return Ok(()) };
        self.sessions.hear(from, self.now.boot_ms);
        self.handle(from, message)?;
        self.settle()
    }

    /// `done` comes as `Output::Proposed`. The id must be new, or that of the same command.
    pub fn propose(&mut self, id: ProposalId, command: Command, now: Now) -> Result<(), Fatal> {
        self.see(now);
        self.add_pending(id, Pending::Command(command))?;
        self.settle()
    }

    /// Rule 11, judged by the leader. The answer comes as `Output::Proposed`; a head that may still
    /// be held elsewhere is `Rejection::HeadHeld`, to be asked for again.
    pub fn take_head(
        &mut self,
        id: ProposalId,
        volume: VolumeId,
        generation: u64,
        expected: HeadEpoch,
        now: Now,
    ) -> Result<(), Fatal> {
        self.see(now);
        self.add_pending(id, Pending::TakeHead { volume, generation, expected })?;
        self.settle()
    }

    /// `Output::Barrier` comes when this peer shows all that was committed before the call.
    pub fn barrier(&mut self, token: u64, now: Now) -> Result<(), Fatal> {
        self.see(now);
        self.add_barrier(token)?;
        self.settle()
    }

    /// This peer's heads cannot use `disk`; repeat while it lasts. The leader judges.
    pub fn report(&mut self, disk: DiskId, kind: ReportKind, now: Now) -> Result<(), Fatal> {
        self.see(now);
        match self.leader() {
            Some(leader) if leader == self.config.peer => {
                self.note_report(leader, disk, kind)?;
            }
            Some(leader) => self.send(leader, ServiceMessage::Report { disk, kind }),
            None => {}
        }
        self.settle()
    }

    /// The answer to `Output::Probe`.
    pub fn probed(&mut self, disk: DiskId, probe: Probe, now: Now) -> Result<(), Fatal> {
        self.see(now);
        self.judge.note_probe(disk, probe, now.boot_ms);
        self.store_checks.note(disk, probe);
        // MANY MAY BE ASKED AT ONCE, and each look goes over all groups: the last answer, or a tick, decides.
        if self.judge.is_judged(disk) || !self.store_checks.is_waiting(now.boot_ms) {
            self.drive_judgement()?;
            self.drive_held()?;
        }
        self.settle()
    }

    /// Until when (CLOCK_BOOTTIME) reads may be answered without asking anybody; 0: not at all.
    pub fn lease_until_ms(&self) -> u64 {
        self.holder.valid_until_ms()
    }

    /// All peers, and until when their leases may run, on this leader's clock.
    pub fn sessions(&self, now_ms: u64) -> BTreeMap<PeerId, (SessionState, u64)> {
        let shown = |(peer, until_ms): (PeerId, u64)| {
            let state = match until_ms > now_ms {
                true if self.sessions.is_gone(peer) => SessionState::Gone,
                true if self.sessions.is_held(peer, now_ms) => SessionState::Live,
                true => SessionState::Unheard,
                false => SessionState::Lapsed,
            };
            (peer, (state, until_ms))
        };
        self.sessions.shown(self.state()).into_iter().map(shown).collect()
    }

    pub fn change_voters(
        &mut self,
        change: ConfChange,
        now: Now,
    ) -> Result<Result<(), crate::raft::NotProposed>, Fatal> {
        self.see(now);
        let leader = self.leader();
        let Some(node) = &mut self.node else {
            return Ok(Err(crate::raft::NotProposed::NotLeader { leader }));
        };
        let proposed = node.propose_conf_change(change)?;
        self.settle()?;
        Ok(proposed)
    }

    pub fn transfer_leadership(&mut self, to: PeerId, now: Now) -> Result<(), Fatal> {
        self.see(now);
        if let Some(node) = &mut self.node {
            node.transfer_leadership(to)?;
        }
        self.settle()
    }

    /// Before this peer goes: somebody else leads. Says whether there is anybody; until
    /// `is_leading` is false, this peer still does.
    pub fn hand_over_leadership(&mut self, now: Now) -> Result<bool, Fatal> {
        self.see(now);
        let begun = self.hand_over()?;
        self.settle()?;
        Ok(begun)
    }

    /// By consensus, settled or not.
    pub fn is_leading(&self) -> bool {
        self.node.as_ref().is_some_and(RaftNode::is_leader)
    }

    pub fn disconnected(&mut self, peer: PeerId, now: Now) -> Result<(), Fatal> {
        self.see(now);
        if let Some(node) = &mut self.node {
            node.unreachable(peer)?;
        }
        self.sessions.lose_touch(peer);
        self.following.forget(peer);
        self.leader_hint = self.leader_hint.filter(|leader| *leader != peer);
        self.settle()
    }

    /// Callers may have read their clocks in another order than they call.
    pub(super) fn see(&mut self, now: Now) {
        self.now = Now { boot_ms: now.boot_ms.max(self.now.boot_ms), ..now };
    }

    pub(super) fn send(&mut self, to: PeerId, message: ServiceMessage) {
        self.outputs.push(Output::Send { to, bytes: message.encode() });
    }

    fn handle(&mut self, from: PeerId, message: ServiceMessage) -> Result<(), Fatal> {
        use ServiceMessage as M;
        match message {
            M::Raft { bytes } => self.step(from, &bytes),
            M::Propose { proposal } => self.on_propose(from, proposal),
            M::TakeHead { id, volume, process, generation, expected } => {
                self.on_take_head(from, id, volume, process, generation, expected)
            }
            M::NotProposed { id, why } => self.on_not_proposed(id, why),
            M::Read { request } => self.on_read(from, request),
            M::ReadAnswer { request, index } => {
                self.reads.answered(request, index);
                Ok(())
            }
            M::Renew { sequence, process, level } => self.on_renew(from, sequence, process, level),
            M::Granted { sequence, duration_ms, applied } => {
                self.on_granted(from, sequence, duration_ms, applied);
                Ok(())
            }
            M::EndSession { process } => {
                self.on_end_session(from, process);
                Ok(())
            }
            M::Report { disk, kind } => self.note_report(from, disk, kind),
            M::Blamed { disk } => {
                self.outputs.push(Output::Blamed { disk });
                Ok(())
            }
            M::Follow { request } => {
                self.on_follow(from, request);
                Ok(())
            }
            M::Followed { reply } => self.on_followed(from, reply),
            M::NotLeader { leader } => {
                self.on_not_leader(from, leader);
                Ok(())
            }
            M::LostLog {} => self.on_lost_log(from),
            M::ControlSilent {} => {
                self.on_control_silent(from);
                Ok(())
            }
            M::KeyWanted {} => {
                self.on_key_wanted(from);
                Ok(())
            }
            M::Superseded { incarnation } => {
                self.on_superseded(from, incarnation);
                Ok(())
            }
            M::Key { seed } => {
                self.on_key(from, seed);
                Ok(())
            }
        }
    }

    /// TIME THAT HAS PASSED COUNTS BEFORE the message, or a leader that was just heard would be missed.
    fn step(&mut self, from: PeerId, bytes: &[u8]) -> Result<(), Fatal> {
        self.tick_consensus()?;
        let Some(node) = &mut self.node else { return Ok(()) };
        match node.step_known(from, bytes, self.follower.state())? {
            Err(Refused::Forgotten) => self.forget_log(from),
            // What the gate refuses is counted in the node, and never answered.
            Ok(()) | Err(_) => {
                self.note_message_of(from);
                Ok(())
            }
        }
    }

    /// Runs consensus until it is quiet, and tells everybody what became of it.
    pub(super) fn settle(&mut self) -> Result<(), Fatal> {
        if self.is_held {
            return Ok(());
        }
        self.note_role();
        self.run_consensus()?;
        while self.go_on_with_voters()? {
            self.run_consensus()?;
        }
        self.note_role();
        self.adopt_role()?;
        self.finish_reads();
        self.use_grants();
        self.show_state();
        Ok(())
    }

    fn run_consensus(&mut self) -> Result<(), Fatal> {
        while let Some(node) = &mut self.node {
            let effects = match node.ready() {
                Err(Fatal::Log(error)) => return self.lose_node(error),
                effects => effects?,
            };
            let quiet = effects.send.is_empty()
                && effects.applied.is_empty()
                && effects.reads.is_empty()
                && !effects.installed;
            self.absorb(effects)?;
            if quiet {
                break;
            }
        }
        Ok(())
    }

    fn absorb(&mut self, effects: Effects) -> Result<(), Fatal> {
        for (to, bytes) in effects.send {
            self.send(to, ServiceMessage::Raft { bytes: bytes.into() });
        }
        for entry in effects.applied {
            self.finish_proposal(entry.proposal, entry.index, entry.outcome);
        }
        if effects.installed {
            self.finish_known_proposals();
        }
        for context in effects.reads {
            self.on_read_confirmed(context)?;
        }
        Ok(())
    }

    /// A new term of leadership: what the one before promised is waited out.
    fn note_role(&mut self) {
        let leads = self.node.as_ref().filter(|node| node.is_leader());
        let term = leads.map(RaftNode::term);
        if self.sessions.led_term() != term {
            self.begin_sessions(term);
            self.reads.lose_rounds();
            self.judge = Judge::default();
        }
        if self.is_leader() {
            self.sessions.inherit(self.longest_lease_ms(), self.config.lease_ms);
        }
    }

    fn show_state(&mut self) {
        let Some(state) = self.state() else { return };
        let shown = (state.index(), state.map_epoch());
        if shown.0 > self.shown.0 {
            self.shown = shown;
            let (index, map_epoch) = shown;
            self.outputs.push(Output::StateChanged { index, map_epoch });
            self.answer_followers();
        }
    }
}
