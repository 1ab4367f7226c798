//! What a refusal means, whatever was refused.

use shoal_types::{DiskId, Refusal, Reply};

use super::Head;
use super::api::{ClientError, HeadCommand, HeadPhase, ReportReason};
use super::links::LayerState;
use super::pg::Slot;

/// What to do with a request that a member refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Next {
    /// The head has stopped. The caller must not access its requests any more.
    Ended,
    /// A newer view was requested, and its arrival resends the request.
    AwaitView,
    /// The refusal is transient. Retry later or on another replica.
    Retry,
}

impl Head {
    /// Applies the effects of a refusal that are common to all kinds of request.
    pub(super) fn judge_refusal(&mut self, slot: Slot, disk: DiskId, refusal: &Refusal) -> Next {
        match refusal {
            Refusal::StaleHead { installed } | Refusal::NotInstalled { installed }
                if *installed > self.head_epoch =>
            {
                self.fence(*installed);
                return Next::Ended;
            }
            Refusal::StalePg { seen } if *seen > self.pgs[slot].epoch() => {
                self.want_view(slot, *seen);
                return Next::AwaitView;
            }
            // A reformatted store serves a PG only once the cluster record allows it (rule 30). A
            // newer view either excludes the disk or makes it a joiner, and the member may not have
            // received that view yet. Do not report the disk: it may be in sync in other PGs by
            // now, and would be evicted from those too.
            Refusal::NotMember | Refusal::Unfit => self.doubt_view(slot, disk),
            Refusal::Fenced => self.report(disk, ReportReason::StoreFenced),
            Refusal::NoSpace => self.report_full(disk, slot),
            Refusal::Deleted => {
                let link = self.disk(disk);
                if link.layer == LayerState::Open {
                    link.layer = LayerState::Unknown;
                }
                self.open_layer(disk);
                self.reopen_layer(disk);
            }
            Refusal::StaleHead { .. }
            | Refusal::NotInstalled { .. }
            | Refusal::StalePg { .. }
            | Refusal::NoResync
            | Refusal::BadBlock
            | Refusal::NotFound => {}
        }
        Next::Retry
    }

    pub(super) fn on_layer_reply(&mut self, disk: DiskId, reply: Reply) {
        self.disk(disk).layer = match reply {
            Reply::LayerOpened => LayerState::Open,
            Reply::Refused(Refusal::NoSpace) => LayerState::NoRoom { at_us: self.now_us },
            _ => LayerState::Unknown,
        };
        self.layers_without_room = self.disks.keys().any(|disk| self.has_no_layer(*disk));
        match reply {
            Reply::Refused(Refusal::Deleted) => self.end_deleted(),
            Reply::Refused(Refusal::StaleHead { installed }) if installed > self.head_epoch => {
                self.fence(installed);
            }
            _ => {}
        }
    }

    /// Stops the head because its layer was deleted.
    fn end_deleted(&mut self) {
        self.phase = HeadPhase::Fenced;
        self.fail_everything(ClientError::Deleted);
        self.out.push(HeadCommand::Fenced { installed: self.head_epoch });
    }
}
