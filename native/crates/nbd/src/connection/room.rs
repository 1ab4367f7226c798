//! How much a connection holds, and whether it may take more.

use super::Connection;
use crate::request::Header;

impl Connection {
    pub(super) fn has_room(&self, cost: u64) -> bool {
        let held = self.held().saturating_add(cost);
        let idle = self.requests.is_empty() && self.out.is_empty();
        let is_allowed =
            self.reservation.as_ref().is_none_or(|reservation| reservation.allows(held));
        let fits = held <= self.limits.bytes_max && is_allowed;
        self.requests.len() < self.limits.requests_max && (fits || idle)
    }

    /// `cost`: of a request that is being let in.
    pub(super) fn update_reservation(&mut self, cost: u64) {
        let held = self.held() + cost;
        if let Some(reservation) = &mut self.reservation {
            reservation.set(held);
        }
    }

    fn held(&self) -> u64 {
        self.requests.cost() + self.out.cost() + self.incoming.as_ref().map_or(0, Header::cost)
    }
}
