//! A model of the tie-breaker's storage, and of the control processes that use it
//! (`src/services/tie-breaker`). The storage can be full, can hang, and can be restored without its records.

use std::collections::BTreeMap;

use shoal_meta::hex::Hex;
use shoal_meta::state::{BackupPlace, ClusterState, Command, TieBreaker};
use shoal_types::mutant;

use crate::context::{Context, ServiceEvent, id_of};

/// The interval at which a voter checks the storage.
pub const CHECK_INTERVAL_US: u64 = 60_000_000;
const FAULT_US_MAX: u64 = 12_000_000;

/// Returns the storage of every simulated cluster.
pub fn storage_record() -> TieBreaker {
    let place = BackupPlace::Directory { path: "/share".into() };
    TieBreaker::Storage { id: Hex([1; 8]), place, sealed: "old".into() }
}

#[derive(Default)]
pub struct TieBreakerStorage {
    /// The winner of each generation.
    records: BTreeMap<u64, u64>,
    /// The winners that each peer has seen, by peer and generation. They survive a crash.
    answers: BTreeMap<(u64, u64), u64>,
    /// The newest generation that a voter has recorded as open (rule T11).
    opened: u64,
    /// The newest incarnation that a voter has recorded (rule T12).
    incarnation: u32,
    check_at_us: BTreeMap<u64, u64>,
    /// Until this time, no record can be created.
    pub full_until_us: u64,
    /// Until this time, requests are delayed.
    pub hung_until_us: u64,
}

impl TieBreakerStorage {
    /// Sends a claim to the storage.
    pub fn request(&self, peer: u64, generation: u64, cx: &mut Context) {
        let delay_us = self.hung_until_us.saturating_sub(cx.now_us) + cx.delay();
        cx.schedule_service_event(peer, delay_us, ServiceEvent::Claim { generation });
    }

    /// Executes a claim, and sends the answer unless it has failed.
    pub fn claim(&mut self, peer: u64, generation: u64, cx: &mut Context) {
        let is_given_up = cx.read(peer, |state| state.incarnation() < self.incarnation);
        let successor = (is_given_up == Some(true)).then_some((peer + 1) % cx.plan.peers);
        if let Some(winner) = successor.or_else(|| self.confirm(peer, generation, cx)) {
            let delay_us = cx.delay();
            let answer = ServiceEvent::Claimed { generation, winner };
            return cx.schedule_service_event(peer, delay_us, answer);
        }
        let lost = self.answers.get(&(peer, generation)).copied().filter(|winner| *winner != peer);
        mutant!(LostClaimForgotten => let lost = None);
        let Some(winner) = lost.or_else(|| self.create(generation, peer, cx)) else { return };
        self.answers.insert((peer, generation), winner);
        let delay_us = cx.delay();
        cx.schedule_service_event(peer, delay_us, ServiceEvent::Claimed { generation, winner });
    }

    /// Answers the holder of a closed generation, which loses if the storage knows of a later time (rule
    /// T11). Returns `None` for any other claim.
    fn confirm(&self, peer: u64, generation: u64, cx: &Context) -> Option<u64> {
        let state = cx.nodes[peer].state()?;
        let current = state.tie_break()?.generation;
        let is_holder = current.number == generation && current.holder == Some(id_of(peer));
        let is_outdated = self.opened > state.index();
        is_holder.then_some(if is_outdated { (peer + 1) % cx.plan.peers } else { peer })
    }

    /// Returns the peer that the record names, or `None` if there is no space for it.
    fn create(&mut self, generation: u64, peer: u64, cx: &Context) -> Option<u64> {
        if cx.now_us >= self.full_until_us {
            self.records.entry(generation).or_insert(peer);
        }
        self.records.get(&generation).copied()
    }

    /// Runs a voter's periodic check if it is due. Returns the command that replaces a spent generation.
    pub fn check(&mut self, peer: u64, cx: &Context) -> Option<Command> {
        let state = cx.nodes[peer].state()?;
        let generation =
            state.tie_break().filter(|one| one.breaker == storage_record())?.generation;
        if cx.now_us >= self.hung_until_us.max(self.full_until_us) {
            self.record_incarnation(state.incarnation());
            if generation.is_open {
                self.opened = self.opened.max(generation.number);
            }
        }
        let due_us = self.check_at_us.entry(peer).or_default();
        if cx.now_us < self.hung_until_us.max(*due_us)
            || !state.voters().voters.contains(&id_of(peer))
        {
            return None;
        }
        *due_us = cx.now_us + CHECK_INTERVAL_US;
        self.repair(peer, cx);
        let is_spent = generation.is_open && self.records.contains_key(&generation.number);
        let breaker = Some(storage_record());
        let expected = generation.number;
        is_spent.then_some(Command::SetTieBreaker { breaker, expected })
    }

    fn record_incarnation(&mut self, incarnation: u32) {
        mutant!(RecoveryNotRecorded => return);
        self.incarnation = self.incarnation.max(incarnation);
    }

    /// Creates the records that `peer` has seen, if they are missing.
    fn repair(&mut self, peer: u64, cx: &Context) {
        mutant!(RecordNotRepaired => return);
        for ((_, generation), winner) in self.answers.clone().range((peer, 0)..(peer + 1, 0)) {
            self.create(*generation, *winner, cx);
        }
    }

    /// Restores the storage from a snapshot that has no record.
    pub fn restore(&mut self) {
        self.records.clear();
        self.opened = 0;
        self.incarnation = 0;
    }

    /// Injects one fault. A restore spares the records that a voter may still claim without having seen
    /// them, because nothing can then prevent a split. The trials restore those too.
    pub fn inject_fault(&mut self, cx: &mut Context) -> bool {
        let until_us = cx.now_us + cx.rng.range(500_000, FAULT_US_MAX);
        match cx.rng.below(3) {
            0 => self.full_until_us = until_us,
            1 => self.hung_until_us = until_us,
            _ => self.records.retain(|generation, winner| {
                let has_passed = |state: &ClusterState| {
                    state.tie_break().is_some_and(|one| one.generation.number > *generation)
                };
                let may_claim = |peer: u64| {
                    let logged = cx.nodes[peer].service.as_ref().and_then(|it| it.node()?.state());
                    !self.answers.contains_key(&(peer, *generation))
                        && !logged.is_some_and(has_passed)
                };
                (0..cx.plan.peers).filter(|peer| peer != winner).any(may_claim)
            }),
        }
        true
    }
}
