//! Determines when the service must be ticked. A tick costs as much as most messages, and a wakeup
//! costs more, so an idle peer does both as rarely as its timeouts allow.

use crate::log_store::LogStore;
use crate::raft::Fatal;
use crate::service::MetaService;
use crate::service::context::Context;
use crate::service::voters::LoneStart;

/// The number of Raft ticks that an idle peer sleeps. It must stay within what `tick_consensus`
/// catches up on, and not be taken for a pause.
const IDLE_TICKS: u64 = 4;
/// The number of Raft ticks after which a peer that a message has woken also runs its periodic
/// work, although its timer has not expired.
const AWAKE_TICKS: u64 = 2;

/// The deadlines of the next tick, on `CLOCK_BOOTTIME`. Ticking earlier is harmless.
#[derive(Clone, Copy, Debug, Default)]
pub struct TickSchedule {
    /// The time at which the caller must wake up and tick.
    pub at_ms: u64,
    /// The time from which the caller should tick if a message has woken it anyway.
    pub awake_ms: u64,
}

impl TickSchedule {
    /// Returns whether to tick now. Check this after messages as well as after timeouts.
    pub fn is_due(&self, now_ms: u64) -> bool {
        now_ms >= self.at_ms.min(self.awake_ms)
    }
}

/// When the service and its Raft node were last ticked, in ms of `CLOCK_BOOTTIME`.
#[derive(Debug)]
pub struct Ticks {
    service_ms: u64,
    raft_ms: u64,
}

impl Ticks {
    pub fn new(now_ms: u64) -> Self {
        Self { service_ms: now_ms, raft_ms: now_ms }
    }

    /// Records a tick of the service.
    pub fn record(&mut self, now_ms: u64) {
        self.service_ms = now_ms;
    }

    /// Ticks the Raft node once for each interval that has elapsed.
    pub fn tick_consensus<S: LogStore>(
        &mut self,
        cx: &mut Context<S>,
        lone_start: &LoneStart,
    ) -> Result<(), Fatal> {
        let is_held = lone_start.holds_election(cx);
        let now_ms = cx.now_ms();
        let tick_ms = cx.config.raft_tick_ms;
        while now_ms.saturating_sub(self.raft_ms) >= tick_ms {
            self.raft_ms += tick_ms;
            // Do not catch up after a long pause, because the other peers have held elections
            // meanwhile.
            if now_ms - self.raft_ms > 4 * tick_ms {
                self.raft_ms = now_ms;
            }
            if !is_held && let Some(node) = &mut cx.replica.node {
                node.tick()?;
            }
        }
        Ok(())
    }
}

impl<S: LogStore> MetaService<S> {
    /// Returns the time at which [`Self::tick`] must be called next.
    pub fn tick_schedule(&self) -> TickSchedule {
        let tick_ms = self.cx.config.raft_tick_ms;
        let quiet = self.cx.replica.node.as_ref().map_or(IDLE_TICKS, |node| node.ticks_until_due());
        let ticks = if self.is_idle() { quiet.min(IDLE_TICKS) } else { 1 };
        let regular = self.ticks.raft_ms + ticks * tick_ms;
        // A deadline that had already passed at the last tick is waiting for something other than
        // time.
        let due = [
            self.lease.renewal_due_ms(),
            self.leadership.sessions.round_due_ms(),
            self.gossip.due_ms(),
            self.leadership.sessions.dead.due_ms(),
        ];
        let sessions = &self.leadership.sessions;
        let takeovers = sessions.dead.iter().filter_map(|peer| sessions.deposable_at_ms(peer));
        let due = due.into_iter().chain(takeovers).filter(|at_ms| *at_ms > self.ticks.service_ms);
        // While a disk is reported, any message may decide its eviction, so each one warrants a
        // tick.
        let awake_ms = if self.leadership.eviction.has_reports() {
            0
        } else {
            self.ticks.service_ms + AWAKE_TICKS * tick_ms
        };
        TickSchedule { at_ms: due.fold(regular, u64::min), awake_ms }
    }

    /// Returns whether nothing is pending that may need a retry or a timeout.
    fn is_idle(&self) -> bool {
        let receives_updates = self.cx.replica.node.is_some()
            || self.gossip.is_subscribed()
            || self.following.is_polling(self.cx.now_ms());
        self.leader().is_some()
            && receives_updates
            && !self.leadership.eviction.is_busy(self.is_leader())
            && !self.link_reporter.has_relapse()
            && self.proposals.is_empty()
            && self.reads.is_empty()
    }
}
