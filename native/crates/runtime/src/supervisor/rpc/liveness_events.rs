//! Notifies the control process when the leader's view of the peers' lease sessions changes. The
//! sessions are not part of the cluster state, so the control process would otherwise have to poll.

use std::rc::Rc;

use shoal_control::{Empty, Event as ControlEvent};
use shoal_meta::service::SessionState;
use shoal_types::PeerId;

use crate::supervisor::Context;

/// The source of `sessions.changed` events.
pub struct LivenessEvents {
    context: Rc<Context>,
    /// The sessions at the last event. `None` while this peer is not the leader.
    sessions: Option<Vec<(PeerId, SessionState)>>,
}

impl LivenessEvents {
    pub fn new(context: Rc<Context>) -> Self {
        Self { context, sessions: None }
    }

    pub fn tick(&mut self) {
        let sessions = self.context.meta.sessions();
        let sessions =
            sessions.map(|all| all.into_iter().map(|(peer, state, _)| (peer, state)).collect());
        if sessions != self.sessions {
            self.sessions = sessions;
            self.context.broadcast(&ControlEvent::SessionsChanged(Empty {}));
        }
    }
}
