//! Tests of the order of the sequencer's actions. The simulator covers it under faults.

use shoal_engine::mutants::{Mutant, enable};
use shoal_state::fixture::{Cluster, attach, export};
use shoal_state::hex::Hex;
use shoal_state::{Endpoint, ExportOwner, Host, HostAccess, TakeBasis};
use shoal_types::PeerId;

use super::*;

const V: VolumeId = VolumeId(1);
const ME: PeerId = PeerId(1);
const PROCESS: ProcessNonce = Hex([1; 16]);
const STOPPED: HeadCommand = HeadCommand::Fenced { installed: HeadEpoch::ZERO };

/// Peer 1 of a cluster, to which the volume is attached.
struct Peer {
    cluster: Cluster,
    sequencer: HeadSequencer,
}

impl Peer {
    fn new() -> Self {
        let mut cluster = Cluster::new(3);
        cluster.attach(V, 1).unwrap();
        Self { cluster, sequencer: HeadSequencer::new(PROCESS, SequencerTiming::default()) }
    }

    fn with_stopping_clock() -> Self {
        let timing = SequencerTiming { clock_may_stop: true, ..SequencerTiming::default() };
        Self { sequencer: HeadSequencer::new(PROCESS, timing), ..Self::new() }
    }

    /// Exports the volume over the network.
    fn export_with_tls(&mut self) {
        let initiators = vec!["iqn.a".to_owned()];
        let host = Host { name: "a".into(), initiators, networks: Vec::new(), chap: None };
        self.cluster.ok(Command::CreateHost { host });
        let access = vec![HostAccess { host: "a".into(), read_only: false }];
        let endpoint = Endpoint::NbdTls { address: "10.0.0.1:10809".into(), access, error: None };
        let owner = ExportOwner::Operator;
        self.cluster.ok(Command::CreateExport { volume: V, peer: ME, endpoint, owner });
    }

    /// Reconciles, and returns the orders to confirm reads and to export, in their sequence.
    fn reconcile_exports(&mut self) -> Vec<&'static str> {
        let view = PeerView { me: Some(ME), state: Some(&self.cluster.state), now_us: 0 };
        let actions = self.sequencer.handle(view, Input::Reconcile(Scope::All));
        let name = |(_, action)| match action {
            Action::Head(_, HeadEvent::ConfirmReads) => Some("confirm"),
            Action::Export(_) => Some("export"),
            _ => None,
        };
        actions.into_iter().filter_map(name).collect()
    }

    fn granted() -> Self {
        let mut peer = Self::new();
        peer.handle(Input::Reconcile(Scope::All));
        let grant = peer.grant();
        assert_eq!(peer.handle(grant), ["Head", "Changed", "Ready"]);
        peer
    }

    /// Commits the first head's request, and returns the answer.
    fn grant(&mut self) -> Input {
        let Volume { generation, head, .. } = &self.cluster.state.volumes()[&V];
        let generation = *generation;
        let expected = head.epoch;
        let basis = TakeBasis::LeaseOver;
        let take = Command::TakeHead {
            volume: V,
            peer: ME,
            process: PROCESS,
            generation,
            expected,
            basis,
        };
        Input::Volume(V, VolumeInput::Answered(Purpose::Take(1), Ok(self.cluster.run(take))))
    }

    /// Returns the names of the resulting actions, without those that concern exports.
    fn handle(&mut self, input: Input) -> Vec<String> {
        let view = PeerView { me: Some(ME), state: Some(&self.cluster.state), now_us: 0 };
        let name = |(_, action): (VolumeId, Action)| {
            format!("{action:?}").chars().take_while(char::is_ascii_alphabetic).collect::<String>()
        };
        let names = self.sequencer.handle(view, input).into_iter().map(name);
        names.filter(|name| name != "Unexport").collect()
    }

    fn handle_volume(&mut self, input: VolumeInput) -> Vec<String> {
        self.handle(Input::Volume(V, input))
    }
}

#[test]
fn a_closed_head_is_released_after_it_has_drained() {
    let mut peer = Peer::granted();
    assert_eq!(peer.handle_volume(VolumeInput::Close { drain_us: 0 }), ["Head"]);
    let drained = VolumeInput::Head(1, HeadCommand::Released);
    assert_eq!(peer.handle_volume(drained), ["Remove", "Changed", "Propose"]);
    let failed = VolumeInput::Answered(Purpose::Close(1), Err("timeout".into()));
    assert_eq!(peer.handle_volume(failed), ["Closed"]);
}

#[test]
fn a_new_attachment_gets_a_head_after_the_old_one_has_stopped() {
    let mut peer = Peer::granted();
    peer.cluster.ok(attach(V, 2, Some(1)));
    peer.cluster.ok(attach(V, 1, Some(2)));
    let fence = ["Head", "Changed", "FenceDevice"];
    assert_eq!(peer.handle(Input::Reconcile(Scope::All)), fence);
    assert_eq!(peer.handle_volume(VolumeInput::Head(1, STOPPED))[3..], ["Propose"]);
    let replace = ["Remove", "Changed", "StartHead", "TakeHead"];
    assert_eq!(peer.handle(Input::Reconcile(Scope::All)), [&fence[..], &replace[..]].concat());
    assert!(peer.handle_volume(VolumeInput::Head(1, STOPPED)).is_empty(), "its key is stale");
}

#[test]
fn a_grant_for_a_fenced_head_is_released() {
    let mut peer = Peer::new();
    assert_eq!(peer.handle(Input::Reconcile(Scope::All)), ["StartHead", "TakeHead"]);
    let grant = peer.grant();
    peer.handle(Input::FenceAll);
    assert_eq!(peer.handle(grant), ["Propose"]);
    assert!(peer.sequencer.entries()[&V].has_ended());
}

#[test]
fn a_refused_request_waits_for_its_retry_unless_the_head_was_released() {
    let mut peer = Peer::new();
    peer.handle(Input::Reconcile(Scope::All));
    peer.handle_volume(VolumeInput::Answered(Purpose::Take(1), Err("held".into())));
    assert!(peer.handle(Input::Reconcile(Scope::All)).is_empty());
}

#[test]
fn a_virtual_peer_confirms_reads_before_it_serves_other_machines() {
    let mut peer = Peer::with_stopping_clock();
    assert!(peer.reconcile_exports().is_empty(), "a device is local");
    let grant = peer.grant();
    peer.handle(grant);
    peer.cluster.ok(export(V, 1));
    assert_eq!(peer.reconcile_exports(), ["export"], "so is a unix socket");
    peer.export_with_tls();
    assert_eq!(peer.reconcile_exports(), ["confirm", "export"]);
    assert_eq!(peer.reconcile_exports(), ["export"]);
}

#[test]
fn a_physical_peer_serves_other_machines_under_its_lease() {
    let mut peer = Peer::granted();
    peer.export_with_tls();
    assert_eq!(peer.reconcile_exports(), ["export"]);
}

#[test]
fn a_removed_peer_can_close_a_shared_volume() {
    let mut peer = Peer::new();
    peer.cluster.ok(Command::SetShared { volume: V, shared: true });
    peer.handle(Input::Reconcile(Scope::All));
    assert!(peer.sequencer.entries()[&V].is_shared());
    peer.handle(Input::FenceAll);
    let removed = PeerView { me: Some(ME), state: None, now_us: 0 };
    for input in [VolumeInput::Notice(1, Notice::Stopped), VolumeInput::Close { drain_us: 0 }] {
        peer.sequencer.handle(removed, Input::Volume(V, input));
    }
    assert!(peer.sequencer.entries().is_empty());
}

/// Returns whether a new process requests the head of its predecessor before that one's permits have ended,
/// and after. The volume is still shared, or has been attached again as an exclusive one.
fn requests_of_successor(is_shared: bool) -> [bool; 2] {
    let mut peer = Peer::new();
    peer.grant();
    if is_shared {
        peer.cluster.ok(Command::SetShared { volume: V, shared: true });
    } else {
        peer.cluster.ok(attach(V, 2, Some(1)));
        peer.cluster.ok(attach(V, 1, Some(2)));
    }
    let timing = SequencerTiming::default();
    let mut sequencer = HeadSequencer::new(Hex([2; 16]), timing);
    [timing.permit_us / 2, timing.permit_us * 2].map(|now_us| {
        let mut inputs = vec![Input::Tick, Input::Reconcile(Scope::All)];
        let mut is_requested = false;
        while let Some(input) = inputs.pop() {
            let view = PeerView { me: Some(ME), state: Some(&peer.cluster.state), now_us };
            for (_, action) in sequencer.handle(view, input) {
                match action {
                    Action::Propose(purpose @ Purpose::Shared(..), command) => {
                        let outcome = Ok(peer.cluster.run(command));
                        inputs.push(Input::Volume(V, VolumeInput::Answered(purpose, outcome)));
                    }
                    Action::TakeHead { .. } | Action::Propose(Purpose::Orphan, _) => {
                        is_requested = true;
                    }
                    _ => {}
                }
            }
        }
        is_requested
    })
}

#[test]
fn a_new_process_waits_for_the_permits_of_its_predecessor() {
    for is_shared in [true, false] {
        assert_eq!(requests_of_successor(is_shared), [false, true], "shared: {is_shared}");
        enable(Some(Mutant::InheritedPermitsIgnored));
        assert!(requests_of_successor(is_shared)[0], "the mutant is detected");
        enable(None);
    }
}

/// Returns whether a new process that shuts down keeps its lease before its predecessor's permits have ended,
/// and after.
fn leases_kept_by_successor() -> [bool; 2] {
    let mut peer = Peer::new();
    peer.grant();
    peer.cluster.ok(Command::SetShared { volume: V, shared: true });
    let timing = SequencerTiming::default();
    let mut sequencer = HeadSequencer::new(Hex([2; 16]), timing);
    [timing.permit_us / 2, timing.permit_us * 2].map(|now_us| {
        let view = PeerView { me: Some(ME), state: Some(&peer.cluster.state), now_us };
        for input in [Input::BeginShutdown, Input::Tick] {
            sequencer.handle(view, input);
        }
        sequencer.has_permits()
    })
}

#[test]
fn a_shutdown_keeps_the_lease_only_while_permits_may_be_valid() {
    assert_eq!(leases_kept_by_successor(), [true, false]);
    enable(Some(Mutant::LeaseEndsBeforePermits));
    assert!(!leases_kept_by_successor()[0], "the mutant is detected");
    enable(None);
}
