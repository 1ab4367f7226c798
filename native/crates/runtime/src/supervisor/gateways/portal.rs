//! Opens and closes the socket of this peer's iSCSI portal, and reports the result to the cluster.

use std::net::SocketAddr;

use shoal_meta::hex::Hex;
use shoal_meta::state::{Command, Portal, PortalReport};

use super::{AddressWatch, Subject};
use crate::os::resolve;
use crate::supervisor::Context;
use crate::threads::io::IoMessage;
use crate::threads::io::fronts::iscsi;

#[derive(Default)]
pub(super) struct PortalListener {
    /// The address on which the first I/O thread accepts initiators.
    address: Option<String>,
    /// The same address, with its host name resolved.
    bound: Option<SocketAddr>,
}

impl PortalListener {
    pub(super) fn is_listening(&self) -> bool {
        self.address.is_some()
    }

    pub(super) fn bound_address(&self) -> Option<SocketAddr> {
        self.bound
    }

    pub(super) fn close(&mut self, context: &Context) {
        self.bound = None;
        if self.address.take().is_some() {
            context.io_threads[0].send(IoMessage::Front(iscsi::set_listener(None)));
        }
    }

    /// Tries to listen for iSCSI initiators at the portal's address, unless it does already.
    /// Returns the command that records the result in the cluster state, if that differs from what
    /// is recorded.
    pub(super) fn follow(
        &mut self,
        context: &Context,
        portal: &Portal,
        addresses: &AddressWatch,
    ) -> Option<(Subject, Command)> {
        let Portal { peer, address, report: known } = portal.clone();
        let mut error = None;
        if self.address.as_ref() != Some(&address) {
            self.close(context);
            match resolve::bind(&address) {
                Ok(listener) => {
                    self.bound = listener.local_addr().ok();
                    context.io_threads[0]
                        .send(IoMessage::Front(iscsi::set_listener(Some(listener))));
                    self.address = Some(address.clone());
                }
                Err(failure) => error = Some(failure.to_string()),
            }
        }
        let error = error.or_else(|| addresses.error_of(self.bound?));
        let report = PortalReport { sealing_key: Hex(context.opening_key.sealing_key()), error };
        let subject = Subject::Portal(address.clone());
        (known.as_ref() != Some(&report))
            .then_some((subject, Command::ReportPortal { peer, address, report }))
    }
}
