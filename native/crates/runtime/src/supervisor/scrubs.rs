//! Scrubs of this peer's disks: by themselves every week, or because someone asked. What is asked of
//! a volume concerns many peers, so the request is an event of the cluster, and so is each answer:
//! every peer sees it, a restart forgets nothing, and peers of an older version pass it over
//! (docs/internals/formats/control.md, "Scrubs").

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};
use shoal_meta::local;
use shoal_meta::state::{ClusterState, Command, Severity};
use shoal_store::BadBlock;
use shoal_types::{DiskId, LayerId, VolumeId};

use super::findings::Findings;
use super::lost_blocks::LostBlocks;
use super::membership::{no_cluster, settled};
use super::stores::StoreState;
use super::{ScrubLine, Supervisor};
use crate::control::{ControlError, Responder};
use crate::os::clock;
use crate::threads::store::{SCRUB_INTERVAL_MS, ScrubRequest, ScrubResult, StoreMessage};

/// One that a stop cut short goes on so long after the start, in milliseconds.
const RESUME_AFTER_MS: u64 = 60_000;
/// One of a whole disk that could not repair all it found is followed by another so soon.
const AGAIN_AFTER_MS: u64 = 3_600_000;
/// Numbers of checks of disks, far above those of events, which name the other scrubs.
const CHECKS_FROM: u64 = 1 << 48;
const ASKED: &str = "scrub_asked";
const DONE: &str = "scrub_done";

#[derive(Default)]
pub(super) struct Scrubs {
    /// As in the file; read at first use.
    lines: Option<BTreeMap<DiskId, ScrubLine>>,
    /// Under way by themselves.
    running: BTreeSet<DiskId>,
    /// Asked for in the cluster (number of the event), and passed on to this disk.
    told: BTreeSet<(u64, DiskId)>,
    /// Newest event that was looked at.
    seen: u64,
    /// Checks of disks that are under way.
    checks: BTreeMap<u64, DiskId>,
    /// Disks that fail too often, of which the cluster has still to hear.
    undrained: BTreeSet<DiskId>,
    pub(super) findings: Findings,
    pub(super) lost: LostBlocks,
}

impl Scrubs {
    /// NO OTHER CHECK EVER HAS ITS NUMBER: the cluster knows the results of earlier processes.
    fn begin_check(&mut self, disk: DiskId) -> u64 {
        let id = CHECKS_FROM + (crate::os::random::number() >> 16);
        self.checks.insert(id, disk);
        id
    }

    /// Those of the disk whose result the cluster has still to hear.
    pub fn checks_of(&self, disk: DiskId) -> Vec<u64> {
        let under_way = self.checks.iter().filter(|(_, of)| **of == disk).map(|(id, _)| *id);
        let ended = self.findings.scrubs_of(disk).filter(|id| *id >= CHECKS_FROM);
        under_way.chain(ended).collect()
    }

    /// What the disk is to do by itself. A CLOCK THAT WAS ONCE FAR AHEAD must not put it off for years.
    fn due(&mut self, disk: DiskId, line: ScrubLine, now_ms: u64) -> Option<ScrubRequest> {
        let is_time = line.next_at_ms <= now_ms || line.next_at_ms > now_ms + SCRUB_INTERVAL_MS;
        let is_due = is_time && self.running.insert(disk);
        is_due.then_some(ScrubRequest { id: 0, layers: None, resume: line.at })
    }

    /// `None`: all was read.
    fn note_place(&mut self, disk: DiskId, at: Option<(u32, u64)>, now_ms: u64) -> ScrubLine {
        let next_at_ms = match at {
            // It runs, whoever began it: NOBODY IS TO BEGIN ANOTHER ONE.
            Some(_) => {
                self.running.insert(disk);
                now_ms
            }
            None => {
                self.running.remove(&disk);
                now_ms + SCRUB_INTERVAL_MS
            }
        };
        ScrubLine { disk_id: disk.0, next_at_ms, at }
    }
}

impl Supervisor {
    pub(super) fn schedule_scrubs(&mut self) {
        for disk in std::mem::take(&mut self.scrubs.undrained) {
            self.drain_failing(disk);
        }
        let now_ms = clock::wall_ms();
        let open = |s: &super::stores::StoreEntry| matches!(s.state, StoreState::Open);
        let stores: Vec<DiskId> =
            self.stores.iter().filter(|(_, s)| open(s)).map(|(disk, _)| *disk).collect();
        let mut is_new = false;
        for disk in stores {
            let lines = self.scrub_lines();
            let line = *lines.entry(disk).or_insert_with(|| {
                is_new = true;
                ScrubLine { disk_id: disk.0, next_at_ms: now_ms + SCRUB_INTERVAL_MS, at: None }
            });
            if let Some(order) = self.scrubs.due(disk, line, now_ms) {
                self.send_scrub(disk, order);
            }
        }
        if is_new {
            self.save_scrubs();
        }
    }

    fn scrub_lines(&mut self) -> &mut BTreeMap<DiskId, ScrubLine> {
        let soon_ms = clock::wall_ms() + RESUME_AFTER_MS;
        let files = &self.context.files;
        self.scrubs.lines.get_or_insert_with(|| {
            // A damaged file costs a place in a scrub, no more.
            let lines = files.scrubs().unwrap_or_default().into_iter();
            lines
                .map(|mut line| {
                    if line.at.is_some() {
                        line.next_at_ms = line.next_at_ms.max(soon_ms);
                    }
                    (DiskId(line.disk_id), line)
                })
                .collect()
        })
    }

    fn save_scrubs(&mut self) {
        let lines = self.scrub_lines().values().copied().collect();
        if let Err(error) = self.context.files.set_scrubs(lines) {
            say!("the places of scrubs cannot be kept: {error}");
        }
    }

    pub(super) fn keep_scrub_place(&mut self, disk: DiskId, at: Option<(u32, u64)>) {
        let line = self.scrubs.note_place(disk, at, clock::wall_ms());
        self.scrub_lines().insert(disk, line);
        self.save_scrubs();
    }

    fn send_scrub(&self, disk: DiskId, order: ScrubRequest) {
        if let Some(sender) = self.stores.get(&disk).and_then(|entry| entry.sender.as_ref()) {
            sender.send(StoreMessage::Scrub(order));
        }
    }

    /// Read and verify everything on one disk of this peer.
    pub(super) fn check_disk(&mut self, disk: DiskId) -> Result<Value, ControlError> {
        let is_open =
            |entry: &super::stores::StoreEntry| entry.sender.is_some() && !entry.has_failed();
        if !self.stores.get(&disk).is_some_and(is_open) {
            let message = format!("disk {} has no open store on this peer", disk.0);
            return Err(ControlError::not_found(message));
        }
        let id = self.scrubs.begin_check(disk);
        self.send_scrub(disk, ScrubRequest { id, layers: None, resume: None });
        Ok(json!({ "scrub": id }))
    }

    /// The event's number names the scrub.
    pub(super) fn scrub_volume(&mut self, name: &str, responder: Responder) {
        let volume = match self.volume_named(name) {
            Ok(volume) => volume,
            Err(error) => return responder.answer(Err(error)),
        };
        let command = Command::RecordEvent {
            severity: Severity::Info,
            code: ASKED.to_owned(),
            message: format!("every copy of volume {name} is to be read and verified"),
            subject: format!("volume:{}", volume.0),
        };
        self.propose(command, move |supervisor, result| {
            supervisor.sync_scrubs();
            let id = supervisor.context.meta.read(|state| newest_asked(state, volume)).flatten();
            responder.answer(
                settled(result)
                    .and_then(|_| id.map(|id| json!({ "scrub": id })).ok_or_else(no_cluster)),
            );
        });
    }

    /// Scrubs that were asked for and have no answer of a disk of this peer.
    pub(super) fn sync_scrubs(&mut self) {
        self.sync_lost_blocks();
        let newest = self.context.meta.read(|state| state.counters().event).unwrap_or_default();
        let disks: Vec<DiskId> = self
            .stores
            .iter()
            .filter(|(_, entry)| entry.sender.is_some())
            .map(|(disk, _)| *disk)
            .collect();
        if newest == self.scrubs.seen && disks.iter().all(|d| self.scrubs.told.contains(&(0, *d))) {
            return;
        }
        self.scrubs.seen = newest;
        let orders = self.context.meta.read(|state| open_scrubs(state, &disks));
        for (id, disk, layers) in orders.unwrap_or_default() {
            if self.scrubs.told.insert((id, disk)) {
                self.send_scrub(disk, ScrubRequest { id, layers: Some(layers), resume: None });
            }
        }
        self.scrubs.told.extend(disks.into_iter().map(|disk| (0, disk)));
    }

    /// A store was opened again: what it was told before, it has forgotten.
    pub(super) fn forget_scrubs_of(&mut self, disk: DiskId) {
        self.scrubs.told.retain(|(_, told)| *told != disk);
        self.scrubs.running.remove(&disk);
        self.scrubs.lost.forget(disk);
        self.forget_checks_of(disk);
    }

    /// They end without a result: whoever waits for one asks for another check.
    pub(super) fn forget_checks_of(&mut self, disk: DiskId) {
        self.scrubs.checks.retain(|_, checked| *checked != disk);
    }

    pub(super) fn on_scrub_done(&mut self, disk: DiskId, result: &ScrubResult) {
        let ScrubResult { request: order, figures, repaired, postponed, lost, unlisted: unnamed } =
            result;
        let (bad, lost_blocks) =
            (figures.bad_blocks, lost.len() as u64 + unnamed.values().sum::<u64>());
        let severity = match () {
            () if !lost.is_empty() => Severity::Error,
            () if bad + repaired + postponed + figures.bad_metadata > 0 => Severity::Warn,
            () => Severity::Info,
        };
        let message = format!(
            "{disk}: {} blocks read, {bad} bad, {repaired} repaired, {lost_blocks} lost, {postponed} to \
             be tried again; {} bad places of metadata, written anew",
            figures.blocks_checked, figures.bad_metadata
        );
        let subject = format!(
            "scrub:{} disk:{} blocks:{} bad:{bad} repaired:{repaired} lost:{lost_blocks} \
             postponed:{postponed} metadata:{}",
            order.id, disk.0, figures.blocks_checked, figures.bad_metadata
        );
        if order.layers.is_none() && *postponed > 0 {
            let next_at_ms = clock::wall_ms() + AGAIN_AFTER_MS;
            self.scrub_lines().insert(disk, ScrubLine { disk_id: disk.0, next_at_ms, at: None });
            self.save_scrubs();
        }
        self.note_lost(lost);
        self.note_unnamed(disk, unnamed);
        // By itself and nothing found: nobody needs to hear of it.
        if order.id != 0 || severity != Severity::Info {
            let event = self.tell_event(severity, DONE, message, subject);
            self.scrubs.findings.add(event, Some((order.id, disk)));
        }
        self.scrubs.checks.remove(&order.id);
        self.tell_findings();
        self.broadcast("store.changed", json!({ "disk_id": disk.0, "state": "open" }));
    }

    /// Bad copies that reads of clients met.
    pub(super) fn on_repairs(
        &mut self,
        disk: DiskId,
        repaired: u64,
        postponed: u64,
        lost: &[BadBlock],
    ) {
        self.note_lost(lost);
        self.tell_findings();
        if repaired + postponed > 0 {
            let message = format!(
                "{disk} had bad copies of blocks: {repaired} repaired from another copy, \
                 {postponed} to be tried again"
            );
            self.note(Severity::Warn, "blocks_repaired", message, format!("disk:{}", disk.0));
        }
    }

    /// Drained, while it can still be copied from: its data is made anew elsewhere.
    pub(super) fn on_disk_failing(&mut self, disk: DiskId, read_errors: u64, bad_blocks: u64) {
        let message = format!(
            "{disk} fails too often ({read_errors} read errors, {bad_blocks} bad blocks) and is \
             drained: replace it"
        );
        let subject = format!("disk:{}", disk.0);
        let event = self.tell_event(Severity::Error, "disk_failing", message, subject);
        self.scrubs.findings.add(event, None);
        self.tell_findings();
        self.drain_failing(disk);
    }

    /// ITS STORE SAYS SO ONCE, and nobody may lead just then: asked until it is decided.
    fn drain_failing(&mut self, disk: DiskId) {
        let drain = self.context.meta.read(|state| local::drain_failing_disk(state, disk));
        if let Some(Some(command)) = drain {
            self.propose(command, move |supervisor, result| {
                if result.is_err() {
                    supervisor.scrubs.undrained.insert(disk);
                }
            });
        }
    }
}

/// The volume that an event asks a scrub of.
fn asked_volume(event: &shoal_meta::state::Event) -> Option<VolumeId> {
    let asked = event.subject.strip_prefix("volume:").filter(|_| event.code == ASKED)?;
    asked.parse().ok().map(VolumeId)
}

/// Those that some of `disks` have not answered: (number, disk, layers).
fn open_scrubs(state: &ClusterState, disks: &[DiskId]) -> Vec<(u64, DiskId, BTreeSet<LayerId>)> {
    let mut open = Vec::new();
    for event in state.events() {
        let Some(volume) = asked_volume(event).and_then(|id| state.volumes().get(&id)) else {
            continue;
        };
        for disk in disks {
            let answer = format!("scrub:{} disk:{} ", event.id, disk.0);
            let is_answer = |e: &&shoal_meta::state::Event| {
                e.id > event.id && e.code == DONE && e.subject.starts_with(&answer)
            };
            if volume.is_active() && !state.events().iter().any(|e| is_answer(&e)) {
                open.push((event.id, *disk, volume.layers.iter().copied().collect()));
            }
        }
    }
    open
}

pub(super) fn newest_asked(state: &ClusterState, volume: VolumeId) -> Option<u64> {
    let mut newest_first = state.events().iter().rev();
    newest_first.find(|event| asked_volume(event) == Some(volume)).map(|event| event.id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scrub_that_runs_is_not_followed_by_another_one_before_its_time() {
        let (mut scrubs, disk) = (Scrubs::default(), DiskId(1));
        let mut now_ms = SCRUB_INTERVAL_MS;
        let mut orders = 0;
        // A check that someone asked for ends as the first one, and the others go on.
        for at in [Some((1, 5)), None, Some((1, 2)), Some((1, 7)), None] {
            now_ms += 30_000;
            let line = scrubs.note_place(disk, at, now_ms);
            orders += usize::from(scrubs.due(disk, line, now_ms).is_some());
        }
        assert_eq!(orders, 0);
        let line = scrubs.note_place(disk, None, now_ms);
        assert!(scrubs.due(disk, line, now_ms + SCRUB_INTERVAL_MS).is_some());
        assert!(scrubs.due(disk, line, now_ms + SCRUB_INTERVAL_MS).is_none(), "it runs");
        let of_a_wrong_clock = ScrubLine { next_at_ms: 100 * SCRUB_INTERVAL_MS, ..line };
        assert!(Scrubs::default().due(disk, of_a_wrong_clock, now_ms).is_some());
    }

    #[test]
    fn no_process_gives_a_check_the_number_of_an_earlier_one() {
        let begin = || Scrubs::default().begin_check(DiskId(1));
        let (one, other) = (begin(), begin());
        assert!(one != other && one.min(other) >= CHECKS_FROM && one.max(other) < 1 << 53);
    }
}
