//! Draws the commands of the restores whose volumes serve clients meanwhile, and what happens to those
//! volumes and their peers.

use shoal_state::hex::Hex;
use shoal_state::*;

use super::Draw;
use super::sites::{backup_target, start_restore, start_restore_in_place};
use super::volumes::next_report;

#[rustfmt::skip] // One line per command, so that the match reads as a table.
pub fn fills(draw: &mut Draw<'_>) -> Command {
    let sites = draw.state.sites();
    if sites.targets.is_empty() {
        return backup_target(draw);
    }
    let running = draw.any(sites.restores.iter().filter(|job| !job.is_done));
    let Some(job) = running.and_then(|job| draw.maybe(95, job)) else {
        return if draw.flag() { start_restore(draw) } else { start_restore_in_place(draw) };
    };
    let record = &draw.state.volumes()[&job.volume];
    let (volume, size) = (record.id, record.size_bytes);
    let step = |change| Command::ChangeRestore { volume, change };
    let serve = step(RestoreStep::Serve { is_on_demand: draw.percent(30), skips_damage: draw.flag() });
    let Some(fill) = &record.fill else { return if draw.percent(80) { serve } else { step(RestoreStep::Cancel {}) } };
    if record.tree.pending().is_some() && draw.percent(80) {
        return next_report(draw, record);
    }
    let is_saved = |plan: &InPlaceRestore| record.tree.sealed().any(|one| one.identity == plan.saved.identity);
    if !job.in_place.as_ref().is_none_or(is_saved) && draw.percent(70) {
        return step(RestoreStep::Save {});
    }
    if record.recycled.is_some() && draw.percent(70) {
        return Command::RestoreVolume { volume, name: draw.name("back", 9), labels: [].into() };
    }
    let peer = draw.peer();
    if !fill.is_used && fill.missing != [(0, size)] && draw.percent(20) {
        return step(RestoreStep::Claim { writer: FillWriter { peer, transfer: draw.hex(8) }, restarts: true });
    }
    if fill.is_on_demand && record.attachments.is_empty() && draw.percent(10) {
        return Command::RecycleVolume { volume };
    }
    let held = draw.any(&record.attachments).map_or((peer, 0), |one| (one.peer, one.generation));
    let transfer = fill.writer.and_then(|writer| draw.maybe(90, writer)).map_or(Hex([9; 8]), |writer| writer.transfer);
    let snapshot = draw.any(record.tree.sealed()).map(|one| one.id).unwrap_or_default();
    let (offset, length) = range(draw, size);
    match draw.below(24) {
        0 => serve,
        1..=3 => step(RestoreStep::Claim { writer: FillWriter { peer, transfer: draw.hex(8) }, restarts: draw.percent(30) }),
        4..=8 => step(RestoreStep::Fill { transfer, position: (0, offset), skipped: ranges(draw, 10, size), present: ranges(draw, 70, size), damaged: ranges(draw, 10, size) }),
        9 | 10 => step(RestoreStep::Fill { transfer, position: (1, size), skipped: vec![], present: vec![(0, size)], damaged: vec![] }),
        11 | 12 => step(RestoreStep::Finish {}),
        13 => step(RestoreStep::Cancel {}),
        14 => step(RestoreStep::Keep {}),
        15 | 16 => Command::ReportLayers { volume, head_epoch: record.head.epoch, report: LayerReport::Wanted { offset, length } },
        17 | 18 => fixture::attach(volume, peer.0, draw.maybe(30, held.1)),
        19 => Command::Detach { volume, peer: held.0, generation: held.1 },
        20 => Command::TakeHead { volume, peer: held.0, process: draw.hex(2), generation: held.1, expected: record.head.epoch, basis: TakeBasis::LeaseOver },
        21 => Command::LeavePeer { peer: held.0, process: draw.hex(2), is_idle: false },
        22 => draw.one_of([Command::ReturnPeer { peer: held.0 }, Command::RecycleVolume { volume }]),
        _ => Command::RollbackVolume { volume, snapshot },
    }
}

/// Returns a range that may reach beyond the volume, or be empty.
fn range(draw: &mut Draw<'_>, size: u64) -> (u64, u64) {
    (draw.below(9) * size / 8, draw.below(5) * size / 8)
}

fn ranges(draw: &mut Draw<'_>, chance: u64, size: u64) -> Vec<(u64, u64)> {
    let all = [range(draw, size), range(draw, size)];
    draw.some(chance, all)
}
