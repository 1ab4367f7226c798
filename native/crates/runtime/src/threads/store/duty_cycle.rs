//! While clients use a store, a resync copies in turns: a little, and then nothing for as long as that
//! took. So it is as considerate on a slow disk or network as on a fast one, and never starves.

/// Clients that asked nothing for so long are gone, in microseconds.
pub(super) const GONE_US: u64 = 50_000;
/// Copied in one turn: what a request of a client may wait behind.
pub(super) const TURN_BYTES: u64 = 256 << 10;
/// A turn that takes longer waits for somebody who stands still: the next one begins.
const TURN_US_MAX: u64 = 1_000_000;
/// A rest grows to so many times its turn, and to so long: a resync always keeps a share, and a rate.
const REST_TURNS_MAX: u64 = 7;
const REST_US_MAX: u64 = 5_000;

#[derive(Default)]
pub(super) struct Turns {
    /// Until then clients are taken to be there.
    clients_until_us: u64,
    turn: Option<Turn>,
    rest: Rest,
}

#[derive(Default)]
struct Rest {
    until_us: u64,
    /// That the turn before it took.
    turn_us: u64,
    latest_us: u64,
}

struct Turn {
    begun_us: u64,
    bytes: u64,
}

impl Turns {
    pub fn note_client(&mut self, now_us: u64) {
        self.clients_until_us = now_us + GONE_US;
    }

    /// A rest that is made use of grows by a turn: who keeps a store busy would queue behind a half of it.
    pub fn lengthen_rest(&mut self, now_us: u64) {
        let Rest { until_us, turn_us, latest_us } = self.rest;
        if now_us < until_us && until_us < latest_us {
            self.rest.until_us = latest_us.min(until_us + turn_us);
        }
    }

    /// When more may be copied, unless the turn ends before.
    pub fn due_us(&self) -> u64 {
        let due_us = match &self.turn {
            Some(turn) if turn.bytes < TURN_BYTES => 0,
            Some(turn) => turn.begun_us + TURN_US_MAX,
            None => self.rest.until_us,
        };
        due_us.min(self.clients_until_us)
    }

    /// Whether a turn was given up: what it still waits for must not hold up the next ones.
    pub fn give_up_late(&mut self, now_us: u64) -> bool {
        self.turn.take_if(|turn| now_us >= turn.begun_us + TURN_US_MAX).is_some()
    }

    /// Whether that is part of a turn: not without clients.
    pub fn take(&mut self, now_us: u64, bytes: u64) -> bool {
        self.turn.get_or_insert(Turn { begun_us: now_us, bytes: 0 }).bytes += bytes;
        self.turn.take_if(|_| now_us >= self.clients_until_us);
        self.turn.is_some()
    }

    /// Nothing is under way any more.
    pub fn end(&mut self, now_us: u64) {
        if let Some(Turn { begun_us, .. }) = self.turn.take() {
            let turn_us = now_us.saturating_sub(begun_us).min(TURN_US_MAX);
            let latest_us = now_us + REST_US_MAX.min(REST_TURNS_MAX * turn_us);
            self.rest = Rest { until_us: now_us + turn_us, turn_us, latest_us };
        }
    }
}
