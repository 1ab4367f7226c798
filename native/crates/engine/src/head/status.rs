//! What an observer sees.

use super::Head;
use super::api::HeadStatus;

impl Head {
    /// Returns a snapshot for monitoring. It takes time linear in the number of PGs and requests.
    pub fn status(&self) -> HeadStatus {
        let min = self.config.min_in_sync as usize;
        let below = |pg: &&super::pg::Pg| pg.view.is_some() && pg.in_sync().len() < min;
        HeadStatus {
            phase: self.phase,
            head_epoch: self.head_epoch,
            pgs: self.pgs.len() as u32,
            pgs_active: self.pgs.iter().filter(|pg| pg.is_active()).count() as u32,
            pgs_below_min: self.pgs.iter().filter(below).count() as u32,
            ops_in_flight: self.ops.len() as u32,
            sub_requests_in_flight: self.pieces.len() as u32,
            oldest_arrived_us: self
                .ops
                .iter()
                .map(|(_, op)| op.trace.arrived_us)
                .min()
                .unwrap_or(0),
            lease_valid_until_us: self.lease_until_us,
        }
    }
}
