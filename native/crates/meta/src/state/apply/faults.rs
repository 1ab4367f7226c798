//! Applies the commands that record faults. Evictions are recorded by the `in_sync` module.

use shoal_types::{DiskId, PeerId};

use crate::state::{Applied, ClusterState, Outcome, Severity};

impl ClusterState {
    pub(in crate::state) fn record_failed_join(&mut self, disk: DiskId) -> Outcome {
        self.disk(disk)?;
        self.faults.record_failed_join(disk, self.time_ms);
        Ok(Applied::Done)
    }

    pub(in crate::state) fn mark_disk_failing(&mut self, disk: DiskId) -> Outcome {
        self.disk(disk)?;
        self.faults.failing_disks.insert(disk);
        Ok(Applied::Done)
    }

    /// The peer or the disk may have been removed since the leader received the report.
    pub(in crate::state) fn set_cut_off(
        &mut self,
        peer: PeerId,
        disk: DiskId,
        is_cut_off: bool,
    ) -> Outcome {
        if self.faults.cut_offs.contains(&(peer, disk)) == is_cut_off {
            return Ok(Applied::Done);
        }
        let name = self.peers.get(&peer).map_or("a removed peer", |record| &record.name);
        let subject = format!("peer {}", peer.0);
        if is_cut_off {
            let message = format!("{name} cannot reach {disk}, although other peers can");
            self.faults.cut_offs.insert((peer, disk));
            self.push_event(Severity::Error, "peer_cut_off", message, subject);
        } else {
            let message = format!("{name} no longer reports {disk} as unreachable");
            self.faults.cut_offs.remove(&(peer, disk));
            self.push_event(Severity::Info, "peer_cut_off_over", message, subject);
        }
        Ok(Applied::Done)
    }
}
