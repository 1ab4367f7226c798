//! The fold job: moves dirty blocks from the data log to cells and the index, then advances the
//! log's tail.
//!
//! The order is: write the data, sync, durably log the table rows and index entries, update memory,
//! durably log the new tail. Only then are the log space and the pinned cells freed
//! (docs/internals/store.md, rules 3 and 4).

mod plan;
mod writes;

use shoal_types::mutant;

use crate::background::write_delay::{Progress, WriteDelay};
use crate::background::{Job, RecordQueue};
use crate::index::{Key, Pins};
use crate::ondisk::batch::LogPoint;
use crate::ondisk::meta_record::MetaRecord;
use crate::store::Store;

use plan::Plans;
pub(super) use writes::FoldWrites;

/// Blocks planned per time slice, which takes about 0.25 ms. Tests use a smaller value, so that ops
/// interleave between almost any two chunks.
const PLAN_SLICE_BLOCKS: u32 = if cfg!(test) { 2 } else { 256 };
/// The number of chunks whose index pages are read together.
const LOADED_CHUNKS: usize = if cfg!(test) { 2 } else { 32 };

/// Maximum size of the index entries in one metadata batch, in bytes. A durable batch is applied
/// without yielding, which takes about 1 ms.
const ENTRY_BYTES_MAX: usize = 32 << 10;

/// Ranges of pinned cells freed per time slice, which takes as long as a slice of planning.
const FREED_RANGES: usize = if cfg!(test) { 2 } else { 1024 };

enum Phase {
    Planning,
    Writing,
    Syncing,
    /// Logging the table rows that the plan depends on, especially watermarks.
    Tables,
    Entries,
    /// Logging the rows that changed meanwhile, then the new tail.
    Tail,
    /// The tail is durable, and pinned cells are being freed.
    Freeing,
}

pub(crate) struct Fold {
    /// The fold covers all records before this position.
    cut: LogPoint,
    phase: Phase,
    /// The first chunk that is not planned yet.
    next: Key,
    /// The index pages of the next chunks.
    pins: Pins,
    /// End of the batches formed during planning. They may have superseded blocks, which the plan
    /// then omitted.
    superseded_by: u64,
    plans: Plans,
    records: RecordQueue,
    /// Number of plans whose records are durable.
    applied: usize,
    /// Number of plans in the batch in flight.
    in_flight: usize,
    pub(super) delay: Option<WriteDelay>,
    /// The number of dirty chunks at the start, and of the runs of cells that the plan writes.
    chunks: u64,
    runs: u64,
}

impl Store {
    /// Returns whether the current fold has planned this chunk, so that its cells may change owner.
    pub(crate) fn fold_has_planned(&self, key: Key) -> bool {
        self.background.fold().is_some_and(|fold| key < fold.next)
    }

    /// Returns whether the current fold is moving this dirty block, in which case the index will
    /// own its cell.
    pub(crate) fn fold_owns(&self, key: Key, lsn: u64) -> bool {
        let cut = self.background.fold().map(|f| f.cut.lsn);
        self.fold_has_planned(key) && cut.is_some_and(|cut| lsn < cut)
    }

    /// Starts a fold, or returns `None` if the data log is empty.
    pub(crate) fn begin_fold(&mut self) -> Option<Fold> {
        // Cut at the durable end. Everything before it is in the dirty map, and the batch in flight
        // lies after it.
        let cut = self.data_log.head;
        if cut == self.data_log.tail {
            return None;
        }
        Some(Fold {
            cut,
            phase: Phase::Planning,
            next: Key::MIN,
            pins: Pins::default(),
            superseded_by: cut.lsn,
            plans: Plans::for_dirty(&self.state.dirty),
            records: RecordQueue::default(),
            applied: 0,
            in_flight: 0,
            delay: self.write_delay(),
            chunks: self.state.dirty.chunk_count(),
            runs: 0,
        })
    }

    /// Advances the fold. Returns whether it made progress.
    pub(crate) fn step_fold(&mut self, mut fold: Fold) -> bool {
        let stepped = match fold.phase {
            Phase::Planning => {
                fold.pins.is_ready()
                    && self.take_plan_slice(PLAN_SLICE_BLOCKS)
                    && self.plan_slice(&mut fold)
            }
            Phase::Writing => self.finish_writes(&mut fold),
            Phase::Syncing => self.begin_appending(&mut fold),
            Phase::Tables | Phase::Entries | Phase::Tail => return self.step_append(fold),
            Phase::Freeing if self.state.space.free_below(fold.cut.lsn, FREED_RANGES) => {
                self.end_fold(&fold);
                return true;
            }
            Phase::Freeing => true,
        };
        self.background.job = Some(Job::Fold(fold));
        stepped
    }

    fn plan_slice(&mut self, fold: &mut Fold) -> bool {
        let mut blocks = 0;
        while blocks < PLAN_SLICE_BLOCKS {
            let Some((key, _)) = self.state.dirty.from(fold.next).next() else {
                self.end_planning(fold);
                break;
            };
            let Ok(planned) = fold.plans.add(&mut self.state, key, fold.cut.lsn) else {
                self.load_pages_from(fold, key);
                break;
            };
            blocks += planned.max(1);
            fold.next = key.next();
        }
        true
    }

    fn load_pages_from(&mut self, fold: &mut Fold, first: Key) {
        fold.pins = Pins::default();
        for (key, _) in self.state.dirty.from(first).take(LOADED_CHUNKS) {
            self.state.index.load_key(key, |_| true, &mut fold.pins);
        }
    }

    fn end_planning(&mut self, fold: &mut Fold) {
        fold.pins = Pins::default();
        fold.superseded_by = self.commits.formed_end(self.data_log.head);
        self.background.writes = std::mem::take(&mut fold.plans.writes);
        self.counters.fold_bytes += self.background.writes.bytes();
        fold.runs = self.background.writes.runs();
        self.background.quota = self.budget.gentle_depth.into();
        fold.phase = Phase::Writing;
    }

    fn finish_writes(&mut self, fold: &mut Fold) -> bool {
        if !self.background.is_drained() {
            return false;
        }
        fold.phase = Phase::Syncing;
        mutant!(NoSyncBeforeSet => return true);
        // The data must be stable before any index entry references it.
        if fold.plans.len() > 0 {
            self.issue_sync();
        }
        true
    }

    fn begin_appending(&mut self, fold: &mut Fold) -> bool {
        if !self.background.is_drained() {
            return false;
        }
        self.queue_tables(fold);
        mutant!(TailEarly => fold.records.push(|out| MetaRecord::encode_tail(fold.cut, out)));
        fold.phase = Phase::Tables;
        true
    }

    fn queue_tables(&mut self, fold: &mut Fold) {
        let items = self.state.tables.take_changed();
        mutant!(NoTables => return);
        items.into_iter().for_each(|item| fold.records.push(|out| item.encode(out)));
    }

    /// Applies the previous metadata batch once it is durable, and appends the next.
    fn step_append(&mut self, mut fold: Fold) -> bool {
        if self.meta_is_in_flight() {
            self.background.job = Some(Job::Fold(fold));
            return false;
        }
        assert!(self.background.is_drained(), "the data is written before an entry refers to it");
        let has_applied = fold.in_flight > 0;
        self.apply_durable(&mut fold);
        if matches!(fold.phase, Phase::Tail) && fold.records.is_empty() {
            fold.phase = Phase::Freeing;
            self.background.job = Some(Job::Fold(fold));
            return true;
        }
        if !self.may_append_meta() {
            self.background.job = Some(Job::Fold(fold));
            return has_applied;
        }
        // The plan omits a block that a write in flight has superseded. The tail must not pass the
        // block's older, acknowledged record until the newer one is durable.
        let all_applied = fold.applied == fold.plans.len();
        let waits = self.data_log.head.lsn < fold.superseded_by;
        mutant!(TailUnwaiting => let waits = false);
        if matches!(fold.phase, Phase::Entries) && all_applied && waits {
            self.background.job = Some(Job::Fold(fold));
            return has_applied;
        }
        if fold.records.is_empty() {
            self.next_append_phase(&mut fold);
        }
        let room = self.meta_batch_bytes();
        let (bytes, count) = match fold.phase {
            Phase::Entries => fold.take_entries(room.min(ENTRY_BYTES_MAX)),
            _ => fold.records.take(room),
        };
        if count > 0 {
            self.append_meta(&bytes, count);
        }
        self.background.job = Some(Job::Fold(fold));
        true
    }

    /// Moves from the tables to the entries, and from the entries to the tail.
    fn next_append_phase(&mut self, fold: &mut Fold) {
        if matches!(fold.phase, Phase::Tables) {
            fold.phase = Phase::Entries;
        } else if fold.applied == fold.plans.len() {
            self.queue_tables(fold);
            // The tail comes last, when everything before it is stored elsewhere.
            let cut = fold.cut;
            mutant!(TailTooFar => let cut = self.data_log.head);
            fold.records.push(|out| MetaRecord::encode_tail(cut, out));
            fold.phase = Phase::Tail;
        }
    }

    fn apply_durable(&mut self, fold: &mut Fold) {
        let durable = fold.applied..fold.applied + std::mem::take(&mut fold.in_flight);
        for index in durable.clone() {
            let blocks = fold.plans.apply(index, &mut self.state, fold.cut.lsn);
            self.counters.folded_blocks += u64::from(blocks);
        }
        fold.applied = durable.end;
    }

    fn end_fold(&mut self, fold: &Fold) {
        assert_eq!(fold.applied, fold.plans.len(), "the index has every block before the tail");
        assert!(fold.records.is_empty() && !self.meta_is_in_flight(), "the new tail is durable");
        self.data_log.advance_tail(fold.cut);
        self.counters.folds += 1;
        // An op that still lacks space requests another fold.
        self.background.fold_ended();
        self.end_job();
    }
}

impl Fold {
    /// Returns whether the current phase runs in time slices. Ops may run between two slices: a
    /// block superseded before it is planned is omitted, and a planned block belongs to the fold
    /// (see `fold_owns`).
    pub fn has_slices(&self) -> bool {
        matches!(self.phase, Phase::Planning | Phase::Freeing)
    }

    /// Returns whether it has logged entries or a tail that memory does not reflect yet. A root that
    /// began now would discard those records.
    pub fn has_unapplied_records(&self) -> bool {
        let is_tail_logged = matches!(self.phase, Phase::Tail) && self.records.is_empty();
        self.in_flight > 0 || is_tail_logged || matches!(self.phase, Phase::Freeing)
    }

    /// Returns whether the fold is writing its data.
    pub fn is_writing(&self) -> bool {
        matches!(self.phase, Phase::Writing)
    }

    /// Returns how far the fold is. `queued` are the writes that it has yet to issue.
    pub(super) fn progress(&self, queued: &FoldWrites) -> Progress {
        let (planned, ahead, past) = (self.plans.len() as u64, (0, 1), (1, 1));
        match self.phase {
            Phase::Planning => [(planned, self.chunks), ahead, ahead],
            _ => [past, (self.runs - queued.runs(), self.runs), (self.applied as u64, planned)],
        }
    }

    fn take_entries(&mut self, max: usize) -> (Vec<u8>, u32) {
        let (bytes, count) = self.plans.records(self.applied, max);
        self.in_flight = count;
        (bytes.to_vec(), count as u32)
    }
}
