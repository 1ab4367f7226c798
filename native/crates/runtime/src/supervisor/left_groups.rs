//! Groups that moved away from a store: what it holds of them is space lost to the disk.

use super::Supervisor;
use crate::os::clock;
use crate::threads::store::StoreMessage;

/// A view has to be so old before anything is dropped by it: stores keep the cluster state every two
/// seconds, and one that is rebuilt from their disks must not name a member that dropped its copy.
const KEPT_MS: u64 = 60_000;

impl Supervisor {
    pub(super) fn drop_left_groups(&mut self) {
        let now_ms = clock::now_ms();
        for entry in self.stores.values_mut() {
            let Some(sender) = &entry.sender else { continue };
            for (pg, epoch) in entry.told.take_left(now_ms, KEPT_MS) {
                sender.send(StoreMessage::PgMovedAway { pg, epoch });
            }
        }
    }
}
