//! The orderly shutdown of the data process, which the control process requests with a deadline.
//!
//! 1. The heads drain their I/O and are released. If the whole cluster stops, the stores keep serving
//!    until the other peers have released their heads too.
//! 2. The peer announces that it is leaving. If its disks are being written, they leave the PGs that have
//!    enough replicas without them, so that other heads continue at once instead of timing out. The
//!    cluster does not ask the peer to join any PG until its next process announces its return.
//! 3. The peer gives up leadership and its lease.
//! 4. The stores close.
//!
//! Close to the deadline, whatever remains of steps 1 and 2 is skipped.

use std::rc::Rc;
use std::sync::mpsc::sync_channel;
use std::time::Duration;

use shoal_control::params::ShutdownParams;
use shoal_control::{Empty, Responder};
use shoal_meta::hex::Hex;
use shoal_meta::local;
use tracing::info;

use super::Context;
use super::devices::Devices;
use super::disks::Disks;
use super::volumes::{Close, Heads};
use crate::os::clock;
use crate::threads::io::IoMessage;
use crate::threads::meta::MetaMessage;

/// The part of the deadline that is reserved for steps 3 and 4.
const CLOSE_RESERVE_MS: u64 = 1_000;
/// How long the cluster may take to commit the announcement.
const LEAVE_TIMEOUT_MS: u64 = 1_500;
/// How long the stores keep serving after the announcement, while it reaches the other heads.
const LINGER_MS: u64 = 250;

/// The results that advance a shutdown.
pub enum ShutdownEvent {
    /// A head has drained, and its release has completed.
    HeadClosed,
    /// The proposal that announces the departure has completed.
    LeaveProposed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Running,
    ReleasingHeads,
    /// Waiting for the announcement to be committed, and then for it to spread.
    Leaving {
        until_ms: u64,
    },
}

/// The progress of the shutdown.
pub struct Shutdown {
    context: Rc<Context>,
    phase: Phase,
    /// On the boot clock.
    deadline_ms: u64,
    /// Whether all peers are stopping.
    is_cluster_wide: bool,
    /// The request. It is taken when the shutdown finishes.
    responder: Option<Responder<Empty>>,
}

impl Shutdown {
    pub fn new(context: Rc<Context>) -> Self {
        Self {
            context,
            phase: Phase::Running,
            deadline_ms: 0,
            is_cluster_wide: false,
            responder: None,
        }
    }

    pub fn has_begun(&self) -> bool {
        self.phase != Phase::Running
    }

    /// Returns whether the process should exit now.
    pub fn is_finished(&self) -> bool {
        self.has_begun() && self.responder.is_none()
    }

    /// Starts a shutdown that finishes within its deadline. A repeated request succeeds at once.
    pub fn begin(
        &mut self,
        request: &ShutdownParams,
        responder: Responder<Empty>,
        heads: &mut Heads,
        devices: &mut Devices,
        disks: &mut Disks,
    ) {
        if self.has_begun() {
            return responder.answer(Ok(Empty {}));
        }
        self.phase = Phase::ReleasingHeads;
        self.deadline_ms = clock::now_ms() + request.deadline_ms;
        self.is_cluster_wide = request.with_cluster;
        self.responder = Some(responder);
        heads.begin_shutdown();
        let remaining = devices.begin_shutdown();
        if !remaining.is_empty() {
            info!(volumes = %remaining.join(","), "devices wait for the next start");
        }
        let drain_ms = self.deadline_ms.saturating_sub(clock::now_ms() + CLOSE_RESERVE_MS);
        for volume in heads.volumes() {
            match heads.close(volume, drain_ms) {
                Close::Done => self.advance(heads, disks),
                Close::Pending => heads.notify_when_closed(volume, ShutdownEvent::HeadClosed),
            }
        }
        self.advance(heads, disks);
    }

    pub fn handle(&mut self, event: ShutdownEvent, heads: &Heads, disks: &mut Disks) {
        match event {
            ShutdownEvent::HeadClosed => self.advance(heads, disks),
            ShutdownEvent::LeaveProposed => {
                self.phase = Phase::Leaving { until_ms: clock::now_ms() + LINGER_MS };
            }
        }
    }

    /// Takes the next step if the current one is complete or the deadline is near.
    pub fn advance(&mut self, heads: &Heads, disks: &mut Disks) {
        if !self.has_begun() {
            return;
        }
        let is_late = clock::now_ms() + CLOSE_RESERVE_MS >= self.deadline_ms;
        match self.phase {
            _ if is_late => self.finish(disks),
            _ if !heads.is_empty() => {}
            Phase::ReleasingHeads if self.awaits_other_heads() => {}
            Phase::ReleasingHeads => self.announce_leave(disks),
            Phase::Leaving { until_ms } if until_ms <= clock::now_ms() => self.finish(disks),
            Phase::Running | Phase::Leaving { .. } => {}
        }
    }

    /// Without a leader, no further head can be released.
    fn awaits_other_heads(&self) -> bool {
        let (meta, me) = (&self.context.meta, self.context.peer_id());
        let has_heads = |me| meta.read(|state| local::has_heads_elsewhere(state, me)) == Some(true);
        let has_time = clock::now_ms() + LEAVE_TIMEOUT_MS + CLOSE_RESERVE_MS < self.deadline_ms;
        self.is_cluster_wide
            && has_time
            && meta.shared().is_reachable()
            && me.is_some_and(has_heads)
    }

    /// Announces the departure, unless no leader is reachable.
    fn announce_leave(&mut self, disks: &Disks) {
        let context = &self.context;
        let now_ms = clock::now_ms();
        let peer = match context.peer_id() {
            Some(peer) if context.meta.shared().is_reachable() => peer,
            _ => {
                self.phase = Phase::Leaving { until_ms: now_ms };
                return;
            }
        };
        disks.stores().announce_log_positions();
        let (process, is_written) = (Hex(context.process), disks.stores().is_written());
        let command = context.meta.read(|state| local::leave(state, peer, process, is_written));
        if let Some(command) = command {
            context.propose(command, |_| ShutdownEvent::LeaveProposed);
        }
        self.phase = Phase::Leaving { until_ms: now_ms + LEAVE_TIMEOUT_MS };
    }

    fn finish(&mut self, disks: &mut Disks) {
        let Some(responder) = self.responder.take() else { return };
        self.context.send_to_io_threads(|| IoMessage::Stop);
        // The lease may be given up only after the heads have stopped serving reads.
        let (answer, stopped) = sync_channel(1);
        self.context.meta.send(MetaMessage::Stop { answer });
        let _ = stopped.recv_timeout(Duration::from_millis(CLOSE_RESERVE_MS / 2));
        disks.close_all();
        self.context.listener.shutdown();
        responder.answer_and_flush(Ok(Empty {}));
    }
}
