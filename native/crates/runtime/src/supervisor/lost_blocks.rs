//! Blocks of which no good copy is left, and when that is over: told to the cluster as events, so that every
//! peer knows, whoever is away.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;

use shoal_meta::local::{self, BLOCK_LOST, BLOCK_READABLE};
use shoal_meta::state::Severity;
use shoal_store::BadBlock;
use shoal_types::{DiskId, LayerId, VolumeId};

use super::Supervisor;
use crate::os::clock;
use crate::threads::store::StoreMessage;

/// Bytes of an event's subject.
const SUBJECT_BYTES_MAX: usize = 255;
/// Events by which the losses of all volumes are kept alive; beyond that some are forgotten. FAR FEWER THAN
/// MAKE ONE FADE, or telling them would never end.
const KEPT_MAX: usize = 400;
/// Events between two looks at what fades.
const LOOK_EVERY: u64 = 100;
/// What can be read again is collected for so long, in milliseconds.
const COLLECT_MS: u64 = 1_000;

#[derive(Default)]
pub(super) struct LostBlocks {
    /// What each store was told to watch.
    watched: BTreeMap<DiskId, BTreeSet<BadBlock>>,
    /// Newest event at the last look at what fades, and those that it told.
    looked: u64,
    readable: BTreeMap<VolumeId, BTreeSet<u64>>,
    tell_at_ms: u64,
}

impl LostBlocks {
    /// A store that is opened again has forgotten it.
    pub fn forget(&mut self, disk: DiskId) {
        self.watched.remove(&disk);
    }
}

impl Supervisor {
    /// Ranges of lost blocks, by volume, as many to each event as it holds. EVENTS ARE FEW: what another
    /// disk told since the last scrub was asked for is not told again.
    pub(super) fn note_lost(&mut self, lost: &[BadBlock]) {
        let mut blocks: BTreeMap<VolumeId, BTreeSet<u64>> = BTreeMap::new();
        for bad in lost {
            if let Some(volume) = self.volume_of(bad.layer) {
                blocks.entry(volume).or_default().insert(bad.block);
            }
        }
        for (volume, mut blocks) in blocks {
            if let Some(readable) = self.scrubs.lost.readable.get_mut(&volume) {
                readable.retain(|block| !blocks.contains(block));
            }
            let told = self.context.meta.read(|state| {
                let since = super::scrubs::newest_asked(state, volume).unwrap_or(0);
                let told = local::lost_blocks(state).remove(&volume).unwrap_or_default();
                told.into_iter().filter(|(_, event)| *event > since).collect::<BTreeMap<_, _>>()
            });
            blocks.retain(|block| told.as_ref().is_none_or(|told| !told.contains_key(block)));
            self.tell_lost(volume, subjects_of(volume, &ranges_of(&blocks)));
        }
    }

    /// Of more than a scrub names, each volume hears how many.
    pub(super) fn note_unnamed(&mut self, disk: DiskId, unnamed: &BTreeMap<LayerId, u64>) {
        for (layer, blocks) in unnamed {
            let Some(VolumeId(volume)) = self.volume_of(*layer) else { continue };
            let message = format!(
                "{disk} found {blocks} more lost blocks of volume {volume} than a scrub names: the \
                 next scrub names more, once the named ones are written again"
            );
            let subject = format!("volume:{volume} unnamed:{blocks}");
            let event = self.tell_event(Severity::Error, "blocks_unnamed", message, subject);
            self.scrubs.findings.add(event, None);
        }
    }

    fn volume_of(&self, layer: LayerId) -> Option<VolumeId> {
        let owner = self.context.meta.read(|state| {
            let mut volumes = state.volumes().values();
            volumes.find(|v| v.is_active() && v.layers.contains(&layer)).map(|v| v.id)
        });
        owner.flatten()
    }

    fn tell_lost(&mut self, volume: VolumeId, subjects: Subjects) {
        for (subject, list) in subjects {
            let message = format!(
                "no good copy is left of blocks {list} of volume {}: reads of them fail until they \
                 are written again",
                volume.0
            );
            let event = self.tell_event(Severity::Error, BLOCK_LOST, message, subject);
            self.scrubs.findings.add(event, None);
        }
    }

    /// Has the stores here watch their copies of lost blocks; the leader also keeps their events alive.
    pub(super) fn sync_lost_blocks(&mut self) {
        let open = self.stores.iter().filter(|(_, entry)| entry.sender.is_some());
        let disks: Vec<DiskId> = open.map(|(disk, _)| *disk).collect();
        let found = self.context.meta.read(|state| {
            let lost = local::lost_blocks(state);
            let copies = disks.iter().map(|disk| (*disk, local::lost_copies(state, &lost, *disk)));
            let (copies, fading) = (copies.collect::<Vec<_>>(), local::fading(state, &lost));
            (copies, (!fading.is_empty()).then_some(lost), state.counters().event)
        });
        let Some((copies, to_renew, newest)) = found else { return };
        for (disk, copies) in copies {
            let bad = |(pg, layer, block)| BadBlock { pg, layer, block };
            self.watch_lost(disk, copies.into_iter().map(bad).collect());
        }
        if newest < self.scrubs.lost.looked + LOOK_EVERY || !self.context.meta.shared().is_leader()
        {
            return;
        }
        self.scrubs.lost.looked = newest;
        for (volume, subjects) in to_renew.iter().flat_map(kept_of) {
            // No look while they are on their way.
            self.scrubs.lost.looked += subjects.len() as u64;
            self.tell_lost(volume, subjects);
        }
        self.tell_findings();
    }

    fn watch_lost(&mut self, disk: DiskId, blocks: BTreeSet<BadBlock>) {
        let watched = self.scrubs.lost.watched.entry(disk).or_default();
        if *watched == blocks {
            return;
        }
        watched.clone_from(&blocks);
        if let Some(sender) = self.stores.get(&disk).and_then(|entry| entry.sender.as_ref()) {
            sender.send(StoreMessage::WatchLost(blocks));
        }
    }

    /// It was written, discarded or repaired.
    pub(super) fn on_readable(&mut self, block: BadBlock) {
        let Some(volume) = self.volume_of(block.layer) else { return };
        let lost = &mut self.scrubs.lost;
        if lost.readable.is_empty() {
            // Not all holders of copies at once: the others need not say it again.
            let turn = self.context.trust.membership().map_or(0, |m| m.greeter.peer.0 % 4);
            lost.tell_at_ms = clock::now_ms() + COLLECT_MS * (1 + turn);
        }
        lost.readable.entry(volume).or_default().insert(block.block);
    }

    pub(super) fn tell_readable(&mut self) {
        if self.scrubs.lost.readable.is_empty() || clock::now_ms() < self.scrubs.lost.tell_at_ms {
            return;
        }
        let Some(lost) = self.context.meta.read(local::lost_blocks) else { return };
        for (volume, readable) in std::mem::take(&mut self.scrubs.lost.readable) {
            let Some(lost) = lost.get(&volume) else { continue };
            for (subject, list) in subjects_of(volume, &spans_of(lost.keys(), &readable)) {
                let message = format!(
                    "blocks {list} of volume {} can all be read: what was lost there was written, \
                     discarded or repaired",
                    volume.0
                );
                let event = self.tell_event(Severity::Info, BLOCK_READABLE, message, subject);
                self.scrubs.findings.add(event, None);
            }
        }
        self.tell_findings();
    }
}

/// Of events, and the list of blocks in each.
type Subjects = Vec<(String, String)>;

/// What is told anew, all of it, when any fades: each volume has its share.
fn kept_of(lost: &local::LostBlocks) -> Vec<(VolumeId, Subjects)> {
    let whole = |(volume, blocks): (&VolumeId, &BTreeMap<u64, u64>)| {
        (*volume, subjects_of(*volume, &ranges_of(&blocks.keys().copied().collect())))
    };
    let mut kept: Vec<_> = lost.iter().take(KEPT_MAX).map(whole).collect();
    // What the small ones leave goes to the others.
    kept.sort_by_key(|(_, subjects)| subjects.len());
    let (mut left, volumes) = (KEPT_MAX, kept.len());
    for (at, (_, subjects)) in kept.iter_mut().enumerate() {
        subjects.truncate(left / (volumes - at));
        left -= subjects.len();
    }
    kept
}

/// Those that name all of the ranges.
fn subjects_of(volume: VolumeId, ranges: &[(u64, u64)]) -> Subjects {
    let start = format!("volume:{} blocks:", volume.0);
    let lists = lists_of(ranges, SUBJECT_BYTES_MAX - start.len());
    lists.into_iter().map(|list| (format!("{start}{list}"), list)).collect()
}

/// `first+count,...` in pieces of so many bytes.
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

/// (first, count) of neighbouring blocks.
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

/// (first, count) that hold all of `readable` that was lost, and nothing that still is. Few: what was never lost
/// may lie between.
fn spans_of<'a>(lost: impl Iterator<Item = &'a u64>, readable: &BTreeSet<u64>) -> Vec<(u64, u64)> {
    let mut spans: Vec<(u64, u64)> = Vec::new();
    let mut goes_on = false;
    for block in lost {
        let is_readable = readable.contains(block);
        match spans.last_mut().filter(|_| goes_on) {
            Some((first, count)) if is_readable => *count = block - *first + 1,
            _ if is_readable => spans.push((*block, 1)),
            _ => {}
        }
        goes_on = is_readable;
    }
    spans
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neighbours_are_one_range() {
        let blocks = [1, 2, 3, 7, 9, 10].into();
        assert_eq!(ranges_of(&blocks), [(1, 3), (7, 1), (9, 2)]);
    }

    #[test]
    fn what_can_be_read_again_is_told_in_few_words_and_names_nothing_that_is_lost() {
        let spans = |lost: &[u64], readable: &[u64]| {
            spans_of(lost.iter(), &readable.iter().copied().collect())
        };
        assert_eq!(spans(&[1, 5, 90, 91], &[1, 5, 90, 91]), [(1, 91)]);
        assert_eq!(spans(&[1, 5, 7, 90, 91], &[1, 5, 6, 90]), [(1, 5), (90, 1)]);
        assert_eq!(spans(&[3], &[4]), []);
    }

    #[test]
    fn however_much_is_lost_telling_it_anew_makes_none_of_it_fade() {
        for (volumes, blocks, told) in [(1, 3, 1), (5, 9_000, 5), (900, 1, KEPT_MAX)] {
            let scattered: BTreeMap<u64, u64> = (0..blocks).map(|at| (at * 7_919, 1)).collect();
            let kept = kept_of(&(0..volumes).map(|id| (VolumeId(id), scattered.clone())).collect());
            assert_eq!(kept.iter().filter(|(_, subjects)| !subjects.is_empty()).count(), told);
            let events: usize = kept.iter().map(|(_, subjects)| subjects.len()).sum();
            assert!(events as u64 + LOOK_EVERY < local::FADES_AFTER, "{events}");
        }
    }

    #[test]
    fn nothing_is_forgotten_while_there_is_room() {
        let scattered = |count: u64| (0..count).map(|at| (at * 7_919, 1)).collect();
        let lost = (0..10).map(|id| (VolumeId(id), scattered(if id == 0 { 4_000 } else { 1 })));
        let kept = kept_of(&lost.collect());
        let lists = kept.iter().flat_map(|(_, subjects)| subjects).map(|(_, list)| list);
        assert_eq!(lists.map(|list| list.split(',').count()).sum::<usize>(), 4_009);
    }

    #[test]
    fn lists_fit_their_events_and_leave_nothing_out() {
        let ranges: Vec<(u64, u64)> = (0..500).map(|i| (i * i * 7_919, i % 3 + 1)).collect();
        let lists = lists_of(&ranges, 60);
        assert!(lists.iter().all(|list| list.len() <= 60));
        assert!(lists.iter().rev().skip(1).all(|list| list.len() > 30), "each holds what it can");
        let named = lists.join(",");
        let expected: Vec<String> = ranges.iter().map(|(at, n)| format!("{at}+{n}")).collect();
        assert_eq!(named, expected.join(","));
        assert!(lists_of(&[], 60).is_empty());
    }
}
