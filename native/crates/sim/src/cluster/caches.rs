//! The read caches of the peers, each a production `CacheIndex` on a small simulated device.
//!
//! A device completes its commands in any order. It may lose a write or hang, and is
//! replaced after a wrong checksum. Caches end with the faults, so that the final checks read the replicas.

use std::collections::BTreeMap;

use bytes::Bytes;
use shoal_engine::cache::{CacheCommand, CacheEvent, CacheIndex, Fill, Hit, SlotWrite};
use shoal_engine::head::HeadEvent;
use shoal_types::BLOCK_BYTES;

use super::lanes::lanes_on;
use crate::context::{CacheTask, Context, Event};

/// The sizes of the devices. The small ones evict all the time.
const SLOTS: [u32; 4] = [4, 16, 256, 256];

struct Device {
    /// Distinguishes the device from the earlier ones of its peer.
    serial: u64,
    index: CacheIndex,
    slots: BTreeMap<u32, Bytes>,
    /// Whether it has lost a write.
    is_faulty: bool,
}

#[derive(Default)]
pub struct Caches {
    devices: BTreeMap<u64, Device>,
    last_serial: u64,
}

impl Caches {
    /// The cache is empty after a restart.
    pub fn on_peer_crashed(&mut self, peer: u64) {
        self.devices.remove(&peer);
    }

    /// Executes a head's command. Returns the response to a lookup that needs no I/O.
    pub fn execute(
        &mut self,
        (peer, head): (u64, u64),
        command: CacheCommand,
        cx: &mut Context,
    ) -> Option<CacheEvent> {
        let device = self.devices.entry(peer).or_insert_with(|| {
            self.last_serial += 1;
            let index = CacheIndex::new(*cx.rng.pick(&SLOTS).expect("there are sizes"));
            Device { serial: self.last_serial, index, slots: BTreeMap::new(), is_faulty: false }
        });
        let serial = device.serial;
        let submit = |task, cx: &mut Context| {
            let delay_us = if cx.rng.permille(5) { 300_000 } else { cx.delay() };
            cx.schedule(delay_us, Event::Cache { peer, serial, task });
        };
        match command {
            CacheCommand::Lookup { lookup_id, source, blocks } => {
                let hit = if cx.healing { None } else { device.index.lookup(source, &blocks) };
                let Some(hit) = hit else {
                    return Some(CacheEvent::LookedUp { lookup_id, blocks: None });
                };
                cx.counts.cache_hits += 1;
                submit(CacheTask::Read { head, lookup_id, hit }, cx);
            }
            CacheCommand::Insert { source, blocks } => {
                let writes = device.index.insert(source, Fill::new(blocks));
                writes.into_iter().for_each(|write| submit(CacheTask::Write(write), cx));
            }
            CacheCommand::Invalidate { source, blocks } => device.index.invalidate(source, blocks),
            CacheCommand::Forget(source) => device.index.forget(source),
        }
        None
    }

    /// Completes a command of a device. Returns the events for the heads of its peer.
    pub fn complete(
        &mut self,
        (peer, serial): (u64, u64),
        task: CacheTask,
        cx: &mut Context,
    ) -> Vec<(u64, HeadEvent)> {
        // The lookups of a device that was replaced time out.
        let Some(device) = self.devices.get_mut(&peer).filter(|one| one.serial == serial) else {
            return Vec::new();
        };
        let (head, lookup_id, hit) = match task {
            CacheTask::Read { head, lookup_id, hit } => (head, lookup_id, hit),
            CacheTask::Write(write) => {
                device.write(write, cx);
                return Vec::new();
            }
        };
        let blocks = hit.verify(device.read(&hit));
        device.index.end_read(hit);
        let mut events = Vec::new();
        if blocks.is_none() {
            if !device.is_faulty {
                cx.fail(format!("the cache of peer {peer} is corrupt without a fault"));
            }
            self.devices.remove(&peer);
            for head in cx.heads_on(peer).into_iter().chain(lanes_on(peer, cx)) {
                events
                    .extend([false, true].map(|is_there| (head, CacheEvent::Available(is_there))));
            }
        }
        events.push((head, CacheEvent::LookedUp { lookup_id, blocks }));
        events.into_iter().map(|(head, event)| (head, HeadEvent::Cache(event))).collect()
    }
}

impl Device {
    fn write(&mut self, SlotWrite { slots, blocks }: SlotWrite, cx: &mut Context) {
        if cx.rng.permille(3) {
            cx.counts.add_fault("lost cache write");
            self.is_faulty = true;
        } else {
            self.slots.extend(slots.clone().zip(blocks));
        }
        self.index.end_write(slots);
    }

    fn read(&self, hit: &Hit) -> Bytes {
        let mut contents = Vec::new();
        for slot in hit.runs().into_iter().flatten() {
            contents.extend_from_slice(self.slots.get(&slot).map_or(&[0xee; BLOCK_BYTES], |b| b));
        }
        contents.into()
    }
}
