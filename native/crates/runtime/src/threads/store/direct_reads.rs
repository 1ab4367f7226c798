//! Lets the I/O threads of this process read the disk without waking the store thread.
//!
//! While the store thread sleeps, it lends out its member and its store. A borrower has the member
//! approve a read and the store plan it, and then reads the disk on its own ring. The result is the
//! same as if the store thread had started that read at that moment. A plan changes nothing, so the lanes
//! of a volume make theirs at the same time.
//!
//! The thread still has to notice a slow or stalled disk. A loan therefore lasts only for a short time
//! after the thread has seen a fast read of its own. When it expires, the next read takes the ordinary
//! path, and renews it.

use std::ptr::NonNull;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, RwLock};

use shoal_engine::member::{ApprovedRead, Member, ReadLayers};
use shoal_store::{CellRead, ReadPlan, Store};
use shoal_types::Request;

use super::StoreMessage;
use super::duty_cycle::CLIENT_IDLE_US;
use crate::disk::DiskFile;
use crate::net::{DirectRead, DiskRead, LocalRequest, LocalStore, ReplyPort, read_reply};
use crate::ring::{Sender, Wakeup};

/// How long after a fast disk read the I/O threads may read from this store directly, bypassing its
/// thread. It is short enough that the resync throttles still see the client as active.
const LOAN_US: u64 = CLIENT_IDLE_US * 2 / 5;
/// A read is fast if it takes less than this, which is below the limits of all slow-disk detectors.
pub(super) const FAST_READ_US: u64 = 1_500;
/// Direct reads resume this long after the last resync read, because its throttle counts client reads.
const RESYNC_PAUSE_US: u64 = 100_000;
/// The longest read, in blocks, that bypasses the store's thread. Longer ones take the ordinary
/// path, which divides their checksums between two threads.
const BLOCKS_MAX: u32 = 16;

/// The store and member of a sleeping store thread, which I/O threads may use for direct reads
/// while that thread is inside [`DirectReads::lend`].
struct Loan {
    member: NonNull<Member>,
    store: NonNull<Store>,
    file: NonNull<Arc<DiskFile>>,
    until_us: u64,
}

// SAFETY: the pointers stand for `&Member`, `&mut Store` and `&Arc<DiskFile>`, which are all `Send`.
unsafe impl Send for Loan where for<'a> (&'a Member, &'a mut Store, &'a Arc<DiskFile>): Send {}

// SAFETY: a shared loan gives only `&Member`, `&Store` and `&Arc<DiskFile>`, whose targets are all `Sync`.
unsafe impl Sync for Loan where for<'a> (&'a Member, &'a Store, &'a Arc<DiskFile>): Sync {}

#[derive(Default)]
struct Slot {
    loan: RwLock<Option<Loan>>,
    /// The number of direct disk reads that I/O threads have started, and that the store thread has
    /// not counted yet.
    reads: AtomicU64,
}

impl Slot {
    fn set(&self, loan: Option<Loan>) {
        *self.loan.write().expect("a panic aborts the process") = loan;
    }
}

/// The store thread's side: decides when direct reads are permitted.
#[derive(Default)]
pub(crate) struct DirectReads {
    slot: Arc<Slot>,
    until_us: u64,
    paused_until_us: u64,
}

/// The access of other threads to a store, for the reads that they make directly.
struct Borrower {
    sender: Sender<StoreMessage>,
    slot: Arc<Slot>,
}

/// A guard that takes the store back from the I/O threads when it is dropped, so that direct reads
/// end.
struct Recall<'a>(&'a Slot);

impl Drop for Recall<'_> {
    fn drop(&mut self) {
        self.0.set(None);
    }
}

impl DirectReads {
    /// Returns the port of the store thread that owns `self` and receives from `sender`.
    pub fn port(&self, sender: Sender<StoreMessage>) -> Arc<dyn LocalStore> {
        Arc::new(Borrower { sender, slot: self.slot.clone() })
    }

    /// Records a disk read of the store thread. Returns the number of direct reads since the
    /// previous call.
    pub(super) fn on_read(&mut self, latency_us: u64, now_us: u64) -> u64 {
        let is_permitted = latency_us < FAST_READ_US && now_us >= self.paused_until_us;
        self.until_us = if is_permitted { now_us + LOAN_US } else { 0 };
        self.slot.reads.swap(0, Ordering::Relaxed)
    }

    /// Records a request of another member's resync.
    pub(super) fn on_resync_read(&mut self, now_us: u64) {
        self.until_us = 0;
        self.paused_until_us = now_us + RESYNC_PAUSE_US;
    }

    /// Runs `sleep`. If direct reads are permitted, the I/O threads may meanwhile use the store for
    /// them.
    pub(super) fn lend<R>(
        &self,
        (member, store, file): (&Member, &mut Store, &Arc<DiskFile>),
        now_us: u64,
        sleep: impl FnOnce() -> R,
    ) -> R {
        // A disk on which a submission can block must not stall an I/O thread.
        if now_us >= self.until_us || file.submit_blocks || !file.direct {
            return sleep();
        }
        let member = member.into();
        let store = store.into();
        let file = file.into();
        let _recall = Recall(&self.slot);
        self.slot.set(Some(Loan { member, store, file, until_us: self.until_us }));
        sleep()
    }
}

impl LocalStore for Borrower {
    fn submit(&self, port: &ReplyPort, requests: &mut Vec<LocalRequest>) -> Wakeup {
        self.sender.submit(port, requests)
    }

    fn plan_read(&self, request: &Request, now_us: u64) -> Option<DirectRead> {
        if !request.is_read() {
            return None;
        }
        let lent = self.slot.loan.try_read().ok()?;
        // A message in the mailbox may be a reason to refuse the read.
        let loan =
            lent.as_ref().filter(|loan| now_us < loan.until_us && self.sender.is_drained())?;
        // SAFETY: `lend` holds these borrows and does not use them until it has ended the loan, for which
        // it needs the lock that this thread shares. Only `cache_checksums` writes, under the exclusive lock.
        let (member, store, file) =
            unsafe { (loan.member.as_ref(), loan.store.as_ref(), loan.file.as_ref()) };
        let read = plan(member.approve_read(request)?, store, file)?;
        if matches!(read, DirectRead::Disk(_)) {
            self.slot.reads.fetch_add(1, Ordering::Relaxed);
        }
        Some(read)
    }

    /// Adds the checksums that a direct read has fetched to the store's cache. It does nothing
    /// while the store thread is awake, or another thread plans a read.
    fn cache_checksums(&self, read: &CellRead, page: &[u8]) {
        if let Ok(mut lent) = self.slot.loan.try_write()
            && let Some(loan) = lent.as_mut()
        {
            // SAFETY: as in `plan_read`, and this thread has the lock alone.
            unsafe { loan.store.as_mut() }.cache_checksums(read, page);
        }
    }
}

fn plan(read: ApprovedRead<'_>, store: &Store, file: &Arc<DiskFile>) -> Option<DirectRead> {
    let ApprovedRead { volume, pg, layers, block, blocks } = read;
    if blocks > BLOCKS_MAX {
        return None;
    }
    let (plan, chain_layer) = match layers {
        ReadLayers::One(layer) => (store.plan_read(pg, layer, block, blocks)?, None),
        ReadLayers::Chain(layers) => {
            let (layer, plan) = store.plan_chain_read((volume, pg), layers, block, blocks)?;
            (plan, Some(layer))
        }
    };
    Some(match plan {
        ReadPlan::InMemory(blocks) => DirectRead::Done(read_reply(blocks, chain_layer)),
        ReadPlan::OnDisk(cells) => {
            DirectRead::Disk(DiskRead { file: file.clone(), cells, chain_layer })
        }
    })
}

#[cfg(test)]
mod tests {
    use shoal_engine::member::{MemberConfig, Recovered};
    use shoal_store::{Budget, FormatParams, Identity, Output, Params};
    use shoal_types::{
        BlockState, DiskId, HeadEpoch, LayerId, PgEpoch, PgId, Raise, Reply, StoreOp, VolumeId,
    };

    use super::*;
    use crate::disk::prepare_file;
    use crate::ring::{Reactor, mailbox};
    use crate::threads::store::{begin, format, recover};

    const VOLUME: VolumeId = VolumeId(1);
    const LAYER: LayerId = LayerId(2);
    const PG: PgId = PgId::new(1, 0);

    /// Returns a store with an empty layer, and its member under head epoch 2.
    fn open() -> (Member, Box<Store>, Arc<DiskFile>) {
        let disk = DiskId(1);
        let cluster_id = [1; 16];
        let device_bytes = 8 << 20;
        let path = std::env::temp_dir().join(format!("shoal-direct-reads-{}", std::process::id()));
        prepare_file(&path, device_bytes, 0, |_, _| {}).unwrap();
        let mut file = DiskFile::open(&path).unwrap();
        std::fs::remove_file(path).unwrap();
        let identity = Identity { cluster_id, disk, store_uuid: [2; 16], incarnation: 1 };
        format(&file, FormatParams { identity, device_bytes, previous_log_position: 0, log: None })
            .unwrap()
            .unwrap();
        let (_sender, inbox) = mailbox::<()>().unwrap();
        let mut reactor = Reactor::new(64, inbox.wake_fd()).unwrap();
        let params = Params {
            cluster_id,
            disk: None,
            device_bytes,
            log_bytes: None,
            start_id: 1,
            budget: Budget::default(),
        };
        let (found, _) = recover(&file, params, &mut reactor).unwrap().unwrap();
        let mut store = begin(&file, found, &mut reactor).unwrap().unwrap();
        store.submit(1, StoreOp::OpenLayer { volume: VOLUME, layer: LAYER });
        store.submit(2, StoreOp::Raise(Raise { pgs: vec![(PG, PgEpoch(1))], ..Raise::default() }));
        while let Some(output) = store.poll() {
            if let Output::Io(io) = output {
                store.on_io(io.id, Ok(None));
            }
        }
        let config = MemberConfig {
            disk,
            admit_all_pgs: true,
            verify_replicas: false,
            copy_window_bytes: 1,
        };
        let heads = vec![(VOLUME, HeadEpoch(2))];
        let layers = vec![(VOLUME, LAYER)];
        // The temporary folder may be on a file system without `O_DIRECT`.
        file.direct = true;
        (
            Member::new(config, Recovered { heads, layers, ..Recovered::default() }),
            store,
            Arc::new(file),
        )
    }

    #[test]
    fn a_read_bypasses_the_thread_only_while_it_sleeps_and_has_seen_a_fast_read() {
        let (member, mut store, file) = open();
        let (sender, mut inbox) = mailbox().unwrap();
        let mut reads = DirectReads::default();
        let port = reads.port(sender.clone());
        let is_direct = |head_epoch, now_us| {
            let volume = VOLUME;
            let pg = PG;
            let layer = LAYER;
            let pg_epoch = PgEpoch(1);
            let read =
                Request::Read { volume, pg, layer, block: 0, blocks: 1, head_epoch, pg_epoch };
            let planned =
                std::thread::scope(|scope| scope.spawn(|| port.plan_read(&read, now_us)).join());
            matches!(planned.unwrap(), Some(DirectRead::Done(Reply::Blocks { blocks })) if blocks == [BlockState::Absent])
        };
        let current = HeadEpoch(2);
        let start = 1_000_000;
        let mut asleep = |reads: &DirectReads, head_epoch, now_us| {
            reads.lend((&member, &mut store, &file), start, || is_direct(head_epoch, now_us))
        };
        assert!(!asleep(&reads, current, start), "the disk's latency is unknown");
        reads.on_read(100, start);
        assert!(asleep(&reads, current, start + LOAN_US - 1));
        assert!(!is_direct(current, start), "the thread is awake");
        assert!(!asleep(&reads, current, start + LOAN_US), "the loan has expired");
        assert!(!asleep(&reads, HeadEpoch(1), start), "the head is stale");
        sender.send(StoreMessage::Fence);
        assert!(!asleep(&reads, current, start), "a message is waiting");
        inbox.take();
        assert!(asleep(&reads, current, start));
        reads.on_read(FAST_READ_US, start);
        assert!(!asleep(&reads, current, start), "the disk is slow");
        reads.on_resync_read(start);
        reads.on_read(100, start);
        assert!(!asleep(&reads, current, start), "a resync is throttled");

        let mut reads = DirectReads { slot: reads.slot, ..DirectReads::default() };
        reads.on_read(100, start);
        let beside_another = || reads.slot.loan.read().is_ok_and(|_held| is_direct(current, start));
        assert!(
            reads.lend((&member, &mut store, &file), start, beside_another),
            "two threads plan"
        );
    }
}
