//! While clients use a store, a resync copies in turns: a little, and then nothing for as long as that
//! took. So it is as considerate on a slow disk or network as on a fast one, and never starves.

/// Clients that asked nothing for so long are gone, in microseconds.
pub(super) const GONE_US: u64 = 50_000;
/// Copied in one turn: what a request of a client may wait behind.
pub(super) const TURN_BYTES: u64 = 256 << 10;
/// A turn that takes longer waits for somebody who stands still: the next one begins.
const TURN_US_MAX: u64 = 1_000_000;

#[derive(Default)]
pub(super) struct Turns {
    /// Until then clients are taken to be there.
    clients_until_us: u64,
    turn: Option<Turn>,
    rest_until_us: u64,
}

struct Turn {
    begun_us: u64,
    bytes: u64,
}

impl Turns {
    pub fn note_client(&mut self, now_us: u64) {
        self.clients_until_us = now_us + GONE_US;
    }

    /// When more may be copied, unless the turn ends before.
    pub fn due_us(&self) -> u64 {
        let due_us = match &self.turn {
            Some(turn) if turn.bytes < TURN_BYTES => 0,
            Some(turn) => turn.begun_us + TURN_US_MAX,
            None => self.rest_until_us,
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
            self.rest_until_us = now_us + now_us.saturating_sub(begun_us).min(TURN_US_MAX);
        }
    }
}
