//! The invariants of the search, which `SearchState` checks as it takes steps. Histories are
//! linearizable, acknowledged writes are on all in-sync members, and idle members are equal.

use shoal_engine::head::{ClientReply, Segment};

use super::state::{LAYER, MemberSlot, PG, PendingOp, SearchState};
use crate::history::value::value_of;
use crate::history::{Action as Effect, is_linearizable};

impl SearchState {
    /// Records the end of a client request and checks the history. `result` is `None` if it failed.
    pub(super) fn on_completed(&mut self, op: u64, result: Option<ClientReply>) {
        let Some(at) = self.pending.iter().position(|d| d.op == op) else { return };
        let pending = self.pending.remove(at);
        let end = self.tick();
        let effect = match (pending.value, result) {
            (Some(value), Some(_)) => {
                // A write of zeros need not leave an entry (docs/internals/protocol.md, rule 31).
                if value != 0 {
                    self.note_acked(&pending, value);
                }
                Effect::Write(value)
            }
            (None, Some(ClientReply::Read(segments))) => {
                let first = segments.first().expect("a read returns a segment");
                let value = match first {
                    Segment::Data(data) => value_of(data).unwrap_or(u64::MAX),
                    Segment::Zeros(_) => 0,
                    Segment::Allocated(_) | Segment::Unchanged(_) => {
                        unreachable!("a read returns its data")
                    }
                };
                Effect::Read(value)
            }
            _ => return self.record_unknown_outcome(&pending),
        };
        let register = &mut self.histories[pending.block as usize];
        register.add(pending.start, Some(end), effect);
        let mut known = register.clone();
        for other in self.pending.iter().filter(|d| d.block == pending.block) {
            if let Some(value) = other.value {
                known.add(other.start, None, Effect::Write(value));
            }
        }
        if !is_linearizable(&known) {
            let lines = known.lines().join("; ");
            self.fail(format!("block {} is not linearizable: {lines}", pending.block));
        }
    }

    /// Remembers an acknowledged write. Every in-sync member must hold it or a newer version.
    fn note_acked(&mut self, pending: &PendingOp, value: u64) {
        let holds = |m: &MemberSlot| {
            let entry = m.store.durable().blocks.get(&(PG, LAYER, pending.block))?;
            let read = m.store.read_block(PG, LAYER, pending.block).ok()?;
            let held = match read {
                shoal_types::BlockState::Data { data, .. } => value_of(&data),
                _ => Some(0),
            };
            // A later head may already have rolled the write forward under its own version.
            let own = u64::from(entry.version.head_epoch.0) == pending.head;
            (own && held == Some(value)).then_some(entry.version)
        };
        if let Some(version) = self.members.iter().find_map(|m| holds(m)) {
            self.acked.push((pending.block, version));
        }
        self.check_acked("a write was acknowledged");
    }

    pub(super) fn check_acked(&mut self, trigger: &str) {
        for (block, version) in &self.acked {
            for slot in self.members.iter().filter(|m| self.record.is_in_sync(m.disk)) {
                let entry = slot.store.durable().blocks.get(&(PG, LAYER, *block));
                if entry.is_none_or(|e| e.version < *version) {
                    let reason =
                        format!("{trigger}, but {} lacks block {block} at {version:?}", slot.disk);
                    self.violation.get_or_insert(reason);
                }
            }
        }
    }

    /// Checks that all in-sync members are equal, if nothing is in flight and the newest head is
    /// active.
    pub(super) fn check_idle_members_agree(&mut self) {
        let newest = self.heads.iter().any(|h| h.active && h.epoch == self.epoch);
        if !self.net.is_empty() || !self.pending.is_empty() || !newest || self.heads.len() > 1 {
            return;
        }
        let view_epoch = self.heads[0].view_epoch == self.record.epoch;
        if !view_epoch || self.heads[0].head.status().sub_requests_in_flight > 0 {
            return;
        }
        for block in 0..self.blocks {
            let state = |m: &MemberSlot| match m.store.read_block(PG, LAYER, block) {
                Ok(shoal_types::BlockState::Data { data, .. }) => value_of(&data),
                _ => Some(0),
            };
            let in_sync = || self.members.iter().filter(|m| self.record.is_in_sync(m.disk));
            let first = in_sync().next().map(|m| state(m));
            if in_sync().any(|m| Some(state(m)) != first) {
                return self.fail(format!("block {block} differs between idle in-sync members"));
            }
        }
    }

    fn fail(&mut self, reason: String) {
        self.violation.get_or_insert(reason);
    }
}
