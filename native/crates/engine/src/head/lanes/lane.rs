//! One lane of a divided volume: a head that serves some of the PGs, on any thread.

use std::vec::Drain;

use shoal_types::mutant;

use super::api::{BareRequest, Directive, Instruction, LaneId, LaneReport, Note, Part, PgCounts};
use super::division;
use crate::head::{ClientError, Head, HeadCommand, HeadEvent, HeadStatus, OpTrace};

/// A head that serves a share of its volume's PGs for a [`DivisibleHead`](super::DivisibleHead).
///
/// The caller executes its commands like those of any head. It emits only `Send`, `Cache`,
/// `ReportUnreachable`, `RefreshView` and `BadBlock`. The last three go to the supervisor in the name of the
/// divided head, which also receives the response to `RefreshView`.
#[derive(Debug)]
pub struct Lane {
    id: LaneId,
    head: Head,
    /// The number of the coordinator's broadcasts that have arrived.
    seen: u64,
    is_paused: bool,
    has_ended: bool,
    /// The values of `seen` at the last `Note::ReadyToCut` and the last `Note::Idle`.
    ready_at: Option<u64>,
    idle_at: Option<u64>,
    /// The state of the PGs as the coordinator knows it.
    pgs: PgCounts,
    scratch: Vec<HeadCommand>,
    reports: Vec<LaneReport>,
}

impl Lane {
    pub(super) fn new(id: LaneId, head: Head) -> Self {
        Self {
            id,
            pgs: PgCounts::of(&head),
            head,
            seen: 0,
            is_paused: false,
            has_ended: false,
            ready_at: None,
            idle_at: None,
            scratch: Vec::new(),
            reports: Vec::new(),
        }
    }

    /// Processes an event of the lane's own thread. The first one must be a `Tick`.
    ///
    /// # Panics
    /// Unless [`HeadEvent::is_of_thread`] holds. All other events come through the coordinator (rule L4).
    pub fn handle(&mut self, now_us: u64, event: HeadEvent, commands: &mut Vec<HeadCommand>) {
        assert!(event.is_of_thread(), "{event:?} has bypassed the coordinator");
        let is_tick = matches!(event, HeadEvent::Tick);
        self.head.handle(now_us, event, &mut self.scratch);
        self.report(is_tick, commands);
    }

    /// Processes the next instruction of the coordinator.
    pub fn obey(&mut self, now_us: u64, instruction: Instruction, commands: &mut Vec<HeadCommand>) {
        let is_broadcast = !matches!(instruction.0, Directive::Request(_) | Directive::Switch);
        self.seen += u64::from(is_broadcast);
        let head = &mut self.head;
        let scratch = &mut self.scratch;
        match instruction.0 {
            Directive::Request(part) => {
                head.drive(now_us.max(part.arrived_us), scratch, |head| admit(head, part));
            }
            Directive::Event(HeadEvent::ViewRefreshed { view, refresh_id }) => {
                let event = match self.id.unmark(refresh_id) {
                    Some(refresh_id) => HeadEvent::ViewRefreshed { view, refresh_id },
                    None => HeadEvent::View(view),
                };
                head.handle(now_us, event, scratch);
            }
            Directive::Event(event) => head.handle(now_us, event, scratch),
            Directive::Switch => {
                head.drive(now_us, scratch, |head| head.cutter.switch(&head.subs, &mut head.cx));
            }
            directive @ (Directive::Pause | Directive::Resume) => {
                let is_paused = matches!(directive, Directive::Pause);
                self.is_paused = is_paused;
                head.drive(now_us, scratch, |head| head.sweeper.set_paused(is_paused));
            }
            Directive::Release => {
                self.has_ended = true;
                head.handle(now_us, HeadEvent::Close { deadline_us: 0 }, scratch);
            }
            Directive::Stop => {
                self.has_ended = true;
                head.drive(now_us, scratch, Head::abandon);
            }
        }
        self.report(is_broadcast, commands);
    }

    /// Fails a request whose data the caller cannot supply, with [`ClientError::Interrupted`]. It has no effect.
    pub fn refuse(&mut self, request: &BareRequest) {
        let result = Err(ClientError::Interrupted);
        let note = Note::Completed { id: request.id, result, trace: OpTrace::default() };
        self.reports.push(LaneReport { from: self.id, note });
    }

    /// Removes and returns the reports for the coordinator. Call it after each event and instruction.
    pub fn take_reports(&mut self) -> Drain<'_, LaneReport> {
        self.reports.drain(..)
    }

    /// Returns whether the lane has received its last instruction. The caller drops it once it has
    /// executed its commands.
    pub fn has_ended(&self) -> bool {
        self.has_ended
    }

    /// Returns the time at which the caller must deliver [`HeadEvent::Tick`], if any.
    pub fn next_deadline_us(&self) -> Option<u64> {
        self.head.next_deadline_us()
    }

    /// See [`Head::set_own_delay_us`].
    #[inline]
    pub fn set_own_delay_us(&mut self, delay_us: u64) {
        self.head.set_own_delay_us(delay_us);
    }

    /// Returns the status of the lane's own PGs and requests.
    pub fn status(&self) -> HeadStatus {
        self.head.status()
    }

    /// Divides the head's commands between the caller and the coordinator, and reports what has changed.
    fn report(&mut self, counts_pgs: bool, commands: &mut Vec<HeadCommand>) {
        let from = self.id;
        for command in self.scratch.drain(..) {
            let note = match command {
                HeadCommand::Complete { op_id, result, trace } => {
                    Note::Completed { id: op_id, result, trace }
                }
                HeadCommand::Decrypt { op_id, read, trace, .. } => {
                    Note::Completed { id: op_id, result: Ok(read.decrypt()), trace }
                }
                HeadCommand::Report { report, .. } => Note::Chain(report),
                HeadCommand::Fenced { installed } => Note::Fenced { installed },
                // The front has announced both.
                HeadCommand::Active { .. } | HeadCommand::Released => continue,
                HeadCommand::RefreshView { pg, refresh_id } => {
                    commands
                        .push(HeadCommand::RefreshView { pg, refresh_id: from.mark(refresh_id) });
                    continue;
                }
                HeadCommand::Send { .. }
                | HeadCommand::Cache(_)
                | HeadCommand::ReportUnreachable { .. }
                | HeadCommand::BadBlock { .. } => {
                    commands.push(command);
                    continue;
                }
            };
            self.reports.push(LaneReport { from, note });
        }
        if self.has_ended {
            self.reports.clear();
        } else if !self.head.is_stopped() {
            self.report_state(counts_pgs);
        }
    }

    fn report_state(&mut self, counts_pgs: bool) {
        let Self { id: from, seen, .. } = *self;
        if counts_pgs || self.pgs.active < self.pgs.all {
            let pgs = PgCounts::of(&self.head);
            if std::mem::replace(&mut self.pgs, pgs) != pgs {
                self.reports.push(LaneReport { from, note: Note::Pgs(pgs) });
            }
        }
        if self.ready_at != Some(seen) && self.head.cutter.is_due(&self.head.cx) {
            self.ready_at = Some(seen);
            self.reports.push(LaneReport { from, note: Note::ReadyToCut { seen } });
        }
        if self.is_paused && self.idle_at != Some(seen) {
            let is_idle = division::is_idle(&self.head);
            mutant!(LaneLeavesWithRequests => let is_idle = true);
            if is_idle {
                self.idle_at = Some(seen);
                let head = Box::new(self.head.clone());
                self.reports.push(LaneReport { from, note: Note::Idle { seen, head } });
            }
        }
    }
}

/// Admits a part of a request. The front has applied the volume's limits to it.
fn admit(head: &mut Head, part: Part) {
    if part.is_scan {
        head.cx.cache.scans.assume_before(part.op.range().start / shoal_types::BLOCK_BYTES as u64);
    }
    head.admission.admit(part.id, part.op, 0, &mut head.subs, &mut head.cx);
}
