//! What the cluster hears of a store before it serves, and what it thinks of it.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::mpsc::{Receiver, SyncSender, channel, sync_channel};

use shoal_meta::hex::{Hex, StoreUuid};
use shoal_meta::local;
use shoal_meta::state::{ClusterState, Command, Rejection};
use shoal_store::Store;
use shoal_types::{DiskId, PgEpoch, PgId};
use shoal_wire::hello::Purpose;

use super::stores::recovered;
use super::twins::Twins;
use super::{Inlet, Supervisor, rebuild};
use crate::net::DialTarget;

/// What the cluster thinks of a store that was announced.
pub(super) enum Standing {
    Fit,
    /// To be filled by full resyncs.
    Unfit,
    /// It lost writes, and nothing that it holds is needed.
    Worthless,
    /// It lost writes, but it is not the only one of its name.
    Doubled(Twins),
    /// It keeps a newer state of the cluster than the only voter, which is this peer, began with.
    Ahead,
    /// The cluster was recovered since: first it has to know what the store holds.
    Unheard,
}

/// BEFORE A STORE IS WRITTEN TO, the cluster says what it heard of it last: one that is not the disk's,
/// or ends before that, is not believed (docs/internals/protocol.md rule 30).
pub(super) fn ask(
    disk: DiskId,
    path: &Path,
    found: &Store,
    lost_writes: bool,
    inlet: &Inlet,
) -> Receiver<Result<Standing, String>> {
    let (answer, said) = sync_channel(1);
    let (uuid, position) = (Hex(found.identity().store_uuid), found.log_position());
    let coming = Coming { disk, store: uuid, position, lost_writes };
    let (epochs, path) = (held_epochs(found), path.display().to_string());
    let kept = found.saved_map();
    inlet.go_on(move |supervisor| match supervisor.is_missed(disk) {
        _ if kept.is_some_and(|order| supervisor.is_outlived_by(disk, order)) => {
            let _the_thread_may_be_gone = answer.send(Ok(Standing::Ahead));
        }
        false => coming.ask(supervisor, false, answer),
        true => coming.bring_back(supervisor, epochs, path, answer),
    });
    said
}

/// AFTER A RECOVERY OF THE CLUSTER each group goes on from the best copies, and nothing is served before that.
pub(super) fn tell_copies(
    disk: DiskId,
    found: &Store,
    lost_writes: bool,
    inlet: &Inlet,
) -> Receiver<Result<(), String>> {
    let (answer, heard) = sync_channel(1);
    let copies = recovered(found, vec![]).replicas(|pg| found.newest_stamp(pg));
    let (store, position) = (Hex(found.identity().store_uuid), found.log_position());
    let command = Command::ReportReplicas {
        disk,
        store,
        log_position: position,
        lost_writes,
        replicas: copies,
    };
    inlet.go_on(move |supervisor| {
        supervisor.propose(command, move |_, result| {
            let heard = match result {
                Ok(Ok(_)) => Ok(()),
                other => Err(format!("the cluster does not hear what it holds: {other:?}")),
            };
            let _the_thread_may_be_gone = answer.send(heard);
        });
    });
    heard
}

/// Of a group that it left and dropped, or was being filled with, a store has an epoch: THAT IS NO COPY, however new.
fn held_epochs(found: &Store) -> Vec<(PgId, PgEpoch)> {
    let copies = recovered(found, vec![]).replicas(|_| PgEpoch::ZERO);
    copies.into_iter().filter(|copy| !copy.is_partial).map(|copy| (copy.pg, copy.until)).collect()
}

/// BEFORE A STORE SERVES, the cluster hears how far the first record of its run has made the log: what
/// ends before that is an older image from now on. Says of which groups nothing that it holds counts.
pub(super) fn announce(
    disk: DiskId,
    store: &Store,
    is_fit: bool,
    inlet: &Inlet,
) -> Receiver<Result<Vec<PgId>, String>> {
    let (answer, announced) = sync_channel(1);
    let (uuid, session) = (Hex(store.identity().store_uuid), store.log_position());
    let command = Command::AnnounceStore { disk, store: uuid, log_position: session };
    inlet.go_on(move |supervisor| {
        supervisor.propose(command, move |supervisor, result| {
            let worthless = || {
                let known =
                    supervisor.context.meta.read(|state| local::invalid_replicas(state, disk));
                known.ok_or_else(|| "this peer is in no cluster".to_owned())
            };
            let heard = match result {
                Ok(outcome) if local::is_announced(&outcome, session) => worthless(),
                // Of a store that lost writes more was heard before.
                Ok(Err(Rejection::Stale { .. })) if !is_fit => worthless(),
                other => Err(format!("not announced: {other:?}")),
            };
            let _the_thread_may_be_gone = answer.send(heard);
        });
    });
    announced
}

struct Coming {
    disk: DiskId,
    store: StoreUuid,
    /// Where its log ends.
    position: u64,
    lost_writes: bool,
}

type Answer = SyncSender<Result<Standing, String>>;

impl Coming {
    /// FIRST, in a cluster that was restored from its disks: which copies count is known only with
    /// the epochs that this store had installed.
    fn bring_back(
        self,
        supervisor: &Supervisor,
        epochs: Vec<(PgId, PgEpoch)>,
        path: String,
        answer: Answer,
    ) {
        let Some(peer) = supervisor.peer_id() else { return };
        let (disk, store) = (self.disk, self.store);
        let was_filled = supervisor.is_filled(disk);
        let command = Command::ReturnDisk { disk, store, peer, path, epochs };
        supervisor.propose(command, move |supervisor, result| match result {
            Ok(Ok(_)) => self.ask(supervisor, was_filled, answer),
            other => drop(answer.send(Err(format!("not taken back: {other:?}")))),
        });
    }

    /// `is_whole`: groups that are to be filled anew are so for what it missed, not for a loss.
    fn ask(self, supervisor: &mut Supervisor, is_whole: bool, answer: Answer) {
        let Self { disk, store, position, lost_writes } = self;
        if lost_writes {
            return report_unfit(supervisor, disk, position, answer);
        }
        // Never more than was heard: it is refused, and the refusal says what was.
        let question = Command::AnnounceStore { disk, store, log_position: 0 };
        supervisor.propose(question, move |supervisor, result| match result {
            Ok(Err(Rejection::Stale { current, .. })) if current <= position => {
                let is_fit = is_whole || supervisor.is_filled(disk);
                drop(answer.send(Ok(if is_fit { Standing::Fit } else { Standing::Unfit })));
            }
            Ok(Err(Rejection::InventoryPending { .. })) => drop(answer.send(Ok(Standing::Unheard))),
            Ok(Err(Rejection::Stale { .. } | Rejection::Invalid { .. })) => {
                report_unfit(supervisor, disk, position, answer);
            }
            other => drop(answer.send(Err(format!("the cluster does not know it: {other:?}")))),
        });
    }
}

impl Supervisor {
    /// Which of these disks answer now: A CONNECTION TO THE VERY STORE, for what the cluster says of a disk is
    /// older, above all after all of it was without power.
    fn ask_who_serves(
        &self,
        disks: BTreeSet<DiskId>,
        next: impl FnOnce(&mut Self, BTreeSet<DiskId>) + Send + 'static,
    ) {
        let (tell, told) = channel();
        for disk in disks {
            let tell = tell.clone();
            if self.context.stores.get(disk).is_some() {
                let _it_is_read_below = tell.send(disk);
            } else if let Some(address) = self.context.book.owner(disk) {
                let target = DialTarget { address, purpose: Purpose::Replication(disk) };
                self.context.dialer.dial(target, move |result| {
                    if result.is_ok() {
                        let _the_peer_may_be_ending = tell.send(disk);
                    }
                });
            }
        }
        drop(tell);
        let inlet = self.context.inlet.clone();
        std::thread::spawn(move || {
            let serving = told.iter().collect();
            inlet.go_on(move |supervisor| next(supervisor, serving));
        });
    }

    /// WHAT IT STILL HOLDS MAY BE THE BEST THAT IS LEFT, also where another disk counts as in sync: that one may
    /// never come back. So its copies are given up only once others that have them serve; until then the
    /// store stays closed, and is looked at again. An error says whom that waits for.
    pub(super) fn ask_for_sources(
        &self,
        disk: DiskId,
        next: impl FnOnce(&mut Self, Result<(), String>) + Send + 'static,
    ) {
        let sources = move |state: &ClusterState| local::alternative_sources(state, disk);
        let asked = self.context.meta.read(sources).into_iter().flatten().flatten().collect();
        self.ask_who_serves(asked, move |supervisor, serving| {
            let is_missed =
                |group: &BTreeSet<DiskId>| !group.iter().any(|one| serving.contains(one));
            let answered = match supervisor.context.meta.read(sources) {
                Some(groups) => match groups.into_iter().find(is_missed) {
                    Some(missed) => Err(waits_for(&missed)),
                    None => Ok(()),
                },
                None => Err("is left as it is: this peer is in no cluster".to_owned()),
            };
            next(supervisor, answered);
        });
    }

    fn is_missed(&self, disk: DiskId) -> bool {
        self.context.meta.read(|state| state.restored().missing.contains(&disk)) == Some(true)
    }
}

/// NOT WHERE ITS REPLACEMENT IS HERE, TOO: people may go on from the store that is said to be the last one.
fn report_unfit(supervisor: &Supervisor, disk: DiskId, position: u64, answer: Answer) {
    supervisor.look_for_twins(disk, Some(position), move |supervisor, twins| match twins {
        Some(twins) => drop(answer.send(Ok(Standing::Doubled(twins)))),
        None => report_alone(supervisor, disk, answer),
    });
}

fn report_alone(supervisor: &Supervisor, disk: DiskId, answer: Answer) {
    supervisor.ask_for_sources(disk, move |supervisor, answered| match answered {
        Ok(()) => mark_unfit(supervisor, disk, answer),
        Err(missed) => {
            let reason = format!("it lost its last writes, or is an older image, and {missed}");
            let _the_thread_may_be_gone = answer.send(Err(reason));
        }
    });
}

fn waits_for(missed: &BTreeSet<DiskId>) -> String {
    let names: Vec<String> = missed.iter().map(|disk| disk.0.to_string()).collect();
    let whom = match names.len() {
        0 => "no other copy is in sync".to_owned(),
        1 => format!("disk {} has its data, and does not serve", names[0]),
        _ => format!("disks {} have its data, and do not serve", names.join(", ")),
    };
    format!(
        "is left as it is: {whom}; bring back what can be brought back; if that is gone for good, \
         remove it with --force, then: shoal volume recover"
    )
}

/// ONLY ONCE IT IS DECIDED the store goes on: what is left unsaid here, the next start may not see.
fn mark_unfit(supervisor: &Supervisor, disk: DiskId, answer: Answer) {
    supervisor.propose(Command::MarkStoreUnfit { disk }, move |supervisor, result| {
        let is_last = |state: &ClusterState| local::has_invalid_last_replica(state, disk);
        let said = match result {
            Ok(Ok(_)) if rebuild::is_out(&result) => Ok(Standing::Worthless),
            Ok(Ok(_)) if supervisor.context.meta.read(is_last) == Some(true) => Ok(Standing::Unfit),
            // They serve, and the cluster does not call them so yet: asked again in a moment.
            Ok(Ok(_)) => Err("peers that have its data are just coming back".to_owned()),
            other => Err(format!("its lost writes are not reported: {other:?}")),
        };
        let _the_thread_may_be_gone = answer.send(said);
    });
}
