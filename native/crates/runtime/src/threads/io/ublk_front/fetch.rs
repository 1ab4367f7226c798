//! Starts serving a ublk device: creates its queues, submits the initial fetch of every tag, and
//! maps the request descriptors.

use std::io;

use shoal_types::VolumeId;
use shoal_ublk::{Features, Queue};

use super::{NewDevice, ServedDevice, Slot, UblkFront};
use crate::process;
use crate::ring::Reactor;
use crate::ring::Tag;
use crate::threads::io::HeadKey;

impl UblkFront {
    /// Queues a device for the next call of `start`.
    pub fn add(&mut self, new: NewDevice) {
        self.starting.push(new);
    }

    /// Starts the queued devices. One that does not fit into the ring waits for the next call.
    /// `head_of` returns a volume's head on this thread.
    pub fn start(
        &mut self,
        reactor: &mut Reactor<Tag>,
        head_of: impl Fn(VolumeId) -> Option<HeadKey>,
    ) {
        for new in std::mem::take(&mut self.starting) {
            let head = head_of(new.volume);
            match self.fetch(&new, head, reactor) {
                Ok(true) => (new.done)(Ok(())),
                Ok(false) => self.starting.push(new),
                Err(error) => (new.done)(Err(error)),
            }
        }
    }

    /// Submits the fetches of all queues in one system call, and only then maps the descriptors, as
    /// docs/internals/formats/ublk.md requires. Returns false if the caller must retry later.
    fn fetch(
        &mut self,
        new: &NewDevice,
        head: Option<HeadKey>,
        reactor: &mut Reactor<Tag>,
    ) -> io::Result<bool> {
        let device = self.insert(new, head)?;
        let mut entries = Vec::new();
        for key in self.devices[device].queues.clone() {
            let fetches = self.queues[key].queue.fetch_all();
            entries.extend(fetches.map(|(tag, entry)| (entry, Tag::Ublk { queue: key, tag })));
        }
        // SAFETY: with user copy, the entries contain no pointers.
        let submit = || unsafe { reactor.submit_together(entries.into_iter()) };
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

    fn insert(&mut self, new: &NewDevice, head: Option<HeadKey>) -> io::Result<usize> {
        let info = new.device.info();
        let mut queues = Vec::new();
        for index in 0..info.queues {
            let mut queue = Queue::new(new.device.clone(), index)?;
            if new.fenced {
                queue.fence();
            }
            queues.push(queue);
        }
        let (volume, number) = (new.volume, info.device);
        let device = self.devices.insert(ServedDevice { volume, number, head, queues: Vec::new() });
        for queue in queues {
            let key = self.queues.insert(Slot { queue, device });
            self.devices[device].queues.push(key);
        }
        Ok(device)
    }

    /// Removes a device for which nothing has been submitted to the kernel.
    fn forget(&mut self, device: usize) {
        for key in self.devices.remove(device).queues {
            self.queues.remove(key);
        }
    }
}
