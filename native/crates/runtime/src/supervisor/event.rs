//! The supervisor's input queue. Other threads post [`Event`]s through an [`EventSender`], and the
//! supervisor passes each one to the component that it addresses.

use std::sync::mpsc::{Receiver, Sender, channel};

use shoal_control::reply::VoterAnswer;
use shoal_control::{ControlError, Event as ControlEvent, PreparedReply, Responder};
use shoal_meta::local::ResyncInput;
use shoal_types::DiskId;

use super::devices::DeviceEvent;
use super::disks::DiskEvent;
use super::integrity::IntegrityEvent;
use super::membership::MembershipEvent;
use super::recovery::RecoveryEvent;
use super::shutdown::ShutdownEvent;
use super::volumes::VolumeEvent;
use super::volumes::exports::ExportEvent;
use crate::control::Call;
use crate::threads::io::volumes::HeadNotice;
use crate::threads::meta::MetaNotice;
use crate::threads::store::StoreNotice;

/// Receives the answers of the voters that this peer reaches.
pub type OnVoters = Box<dyn FnOnce(Vec<VoterAnswer>) + Send>;

/// A request, a notice from another thread, or the result of work that a component started.
pub enum Event {
    /// A request of the control process.
    Control(Call),
    Meta(MetaNotice),
    Head(HeadNotice),
    Store(DiskId, StoreNotice),
    Warning(crate::warnings::Warning),
    /// The read barrier of [`super::StartupSync`] completed.
    StartupBarrier {
        succeeded: bool,
    },
    Disk(DiskEvent),
    Resync(ResyncInput),
    Volume(VolumeEvent),
    Export(ExportEvent),
    /// Asks for a pass of the gateways, after the function that reports the outcome of their proposal.
    Gateways(Option<Box<dyn FnOnce() + Send>>),
    Device(DeviceEvent),
    Membership(MembershipEvent),
    Recovery(RecoveryEvent),
    Integrity(IntegrityEvent),
    Shutdown(ShutdownEvent),
    /// Asks the other voters for their leader, unless this peer reaches one.
    AskVoters(OnVoters),
    /// Sends a reply once all earlier events have been handled.
    Reply(PreparedReply),
    /// Sends an event to the control process.
    Broadcast(ControlEvent),
    Followup(Followup),
}

/// A step that a component leaves to the supervisor because it involves other components.
///
/// If a handler returns it, the supervisor runs it before it takes the next event from the queue.
#[must_use]
pub enum Followup {
    None,
    /// Reconciles all components with the cluster state.
    Reconcile,
    /// Reconciles all components, and then handles the event.
    ReconcileThen(Box<Event>),
    /// Reconciles only what has changed in the state or in the heads, and then handles the event.
    FollowChanges(Option<Box<Event>>),
    /// Records that this peer's cluster state is current, which ends the wait after a start, and
    /// then handles the event. It follows a proposal of this peer that was applied locally, which
    /// proves as much as a read barrier does.
    MarkCurrentThen(Box<Event>),
    /// Handles the events in order.
    Dispatch(Vec<Event>),
    /// Ends the process with exit code 0.
    Exit,
}

impl Followup {
    /// Reconciles all components, and then handles `event`.
    pub fn reconcile_then(event: impl Into<Event>) -> Self {
        Self::ReconcileThen(Box::new(event.into()))
    }

    /// Reconciles what has changed, and then handles `event`.
    pub fn follow_changes_then(event: impl Into<Event>) -> Self {
        Self::FollowChanges(Some(Box::new(event.into())))
    }

    /// Reconciles all components before it replies, so that the caller's next request sees the
    /// effects of this one.
    pub fn reconcile_and_reply<T: serde::Serialize>(
        responder: Responder<T>,
        reply: Result<T, ControlError>,
    ) -> Self {
        Self::reconcile_then(Event::Reply(responder.prepare(reply)))
    }
}

macro_rules! impl_into_event {
    ($($variant:ident($payload:ty)),* $(,)?) => {$(
        impl From<$payload> for Event {
            fn from(payload: $payload) -> Self {
                Self::$variant(payload)
            }
        }
    )*};
}

impl_into_event!(
    Disk(DiskEvent),
    Resync(ResyncInput),
    Volume(VolumeEvent),
    Export(ExportEvent),
    Device(DeviceEvent),
    Membership(MembershipEvent),
    Recovery(RecoveryEvent),
    Integrity(IntegrityEvent),
    Shutdown(ShutdownEvent),
    Followup(Followup),
);

/// Posts events to the supervisor from any thread.
#[derive(Clone)]
pub struct EventSender(Sender<Event>);

impl EventSender {
    /// Queues `event` without blocking. The event is dropped if the supervisor has exited.
    pub fn post(&self, event: impl Into<Event>) {
        let _ = self.0.send(event.into());
    }
}

/// Creates the supervisor's unbounded event queue.
pub fn event_channel() -> (EventSender, Receiver<Event>) {
    let (sender, receiver) = channel();
    (EventSender(sender), receiver)
}
