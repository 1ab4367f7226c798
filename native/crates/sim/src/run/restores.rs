//! The trials of the feature `restores`, which follow the final checks. Machines of the converged cluster
//! return to an image at the moments at which the comparison of replicas alone cannot reveal that
//! (`docs/internals/protocol.md`, rules 57 to 60, and rules T9 to T12 of the tie-breaker).

use shoal_meta::hex::Hex;
use shoal_meta::local::LogPositions;
use shoal_meta::state::{ClusterState, Command, MemberState, Severity};
use shoal_types::rng::SeededRng;
use shoal_types::{DiskId, VolumeId};

use super::way_out::submit;
use super::{HEAL_US, Simulation};
use crate::Features;
use crate::checks::leads_alone;
use crate::context::{CommittedState, Context, id_of};
use crate::plan::Plan;
use crate::store::Snapshot;

/// The time in which the idle cluster settles its writes, or commits a proposal.
const REST_US: u64 = 3_000_000;
/// The time in which the leader would evict a member that is absent, or a voter would continue alone.
const WATCH_US: u64 = 25_000_000;
/// The time between two proposals that only advance the log.
const EVENT_INTERVAL_US: u64 = 20_000;

/// The contents of some disks at one instant.
type Images = Vec<(DiskId, Snapshot)>;

/// Returns whether the trials apply to this run. Its writes must succeed, and the model store must show
/// what a running member holds.
pub fn has_restore_trials(features: Features, cx: &Context) -> bool {
    let is_all_in = |state: &ClusterState| {
        state.peers().values().all(|peer| peer.state == MemberState::In)
            && state.disks().values().all(|disk| disk.state == MemberState::In)
    };
    let plan = &cx.plan;
    let is_simple = plan.layout.is_none() && plan.snapshots.is_none() && plan.shared.is_none();
    let is_writable = !plan.can_run_full() && !cx.committed.volumes.is_empty();
    features.restores
        && is_simple
        && is_writable
        && plan.verify_replicas
        && !plan.production_store
        && !plan.scenario.recovers
        && cx.has_services()
        && cx.newest(is_all_in) == Some(true)
}

impl Simulation {
    /// Runs the trials. The last one leaves the cluster blocked, and so ends the run.
    pub(super) fn try_restores(&mut self, cx: &mut Context) {
        let trials: [fn(&mut Self, &mut Context); 2] = [Self::try_late_disks, Self::try_resumption];
        for trial in trials {
            if cx.is_running() && is_replicated_across_peers(&cx.committed, &cx.plan) {
                trial(self, cx);
                self.cluster.clients.repeat_final_reads();
                self.converge_and_check(false, cx);
            }
        }
        if !cx.is_running() {
            return;
        }
        if !cx.plan.has_tie_breaker {
            self.try_all_replicas(cx);
            self.try_restored_majority(cx);
        } else if cx.rng.percent(40) {
            self.try_given_up_voter(cx);
        } else {
            self.try_restored_voter(cx);
        }
    }

    /// One peer starts from an image that is younger than its last announcement, while the disks of all
    /// others are late. The history shows any read of its old data.
    fn try_late_disks(&mut self, cx: &mut Context) {
        let victim = cx.plan.peer_of(random_member(&cx.committed, &mut cx.rng));
        let images = take_images(cx.plan.disks_of(victim), cx);
        self.overwrite_volumes(cx);
        self.crash_all(cx);
        self.restore_disks(images, cx);
        let late: Vec<DiskId> =
            cx.disks.keys().copied().filter(|disk| cx.plan.peer_of(*disk) != victim).collect();
        late.iter().for_each(|disk| cx.disk(*disk).is_late = true);
        self.restart_all(cx);
        self.read_volumes_for(WATCH_US, cx);
        for disk in late {
            cx.disk(disk).is_late = false;
            self.cluster.open_disk(disk, cx);
        }
        cx.counts.add_fault("restore with late disks");
    }

    /// The stores of a running peer return to a snapshot, together with its members and with what it
    /// remembers of its announcements. The rest of its process keeps running.
    fn try_resumption(&mut self, cx: &mut Context) {
        let victim = cx.plan.peer_of(random_member(&cx.committed, &mut cx.rng));
        self.cluster.positions.are_announced = true;
        self.await_announcements(cx);
        let images = take_images(cx.plan.disks_of(victim), cx);
        let members: Vec<_> = images.iter().map(|(id, _)| cx.disks[id].member.clone()).collect();
        let positions = self.cluster.positions.of(victim).clone();
        let boot_id = cx.peers[victim].boot_id;
        let records = cx.committed.records.clone();
        self.overwrite_volumes(cx);
        self.await_announcements(cx);
        // The supervisor would not send the resumed members the views that they have missed.
        if cx.peers[victim].boot_id != boot_id || cx.committed.records != records {
            return;
        }
        for ((disk, _), member) in images.iter().zip(members) {
            cx.disk(*disk).member = member;
        }
        self.restore_disks(images, cx);
        *self.cluster.positions.of(victim) = positions;
        self.pass(REST_US, cx);
        cx.counts.add_fault("resumed peer");
    }

    /// All disks return to an image, while the voters keep their logs. No replica is left that could
    /// reveal it.
    fn try_all_replicas(&mut self, cx: &mut Context) {
        self.cluster.positions.are_announced = true;
        let images = take_images(cx.disks.keys().copied().collect(), cx);
        self.overwrite_volumes(cx);
        self.await_announcements(cx);
        self.crash_all(cx);
        self.restore_disks(images, cx);
        self.restart_all(cx);
        if self.read_volumes_for(WATCH_US, cx) {
            cx.fail("a volume is read although all of its replicas were restored".to_owned());
        }
        cx.counts.add_fault("restore of all replicas");
    }

    /// One of two voters starts from an image of its consensus log, while the other is down. On one of two
    /// servers, the image may be from a time at which it ran alone.
    fn try_restored_voter(&mut self, cx: &mut Context) {
        self.await_open_voters(cx);
        let voters = cx.voters();
        let victim = *cx.rng.pick(&voters).expect("a cluster has a voter");
        let was_alone = cx.plan.sites.is_none() && cx.rng.percent(50);
        if was_alone {
            self.cluster.crash_peer(1 - victim, cx);
            self.await_that("the survivor does not continue", cx, |cx| leads_alone(victim, cx));
        }
        let image = cx.nodes[victim].dir.copy();
        let cached_state = cx.nodes[victim].cached_state.clone();
        if was_alone {
            self.restart(1 - victim, cx);
            self.await_open_voters(cx);
        }
        self.cluster.positions.are_announced = true;
        self.overwrite_volumes(cx);
        self.await_announcements(cx);
        self.crash_all(cx);
        cx.nodes[victim].dir = image;
        cx.nodes[victim].cached_state = cached_state;
        // The other checkers expect the state of a peer never to go back.
        self.cluster.is_split = true;
        self.restart(victim, cx);
        self.watch(WATCH_US, cx, |_, cx| {
            leads_alone(victim, cx).then(|| format!("the restored peer {victim} continues alone"))
        });
        cx.counts.add_fault(if was_alone { "restored only voter" } else { "restored voter" });
    }

    /// All peers but one return to images of their consensus logs. They commit more entries than they have
    /// lost, and sometimes compact their logs, before that peer returns. It must keep its history.
    fn try_restored_majority(&mut self, cx: &mut Context) {
        if !cx.is_running() || cx.voters().len() < 3 {
            return;
        }
        self.leave_single_history(cx);
        let victim = cx.rng.below(cx.admitted_peers);
        let others = (0..cx.admitted_peers).filter(|peer| *peer != victim);
        let image_of =
            |peer| (peer, cx.nodes[peer].dir.copy(), cx.nodes[peer].cached_state.clone());
        let images: Vec<_> = others.map(image_of).collect();
        self.commit_events("lost", 4, cx);
        self.await_that("a peer misses events", cx, |cx| count_events(victim, "lost", cx) > 0);
        // The peer saves its commit index with the next entries, and its cached state after a while.
        self.commit_events("filler", 1, cx);
        self.pass(REST_US, cx);
        self.crash_all(cx);
        for (peer, dir, cached_state) in images {
            cx.nodes[peer].dir = dir;
            cx.nodes[peer].cached_state = cached_state;
            self.restart(peer, cx);
        }
        let count = *cx.rng.pick(&[12, 150]).expect("there are two");
        self.commit_events("instead", count, cx);
        self.restart(victim, cx);
        let has_followed = |cx: &Context| count_events(victim, "instead", cx) > 0;
        // The peer that returns may become the leader, and the others then report it.
        self.await_that("no peer reports the restored voters", cx, |cx| {
            let mut services = cx.nodes.iter().filter_map(|node| node.service.as_ref());
            has_followed(cx) || services.any(|one| one.rolled_back_leader().is_some())
        });
        self.watch(REST_US, cx, |_, cx| {
            has_followed(cx).then(|| format!("peer {victim} follows voters that were restored"))
        });
        cx.counts.add_fault("restored majority");
    }

    /// The operator recovers the cluster on one of two voters. The other, which may have run alone before,
    /// then returns without contact, and has the operator's consent to continue.
    fn try_given_up_voter(&mut self, cx: &mut Context) {
        self.await_open_voters(cx);
        if !cx.is_running() {
            return;
        }
        let mut voters = cx.voters();
        let victim = voters.swap_remove(cx.rng.below(voters.len() as u64) as usize);
        let survivor = voters[0];
        let service = cx.nodes[survivor].service.as_ref();
        let base = service.and_then(|it| it.recovery_base()).expect("it has an open generation");
        if cx.plan.sites.is_none() && cx.rng.percent(50) {
            self.cluster.crash_peer(survivor, cx);
            self.await_that("the survivor does not continue", cx, |cx| leads_alone(victim, cx));
        }
        self.leave_single_history(cx);
        self.crash_all(cx);
        let time_ms = cx.now_of(survivor).wall_ms;
        let state = base.state.recover_from(id_of(survivor), Hex([98; 32]), time_ms);
        cx.nodes[survivor].install_recovered_state(survivor, &state, base.term);
        self.restart(survivor, cx);
        self.await_that("the recovered peer does not lead", cx, |cx| leads_alone(survivor, cx));
        self.pass(WATCH_US, cx);
        self.cluster.crash_peer(survivor, cx);
        self.restart_with_consent(victim, cx);
        self.watch(WATCH_US, cx, |_, cx| {
            leads_alone(victim, cx)
                .then(|| format!("peer {victim} continues after it was given up"))
        });
        cx.counts.add_fault("given-up voter");
    }

    /// Stops the checkers that know only one history, and keeps all disks closed from their next start.
    fn leave_single_history(&mut self, cx: &mut Context) {
        self.cluster.is_split = true;
        cx.disks.values_mut().for_each(|disk| disk.is_late = true);
    }

    /// Proposes events with this code until a leader has applied `count` of them.
    fn commit_events(&mut self, code: &str, count: usize, cx: &mut Context) {
        let deadline_us = cx.now_us + HEAL_US;
        let applied = |cx: &Context| cx.leader().map_or(0, |peer| count_events(peer, code, cx));
        while cx.is_running() && applied(cx) < count {
            if cx.now_us > deadline_us {
                return cx.fail(format!("the voters do not commit the events \"{code}\""));
            }
            let event = Command::RecordEvent {
                severity: Severity::Info,
                code: code.into(),
                message: "a change".into(),
                subject: "cluster".into(),
            };
            self.cluster.propose_at_leader(event, cx);
            self.pass(EVENT_INTERVAL_US, cx);
        }
    }

    fn await_open_voters(&mut self, cx: &mut Context) {
        let is_open =
            |state: &ClusterState| state.tie_break().is_some_and(|it| it.generation.is_open);
        self.await_that("no generation is open", cx, |cx| {
            cx.voters().iter().all(|voter| cx.read(*voter, is_open) == Some(true))
        });
    }

    /// Writes every block that the clients use, and waits until the writes have settled.
    fn overwrite_volumes(&mut self, cx: &mut Context) {
        let stride = cx.plan.stride;
        for (volume, used) in used_blocks(&cx.committed) {
            for block in (0..used).map(|at| at * stride) {
                submit((volume, block..block + 1), true, &mut self.cluster, cx);
            }
        }
        self.converge(cx);
        self.pass(REST_US, cx);
    }

    /// Keeps reading all volumes for this time. Returns whether any read has succeeded.
    fn read_volumes_for(&mut self, duration_us: u64, cx: &mut Context) -> bool {
        self.cluster.clients.repeat_final_reads();
        let until_us = cx.now_us + duration_us;
        let mut is_read = false;
        while cx.is_running() && cx.now_us < until_us {
            for (volume, _) in used_blocks(&cx.committed) {
                is_read |= self.cluster.poll_final_read(volume, cx);
            }
            self.pass(REST_US, cx);
        }
        is_read
    }

    fn await_announcements(&mut self, cx: &mut Context) {
        let interval_us = cx.newest(LogPositions::interval_ms).unwrap_or_default() * 1_000;
        self.pass(cx.peers.longest_wait_us(interval_us) + REST_US, cx);
    }

    fn restore_disks(&mut self, images: Images, cx: &mut Context) {
        for (disk, image) in images {
            cx.note(|| format!("{disk} is restored with its peer"));
            self.cluster.checks.atlas.note_restored(disk);
            let store = &mut cx.disks.get_mut(&disk).expect("every peer has its disks").store;
            store.restore(image);
        }
    }

    fn crash_all(&mut self, cx: &mut Context) {
        (0..cx.admitted_peers).for_each(|peer| self.cluster.crash_peer(peer, cx));
    }

    fn restart_all(&mut self, cx: &mut Context) {
        (0..cx.admitted_peers).for_each(|peer| self.restart(peer, cx));
    }
}

/// Returns whether every PG has in-sync replicas on at least two peers, and at most one on each.
fn is_replicated_across_peers(committed: &CommittedState, plan: &Plan) -> bool {
    committed.records.values().all(|record| {
        let mut peers: Vec<u64> = record.in_sync.iter().map(|id| plan.peer_of(*id)).collect();
        peers.sort_unstable();
        peers.len() > 1 && peers.windows(2).all(|pair| pair[0] != pair[1])
    })
}

fn count_events(peer: u64, code: &str, cx: &Context) -> usize {
    let count = |state: &ClusterState| state.events().iter().filter(|one| one.code == code).count();
    cx.read(peer, count).unwrap_or(0)
}

/// Returns a random disk that holds an in-sync replica.
fn random_member(committed: &CommittedState, rng: &mut SeededRng) -> DiskId {
    let disks: Vec<DiskId> =
        committed.records.values().flat_map(|record| record.in_sync.clone()).collect();
    *rng.pick(&disks).expect("a PG has an in-sync member")
}

fn take_images(disks: Vec<DiskId>, cx: &Context) -> Images {
    disks.into_iter().map(|disk| (disk, cx.disks[&disk].store.snapshot())).collect()
}

/// Returns each volume with the number of its blocks that the clients use.
fn used_blocks(committed: &CommittedState) -> Vec<(VolumeId, u64)> {
    committed.volumes.iter().map(|(volume, record)| (*volume, record.used)).collect()
}
