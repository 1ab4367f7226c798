//! Keeps the writes of a connection that has ended from taking effect after a later request
//! (`docs/internals/clients.md`, rule C6). Each I/O thread has one [`Succession`], which its front ends
//! inform, and through which their requests pass on the way to the volumes. It performs no I/O.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use shoal_types::mutant;

/// How long a thread may rely on having found a connection open. The check needs no timer, because it
/// precedes all other work of an event-loop iteration.
pub const CHECK_INTERVAL_US: u64 = 250_000;

/// The volume and the ID of a request. No two requests in flight have the same.
pub type RequestKey = (u64, u64);

/// What the thread has to do next.
#[derive(Debug, PartialEq, Eq)]
pub enum Step<T> {
    /// Look for connections that their clients have closed, and abandon their writes.
    CheckSenders,
    /// Remove an abandoned write from the queue in which it waits, if it does.
    Withdraw(RequestKey),
    /// Pass a request that was held to [`Succession::admit`] again.
    Repeat(T),
}

/// What happens to a request on its way to its volume.
#[derive(Debug, PartialEq, Eq)]
pub enum Passage<T> {
    Admitted(T),
    /// It returns as a [`Step::Repeat`].
    Held,
    /// Its sender is gone, so it must end without an effect.
    Dropped,
}

/// The abandoned writes of one volume, and the requests that wait for their end.
struct Backlog<T> {
    abandoned: BTreeSet<u64>,
    held: Vec<(u64, T)>,
    held_since_us: u64,
}

/// The abandoned writes of one thread's volumes. `T` is a request.
pub struct Succession<T> {
    backlogs: BTreeMap<u64, Backlog<T>>,
    steps: VecDeque<Step<T>>,
    check_at_us: u64,
    /// When [`Self::next_step`] has work. It is 0 while there are `steps`, and otherwise `check_at_us`.
    due_us: u64,
}

impl<T> Default for Succession<T> {
    fn default() -> Self {
        Self { backlogs: BTreeMap::new(), steps: VecDeque::new(), check_at_us: 0, due_us: 0 }
    }
}

impl<T> Succession<T> {
    /// Returns whether no write is abandoned, so that [`Self::admit`] and [`Self::end`] may be skipped.
    #[inline]
    pub fn is_idle(&self) -> bool {
        self.backlogs.is_empty()
    }

    /// Returns whether the thread must call [`Self::next_step`] before it starts or releases a request.
    #[inline]
    pub fn is_due(&self, now_us: u64) -> bool {
        self.due_us <= now_us
    }

    /// Notes that a client has connected or begun to write. Its predecessor may have died so recently that
    /// the thread has not noticed.
    pub fn expect_successor(&mut self) {
        mutant!(PredecessorUnchecked => return);
        self.check_at_us = 0;
        self.due_us = 0;
    }

    /// Notes that the sender of a write is gone. The write must not have ended. Idempotent.
    pub fn abandon(&mut self, (volume, id): RequestKey) {
        let new = || Backlog { abandoned: BTreeSet::new(), held: Vec::new(), held_since_us: 0 };
        let backlog = self.backlogs.entry(volume).or_insert_with(new);
        if !backlog.abandoned.insert(id) {
            return;
        }
        self.due_us = 0;
        match backlog.held.iter().position(|(other, _)| *other == id) {
            Some(at) => self.steps.push_back(Step::Repeat(backlog.held.remove(at).1)),
            None => self.steps.push_back(Step::Withdraw((volume, id))),
        }
    }

    /// Decides a request that is about to reach its volume.
    pub fn admit(&mut self, (volume, id): RequestKey, request: T, now_us: u64) -> Passage<T> {
        let Some(backlog) = self.backlogs.get_mut(&volume) else {
            return Passage::Admitted(request);
        };
        if backlog.abandoned.contains(&id) {
            return Passage::Dropped;
        }
        mutant!(SuccessorServedAtOnce => return Passage::Admitted(request));
        if backlog.held.is_empty() {
            backlog.held_since_us = now_us;
        }
        backlog.held.push((id, request));
        Passage::Held
    }

    /// Notes that a request has ended, whatever its result.
    pub fn end(&mut self, (volume, id): RequestKey) {
        let Some(backlog) = self.backlogs.get_mut(&volume) else { return };
        if backlog.abandoned.remove(&id) && backlog.abandoned.is_empty() {
            self.release(volume);
        }
    }

    /// Releases the held requests of a volume that performs no more writes.
    pub fn release(&mut self, volume: u64) {
        if let Some(backlog) = self.backlogs.remove(&volume) {
            self.steps.extend(backlog.held.into_iter().map(|(_, request)| Step::Repeat(request)));
            self.due_us = 0;
        }
    }

    /// Returns the next thing to do. A check comes first, because it may abandon a held request.
    pub fn next_step(&mut self, now_us: u64) -> Option<Step<T>> {
        if self.check_at_us <= now_us {
            self.check_at_us = now_us + CHECK_INTERVAL_US;
            mutant!(PauseUnnoticed => self.check_at_us = u64::MAX);
            return Some(Step::CheckSenders);
        }
        while let Some(step) = self.steps.pop_front() {
            let Step::Withdraw(key) = step else { return Some(step) };
            mutant!(AbandonedWriteKept => continue);
            // The write may have ended since, and its ID may belong to another request by now.
            if self.is_abandoned(key) {
                return Some(step);
            }
        }
        self.due_us = self.check_at_us;
        None
    }

    fn is_abandoned(&self, (volume, id): RequestKey) -> bool {
        self.backlogs.get(&volume).is_some_and(|backlog| backlog.abandoned.contains(&id))
    }

    /// Returns since when requests of a volume have been held, if any are.
    pub fn held_since_us(&self, volume: u64) -> Option<u64> {
        let backlog = self.backlogs.get(&volume)?;
        (!backlog.held.is_empty()).then_some(backlog.held_since_us)
    }
}
