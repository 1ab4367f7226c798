//! Connections that stand, each for its purpose: the cluster state, or questions about peers.

use shoal_meta::state::Branch;
use shoal_types::PeerId;
use shoal_wire::hello::Purpose;

use super::{MetaThread, now};
use crate::clock;
use crate::meta_thread::MetaNotice;
use crate::meta_thread::peers::Incoming;
use crate::peer::{ConnEvent, DialError, Established};

impl MetaThread {
    pub(super) fn on_accepted(&mut self, established: Established) {
        let ways = match established.greeting.purpose {
            Purpose::Api => &mut self.desk,
            _ => &mut self.peers,
        };
        ways.on_accepted(established, &mut self.conns, &mut self.reactor, &mut self.events);
    }

    pub(super) fn on_dialled(
        &mut self,
        peer: PeerId,
        purpose: Purpose,
        result: Result<Box<Established>, DialError>,
    ) {
        if let Some(branch) = result.as_ref().err().and_then(|error| error.branch) {
            self.drive(|service| service.meet_rival(peer, Branch(branch), now()));
        }
        if result.as_ref().is_err_and(|error| error.is_removal) {
            (self.start.notify)(MetaNotice::Removed);
        }
        let (conns, events) = (&mut self.conns, &mut self.events);
        let ways = match purpose {
            Purpose::Api => &mut self.desk,
            _ => &mut self.peers,
        };
        ways.on_dialled(clock::now_us(), peer, result, conns, &mut self.reactor, events);
    }

    /// The supervisor answers questions, and asked them.
    pub(super) fn on_letter(&mut self, event: ConnEvent) {
        let incoming = self.desk.on_event(event, &mut self.conns);
        if let Some(Incoming::Letter { from, letter }) = incoming {
            (self.start.notify)(MetaNotice::Query { from, message: letter });
        }
    }
}
