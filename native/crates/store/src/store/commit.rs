//! The path of a change: into the queue, through admission, and into a batch of the data log. All
//! ready ops at the front of the queue form one batch, and one batch is in flight at a time.
//!
//! A batch changes the in-memory state when it is formed, but its effects are not visible until it
//! is durable: its ops stay incomplete, reads of its blocks wait, and a fold stops before it. A
//! failed write fences the store, so the in-memory state never needs a rollback.

use shoal_types::{StoreError, mutant};

use super::Store;
use crate::log::Batch;
use crate::ondisk::layout::CELL_BYTES;
use crate::state::dirty::FoldScope;
use crate::write::admission::{Verdict, refusal_of};
use crate::write::apply::{Applier, Draft};
use crate::write::change::{Change, Room};
use crate::write::shard_move::{rename_logged_shard, take_pending_cells};

impl Store {
    pub(super) fn enqueue(&mut self, token: u64, change: Change) {
        if !change.is_in(Room::Resync) {
            // This op cannot become durable before the writes that are held.
            self.direct.issue(true, &mut self.cx.out);
        }
        if change.record_bytes() as u64 > self.logs.data.batch_cells_max() / 2 * CELL_BYTES {
            return self.cx.out.done(token, Err(StoreError::Unsupported));
        }
        self.background.on_change(self.cx.now_ms);
        let is_next = self.queue.next_to_admit().is_none();
        let op = self.queue.push(token, change);
        if is_next {
            self.admit_queued();
        } else {
            // Its pages can be read while it waits for the ops before it.
            op.choose_pages(self.admission.capacity(), &self.logs.data, &mut self.cx);
        }
    }

    /// Admits queued ops and forms the next batch. Returns whether it made progress.
    pub(super) fn step_queue(&mut self) -> bool {
        let has_refused = self.admit_queued();
        if self.logs.data.is_busy() {
            return has_refused;
        }
        let has_formed = self.queue.admitted() > 0 && self.form_batch();
        if self.queue.queued() == 0 {
            self.admission.assert_nothing_reserved();
            self.queue.forget_epochs();
        }
        has_refused || has_formed
    }

    /// Admits ops in order until one has to wait. Returns whether any was rejected.
    fn admit_queued(&mut self) -> bool {
        let Self { queue, admission, direct, reader, background, logs, cx, .. } = self;
        let mut has_refused = false;
        while let (is_first, Some(op)) = (queue.admitted() == 0, queue.next_to_admit()) {
            match admission.admit(op, is_first, background, logs, cx) {
                Verdict::Admitted => {}
                Verdict::WriteDirect => direct.write(op, cx),
                Verdict::Wait => return has_refused,
                Verdict::WaitForFold => {
                    background.request_fold();
                    return has_refused;
                }
                Verdict::Corrupt(block) => {
                    queue.refuse_next(StoreError::BadBlock { block }, &mut cx.out);
                    has_refused = true;
                    continue;
                }
                Verdict::Refused => {
                    cx.counters.refused_no_space += 1;
                    let error = refusal_of(&op.change, cx);
                    queue.refuse_next(error, &mut cx.out);
                    has_refused = true;
                    continue;
                }
            }
            admission.reserve(op, cx);
            queue.admit_next();
        }
        if has_refused {
            reader.start_waiting(queue, cx);
        }
        has_refused
    }

    /// Moves the ready ops at the front of the queue into one batch and writes it. Returns whether
    /// there were any.
    fn form_batch(&mut self) -> bool {
        let Self { queue, admission, direct, reader, background, logs, cx, .. } = self;
        assert!(queue.last_in_flight().is_none(), "the ops of the previous batch are complete");
        let lsn = logs.data.head().lsn;
        let fold = background.fold_scope().unwrap_or(FoldScope::NONE);
        let mut draft = Draft::for_ops(queue.admitted());
        while let Some(op) = queue.next_to_commit()
            && !reader.must_precede(op)
            && op.load_pages(&mut cx.state)
        {
            let verdict = admission.admit_to_batch(op, &draft, background, logs, cx);
            if verdict == Verdict::WaitForFold {
                background.request_fold();
            }
            if verdict != Verdict::Admitted {
                break;
            }
            if std::mem::take(&mut op.may_move) {
                admission.release_cells(op);
                if !take_pending_cells(&mut op.change, fold, &mut cx.state) {
                    direct.write(op, cx);
                    break;
                }
            }
            if cx.is_upgraded() && rename_logged_shard(&mut op.change, fold, &cx.state) {
                logs.data.tie_next_batch();
            }
            let reserved = cx.state.dirty.reserved() + admission.release(op);
            let mut applier = Applier { state: &mut cx.state, draft: &mut draft, lsn, fold };
            queue.commit_next(|change| applier.apply(change));
            assert!(cx.state.dirty.reserved() <= reserved, "space is decided at admission");
        }
        if queue.last_in_flight().is_none() {
            return false;
        }
        mutant!(AckEarly => queue.acknowledge(&mut cx.out));
        let Draft { records, count, data, data_cells, deletes, forgets, .. } = draft;
        if deletes || forgets {
            background.request_purge(lsn, forgets);
        }
        if count == 0 {
            // All ops are duplicates of changes that are already durable.
            self.end_batch();
            return true;
        }
        logs.data.append(Batch { records: &records, count, data, data_cells }, &logs.meta, cx);
        cx.counters.commits += 1;
        cx.counters.committed_bytes += (logs.data.formed_end() - lsn) * CELL_BYTES;
        true
    }

    pub(super) fn on_data_log_write(&mut self) {
        if let Some(cells) = self.logs.data.on_write() {
            self.background.on_batch(cells, &self.logs.data, &self.cx);
            self.end_batch();
        }
    }

    fn end_batch(&mut self) {
        assert!(!self.logs.data.is_busy(), "no op completes before its batch is durable");
        self.queue.end_batch(&mut self.cx.out);
        self.reader.start_waiting(&self.queue, &mut self.cx);
    }
}
