//! Tracks the blocks that have no good replica. Cluster events record that blocks are lost and that
//! they are readable again, so that every peer knows of them even while others are down.
//! [`LostBlocks`] writes those events, and has the stores watch the lost blocks that they hold.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::rc::Rc;

use shoal_meta::local::{self, BLOCK_LOST, BLOCK_READABLE};
use shoal_meta::state::Severity;
use shoal_store::BadBlock;
use shoal_types::{DiskId, LayerId, VolumeId};

use super::reports::Reports;
use super::scrubs::newest_request;
use crate::os::clock;
use crate::supervisor::Context;
use crate::supervisor::disks::Stores;
use crate::threads::store::StoreMessage;

/// The size limit of an event's subject.
const SUBJECT_BYTES_MAX: usize = 255;
/// The limit on the events of one renewal, beyond which lost blocks are forgotten. It must be far
/// below the age at which an event needs renewal, or each renewal would trigger the next one.
const RENEWAL_EVENTS_MAX: usize = 400;
/// The number of new events between two checks for events that need renewal.
const RENEWAL_CHECK_EVENTS: u64 = 100;
/// How long readable blocks are collected before they are reported.
const BATCH_MS: u64 = 1_000;

pub(super) struct LostBlocks {
    context: Rc<Context>,
    /// The blocks that each store has been ordered to watch.
    watched: BTreeMap<DiskId, BTreeSet<BadBlock>>,
    /// The newest event ID at the last renewal check, plus the events that the check added.
    checked_event: u64,
    /// The blocks that have become readable and are not reported yet.
    readable: BTreeMap<VolumeId, BTreeSet<u64>>,
    report_at_ms: u64,
}

impl LostBlocks {
    pub fn new(context: Rc<Context>) -> Self {
        let (watched, readable) = Default::default();
        Self { context, watched, checked_event: 0, readable, report_at_ms: 0 }
    }

    /// A newly opened store watches nothing.
    pub fn on_store_opened(&mut self, disk: DiskId) {
        self.watched.remove(&disk);
    }

    /// Reports lost blocks as ranges. The event log is small, so this skips the blocks that another
    /// disk has reported since the volume's last scrub request.
    pub fn report_lost(&mut self, lost: &[BadBlock], reports: &mut Reports) {
        let mut by_volume: BTreeMap<VolumeId, BTreeSet<u64>> = BTreeMap::new();
        for bad in lost {
            if let Some(volume) = self.volume_of(bad.layer) {
                by_volume.entry(volume).or_default().insert(bad.block);
            }
        }
        for (volume, mut blocks) in by_volume {
            if let Some(readable) = self.readable.get_mut(&volume) {
                readable.retain(|block| !blocks.contains(block));
            }
            let reported = self.context.meta.read(|state| {
                let since = newest_request(state, volume).unwrap_or(0);
                let all = local::lost_blocks(state).remove(&volume).unwrap_or_default();
                all.into_iter().filter(|(_, event)| *event > since).collect::<BTreeMap<_, _>>()
            });
            blocks.retain(|block| reported.as_ref().is_none_or(|r| !r.contains_key(block)));
            add_lost_events(volume, subjects_of(volume, &ranges_of(&blocks)), reports);
        }
    }

    /// Reports, per volume, how many more lost blocks a scrub found than it can list.
    pub fn report_unlisted(
        &self,
        disk: DiskId,
        unlisted: &BTreeMap<LayerId, u64>,
        reports: &mut Reports,
    ) {
        for (layer, blocks) in unlisted {
            let Some(VolumeId(volume)) = self.volume_of(*layer) else { continue };
            let message = format!(
                "{disk} found {blocks} more lost blocks of volume {volume} than a scrub can list: \
                 the next scrub lists more, once the listed ones have been rewritten"
            );
            let subject = format!("volume:{volume} unnamed:{blocks}");
            reports.add(Severity::Error, "blocks_unnamed", message, subject);
        }
    }

    /// Has the local stores watch their replicas of lost blocks. The leader also renews the events
    /// before they drop out of the event log.
    pub fn reconcile(&mut self, stores: &Stores, reports: &mut Reports) {
        let snapshot = self.context.meta.read(|state| {
            let lost = local::lost_blocks(state);
            let held = stores.running().map(|(d, _)| (d, local::lost_copies(state, &lost, d)));
            let (held, expiring) = (held.collect::<Vec<_>>(), local::fading(state, &lost));
            (held, (!expiring.is_empty()).then_some(lost), state.counters().event)
        });
        let Some((held, to_renew, newest)) = snapshot else { return };
        for (disk, blocks) in held {
            let bad = |(pg, layer, block)| BadBlock { pg, layer, block };
            let blocks: BTreeSet<BadBlock> = blocks.into_iter().map(bad).collect();
            let watched = self.watched.entry(disk).or_default();
            if *watched != blocks {
                watched.clone_from(&blocks);
                stores.send(disk, StoreMessage::WatchLost(blocks));
            }
        }
        let is_due = newest >= self.checked_event + RENEWAL_CHECK_EVENTS;
        if !is_due || !self.context.meta.shared().is_leader() {
            return;
        }
        self.checked_event = newest;
        for (volume, subjects) in to_renew.iter().flat_map(plan_renewal) {
            // The renewal's own events must not trigger another check while they are in flight.
            self.checked_event += subjects.len() as u64;
            add_lost_events(volume, subjects, reports);
        }
        reports.flush();
    }

    pub fn on_readable(&mut self, block: BadBlock) {
        let Some(volume) = self.volume_of(block.layer) else { return };
        if self.readable.is_empty() {
            // The peers stagger their reports, so that the later ones have nothing left to report.
            let stagger = self.context.peer_id().map_or(0, |peer| peer.0 % 4);
            self.report_at_ms = clock::now_ms() + BATCH_MS * (1 + stagger);
        }
        self.readable.entry(volume).or_default().insert(block.block);
    }

    /// Reports the collected readable blocks once the batch is due.
    pub fn report_readable(&mut self, reports: &mut Reports) {
        if self.readable.is_empty() || clock::now_ms() < self.report_at_ms {
            return;
        }
        let Some(lost) = self.context.meta.read(local::lost_blocks) else { return };
        for (volume, readable) in std::mem::take(&mut self.readable) {
            let Some(lost) = lost.get(&volume) else { continue };
            for (subject, list) in subjects_of(volume, &spans_of(lost.keys(), &readable)) {
                let message = format!(
                    "blocks {list} of volume {} are readable again: the lost blocks among them \
                     were written, discarded or repaired",
                    volume.0
                );
                reports.add(Severity::Info, BLOCK_READABLE, message, subject);
            }
        }
        reports.flush();
    }

    fn volume_of(&self, layer: LayerId) -> Option<VolumeId> {
        let owner = self.context.meta.read(|state| {
            let mut volumes = state.volumes().values();
            volumes.find(|v| v.is_active() && v.layers.contains(&layer)).map(|v| v.id)
        });
        owner.flatten()
    }
}

/// The subject of each event, with the list of block ranges that it contains.
type Subjects = Vec<(String, String)>;

fn add_lost_events(volume: VolumeId, subjects: Subjects, reports: &mut Reports) {
    for (subject, list) in subjects {
        let message = format!(
            "blocks {list} of volume {} have no good replica: reads of them fail until they are \
             rewritten",
            volume.0
        );
        reports.add(Severity::Error, BLOCK_LOST, message, subject);
    }
}

/// Returns the events that renew all lost blocks. Each volume gets a fair share of the limit.
fn plan_renewal(lost: &local::LostBlocks) -> Vec<(VolumeId, Subjects)> {
    let all_subjects = |(volume, blocks): (&VolumeId, &BTreeMap<u64, u64>)| {
        (*volume, subjects_of(*volume, &ranges_of(&blocks.keys().copied().collect())))
    };
    let mut plan: Vec<_> = lost.iter().take(RENEWAL_EVENTS_MAX).map(all_subjects).collect();
    // Volumes with few events come first, so that their unused share goes to the others.
    plan.sort_by_key(|(_, subjects)| subjects.len());
    let (mut remaining, volumes) = (RENEWAL_EVENTS_MAX, plan.len());
    for (at, (_, subjects)) in plan.iter_mut().enumerate() {
        subjects.truncate(remaining / (volumes - at));
        remaining -= subjects.len();
    }
    plan
}

/// Packs the ranges into as few subjects as possible.
fn subjects_of(volume: VolumeId, ranges: &[(u64, u64)]) -> Subjects {
    let prefix = format!("volume:{} blocks:", volume.0);
    let lists = lists_of(ranges, SUBJECT_BYTES_MAX - prefix.len());
    lists.into_iter().map(|list| (format!("{prefix}{list}"), list)).collect()
}

/// Formats the ranges as `first+count,...`, in lists of at most `bytes_max` bytes.
fn lists_of(ranges: &[(u64, u64)], bytes_max: usize) -> Vec<String> {
    let mut lists: Vec<String> = Vec::new();
    for (first, count) in ranges {
        let range = format!("{first}+{count}");
        match lists.last_mut().filter(|list| list.len() + 1 + range.len() <= bytes_max) {
            Some(list) => {
                let _ = write!(list, ",{range}");
            }
            None => lists.push(range),
        }
    }
    lists
}

/// Merges adjacent blocks into `(first, count)` ranges.
fn ranges_of(blocks: &BTreeSet<u64>) -> Vec<(u64, u64)> {
    let mut ranges: Vec<(u64, u64)> = Vec::new();
    for block in blocks {
        match ranges.last_mut().filter(|(first, count)| first + count == *block) {
            Some((_, count)) => *count += 1,
            None => ranges.push((*block, 1)),
        }
    }
    ranges
}

/// Returns `(first, count)` ranges that cover every lost block that is now `readable`, and none
/// that is still lost. To keep the ranges few, they may include blocks that were never lost.
fn spans_of<'a>(lost: impl Iterator<Item = &'a u64>, readable: &BTreeSet<u64>) -> Vec<(u64, u64)> {
    let mut spans: Vec<(u64, u64)> = Vec::new();
    let mut is_span_open = false;
    for block in lost {
        let is_readable = readable.contains(block);
        match spans.last_mut().filter(|_| is_span_open) {
            Some((first, count)) if is_readable => *count = block - *first + 1,
            _ if is_readable => spans.push((*block, 1)),
            _ => {}
        }
        is_span_open = is_readable;
    }
    spans
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adjacent_blocks_form_one_range() {
        let blocks = [1, 2, 3, 7, 9, 10].into();
        assert_eq!(ranges_of(&blocks), [(1, 3), (7, 1), (9, 2)]);
    }

    #[test]
    fn readable_spans_are_few_and_cover_no_lost_block() {
        let spans = |lost: &[u64], readable: &[u64]| {
            spans_of(lost.iter(), &readable.iter().copied().collect())
        };
        assert_eq!(spans(&[1, 5, 90, 91], &[1, 5, 90, 91]), [(1, 91)]);
        assert_eq!(spans(&[1, 5, 7, 90, 91], &[1, 5, 6, 90]), [(1, 5), (90, 1)]);
        assert_eq!(spans(&[3], &[4]), []);
    }

    #[test]
    fn a_renewal_never_expires_its_own_events() {
        for (volumes, blocks, renewed) in [(1, 3, 1), (5, 9_000, 5), (900, 1, RENEWAL_EVENTS_MAX)] {
            let scattered: BTreeMap<u64, u64> = (0..blocks).map(|at| (at * 7_919, 1)).collect();
            let plan =
                plan_renewal(&(0..volumes).map(|id| (VolumeId(id), scattered.clone())).collect());
            assert_eq!(plan.iter().filter(|(_, subjects)| !subjects.is_empty()).count(), renewed);
            let events: usize = plan.iter().map(|(_, subjects)| subjects.len()).sum();
            assert!(events as u64 + RENEWAL_CHECK_EVENTS < local::FADES_AFTER, "{events}");
        }
    }

    #[test]
    fn nothing_is_forgotten_while_there_is_room() {
        let scattered = |count: u64| (0..count).map(|at| (at * 7_919, 1)).collect();
        let lost = (0..10).map(|id| (VolumeId(id), scattered(if id == 0 { 4_000 } else { 1 })));
        let plan = plan_renewal(&lost.collect());
        let lists = plan.iter().flat_map(|(_, subjects)| subjects).map(|(_, list)| list);
        assert_eq!(lists.map(|list| list.split(',').count()).sum::<usize>(), 4_009);
    }

    #[test]
    fn lists_fit_their_events_and_leave_nothing_out() {
        let ranges: Vec<(u64, u64)> = (0..500).map(|i| (i * i * 7_919, i % 3 + 1)).collect();
        let lists = lists_of(&ranges, 60);
        assert!(lists.iter().all(|list| list.len() <= 60));
        assert!(
            lists.iter().rev().skip(1).all(|list| list.len() > 30),
            "each list is as full as possible"
        );
        let named = lists.join(",");
        let expected: Vec<String> = ranges.iter().map(|(at, n)| format!("{at}+{n}")).collect();
        assert_eq!(named, expected.join(","));
        assert!(lists_of(&[], 60).is_empty());
    }
}
