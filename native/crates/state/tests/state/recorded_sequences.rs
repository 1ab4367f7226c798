//! Replays the sequences of commands that each release has recorded, each step with the checksum
//! of its state. Peers of both versions apply the same log during an upgrade, and must reach the same bytes.
//!
//! `SHOAL_GOLDEN=sequences` records those of the newest level. A release does that once (docs/RELEASING.md).

use bytes::Bytes;
use shoal_state::codec::{decode, encode};
use shoal_state::fixture::Cluster;
use shoal_state::hex::Hex;
use shoal_state::*;
use shoal_types::PeerId;
use shoal_types::checksum::crc32c;

use super::random::Generator;
use super::random_sequences::{recover, restore};
use crate::golden;

const SEQUENCES: u64 = 12;
const STEPS_PER_SEQUENCE: u128 = 500;

const PROPOSAL: u8 = 0;
const RECOVERY: u8 = 1;
const RESTORE: u8 = 2;
const CONF_CHANGE: u8 = 3;

/// One of the kinds above, with its encoded argument.
type Step = (u8, Bytes);
/// Each step is followed by the checksum of the state after it.
type Sequence = Vec<(Step, u32)>;

fn file_of(level: u32) -> String {
    format!("meta-sequences-level-{level}.bin")
}

/// Returns the checksum of the state after the step.
fn perform(state: &mut ClusterState, (kind, bytes): &Step) -> u32 {
    let next = state.index() + 1;
    match *kind {
        PROPOSAL => drop(state.apply(next, &Proposal::decode(bytes).unwrap())),
        RECOVERY => *state = recover(state.clone()),
        RESTORE => *state = restore(state.clone()).unwrap_or_else(|| state.clone()),
        CONF_CHANGE => drop(state.apply_conf_change(next, decode(bytes).unwrap())),
        _ => panic!("unknown step {kind}"),
    }
    crc32c(&state.encode())
}

fn draw_step(generator: &mut Generator, state: &ClusterState, id: u128) -> Step {
    let peer = PeerId(1 + generator.random.below(5));
    let change = |change| (CONF_CHANGE, encode(&change).into());
    match generator.random.below(300) {
        0 => (RECOVERY, Bytes::new()),
        1 => (RESTORE, Bytes::new()),
        2 => change(ConfChange::AddLearner { peer }),
        3 => change(ConfChange::AddVoter { peer }),
        4 => change(ConfChange::Remove { peer }),
        _ => {
            let id = Hex::from_u128(id);
            let time_ms = state.time_ms() + 10;
            (
                PROPOSAL,
                Proposal { id, time_ms, command: draw_command(generator, state) }
                    .encode()
                    .unwrap()
                    .into(),
            )
        }
    }
}

/// A later version would accept a raise of the level that this one rejects.
fn draw_command(generator: &mut Generator, state: &ClusterState) -> Command {
    let mut commands = std::iter::repeat_with(|| generator.command(state));
    commands.find(|command| !format!("{command:?}").contains("SetClusterLevel")).unwrap()
}

fn record(seed: u64) -> Sequence {
    let generator = Generator::new(seed);
    let mut generator = if seed.is_multiple_of(4) { generator.with_fills() } else { generator };
    let mut state = Cluster::new(4).state;
    let ids = 1_001..1_001 + STEPS_PER_SEQUENCE;
    ids.map(|id| {
        let step = draw_step(&mut generator, &state, id);
        let checksum = perform(&mut state, &step);
        (step, checksum)
    })
    .collect()
}

fn replay(recorded: u32) {
    let sequences: Vec<Sequence> = decode(&golden::read_bytes(&file_of(recorded))).unwrap();
    for (number, sequence) in sequences.iter().enumerate() {
        level::act_as(recorded);
        let mut state = Cluster::new(4).state;
        level::act_as(level::NEWEST);
        for (at, (step, expected)) in sequence.iter().enumerate() {
            let checksum = perform(&mut state, step);
            let proposal = Proposal::decode(&step.1).ok();
            assert_eq!(
                checksum, *expected,
                "level {recorded}, sequence {number}, step {at}: {proposal:?}"
            );
        }
    }
}

#[test]
fn each_level_behaves_as_in_its_release() {
    if std::env::var_os("SHOAL_GOLDEN").is_some_and(|value| value == "sequences") {
        let sequences: Vec<Sequence> = (0..SEQUENCES).map(record).collect();
        std::fs::write(golden::path(&file_of(level::NEWEST)), encode(&sequences)).unwrap();
    }
    // The newest level has no file until its release.
    let is_released = golden::path(&file_of(level::NEWEST)).exists();
    let last = if is_released { level::NEWEST } else { level::NEWEST - 1 };
    (level::OLDEST..=last).for_each(replay);
}
