//! Applies the commands that request scrubs and record their results and lost blocks.

use std::collections::BTreeSet;

use shoal_types::{BLOCK_BYTES, DiskId, LayerId, VolumeId};

use crate::limits::{
    DISK_CHECKS_MAX, DISPUTED_BLOCKS_MAX, LOST_RANGES_MAX, LOST_RANGES_PER_VOLUME_MAX,
    SCRUB_RESULTS_MAX, SCRUBS_MAX, SCRUBS_PER_VOLUME_MAX,
};
use crate::{
    Applied, BACKGROUND_SCRUB, BlockRange, DISK_CHECK_ID_MIN, Damage, DiskResult, Disks, Fault,
    Integrity, Journal, Kind, Outcome, Placement, Rejection, Scrub, ScrubResult, Severity, Volumes,
};

impl Integrity {
    pub(crate) fn request_scrub(
        &mut self,
        journal: &mut Journal,
        placement: &Placement,
        volumes: &Volumes,
        volume: VolumeId,
    ) -> Outcome {
        let name = &volumes.writable(volume)?.name;
        let message = format!("a scrub of every replica of volume {name} was requested");
        journal.push_event(Severity::Info, "scrub_asked", message, format!("volume {}", volume.0));
        let id = journal.counters.event;
        let scrubs = &mut self.scrubs;
        let own = scrubs.iter().filter(|scrub| scrub.volume == volume);
        if let Some(evicted) = own.rev().nth(SCRUBS_PER_VOLUME_MAX - 1).map(|scrub| scrub.id) {
            scrubs.retain(|scrub| scrub.id != evicted);
        }
        scrubs.push(Scrub {
            id,
            volume,
            requested_ms: journal.time_ms(),
            newest_disk: DiskId(journal.counters.disk),
            is_complete: false,
            results: Vec::new(),
        });
        self.trim_scrubs(SCRUBS_MAX, SCRUB_RESULTS_MAX);
        self.complete_scrubs(placement, volumes);
        Ok(Applied::Scrub { scrub: id })
    }

    pub(crate) fn record_scrub_result(
        &mut self,
        disks: &Disks,
        placement: &Placement,
        volumes: &Volumes,
        scrub: u64,
        disk: DiskId,
        result: ScrubResult,
    ) -> Outcome {
        disks.disk(disk)?;
        let Integrity { scrubs, disk_checks, .. } = &mut *self;
        let results = if scrub == BACKGROUND_SCRUB || scrub >= DISK_CHECK_ID_MIN {
            supersede(disk_checks, disk);
            if result.postponed == 0 {
                scrubs.iter_mut().for_each(|record| supersede(&mut record.results, disk));
            }
            &mut *disk_checks
        } else {
            let at = scrubs.iter().position(|record| record.id == scrub);
            let at = at.ok_or(Rejection::NotFound { what: Kind::Scrub, id: scrub })?;
            let volume = scrubs[at].volume;
            for record in scrubs.iter_mut().filter(|record| record.volume == volume) {
                supersede(&mut record.results, disk);
            }
            &mut scrubs[at].results
        };
        results.retain(|earlier| (earlier.scrub, earlier.disk) != (scrub, disk));
        results.push(DiskResult { scrub, disk, result, is_superseded: false });
        disk_checks.drain(..disk_checks.len().saturating_sub(DISK_CHECKS_MAX));
        self.complete_scrubs(placement, volumes);
        self.trim_scrubs(SCRUBS_MAX, SCRUB_RESULTS_MAX);
        Ok(Applied::Done)
    }

    pub(crate) fn record_lost_blocks(
        &mut self,
        volumes: &Volumes,
        volume: VolumeId,
        ranges: &[BlockRange],
        unlisted_blocks: u64,
    ) -> Outcome {
        let scrub = self.newest_scrub(volume);
        self.change_damage(volumes, volume, ranges, |damage| {
            damage.insert(ranges, scrub);
            damage.add_unlisted(unlisted_blocks, scrub);
        })
    }

    pub(crate) fn clear_lost_blocks(
        &mut self,
        volumes: &Volumes,
        volume: VolumeId,
        ranges: &[BlockRange],
    ) -> Outcome {
        self.change_damage(volumes, volume, ranges, |damage| damage.remove(ranges))
    }

    pub(crate) fn mark_disputed(
        &mut self,
        volumes: &Volumes,
        volume: VolumeId,
        layer: LayerId,
        ranges: &[BlockRange],
        is_disputed: bool,
    ) -> Outcome {
        let count = ranges.iter().fold(0, |sum: u64, range| sum.saturating_add(range.count));
        if count > DISPUTED_BLOCKS_MAX {
            return Err(Rejection::Invalid { what: Kind::Volume, fault: Fault::Ranges });
        }
        let listed = self.damage.values().flat_map(|damage| &damage.disputed);
        let room = DISPUTED_BLOCKS_MAX.saturating_sub(listed.map(|range| range.count).sum());
        // A row or a snapshot may reach beyond the volume's end, so the ranges are not compared with that.
        self.change_damage(volumes, volume, &[], |damage| {
            let mut blocks: BTreeSet<u64> = damage.disputed_in(layer).collect();
            let limit = blocks.len() + room as usize;
            for block in ranges.iter().flat_map(|range| range.first..range.end()) {
                if !is_disputed {
                    blocks.remove(&block);
                } else if blocks.len() < limit {
                    blocks.insert(block);
                }
            }
            damage.set_disputed(layer, blocks);
        })
    }

    /// Validates `ranges`, runs `change` on the volume's record and enforces the limits. Clearing
    /// can exceed them too, because it splits ranges.
    fn change_damage(
        &mut self,
        volumes: &Volumes,
        volume: VolumeId,
        ranges: &[BlockRange],
        change: impl FnOnce(&mut Damage),
    ) -> Outcome {
        let blocks = volumes.with_layers(volume)?.size_bytes.div_ceil(BLOCK_BYTES as u64);
        let is_valid = ranges.iter().all(|range| range.count > 0 && range.end() <= blocks)
            && ranges.is_sorted_by(|one, next| one.end() <= next.first);
        if !is_valid {
            return Err(Rejection::Invalid { what: Kind::Volume, fault: Fault::Ranges });
        }
        let all = &mut self.damage;
        let mut damage = all.remove(&volume).unwrap_or_else(|| Damage::new(volume));
        change(&mut damage);
        let elsewhere: usize = all.values().map(|other| other.ranges.len()).sum();
        damage.truncate(LOST_RANGES_MAX.saturating_sub(elsewhere).min(LOST_RANGES_PER_VOLUME_MAX));
        if !damage.is_empty() {
            all.insert(volume, damage);
        }
        Ok(Applied::Done)
    }

    /// Completes the scrubs for which every in-sync member has reported, and clears the losses that
    /// they did not find again. It also runs when PGs change, because evicting the last disk without
    /// a result completes a scrub.
    pub(crate) fn complete_scrubs(&mut self, placement: &Placement, volumes: &Volumes) {
        let Integrity { scrubs, damage, .. } = &mut *self;
        for scrub in scrubs.iter_mut().filter(|scrub| !scrub.is_complete) {
            let reported: BTreeSet<DiskId> =
                scrub.results.iter().map(|result| result.disk).collect();
            let table = &placement.tables()[&volumes[&scrub.volume].policy];
            let mut in_sync = table.records().flat_map(|record| &record.in_sync);
            scrub.is_complete = in_sync.all(|disk| reported.contains(disk));
            if scrub.is_complete
                && let Some(record) = damage.get_mut(&scrub.volume)
            {
                record.clear_before(scrub.id);
                if record.is_empty() {
                    damage.remove(&scrub.volume);
                }
            }
        }
    }
}

fn supersede(results: &mut [DiskResult], disk: DiskId) {
    results.iter_mut().filter(|one| one.disk == disk).for_each(|one| one.is_superseded = true);
}
