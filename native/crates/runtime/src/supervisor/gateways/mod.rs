//! This peer's role as an iSCSI gateway (docs/internals/iscsi.md). [`Gateways`] follows the cluster
//! state: it opens the portal, attaches the volumes of its targets, and publishes the hosts, targets
//! and unit records to the I/O threads, which serve the initiators. It also drives the NBD exports
//! with TLS, which have the same hosts.

mod address_watch;
mod head_spread;
mod host_records;
mod portal;
pub mod requests;
mod secrets;
mod tls_exports;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::rc::Rc;
use std::sync::Arc;

use shoal_control::Empty;
use shoal_control::params::LowSpaceParams;
use shoal_engine::shared::ForwarderId;
use shoal_meta::state::{ClusterState, Command, FenceReason, IscsiTarget, MemberState, Network};
use shoal_scsi::{Unit, UnitRecord, UnitView};
use shoal_types::{PeerId, VolumeId};
use shoal_wire::identity::short_hash;

use address_watch::AddressWatch;
use head_spread::HeadSpread;
use portal::PortalListener;
use secrets::Secrets;
use tls_exports::TlsExports;

use super::volumes::{HeadState, Heads};
use super::{Context, Event};
use crate::os::clock;
use crate::threads::io::IoMessage;
use crate::threads::io::fronts::iscsi::{self, HostEntry, Place, Table, TargetEntry};
use crate::threads::io::fronts::nbd::tls;
use crate::threads::io::volumes::PortKey;

/// The interval at which a proposal is repeated for as long as the state calls for it.
const RETRY_MS: u64 = 1_000;

/// What a proposal is about. Proposals about the same subject are sent once per [`RETRY_MS`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Subject {
    Portal(String),
    /// The attachment of a volume that has this generation.
    Attachment(VolumeId, u64),
    /// The fence of another gateway's attachment that has this generation.
    Fence(VolumeId, u64),
    Secrets(String, PeerId),
}

/// Everything on which the published table and views depend.
#[derive(PartialEq, Eq)]
struct Inputs {
    index: u64,
    has_leader: bool,
    /// The port and the generation of each forwarder that a head has accepted.
    ready: BTreeMap<VolumeId, (PortKey, u64)>,
}

pub struct Gateways {
    context: Rc<Context>,
    addresses: AddressWatch,
    portal: PortalListener,
    secrets: Secrets,
    spread: HeadSpread,
    tls_exports: TlsExports,
    /// The inputs of the last reconciliation pass, so that an unchanged pass can be skipped. It is
    /// `None` if that pass has left something to retry.
    settled: Option<Inputs>,
    /// The state of each iSCSI logical unit, as it was last sent to the I/O threads.
    views: BTreeMap<PortKey, UnitView>,
    proposed_at_ms: HashMap<Subject, u64>,
    /// Whether this peer is cut off from the cluster, as the I/O threads were last told.
    is_cut_off: bool,
    /// The volumes that the control process has found to be low on space.
    low_on_space: BTreeSet<VolumeId>,
}

impl Gateways {
    pub fn new(context: Rc<Context>) -> Self {
        let events = context.events.clone();
        let wake = move || events.post(Event::Gateways(None));
        context.targets.logins.on_wake(wake.clone());
        context.exports.tls.writers.on_wake(wake);
        Self {
            addresses: AddressWatch::default(),
            portal: PortalListener::default(),
            secrets: Secrets::new(&context.opening_key),
            spread: HeadSpread::default(),
            tls_exports: TlsExports::default(),
            settled: None,
            views: BTreeMap::new(),
            proposed_at_ms: HashMap::new(),
            is_cut_off: false,
            low_on_space: BTreeSet::new(),
            context,
        }
    }

    /// Brings the gateway into agreement with the cluster state, which must be current. Idempotent.
    pub fn reconcile(&mut self, heads: &Heads) {
        let has_lease = self.context.meta.shared().is_reachable();
        self.follow_lease(has_lease);
        self.check_addresses();
        let context = self.context.clone();
        let has_leader = context.meta.shared().leader().is_some();
        let mut records = Vec::new();
        let mut follow = |state: &ClusterState, me| {
            // An export must know its writer before it is published.
            records = host_records::plan_writers(&context, state, me);
            records.extend(host_records::plan_logins(&context, state, has_lease));
            let reports = self.tls_exports.follow(&context, state, me, has_lease, &self.addresses);
            [reports, self.follow(state, me, has_leader, heads)].concat()
        };
        let passed = context.peer_id().and_then(|me| context.meta.read(|state| follow(state, me)));
        let proposals = passed.unwrap_or_else(|| {
            self.tls_exports.withdraw(&context);
            self.withdraw()
        });
        records.into_iter().for_each(|planned| host_records::propose(&context, planned));
        if context.targets.logins.lock().take_news() {
            context.send_to_io_threads(|| IoMessage::Front(iscsi::answer_logins()));
        }
        if context.exports.tls.writers.lock().take_waiters() {
            context.send_to_io_threads(|| IoMessage::Front(tls::check_sessions()));
        }
        let now_ms = clock::now_ms();
        self.proposed_at_ms.retain(|_, at_ms| now_ms < *at_ms + RETRY_MS);
        for (subject, command) in proposals {
            self.proposed_at_ms.entry(subject).or_insert_with(|| {
                context.propose_best_effort(command);
                now_ms
            });
        }
    }

    /// Makes the next pass report the listeners whose IP address has left the host, or has returned.
    fn check_addresses(&mut self) {
        let listening = self.tls_exports.addresses().chain(self.portal.bound_address());
        if self.addresses.check(listening, clock::now_ms()) {
            self.settled = None;
            self.tls_exports.invalidate();
        }
    }

    /// Handles `iscsi.low_space`. The next pass publishes the change (rule G20).
    pub fn set_low_space(&mut self, params: LowSpaceParams) -> Empty {
        let volumes = params.volumes.into_iter().collect();
        if self.low_on_space != volumes {
            self.low_on_space = volumes;
            self.settled = None;
        }
        Empty {}
    }

    /// Tells the gateways whether this peer is cut off from the cluster. A peer that has no lease
    /// or is excluded has to prove that it can still serve (rule G17).
    fn follow_lease(&mut self, has_lease: bool) {
        let context = &self.context;
        let is_excluded = |me| context.meta.read(|state| state.faults().exclusion_of(me).is_some());
        let is_cut_off = !has_lease || context.peer_id().and_then(is_excluded) == Some(true);
        self.tls_exports.follow_contact(context, is_cut_off);
        if is_cut_off == self.is_cut_off {
            return;
        }
        self.is_cut_off = is_cut_off;
        let timeout_us = is_cut_off.then_some(self.context.config.lease_ms * 1_000);
        self.context.send_to_io_threads(|| IoMessage::Front(iscsi::set_probe_timeout(timeout_us)));
    }

    /// Stops serving iSCSI on this peer. The list of commands to propose that it returns is empty.
    fn withdraw(&mut self) -> Vec<(Subject, Command)> {
        self.settled = None;
        self.portal.close(&self.context);
        self.publish(Table::default(), Vec::new());
        Vec::new()
    }

    /// Updates this peer's iSCSI gateway from the cluster state, and returns the commands that it
    /// needs to propose.
    fn follow(
        &mut self,
        state: &ClusterState,
        me: PeerId,
        has_leader: bool,
        heads: &Heads,
    ) -> Vec<(Subject, Command)> {
        let Some(portal) = state.iscsi().portal(me) else { return self.withdraw() };
        let active = HeadState::Granted { is_active: true };
        let ready = heads.iter().filter(|(_, entry)| entry.is_shared() && entry.state == active);
        let ready = ready.map(|(volume, entry)| (volume, (PortKey(entry.key), entry.generation)));
        let inputs = Inputs { index: state.index(), has_leader, ready: ready.collect() };
        if self.settled.as_ref() == Some(&inputs) {
            return Vec::new();
        }
        let mut table = Table::default();
        let mut views = Vec::new();
        let mut proposals = self.secrets.follow(state.iscsi(), me);
        for host in &state.iscsi().hosts {
            let entry = Arc::new(HostEntry {
                name: host.name.clone(),
                networks: host.networks.iter().filter_map(|text| Network::parse(text)).collect(),
                proof: self.secrets.proof(host),
            });
            table.hosts.extend(host.initiator_names().map(|name| (name.clone(), entry.clone())));
        }
        for target in &state.iscsi().targets {
            let served = self.serve(state, target, me, &inputs);
            let place = served.as_ref().map(|(place, _)| *place);
            let portals = portals_of(state, target);
            let access = target.access.clone();
            table.targets.insert(target.name.clone(), TargetEntry { portals, access, place });
            table.units.extend(served.iter().map(|(place, view)| (view.unit.designator, *place)));
            let fence = |(_, view): &(_, UnitView)| fence_dead_holder(state, target.volume, view);
            proposals.extend(served.as_ref().and_then(fence));
            views.extend(served);
        }
        proposals.extend(self.attachments_needed(state, me));
        // The portal opens last, so that no initiator is refused by an empty table.
        self.publish(table, views);
        proposals.extend(self.portal.follow(&self.context, portal, &self.addresses));
        let is_idle = proposals.is_empty() && !self.spread.is_waiting();
        self.settled = (is_idle && self.portal.is_listening()).then_some(inputs);
        proposals
    }

    /// Returns the commands that attach the volumes of this peer's iSCSI targets. A gateway
    /// attaches them by itself, also after it was fenced (rule G8).
    fn attachments_needed(
        &mut self,
        state: &ClusterState,
        peer: PeerId,
    ) -> Vec<(Subject, Command)> {
        let is_unattached = |target: &&IscsiTarget| {
            let is_gateway = target.is_enabled && target.tag_of(peer).is_some();
            is_gateway && state.volumes()[&target.volume].attachment_of(peer).is_none()
        };
        let unattached = state.iscsi().targets.iter().filter(is_unattached).collect();
        let attach = |&IscsiTarget { volume, .. }| {
            let subject = Subject::Attachment(volume, state.volumes()[&volume].generation);
            (subject, Command::AttachGateway { volume, peer })
        };
        self.spread
            .select(state, unattached, peer, clock::now_ms())
            .into_iter()
            .map(attach)
            .collect()
    }

    /// Returns where and how this peer serves a target, if it does.
    fn serve(
        &self,
        state: &ClusterState,
        target: &IscsiTarget,
        me: PeerId,
        inputs: &Inputs,
    ) -> Option<(Place, UnitView)> {
        if !target.is_enabled {
            return None;
        }
        let tag = target.tag_of(me)?;
        let volume = state.volumes().get(&target.volume)?;
        let stored = state.unit(target.volume)?;
        let &(port, generation) = inputs.ready.get(&volume.id)?;
        let running = volume.forwarders.iter().filter(|one| one.is_running);
        let forwarders: Vec<_> = running
            .map(|one| ForwarderId { generation: one.generation, epoch: one.epoch })
            .collect();
        let unit = Unit {
            designator: designator(state, volume.id),
            target_name: target.name.clone(),
            size_bytes: volume.size_bytes,
            block_bytes: volume.block_size,
            tag,
            tags: target.gateways.iter().map(|gateway| gateway.tag).collect(),
            optimized: volume.head.owner.and_then(|owner| target.tag_of(owner.peer)),
        };
        let view = UnitView {
            unit,
            revision: stored.revision,
            record: UnitRecord::decode(&stored.record)?,
            forwarder: *forwarders.iter().find(|one| one.generation == generation)?,
            forwarders,
            has_leader: inputs.has_leader,
            is_low_on_space: self.low_on_space.contains(&volume.id),
        };
        let thread = self.context.io_thread_of(volume.id);
        Some((Place { volume: volume.id, tag, thread, port }, view))
    }

    /// Passes the current targets and their state to the I/O threads. The sessions that have lost
    /// their access are closed before their gateway learns of the revision that revoked it (rule
    /// G15).
    fn publish(&mut self, table: Table, views: Vec<(Place, UnitView)>) {
        if self.context.targets.replace(table) {
            self.context.send_to_io_threads(|| IoMessage::Front(iscsi::check_sessions()));
        }
        let known = std::mem::take(&mut self.views);
        for (Place { thread, port, .. }, view) in views {
            if known.get(&port) != Some(&view) {
                let message = IoMessage::Front(iscsi::set_view(port, view.clone()));
                self.context.io_threads[thread].send(message);
            }
            self.views.insert(port, view);
        }
    }
}

/// Returns the fence of a gateway that is down while one of its sessions holds a RESERVE(6). The fence
/// releases the reservation, and closes that session if the gateway was only paused. The leader accepts
/// it once the gateway's lease is over.
fn fence_dead_holder(
    state: &ClusterState,
    volume: VolumeId,
    view: &UnitView,
) -> Option<(Subject, Command)> {
    let generation = view.record.holder.as_ref()?.forwarder.generation;
    let attachments = &state.volumes().get(&volume)?.attachments;
    let held = attachments.iter().find(|one| one.generation == generation)?;
    let is_down = state.peers().get(&held.peer)?.state == MemberState::Down;
    let reason = FenceReason::LeaseOver;
    let fence = Command::FenceAttachment { volume, generation, reason, head_epoch: None };
    (is_down && generation != view.forwarder.generation)
        .then_some((Subject::Fence(volume, generation), fence))
}

fn portals_of(state: &ClusterState, target: &IscsiTarget) -> Vec<(String, u16)> {
    let address = |peer| Some(state.iscsi().portal(peer)?.address.clone());
    target.gateways.iter().filter_map(|one| Some((address(one.peer)?, one.tag))).collect()
}

/// Returns the NAA 6 designator of a volume. The cluster's ID is random and the volume's is never
/// reused, so it survives a renaming and a new export, and a clone has its own (rule G3).
fn designator(state: &ClusterState, volume: VolumeId) -> [u8; 16] {
    let cluster = state.cluster_id().0;
    let volume = volume.0.to_be_bytes();
    let mut designator: [u8; 16] = short_hash(&[b"shoal-naa-1", &cluster, &volume]);
    designator[0] = 0x60 | designator[0] & 0x0f;
    designator
}
