//! Draws the commands that hand a volume to something else: an iSCSI target, a share or NVMe export, a
//! mirror, a backup or a restore.

use shoal_state::hex::Hex;
use shoal_state::*;
use shoal_types::VolumeId;

use super::Draw;
use super::volumes::{endpoint, next_report};

pub fn host_access(draw: &mut Draw<'_>) -> Vec<HostAccess> {
    let hosts = draw.some(50, &draw.state.iscsi().hosts);
    hosts
        .iter()
        .map(|host| HostAccess { host: host.name.clone(), read_only: draw.flag() })
        .collect()
}

#[rustfmt::skip] // One line per command, so that the match reads as a table.
pub fn iscsi(draw: &mut Draw<'_>) -> Command {
    let iscsi = draw.state.iscsi();
    let peer = draw.peer();
    let name = draw.name("host", 2);
    let address = format!("10.0.0.{}:3260", peer.0 % 200);
    let copy = SealedSecrets { peer, sealed: "box".into() };
    let chap = draw.maybe(50, HostChap { id: Hex([1; 8]), is_mutual: false, copies: vec![copy.clone()], guards_discovery: false });
    let peers = draw.some(70, iscsi.portals.iter().map(|portal| portal.peer));
    let target = draw.any(&iscsi.targets);
    let volume = target.map_or_else(|| draw.volume(), |target| target.volume);
    let gateway = target.and_then(|target| draw.any(&target.gateways)).map_or(peer, |one| one.peer);
    let head_epoch = draw.state.volumes().get(&volume).map(|one| one.head.epoch).unwrap_or_default();
    match draw.below(20) {
        0 | 1 => Command::SetPortal { peer, address: draw.maybe(85, address) },
        2 => Command::ReportPortal { peer, address: draw.one_of([address, "10.0.0.1:10809".into()]), report: PortalReport { sealing_key: draw.hex(2), error: None } },
        3 => Command::CreateHost { host: Host { initiators: vec![format!("iqn.{name}")], name, networks: vec![], chap } },
        4 => Command::UpdateHost { name, initiators: None, networks: draw.maybe(50, vec!["10.0.0.0/8".into()]), chap, remove_chap: draw.percent(20) },
        5 => Command::DeleteHost { name },
        6 => Command::AddHostSecrets { name: draw.any(&iscsi.hosts).map_or(name, |host| host.name.clone()), id: Hex([1; 8]), copy },
        7..=9 => Command::CreateTarget { volume: draw.volume(), name: draw.name("iqn.t", 3), peers, access: host_access(draw) },
        10 => Command::UpdateTarget { volume, add_peers: peers, remove_peers: vec![gateway], grant: host_access(draw), revoke: vec![name], is_enabled: None },
        11..=15 => Command::UpdateTarget { volume, add_peers: vec![], remove_peers: vec![], grant: vec![], revoke: vec![], is_enabled: Some(draw.flag()) },
        16 => Command::DeleteTarget { volume },
        17 => Command::CommitUnit { volume, expected: draw.state.unit(volume).map_or(0, |unit| unit.revision), author: draw.maybe(50, UnitAuthor { head_epoch, generation: 1, epoch: 1, number: 1 }), record: vec![7] },
        _ => Command::AttachGateway { volume, peer: gateway },
    }
}

#[rustfmt::skip]
fn service_settings(draw: &mut Draw<'_>) -> ServiceSettings {
    let peers = draw.some(70, draw.state.peers().keys());
    let candidates = peers.into_iter().map(|&peer| Candidate { peer, portal: None, slot: 1 }).collect();
    let protocol = if draw.flag() {
        ServiceProtocol::Nfs(ShareSettings { address: draw.name("10.0.1.", 3) + "/24", file_system: "xfs".into(), networks: vec![], read_only_networks: vec![], squashes_root: true, users: vec![], export_id: draw.maybe(20, 2) })
    } else {
        ServiceProtocol::Nvme(NvmeSettings { nqn: draw.name("nqn.t", 3), transports: vec![NvmeTransport::Tcp], hosts: host_access(draw).into_iter().map(|one| one.host).collect() })
    };
    ServiceSettings { candidates, is_enabled: draw.percent(70), protocol }
}

#[rustfmt::skip]
pub fn services(draw: &mut Draw<'_>) -> Command {
    let peer = draw.peer();
    let settings = service_settings(draw);
    let services = draw.state.view().services;
    match (draw.below(10), draw.any(&services)) {
        (0, _) | (_, None) => Command::CreateService { volume: draw.volume(), identity: draw.hex(9), settings },
        (1..=3, Some(one)) => Command::UpdateService { id: one.id, expected: one.revision, settings },
        (4 | 5, Some(one)) => Command::DeleteService { id: one.id },
        (6 | 7, Some(one)) => Command::AssignService { id: one.id, expected: one.epoch, owner: peer },
        (8, Some(one)) => fixture::attach(one.volume, one.owner.unwrap_or(peer).0, None),
        (_, Some(one)) => Command::ReportService { id: one.id, report: ServiceReport { peer, epoch: one.epoch, revision: one.revision, phase: ServicePhase::Serving, error: None, size_bytes: 9, sealing_key: draw.hex(2) } },
    }
}

#[rustfmt::skip]
fn copy(draw: &mut Draw<'_>) -> VolumeCopy {
    VolumeCopy { name: draw.name("v", 6), size_bytes: draw.size(), block_size: 512, policy: draw.policy(), key: draw.optional_key() }
}

fn job_export(draw: &mut Draw<'_>) -> JobExport {
    JobExport { peer: draw.peer(), endpoint: endpoint(draw), transfer: Hex([4; 8]) }
}

fn mirror_settings(draw: &mut Draw<'_>) -> MirrorSettings {
    MirrorSettings {
        every_ms: 1_000,
        limit: None,
        keep: vec![(2_000, 2)],
        is_paused: draw.flag(),
        auto_yield: draw.percent(10),
    }
}

#[rustfmt::skip]
pub fn mirrors(draw: &mut Draw<'_>) -> Command {
    let name = draw.name("m", 2);
    let count = 1 + draw.below(2);
    match (draw.below(30), draw.any(&draw.state.sites().mirrors)) {
        (0, _) if draw.flag() => Command::RemoveRemote { name },
        (0, _) => Command::SetRemote { remote: Remote { name, cluster: Hex([3; 16]), urls: vec!["https://far".into()], ca: None, sealed: "box".into() } },
        (1, _) | (_, None) => {
            let primary = MirrorVolumes::Primary { volumes: (0..count).map(|_| draw.volume()).collect() };
            let secondary = MirrorVolumes::Secondary { volumes: (0..count).map(|_| copy(draw)).collect() };
            Command::CreateMirror { name, key: draw.hex(9), partner: Hex([3; 16]), partner_name: "far".into(), volumes: draw.one_of([primary, secondary]), settings: mirror_settings(draw) }
        }
        (_, Some(mirror)) => {
            let volumes = mirror.volumes.iter().map(|id| &draw.state.volumes()[id]);
            match draw.any(volumes.filter(|one| one.tree.pending().is_some())) {
                Some(pending) if draw.percent(70) => next_report(draw, pending),
                _ => Command::ChangeMirror { key: mirror.key, change: mirror_step(draw, mirror) },
            }
        }
    }
}

/// Returns mostly the step that advances the mirror in its role, and sometimes any other.
#[rustfmt::skip]
fn mirror_step(draw: &mut Draw<'_>, mirror: &Mirror) -> MirrorStep {
    let MirrorState { role, revision, base, current, term, .. } = mirror.state;
    let id = Hex::from_u128(u128::from(draw.below(1 << 20)) << 8);
    let name = draw.name("point", 1 << 20);
    let base = base.map(|point| point.id);
    let current = current.map(|point| point.id);
    let offsets = mirror.state.incoming.as_ref().map(|point| &point.offsets);
    let unfinished = offsets.and_then(|offsets| offsets.iter().position(Option::is_some));
    let index = unfinished.unwrap_or(0) as u32;
    let usual = match (role, offsets, unfinished) {
        (MirrorRole::Secondary, None, _) => 2,
        (MirrorRole::Secondary, _, Some(_)) => draw.one_of([3, 4, 4]),
        (MirrorRole::Secondary, _, None) => 5,
        _ => u64::from(current.is_some() && role != MirrorRole::Yielding),
    };
    match if draw.percent(60) { usual } else { draw.below(19) } {
        0 => MirrorStep::Cut { id, name },
        1 => MirrorStep::Meet { theirs: MirrorSummary { role: MirrorRole::Secondary, term, base: current, current: None } },
        2 => MirrorStep::Begin { revision, term, from: draw.one_of([base, base, current, None]), point: RecoveryPoint { id, taken_ms: 0, is_final: draw.percent(30) }, sizes: vec![draw.size(); mirror.volumes.len()] },
        3 => MirrorStep::Open { revision, index, export: job_export(draw) },
        4 => MirrorStep::Advance { revision, index, offset: draw.maybe(20, 4096) },
        5 => MirrorStep::Commit { revision, name },
        6 | 7 => MirrorStep::Meet { theirs: MirrorSummary { role: MirrorRole::Primary, term: term.saturating_add(1), base, current: None } },
        8 | 9 => MirrorStep::Demote {},
        10 | 11 => MirrorStep::Promote { force: draw.flag() },
        12 | 13 => MirrorStep::Resync {},
        14 => MirrorStep::Configure { settings: mirror_settings(draw) },
        15 => MirrorStep::Request {},
        16 => MirrorStep::Report { status: JobStatus { progress: Some((1, 2)), error: None } },
        17 => MirrorStep::Abandon { drops_base: draw.flag() },
        _ => MirrorStep::Delete {},
    }
}

#[rustfmt::skip]
pub fn backup_target(draw: &mut Draw<'_>) -> Command {
    Command::SetBackupTarget { target: BackupTarget { name: "t".into(), place: BackupPlace::Directory { path: "/b".into() }, is_encrypted: false, sealed: "box".into(), lock_ms: draw.maybe(10, 5_000), as_of_ms: None } }
}

#[rustfmt::skip]
pub fn start_restore(draw: &mut Draw<'_>) -> Command {
    Command::StartRestore { volume: copy(draw), source: RestoreSource { target: "t".into(), volume: "v".into(), chain: "c".into(), sequence: 1, snapshot: "s".into(), skips_damage: draw.flag(), digest: draw.maybe(10, Hex([5; 32])) }, origin: None }
}

#[rustfmt::skip]
pub fn start_restore_in_place(draw: &mut Draw<'_>) -> Command {
    let source = RestoreSource { target: "t".into(), volume: "v".into(), chain: "c".into(), sequence: 1, snapshot: "s".into(), skips_damage: false, digest: None };
    let [saved, result] = [(); 2].map(|()| PlannedSnapshot { identity: draw.hex(200), name: draw.name("r", 200) });
    Command::StartRestoreInPlace { volume: draw.volume(), source, in_place: InPlaceRestore { saved, result: draw.maybe(50, result) } }
}

#[rustfmt::skip]
pub fn backups(draw: &mut Draw<'_>) -> Command {
    let sites = &draw.state.sites();
    let target = "t".to_owned();
    let status = JobStatus { progress: Some((1, 2)), error: None };
    let job = if draw.percent(80) { draw.any(&sites.backups) } else { None };
    let volume = job.map_or_else(|| draw.volume(), |job| job.volume);
    let identity = job.and_then(|job| job.current.as_ref()).map_or(draw.hex(4), |run| run.identity);
    let restored = draw.any(&sites.restores).map_or(VolumeId(1), |job| job.volume);
    let backup = |change| Command::ChangeBackup { volume, target: "t".into(), change };
    let restore = |change| Command::ChangeRestore { volume: restored, change };
    match if sites.targets.is_empty() { 0 } else { draw.below(28) } {
        0 => backup_target(draw),
        1 => Command::RemoveBackupTarget { name: target },
        2 => backup(BackupStep::Schedule { schedule: draw.maybe(60, BackupSchedule { every_ms: 1_000, keep_ms: 2_000, full_every_ms: 3_000, ..Default::default() }) }),
        3 => backup(BackupStep::Request { request: BackupRequest::default() }),
        4 | 5 => backup(BackupStep::Start { identity, name: draw.name("s", 5) }),
        6 => backup(BackupStep::Report { status }),
        7 | 8 => backup(BackupStep::Finish { identity }),
        9 => backup(BackupStep::Cancel {}),
        10 | 11 => start_restore(draw),
        12 | 13 => restore(RestoreStep::Open { export: job_export(draw) }),
        14 | 15 => restore(RestoreStep::Advance { transfer: Hex([4; 8]), position: (0, 0), missing: draw.some(30, [(0, 4096)]), is_done: draw.flag() }),
        16 => restore(RestoreStep::Report { status }),
        17 => Command::MarkBackup { backup: DamagedBackup { target, volume: "v".into(), chain: draw.name("c", 2), sequence: 1 }, is_damaged: draw.flag() },
        18 => Command::ChangeVerification { target, change: VerifyStep::Schedule { schedule: draw.maybe(80, VerifySchedule { every_ms: 1_000, limit: 1, restores: false }) } },
        19 => Command::ChangeVerification { target, change: draw.one_of([VerifyStep::Advance { position: "p".into() }, VerifyStep::Report { status }, VerifyStep::Finish {}]) },
        20 => backup(BackupStep::Release {}),
        21 | 22 => start_restore_in_place(draw),
        23..=25 => restore(RestoreStep::Save {}),
        26 => restore(RestoreStep::Seal { transfer: Hex([4; 8]) }),
        _ => restore(RestoreStep::Cancel {}),
    }
}
