//! Notices when the IP address of a listening socket is removed from the host. The socket stays open
//! without an error, but no client can reach it until the address returns.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::net::{SocketAddr, TcpListener};

const CHECK_INTERVAL_MS: u64 = 5_000;

/// The addresses of this peer's gateways that the host did not have at the last check.
#[derive(Default)]
pub(super) struct AddressWatch {
    lost: BTreeSet<SocketAddr>,
    check_at_ms: u64,
}

impl AddressWatch {
    /// Checks the `listening` addresses if that is due. Returns whether the result has changed.
    pub(super) fn check(
        &mut self,
        listening: impl Iterator<Item = SocketAddr>,
        now_ms: u64,
    ) -> bool {
        if now_ms < self.check_at_ms {
            return false;
        }
        self.check_at_ms = now_ms + CHECK_INTERVAL_MS;
        let lost = listening.filter(|address| is_lost(*address)).collect();
        let has_changed = lost != self.lost;
        self.lost = lost;
        has_changed
    }

    /// Returns the error to report for the socket at `address`, or `None` if the host has that address.
    pub(super) fn error_of(&self, address: SocketAddr) -> Option<String> {
        let is_lost = self.lost.contains(&address);
        is_lost.then(|| format!("the host no longer has the address {}", address.ip()))
    }
}

/// Returns whether the kernel refuses the IP address of `address` for a new socket on any free port.
fn is_lost(mut address: SocketAddr) -> bool {
    address.set_port(0);
    TcpListener::bind(address).is_err_and(|error| error.kind() == ErrorKind::AddrNotAvailable)
}
