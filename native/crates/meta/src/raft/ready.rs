//! Processes the `Ready` batches of raft-rs. Safety depends on the order of the steps: a snapshot
//! is durable and installed before later entries are applied, entries and votes are durable before
//! the messages that acknowledge them are released, and only locally durable entries are applied.

use raft::eraftpb::{Entry, Message};
use raft::{Ready, StateRole};
use shoal_state::{ClusterState, ConfChange};
use shoal_types::PeerId;

use super::conf_change::to_library;
use super::message::{RaftMessage, conf_state, entry_from_library, snapshot_from_library};
use super::node::{Effects, Fatal, RaftNode};
use super::rebuild::is_present;
use crate::log_store::{LogEntry, LogStore, Position, Snapshot};
use crate::machine::{Effect, StateMachine};

impl<S: LogStore> RaftNode<S> {
    /// Persists and applies all pending work, and returns the resulting effects. Call it after
    /// every tick, message, proposal and read.
    pub fn ready(&mut self) -> Result<Effects, Fatal> {
        while self.call(|raw| raw.has_ready())? == Some(true) {
            let Some(ready) = self.call(|raw| raw.ready())? else { continue };
            self.process(ready)?;
        }
        self.step_down_if_removed()?;
        self.make_wanted_snapshot();
        self.compact()?;
        let applied = self.state().map_or(0, ClusterState::index);
        self.effects.reads = self.reads.ready(applied);
        Ok(std::mem::take(&mut self.effects))
    }

    fn process(&mut self, mut ready: Ready) -> Result<(), Fatal> {
        let panics = self.panics;
        self.send(ready.take_messages());
        if is_present(ready.snapshot().get_metadata()) {
            self.install(snapshot_from_library(ready.snapshot()))?;
        }
        self.apply(ready.take_committed_entries())?;
        if self.panics != panics {
            return Ok(());
        }
        self.persist(&mut ready)?;
        self.send(ready.take_persisted_messages());
        for read in ready.take_read_states() {
            self.reads.confirmed(read.index, &read.request_ctx);
        }
        let Some(mut light) = self.call(|raw| raw.advance(ready))? else { return Ok(()) };
        if let Some(commit) = light.commit_index() {
            self.raw.mut_store().hard_state.commit = commit;
        }
        self.send(light.take_messages());
        self.apply(light.take_committed_entries())?;
        if self.panics == panics {
            self.call(|raw| raw.advance_apply())?;
        }
        Ok(())
    }

    fn send(&mut self, messages: Vec<Message>) {
        for message in messages {
            self.note_snapshot_sent(message.get_msg_type(), message.to);
            if let Some(own) = RaftMessage::from_library(&message) {
                self.effects.send.push((PeerId(own.to), own.encode()));
            }
        }
    }

    fn persist(&mut self, ready: &mut Ready) -> Result<(), Fatal> {
        let entries = ready.take_entries();
        let mut hard_state = self.raw.store().hard_state;
        if let Some(changed) = ready.hs() {
            hard_state.term = changed.term;
            hard_state.vote = changed.vote;
            hard_state.commit = changed.commit;
        }
        // A commit index alone needs no sync, because the leader sends it again. It must be
        // persisted together with entries, though: a peer that holds a membership change must know
        // after a crash that the previous change was committed.
        if ready.must_sync() || !entries.is_empty() {
            let own: Vec<LogEntry> = entries.iter().map(entry_from_library).collect();
            self.log.append(hard_state, &own)?;
        }
        let store = self.raw.mut_store();
        store.hard_state = hard_state;
        store.append(entries);
        Ok(())
    }

    fn install(&mut self, snapshot: Snapshot) -> Result<(), Fatal> {
        let state = ClusterState::decode(&snapshot.state).map_err(Fatal::Snapshot)?;
        let at = snapshot.at;
        let store = self.raw.mut_store();
        store.hard_state.commit = store.hard_state.commit.max(at.index);
        store.hard_state.term = store.hard_state.term.max(at.term);
        let hard_state = store.hard_state;
        store.reset(at, snapshot.voters.clone());
        self.log.replace(&snapshot, hard_state, at, &[])?;
        self.ignores_old_log = false;
        self.snapshot_index = at.index;
        self.machine = Some(StateMachine::new(state));
        self.effects.installed = true;
        Ok(())
    }

    fn apply(&mut self, entries: Vec<Entry>) -> Result<(), Fatal> {
        for entry in entries {
            let machine = self.machine.as_mut().expect("entries follow a snapshot");
            let index = entry.index;
            // A rebuilt library may deliver entries that are already applied.
            if index <= machine.state().index() {
                continue;
            }
            let generation = |state: &ClusterState| state.tie_break().map(|one| one.generation);
            let before = generation(machine.state());
            let effect = machine.apply(entry_from_library(&entry));
            let is_new_generation = generation(machine.state()) != before;
            match effect.map_err(|error| Fatal::UnknownCommand { index, error })? {
                Effect::Nothing => {}
                Effect::Membership(change) => self.apply_conf_change(index, change)?,
                Effect::Command(applied) => {
                    self.has_failed_entry |= applied.failure.is_some();
                    self.effects.applied.push(*applied);
                    // After a restart, this peer would otherwise have to win the previous one too.
                    if is_new_generation {
                        self.persist_commit(index)?;
                    }
                }
            }
        }
        Ok(())
    }

    fn apply_conf_change(&mut self, index: u64, change: ConfChange) -> Result<(), Fatal> {
        self.persist_commit(index)?;
        let state = self.state().expect("entries follow a snapshot");
        let library = to_library(change);
        let expected = conf_state(state.voters());
        let made = self.call(|raw| raw.apply_conf_change(&library))?;
        if let Some(Ok(made)) = made {
            let mut found = (made.get_voters().to_vec(), made.get_learners().to_vec());
            found.0.sort_unstable();
            found.1.sort_unstable();
            let expected = (expected.get_voters().to_vec(), expected.get_learners().to_vec());
            assert_eq!(found, expected, "library and state agree on who votes");
        }
        Ok(())
    }

    /// Persists the commit index before a membership change takes effect. Otherwise, after a
    /// restart, the last of two voters would request the vote of the removed one, which has closed
    /// its log by then.
    fn persist_commit(&mut self, index: u64) -> Result<(), Fatal> {
        let mut hard_state = self.raw.store().hard_state;
        hard_state.commit = hard_state.commit.max(index);
        self.log.append(hard_state, &[])?;
        self.raw.mut_store().hard_state = hard_state;
        Ok(())
    }

    /// Steps down if an earlier leader's entry removed this leader. The library would keep leading
    /// without counting itself.
    fn step_down_if_removed(&mut self) -> Result<(), Fatal> {
        if self.raw.raft.state == StateRole::Leader && !self.raw.raft.promotable() {
            self.call(|raw| {
                let term = raw.raft.term;
                raw.raft.become_follower(term, 0);
                raw.raft.msgs.clear();
            })?;
        }
        Ok(())
    }

    /// Creates the snapshot that the library requested. It uses the current state, so that it lists
    /// every member that needs it.
    fn make_wanted_snapshot(&mut self) {
        if self.raw.store().wants_snapshot()
            && let Some(snapshot) = self.snapshot_now()
        {
            self.raw.mut_store().offer(snapshot);
        }
    }

    /// Returns a snapshot of the current state, if there is one.
    pub fn snapshot_now(&self) -> Option<Snapshot> {
        let state = self.state()?;
        let at = self.raw.store().position(state.index())?;
        Some(Snapshot { at, voters: state.voters().clone(), state: state.encode().into() })
    }

    fn compact(&mut self) -> Result<(), Fatal> {
        let Some(applied) = self.state().map(ClusterState::index) else { return Ok(()) };
        let store = self.raw.store();
        let grown = applied - self.snapshot_index >= self.config.compact_entries;
        let must_empty =
            self.has_failed_entry || !grown && store.bytes() >= self.config.compact_bytes;
        if !grown && !must_empty || applied == self.snapshot_index {
            return Ok(());
        }
        let snapshot = self.snapshot_now().expect("an applied entry is in the log");
        let by_count = applied.saturating_sub(self.config.keep_entries);
        let until = if must_empty { applied } else { by_count.max(store.start().index) };
        let start: Position = store.position(until).expect("between start and applied");
        let kept = store.after(until, u64::MAX, usize::MAX).expect("after the start");
        self.log.replace(&snapshot, store.hard_state, start, &kept)?;
        self.snapshot_index = applied;
        self.has_failed_entry = false;
        self.raw.mut_store().drop_until(until);
        Ok(())
    }
}
