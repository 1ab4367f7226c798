//! Scrubs of one store, one after the other: carries their reads to the store, what they find to
//! the member, which repairs it, and what came of it to the supervisor.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use shoal_engine::member::{MemberEvent, RepairOutcome};
use shoal_store::{BadBlock, Scrub, ScrubFigures, ScrubStep};
use shoal_types::{BLOCK_BYTES, LayerId, StoreError, StoreReply};

use super::{StoreNotice, StoreThread};

/// Tokens of scrubs; the member's never get so far.
const SCRUB_TOKENS: u64 = 1 << 63;
/// Bytes per second of a scrub that someone asked for, and of one that runs by itself.
const ORDERED_RATE: u64 = 256 << 20;
const BACKGROUND_RATE: u64 = 16 << 20;
/// A store is scrubbed by itself so often, in milliseconds.
pub const SCRUB_INTERVAL_MS: u64 = 7 * 24 * 3600 * 1000;
/// How often the place of a scrub is kept for the next start.
const KEEP_EVERY_US: u64 = 30_000_000;
/// Beside a scrub other repairs are told so often at most: scrubs of other disks may cause thousands.
const TELL_EVERY_US: u64 = 10_000_000;
/// Lost blocks that one result names; more are counted.
const LOST_MAX: usize = 4096;
/// Blocks that are remembered as told; beyond that some are told again.
const TOLD_MAX: usize = 1 << 14;
/// A disk with more of these is failing: it is drained, while it still can be copied from.
const READ_ERRORS_MAX: u64 = 200;
const BAD_BLOCKS_MAX: u64 = 20_000;

#[derive(Clone, Debug)]
pub struct ScrubRequest {
    /// Who asked; 0: nobody.
    pub id: u64,
    /// `None`: everything, and the metadata.
    pub layers: Option<BTreeSet<LayerId>>,
    /// Where one that nobody asked for was when the store was last closed.
    pub resume: Option<(u32, u64)>,
}

#[derive(Clone, Debug)]
pub struct ScrubResult {
    pub request: ScrubRequest,
    pub figures: ScrubFigures,
    pub repaired: u64,
    /// Bad, and could not be repaired now.
    pub postponed: u64,
    pub lost: Vec<BadBlock>,
    /// How many more are lost.
    pub unlisted: BTreeMap<LayerId, u64>,
}

#[derive(Clone, Copy, Debug)]
pub struct ScrubProgress {
    pub request_id: u64,
    pub figures: ScrubFigures,
    /// Seconds left at the pace so far; `None`: too early to say.
    pub eta_s: Option<u64>,
}

#[derive(Default)]
struct Tally {
    repaired: u64,
    postponed: u64,
    lost: Vec<BadBlock>,
    unlisted: BTreeMap<LayerId, u64>,
}

struct Running {
    request: ScrubRequest,
    scrub: Scrub,
    started_us: u64,
    kept_us: u64,
    all_read: bool,
    findings: Findings,
}

/// Of one scrub. What reads of clients meet meanwhile is not among them, and does not wait for its end.
#[derive(Default)]
struct Findings {
    /// Bad, and their repairs have not ended.
    open: BTreeSet<BadBlock>,
    tally: Tally,
    /// So many of the lost were told before the end.
    told: usize,
}

#[derive(Default)]
pub(super) struct Scrubs {
    queue: VecDeque<ScrubRequest>,
    running: Option<Running>,
    /// Of one that runs by itself and was put aside.
    aside: Findings,
    /// Found, not yet with the member.
    found: VecDeque<BadBlock>,
    wake_us: Option<u64>,
    next_token: u64,
    /// What is told as soon as no repair is under way.
    tally: Tally,
    tell_from_us: u64,
    /// What was told of blocks that could not be repaired: a client may read them again and again.
    told: BTreeMap<BadBlock, RepairOutcome>,
    failing_told: bool,
}

pub(super) fn is_scrub(token: u64) -> bool {
    token >= SCRUB_TOKENS
}

impl Tally {
    fn is_empty(&self) -> bool {
        self.repaired == 0 && self.postponed == 0 && self.lost.is_empty()
    }

    fn add(&mut self, block: BadBlock, outcome: RepairOutcome) {
        match outcome {
            RepairOutcome::Repaired => self.repaired += 1,
            RepairOutcome::Postponed => self.postponed += 1,
            RepairOutcome::Lost if self.lost.len() < LOST_MAX => self.lost.push(block),
            RepairOutcome::Lost => *self.unlisted.entry(block.layer).or_default() += 1,
        }
    }
}

impl Findings {
    /// A pass by itself takes days, and whoever goes on at its place does not come by these again.
    fn tell_lost(&mut self, to: &mut Tally) {
        let untold = &self.tally.lost[self.told..];
        untold.iter().for_each(|block| to.add(*block, RepairOutcome::Lost));
        self.told = self.tally.lost.len();
    }
}

impl Scrubs {
    /// One that someone asked for goes before one that nobody did, which begins anew where it was.
    pub fn add(&mut self, request: ScrubRequest) {
        if request.id == 0 {
            return self.queue.push_back(request);
        }
        self.queue.push_front(request);
        if let Some(mut running) = self.running.take_if(|running| running.request.id == 0) {
            running.findings.tell_lost(&mut self.tally);
            self.aside = running.findings;
            let resume = running.scrub.cursor();
            self.queue.push_back(ScrubRequest { resume, ..running.request });
        }
    }

    pub fn wake_us(&self) -> Option<u64> {
        self.wake_us
    }

    pub fn repair_ended(&mut self, block: BadBlock, outcome: RepairOutcome) {
        if self.aside.open.remove(&block) {
            self.aside.tally.add(block, outcome);
        }
        if let Some(Running { findings, .. }) = &mut self.running
            && findings.open.remove(&block)
        {
            return findings.tally.add(block, outcome);
        }
        if self.is_news(block, outcome) {
            self.tally.add(block, outcome);
        }
    }

    fn note_bad(&mut self, bad: BadBlock) {
        let Some(running) = &mut self.running else { return };
        running.findings.open.insert(bad);
        self.found.push_back(bad);
    }

    /// It can be read again: the next loss of it is news.
    pub fn forget(&mut self, block: BadBlock) {
        self.told.remove(&block);
    }

    fn is_news(&mut self, block: BadBlock, outcome: RepairOutcome) -> bool {
        if outcome == RepairOutcome::Repaired {
            self.told.remove(&block);
            return true;
        }
        if self.told.len() >= TOLD_MAX {
            self.told.clear();
        }
        self.told.insert(block, outcome) != Some(outcome)
    }

    pub fn progress(&self, now_us: u64) -> Option<ScrubProgress> {
        let running = self.running.as_ref()?;
        let figures = running.scrub.figures();
        let left =
            figures.blocks_total.saturating_sub(figures.blocks_passed + figures.blocks_checked);
        let eta_s = eta_s(left, figures.blocks_checked, now_us - running.started_us);
        Some(ScrubProgress { request_id: running.request.id, figures, eta_s })
    }

    /// Where one that runs by itself is in the data, every now and then: when all before it is judged.
    fn place_to_keep(&mut self, now_us: u64) -> Option<(u32, u64)> {
        let is_due = |running: &&mut Running| {
            now_us >= running.kept_us + KEEP_EVERY_US && running.findings.open.is_empty()
        };
        let running =
            self.running.as_mut().filter(|running| running.request.id == 0).filter(is_due)?;
        running.kept_us = now_us;
        running.findings.tell_lost(&mut self.tally);
        running.scrub.cursor()
    }

    fn start_next(&mut self, now_us: u64) {
        let Some(request) = self.queue.pop_front() else { return };
        let rate = if request.id == 0 { BACKGROUND_RATE } else { ORDERED_RATE };
        // Answers of one that was put aside must not reach the next.
        self.next_token = self.next_token.max(SCRUB_TOKENS) + (1 << 40);
        let mut scrub = Scrub::new(request.layers.clone(), rate, self.next_token);
        if let Some(cursor) = request.resume {
            scrub.resume(cursor);
        }
        let findings =
            if request.id == 0 { std::mem::take(&mut self.aside) } else { Findings::default() };
        let (started_us, kept_us, all_read) = (now_us, now_us, false);
        self.running = Some(Running { request, scrub, started_us, kept_us, all_read, findings });
    }
}

/// Of blocks: so many are left, so many took `spent_us`.
fn eta_s(left: u64, done: u64, spent_us: u64) -> Option<u64> {
    let left_us = (u128::from(left) * u128::from(spent_us)).checked_div(u128::from(done))?;
    u64::try_from(left_us / 1_000_000).ok()
}

impl StoreThread {
    /// True if there is something new for the store.
    pub(super) fn run_scrubs(&mut self) -> bool {
        if self.store.is_fenced() || self.stopping.is_some() {
            // It will never end.
            self.scrubs.running = None;
            self.scrubs.wake_us = None;
            return false;
        }
        self.hand_to_member();
        self.tell_repairs();
        let looks = self.look_at_lost();
        if self.scrubs.running.is_none() {
            self.scrubs.wake_us = None;
            self.scrubs.start_next(self.now_us);
        }
        self.step_scrub(self.now_us) || looks
    }

    fn step_scrub(&mut self, now_us: u64) -> bool {
        let mut moved = false;
        while let Some(running) = self.scrubs.running.as_mut().filter(|r| !r.all_read) {
            match running.scrub.step(now_us, &mut self.store) {
                ScrubStep::CheckMetadata { token } => self.store.check_metadata(token),
                ScrubStep::Read { token, op } => self.store.submit(token, op),
                ScrubStep::Wait { until_us } => {
                    self.scrubs.wake_us = until_us;
                    break;
                }
                ScrubStep::Done => {
                    self.scrubs.wake_us = None;
                    running.all_read = true;
                }
            }
            moved = true;
        }
        if let Some(at) = self.scrubs.place_to_keep(now_us) {
            self.tell_tally();
            self.tell(StoreNotice::ScrubCursor(Some(at)));
        }
        self.end_scrub() || moved
    }

    pub(super) fn on_scrub_done(&mut self, token: u64, result: &Result<StoreReply, StoreError>) {
        let Some(running) = &mut self.scrubs.running else { return };
        if !running.scrub.is_own(token) {
            return;
        }
        if let Some(bad) = running.scrub.on_done(token, result, &mut self.store) {
            self.scrubs.note_bad(bad);
        }
    }

    /// As many at a time as the member repairs at once.
    fn hand_to_member(&mut self) {
        while self.member.can_repair()
            && self.member_events.is_empty()
            && let Some(BadBlock { pg, layer, block }) = self.scrubs.found.pop_front()
        {
            self.member_events.push(MemberEvent::Repair { pg, layer, block });
        }
    }

    fn is_repairing(&self) -> bool {
        let handed = |e: &MemberEvent| matches!(e, MemberEvent::Repair { .. });
        self.member.is_repairing()
            || !self.scrubs.found.is_empty()
            || self.member_events.iter().any(handed)
    }

    /// The end waits for the repairs of what was found.
    fn end_scrub(&mut self) -> bool {
        if self.is_repairing() || self.scrubs.running.as_ref().is_none_or(|r| !r.all_read) {
            return false;
        }
        let Running { request, scrub, findings, .. } =
            self.scrubs.running.take().expect("just seen");
        // What was repaired goes over the bad cells now, not at the next fold that comes.
        self.store.fold();
        let Tally { repaired, postponed, lost, unlisted } = findings.tally;
        let figures = scrub.figures();
        if request.layers.is_none() {
            // Whoever asked for it, all was read: what waits to do so by itself is done.
            self.scrubs.queue.retain(|waiting| waiting.id != 0);
            self.scrubs.aside = Findings::default();
            self.tell(StoreNotice::ScrubCursor(None));
        }
        let result = ScrubResult { request, figures, repaired, postponed, lost, unlisted };
        self.tell(StoreNotice::ScrubDone(result));
        true
    }

    /// One word for all blocks that reads found since the last one.
    fn tell_repairs(&mut self) {
        let (read_errors, bad_blocks) = self.store.read_failures();
        let failing = read_errors > READ_ERRORS_MAX || bad_blocks > BAD_BLOCKS_MAX;
        if failing && !std::mem::replace(&mut self.scrubs.failing_told, true) {
            self.tell(StoreNotice::Failing { read_errors, bad_blocks });
        }
        let is_early = self.scrubs.running.is_some() && self.now_us < self.scrubs.tell_from_us;
        if !(self.scrubs.tally.is_empty() || is_early || self.is_repairing()) {
            self.tell_tally();
        }
    }

    fn tell_tally(&mut self) {
        if self.scrubs.tally.is_empty() {
            return;
        }
        self.scrubs.tell_from_us = self.now_us + TELL_EVERY_US;
        let Tally { repaired, postponed, lost, .. } = std::mem::take(&mut self.scrubs.tally);
        self.tell(StoreNotice::Repairs { repaired, postponed, lost });
    }
}

impl ScrubProgress {
    pub fn bytes_done(&self) -> u64 {
        let ScrubFigures { blocks_total, blocks_passed, blocks_checked, .. } = self.figures;
        (blocks_passed + blocks_checked).min(blocks_total) * BLOCK_BYTES as u64
    }

    pub fn bytes_total(&self) -> u64 {
        self.figures.blocks_total * BLOCK_BYTES as u64
    }
}

#[cfg(test)]
mod tests {
    use shoal_types::PgId;

    use super::*;

    #[test]
    fn only_a_scrub_that_runs_by_itself_and_has_come_to_data_keeps_its_place() {
        let place = |id, resume| {
            let mut scrubs = Scrubs::default();
            scrubs.add(ScrubRequest { id, layers: None, resume });
            scrubs.start_next(0);
            assert_eq!(scrubs.place_to_keep(KEEP_EVERY_US - 1), None, "too early");
            scrubs.place_to_keep(KEEP_EVERY_US)
        };
        assert_eq!(place(0, Some((1, 5))), Some((1, 5)));
        assert_eq!(place(7, Some((1, 5))), None, "someone asked for it");
        assert_eq!(place(0, None), None, "metadata takes as long as it takes");
    }

    fn block(block: u64) -> BadBlock {
        BadBlock { pg: PgId::new(1, 0), layer: LayerId(1), block }
    }

    fn running(id: u64) -> Scrubs {
        let mut scrubs = Scrubs::default();
        scrubs.add(ScrubRequest { id, layers: None, resume: Some((1, 5)) });
        scrubs.start_next(0);
        scrubs
    }

    #[test]
    fn what_clients_meet_beside_a_scrub_does_not_wait_for_its_end() {
        for mut scrubs in [running(0), running(7)] {
            scrubs.note_bad(block(1));
            scrubs.repair_ended(block(1), RepairOutcome::Repaired);
            assert!(scrubs.tally.is_empty(), "the scrub's own waits for its end");
            scrubs.repair_ended(block(2), RepairOutcome::Repaired);
            (0..3).for_each(|_| scrubs.repair_ended(block(3), RepairOutcome::Lost));
            assert_eq!((scrubs.tally.repaired, scrubs.tally.lost), (1, vec![block(3)]));
        }
    }

    #[test]
    fn a_scrub_by_itself_tells_of_lost_blocks_when_it_keeps_its_place() {
        let mut scrubs = running(0);
        scrubs.note_bad(block(1));
        assert_eq!(scrubs.place_to_keep(KEEP_EVERY_US), None, "it may be lost");
        scrubs.repair_ended(block(1), RepairOutcome::Lost);
        for times in [1, 2] {
            scrubs.place_to_keep(times * KEEP_EVERY_US).unwrap();
            assert_eq!(scrubs.tally.lost, [block(1)]);
        }
    }

    #[test]
    fn a_scrub_that_is_put_aside_forgets_nothing() {
        let mut scrubs = running(0);
        (1..=3).for_each(|at| scrubs.note_bad(block(at)));
        scrubs.repair_ended(block(1), RepairOutcome::Lost);
        scrubs.repair_ended(block(2), RepairOutcome::Postponed);
        scrubs.add(ScrubRequest { id: 7, layers: Some(BTreeSet::new()), resume: None });
        scrubs.start_next(0);
        scrubs.repair_ended(block(3), RepairOutcome::Lost);
        assert_eq!(scrubs.tally.lost, [block(1), block(3)]);
        assert!(scrubs.running.take().unwrap().findings.tally.is_empty(), "not of the other one");
        scrubs.start_next(0);
        assert_eq!(scrubs.running.unwrap().findings.tally.postponed, 1);
    }

    #[test]
    fn one_repair_ends_what_two_scrubs_found() {
        let mut scrubs = running(0);
        scrubs.note_bad(block(1));
        scrubs.add(ScrubRequest { id: 7, layers: Some(BTreeSet::new()), resume: None });
        scrubs.start_next(0);
        scrubs.note_bad(block(1));
        scrubs.repair_ended(block(1), RepairOutcome::Repaired);
        scrubs.start_next(0);
        assert!(scrubs.place_to_keep(KEEP_EVERY_US).is_some());
    }

    #[test]
    fn half_of_a_large_disk_is_left_for_as_long_as_the_first_took() {
        let (half, days_s) = (10 << 28, 8 * 24 * 3600);
        assert_eq!(eta_s(half, half, days_s * 1_000_000), Some(days_s));
        assert_eq!(eta_s(half, 0, 1), None);
    }

    #[test]
    fn a_block_that_is_read_again_and_again_is_told_once() {
        let mut scrubs = Scrubs::default();
        let mut told = |outcome| {
            scrubs.repair_ended(block(5), outcome);
            !std::mem::take(&mut scrubs.tally).is_empty()
        };
        use RepairOutcome::{Lost, Postponed, Repaired};
        let outcomes = [Postponed, Postponed, Lost, Lost, Repaired, Repaired, Lost];
        let news = [true, false, true, false, true, true, true];
        assert_eq!(outcomes.map(&mut told), news);
    }
}
