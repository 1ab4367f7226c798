//! Distributes the cluster authority's secret key among the voters, so that each of them can admit
//! peers (decision 0004). This module decides which peers may receive the key; the runtime stores
//! it.

use shoal_types::PeerId;

use crate::hex::Hex;
use crate::log_store::LogStore;
use crate::raft::Fatal;
use crate::service::{MetaService, Now, Output, ServiceMessage};

/// Tracks this peer's request for the authority key.
#[derive(Debug, Default)]
pub struct KeyRequest {
    is_pending: bool,
}

impl<S: LogStore> MetaService<S> {
    /// Requests the authority key from every other voter. Does nothing unless this peer is a voter.
    pub fn request_key(&mut self, now: Now) -> Result<(), Fatal> {
        self.set_time(now);
        let own = self.config.peer;
        let voters = self.voters();
        self.key_request.is_pending = voters.contains(&own);
        if self.key_request.is_pending {
            let others = voters.into_iter().filter(|peer| *peer != own);
            others.for_each(|peer| self.send(peer, ServiceMessage::KeyWanted {}));
        }
        self.settle()
    }

    /// Sends the authority key to `to`, but only if the local state lists it as a voter.
    pub fn send_key(&mut self, to: PeerId, seed: Hex<32>, now: Now) -> Result<(), Fatal> {
        self.set_time(now);
        if self.voters().contains(&to) {
            self.send(to, ServiceMessage::Key { seed });
        }
        self.settle()
    }

    pub(in crate::service) fn on_key_wanted(&mut self, from: PeerId) {
        if self.voters().contains(&from) {
            self.outputs.push(Output::KeyWanted { from });
        }
    }

    /// Accepts a key only if it was requested and comes from a voter.
    pub(in crate::service) fn on_key(&mut self, from: PeerId, seed: Hex<32>) {
        if self.key_request.is_pending && self.voters().contains(&from) {
            self.key_request.is_pending = false;
            self.outputs.push(Output::Key { seed });
        }
    }

    fn voters(&self) -> Vec<PeerId> {
        let voters = self.state().map(|state| state.voters().voters.iter().copied().collect());
        voters.unwrap_or_default()
    }
}
