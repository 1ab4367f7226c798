//! Starts serving a ublk device: creates its queues, submits the initial fetch of every tag, and
//! maps the request descriptors.

use std::io;

use shoal_ublk::{Features, Queue};

use super::lanes::DeviceMemory;
use super::{NewDevice, ServedDevice, Slot, UblkFront};
use crate::process;
use crate::threads::io::fronts::FrontIo;
use crate::threads::io::volumes::PortKey;

impl UblkFront {
    /// Starts the queued devices. One that does not fit into the ring waits for the next call.
    pub(super) fn start_devices(&mut self, io: &mut FrontIo) {
        for new in std::mem::take(&mut self.starting) {
            match self.fetch(&new, io) {
                Ok(true) => (new.done)(Ok(())),
                Ok(false) => self.starting.push(new),
                Err(error) => (new.done)(Err(error)),
            }
        }
    }

    /// Submits the fetches of all queues in one system call, and only then maps the descriptors, as
    /// docs/internals/formats/ublk.md requires. Returns false if the caller must retry later.
    fn fetch(&mut self, new: &NewDevice, io: &mut FrontIo) -> io::Result<bool> {
        let device = self.insert(new, io.ports.find(new.volume));
        let mut entries = Vec::new();
        for key in self.devices[device].queues.clone() {
            let fetches = self.queues[key].queue.fetch_all();
            entries.extend(fetches.map(|(tag, entry)| (entry, io.tag(key, tag))));
        }
        // SAFETY: the entries contain no pointers.
        let submit = || unsafe { io.reactor.submit_together(entries.into_iter()) };
        // An unprivileged fetch disables partition scans permanently. That is needed only if the
        // driver would otherwise scan during START_DEV.
        let may_scan = new.device.info().features.has(Features::NO_AUTO_PART_SCAN);
        let taken = if may_scan { process::with_admin(submit) } else { submit() };
        if !matches!(taken, Ok(true)) {
            self.forget(device);
            return taken;
        }
        for key in &self.devices[device].queues {
            self.queues[*key].queue.map()?;
        }
        Ok(true)
    }

    fn insert(&mut self, new: &NewDevice, port: Option<PortKey>) -> usize {
        let info = new.device.info();
        let mut served = ServedDevice {
            volume: new.volume,
            number: info.device,
            port,
            stalls_if_fenced: new.stalls_if_fenced,
            is_stalled: false,
            queues: Vec::new(),
            memory: DeviceMemory::new(&self.budget),
            space: Default::default(),
        };
        if new.fenced && new.stalls_if_fenced {
            served.stall();
        }
        let device = self.devices.insert(served);
        for index in 0..info.queues {
            let mut queue = Queue::new(new.device.clone(), index);
            if new.fenced && !new.stalls_if_fenced {
                queue.fence();
            }
            let key = self.queues.insert(Slot { queue, device });
            self.devices[device].queues.push(key);
        }
        device
    }

    /// Removes the entry of a device whose start was given up before any of its commands was
    /// submitted to the kernel.
    fn forget(&mut self, device: usize) {
        for key in self.devices.remove(device).queues {
            self.queues.remove(key);
        }
    }
}
