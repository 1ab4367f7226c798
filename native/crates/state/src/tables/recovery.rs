//! What other commands must ask the records of a recovery and of lost data.

use shoal_engine::head::SweepTask;

use crate::{Conversion, Losses, RecoveryHistory, Rejection, Volume};

impl RecoveryHistory {
    /// Checks that heads, joins, and changes of PG tables and layers are allowed.
    ///
    /// # Errors
    /// [`Rejection::InventoryPending`] while the inventory after a cluster recovery is open.
    pub fn check_inventory_closed(&self) -> Result<(), Rejection> {
        let inventory = &self.inventory;
        let disks = inventory.unreported.len() as u64;
        if inventory.is_open { Err(Rejection::InventoryPending { disks }) } else { Ok(()) }
    }
}

impl Losses {
    /// Returns the merge or flatten that the volume's head may run now.
    pub fn permitted_sweep(&self, volume: &Volume) -> Option<SweepTask> {
        if self.is_reversal_blocked(volume) { None } else { volume.next_sweep() }
    }

    /// Returns whether a reversal has to wait until the operator has cleared the losses of the old
    /// layer. The next top would share them, and hide the blocks that the new layer has there.
    pub fn is_reversal_blocked(&self, volume: &Volume) -> bool {
        let Some(conversion @ Conversion::Reversing { lineage, .. }) = volume.conversion else {
            return false;
        };
        conversion.awaits_switch() && !self.of(lineage).is_empty()
    }
}
