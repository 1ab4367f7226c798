//! Counts what each common operation costs a peer that serves few volumes and one that serves many: the
//! volumes that its supervisor visits, the messages to its threads, and the bytes for its control process.

use shoal_local::{HeadSequencer, Input, PeerView, Scope, SequencerTiming};
use shoal_state::fixture::{self, Cluster};
use shoal_state::hex::Hex;
use shoal_state::*;
use shoal_types::{HeadEpoch, PeerId, VolumeId};

const ME: PeerId = PeerId(2);

#[derive(Debug)]
struct Cost {
    operation: &'static str,
    visited: usize,
    messages: usize,
    bytes: usize,
}

struct Peer {
    cluster: Cluster,
    sequencer: HeadSequencer,
    costs: Vec<Cost>,
}

impl Peer {
    /// Returns a peer that has taken over `count` exports, each of whose volumes has a document.
    fn serving(count: usize) -> Self {
        let mut cluster = Cluster::new(3);
        // The fixture would check the whole state after each command.
        let mut apply = |command| {
            let proposal = Proposal { id: cluster.fresh_id(), time_ms: 0, command };
            cluster.state.apply(cluster.state.index() + 1, &proposal).unwrap()
        };
        let claim = NameClaim { kind: NameKind::Nbd, name: "deleted".into(), owner: u64::MAX };
        apply(Command::HoldName { claim: claim.clone() });
        for n in 0..count {
            let Applied::Volume { volume, .. } = apply(super::changes::create(format!("v{n:05}")))
            else {
                panic!("no volume")
            };
            apply(fixture::export(volume, 1));
            apply(fixture::attach(volume, ME.0, Some(1)));
            apply(fixture::export(volume, ME.0));
            apply(write_document(volume));
        }
        assert_eq!(
            cluster.state.held_names().next(),
            Some(&claim),
            "the takeovers displace no hold"
        );
        let sequencer = HeadSequencer::new(Hex([1; 16]), SequencerTiming::default());
        let mut peer = Self { cluster, sequencer, costs: Vec::new() };
        // The second pass finds the new heads settled.
        peer.reconcile(&Scope::All);
        peer.reconcile(&Scope::All);
        assert_eq!(peer.sequencer.entries().len(), count);
        peer
    }

    fn reconcile(&mut self, scope: &Scope) -> usize {
        let view = PeerView { me: Some(ME), state: Some(&self.cluster.state), now_us: 0 };
        let inputs = [Input::SendChains(scope.clone()), Input::Reconcile(scope.clone())];
        inputs.into_iter().map(|input| self.sequencer.handle(view, input).len()).sum()
    }

    fn measure(&mut self, command: Command) -> Applied {
        let cursor = self.cluster.state.cursor();
        let operation = command.name();
        let applied = self.cluster.ok(command);
        let scope = self.sequencer.scope(&self.cluster.state, Some(&cursor));
        let visited = scope.busy(&self.cluster.state).len();
        let delta = self.cluster.state.changes_since(&cursor).expect("the changes are known");
        let messages = self.reconcile(&scope);
        let bytes = serde_json::to_vec(&delta).unwrap().len();
        self.costs.push(Cost { operation, visited, messages, bytes });
        applied
    }
}

fn write_document(volume: VolumeId) -> Command {
    let key = format!("note/{}", volume.0);
    let body = Some("{}".into());
    Command::WriteDocuments {
        writes: vec![DocumentWrite { key, expected: 0, volume: Some(volume), body }],
    }
}

fn costs_among(count: usize) -> Vec<Cost> {
    let mut peer = Peer::serving(count);
    let Applied::Volume { volume, .. } = peer.measure(super::changes::create("new".into())) else {
        panic!("no volume")
    };
    peer.measure(write_document(volume));
    peer.measure(fixture::export(volume, 1));
    peer.measure(fixture::attach(volume, ME.0, Some(1)));
    let Applied::Export { export, generation } = peer.measure(fixture::export(volume, ME.0)) else {
        panic!("no export")
    };
    let process = Hex([1; 16]);
    let expected = HeadEpoch::ZERO;
    let basis = TakeBasis::Free;
    peer.measure(Command::TakeHead { volume, peer: ME, process, generation, expected, basis });
    let Applied::Snapshots { group } = peer.measure(fixture::begin_snapshots(&[volume], "s", None))
    else {
        panic!("no snapshot")
    };
    let head_epoch = expected.next();
    peer.measure(Command::ReportLayers { volume, head_epoch, report: LayerReport::Cut { group } });
    peer.measure(fixture::clone(volume, group, "clone"));
    peer.measure(Command::DeleteExport { export });
    peer.measure(Command::Detach { volume, peer: ME, generation });
    peer.measure(Command::ReleaseHead { volume, peer: ME, process, head_epoch });
    peer.costs
}

#[test]
fn an_operation_costs_the_same_among_100_and_2000_volumes() {
    for (few, many) in costs_among(100).into_iter().zip(costs_among(2_000)) {
        assert_eq!((many.visited, many.messages), (few.visited, few.messages), "{}", few.operation);
        // The IDs have more digits, and a full list of held names drops its oldest one.
        assert!(many.bytes <= few.bytes + 100, "{few:?} has grown to {many:?}");
    }
}
