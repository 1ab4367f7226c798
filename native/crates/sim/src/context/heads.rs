//! The running heads, and the endpoints of shared volumes. Clients send their requests to either.

use std::collections::VecDeque;

use shoal_engine::head::{DivisibleHead, HeadEvent, Lane, LaneOrder, LaneReport};
use shoal_engine::shared::{SharedCommand, SharedVolume};
use shoal_meta::local::HeadKey;
use shoal_types::{HeadEpoch, VolumeId};

use super::Context;
use super::event::Event;

pub struct HeadProcess {
    pub peer: u64,
    pub volume: VolumeId,
    pub head_epoch: HeadEpoch,
    pub head: DivisibleHead,
    /// The IDs of the lanes of its latest division.
    pub lanes: Vec<u64>,
    /// The time on its peer's clock until which a release waits for requests; 0 unless it is closing.
    pub close_deadline_us: u64,
    pub active: bool,
    /// Number of used blocks in the volume, as far as this head knows.
    pub used: u64,
    /// The attachment generation under which the head was taken; 0 with the oracle.
    pub generation: u64,
    /// The head only cuts snapshots and sweeps layers, and has no clients.
    pub is_job: bool,
    pub tick_due: bool,
    /// Whether the head's peer has closed or revoked it, so that its requests may fail.
    pub is_dismissed: bool,
}

/// One lane of a divided head, and the messages between the two.
pub struct LaneProcess {
    pub peer: u64,
    /// The ID of its head, which may be gone.
    pub head: u64,
    /// The lane, once its first order has arrived.
    pub lane: Option<Box<Lane>>,
    pub orders: VecDeque<LaneOrder>,
    pub reports: VecDeque<LaneReport>,
    /// When the last order and the last report arrive.
    pub order_at_us: u64,
    pub report_at_us: u64,
    /// Until this time, all of its messages are late.
    pub slow_until_us: u64,
    pub tick_due: bool,
}

impl LaneProcess {
    pub fn new(peer: u64, head: u64) -> Self {
        let (orders, reports) = Default::default();
        Self {
            peer,
            head,
            lane: None,
            orders,
            reports,
            order_at_us: 0,
            report_at_us: 0,
            slow_until_us: 0,
            tick_due: false,
        }
    }
}

/// One attachment of a shared volume, in the current process of its peer.
pub struct Endpoint {
    pub peer: u64,
    pub volume: VolumeId,
    pub generation: u64,
    /// The key of its entry in the peer's sequencer.
    pub key: HeadKey,
    pub machine: SharedVolume,
    /// The volume's size, as far as the forwarder knows.
    pub size_bytes: u64,
    pub head: Option<u64>,
    /// Whether that head still serves clients directly, from before the volume was shared.
    pub is_head_direct: bool,
    /// The forwarder's link.
    pub outbound: Option<u64>,
    /// Until this time, the forwarder's new links deliver nothing to the head.
    pub stalled_until_us: u64,
    /// The commands of `machine` that are being executed, in order.
    pub commands: VecDeque<SharedCommand>,
    pub is_executing: bool,
    pub tick_at_us: u64,
    /// Whether its own peer has closed or fenced it, so that its requests may fail.
    pub is_stopping: bool,
    /// Whether the attachment is detached once it has ended.
    pub detaches: bool,
    /// Whether it only runs the head for a restricted client, and has no clients of its own.
    pub is_proxy: bool,
}

impl Context {
    pub fn heads_on(&self, peer: u64) -> Vec<u64> {
        self.heads.iter().filter(|(_, h)| h.peer == peer).map(|(id, _)| *id).collect()
    }

    pub fn head_event_soon(&mut self, head: u64, event: HeadEvent) {
        self.schedule(0, Event::HeadInput { head, event });
    }

    pub fn endpoints_where(&self, is_wanted: impl Fn(&Endpoint) -> bool) -> Vec<u64> {
        self.endpoints.iter().filter(|(_, one)| is_wanted(one)).map(|(id, _)| *id).collect()
    }

    pub fn endpoints_on(&self, peer: u64) -> Vec<u64> {
        self.endpoints_where(|endpoint| endpoint.peer == peer)
    }

    /// Returns the endpoint of a forwarder, until it has ended.
    pub fn endpoint_at(&self, peer: u64, key: HeadKey) -> Option<u64> {
        self.endpoints_where(|one| (one.peer, one.key) == (peer, key)).first().copied()
    }

    /// Returns the heads and endpoints that clients of the volume can use, oldest first.
    pub fn targets_of(&self, volume: VolumeId) -> Vec<u64> {
        let is_hidden = |id: u64| self.endpoints.values().any(|one| one.head == Some(id));
        let heads = self.heads.iter().filter(|(_, head)| head.volume == volume && !head.is_job);
        let heads = heads.map(|(id, _)| *id).filter(|id| !is_hidden(*id));
        heads.chain(self.endpoints_where(|one| one.volume == volume && !one.is_proxy)).collect()
    }

    /// Returns the peer of a head or an endpoint, and the number of used blocks that it knows.
    pub fn describe_target(&self, id: u64) -> Option<(u64, u64)> {
        let endpoint =
            self.endpoints.get(&id).map(|one| (one.peer, self.used_blocks(one.size_bytes)));
        endpoint.or_else(|| self.heads.get(&id).map(|head| (head.peer, head.used)))
    }
}
