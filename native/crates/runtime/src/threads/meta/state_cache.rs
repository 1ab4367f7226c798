//! The cluster state as a peer knows it, kept beside the consensus log: with it the peer knows where it
//! belongs after a restart, also while no voter can be reached. One that votes has all of that in its
//! log, and keeps WHO ELSE VOTES for when the log is damaged: its oldest snapshot may name itself alone.
//!
//! `known` in the directory of the cluster state is a snapshot (docs/internals/formats/meta.md), replaced
//! whole. It may be old, and nothing rests on its age: what may be served is governed by epochs and
//! leases. One that cannot be read is as good as none.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{SyncSender, TrySendError, sync_channel};
use std::thread::{self, JoinHandle};

use shoal_meta::hex::ClusterId;
use shoal_meta::log_store::{Dir, FsDir};
use shoal_meta::state::{ClusterState, Voters};

const NAME: &str = "known";
/// Longest time that a change waits to be kept.
const KEEP_MS: u64 = 2_000;

/// Writes on a thread of its own: consensus never waits for these bytes.
pub struct Keeper {
    dir: PathBuf,
    /// None: the state is not kept (its thread could not be started, or the process ends).
    writer: Option<(SyncSender<Vec<u8>>, JoinHandle<()>)>,
    kept_index: u64,
    /// By the state that was kept last.
    kept_voters: Voters,
    next_ms: u64,
}

impl Keeper {
    pub fn start(dir: PathBuf) -> Self {
        let (sender, states) = sync_channel::<Vec<u8>>(1);
        let path = dir.clone();
        let started = thread::Builder::new().name("state-keeper".into()).spawn(move || {
            for bytes in states {
                if let Err(error) = write(&path, &bytes) {
                    say!("the cluster state could not be kept in {}: {error}", path.display());
                }
            }
        });
        let writer = started.ok().map(|thread| (sender, thread));
        Self { dir, writer, kept_index: 0, kept_voters: Voters::default(), next_ms: 0 }
    }

    /// Keep `state` if it is newer, and the last one is old enough. Of one that is in the log only the voters count.
    pub fn offer(&mut self, state: &ClusterState, is_logged: bool, now_ms: u64) {
        let is_news = match is_logged {
            true => *state.voters() != self.kept_voters,
            false => state.index() > self.kept_index,
        };
        if !is_news || now_ms < self.next_ms {
            return;
        }
        let Some((states, _)) = &self.writer else { return };
        match states.try_send(state.encode()) {
            Ok(()) => {
                self.kept_index = state.index();
                self.kept_voters = state.voters().clone();
            }
            // The one before is still being written.
            Err(TrySendError::Full(_)) => {}
            Err(TrySendError::Disconnected(_)) => self.writer = None,
        }
        self.next_ms = now_ms + KEEP_MS;
    }

    /// At the end of the process. ONE WRITES AT A TIME: what is still under way comes first.
    pub fn keep_last(&mut self, state: &ClusterState) -> io::Result<()> {
        self.end();
        write(&self.dir, &state.encode())
    }

    fn end(&mut self) {
        if let Some((states, thread)) = self.writer.take() {
            drop(states);
            let _it_may_have_panicked = thread.join();
        }
    }
}

fn write(dir: &Path, bytes: &[u8]) -> io::Result<()> {
    FsDir::open(dir)?.replace(NAME, bytes)
}

/// What was kept of this cluster.
pub fn known(dir: &Path, cluster: ClusterId) -> Option<ClusterState> {
    let bytes = FsDir::open(dir).and_then(|mut dir| dir.read(NAME)).ok().flatten()?;
    match ClusterState::decode(&bytes) {
        Ok(state) if state.cluster_id() == cluster => Some(state),
        Ok(_) => None,
        Err(error) => {
            say!("{}: the cluster state kept there is not used: {error}", dir.display());
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use shoal_meta::hex::Hex;
    use shoal_meta::state::{
        Address, AddressRole, Command, ConfChange, Domains, Genesis, NewPeer, Proposal,
    };
    use shoal_types::PeerId;

    use super::*;

    fn new_peer(name: &str, key: u8) -> NewPeer {
        let address = Address { role: AddressRole::Data, address: format!("10.0.0.{key}:1") };
        NewPeer {
            name: name.into(),
            public_key: Hex([key; 32]),
            addresses: vec![address],
            domains: Domains::default(),
            witness: false,
        }
    }

    fn state() -> ClusterState {
        let peer = new_peer("p1", 1);
        let (cluster_id, authority_key) = (Hex([7; 16]), Hex([2; 32]));
        let name = "test".into();
        ClusterState::genesis(Genesis { cluster_id, name, authority_key, time_ms: 1, peer })
            .unwrap()
    }

    #[test]
    fn what_was_kept_is_known_again_and_damage_is_as_good_as_nothing() {
        let dir = std::env::temp_dir().join(format!("shoal-known-{}", std::process::id()));
        let state = state();
        assert!(known(&dir, state.cluster_id()).is_none());
        Keeper::start(dir.clone()).keep_last(&state).unwrap();
        let again = known(&dir, state.cluster_id()).unwrap();
        assert_eq!(again.encode(), state.encode());
        assert!(known(&dir, Hex([8; 16])).is_none(), "of another cluster");
        let mut bytes = state.encode();
        bytes[40] ^= 1;
        write(&dir, &bytes).unwrap();
        assert!(known(&dir, state.cluster_id()).is_none());
        std::fs::remove_dir_all(&dir).unwrap();
    }

    /// Both are offered, one after the other: the index of the one that is kept in the end.
    fn kept_of(name: &str, has_log: bool, states: [&ClusterState; 2]) -> u64 {
        let dir = std::env::temp_dir().join(format!("shoal-{name}-{}", std::process::id()));
        let cluster = states[0].cluster_id();
        let mut keeper = Keeper::start(dir.clone());
        keeper.offer(states[0], has_log, KEEP_MS);
        while known(&dir, cluster).is_none() {
            thread::yield_now();
        }
        keeper.offer(states[1], has_log, 2 * KEEP_MS);
        keeper.end();
        let kept = known(&dir, cluster).unwrap().index();
        std::fs::remove_dir_all(&dir).unwrap();
        kept
    }

    #[test]
    fn beside_a_log_the_state_is_kept_when_the_voters_change() {
        let first = state();
        let mut later = first.clone();
        let command = Command::AddPeer { peer: new_peer("p2", 3) };
        later.apply(2, &Proposal { id: Hex([1; 16]), time_ms: 2, command }).unwrap();
        let mut changed = later.clone();
        assert!(changed.apply_conf_change(3, ConfChange::AddLearner { peer: PeerId(2) }));
        assert_eq!(kept_of("same-voters", true, [&first, &later]), 1);
        assert_eq!(kept_of("other-voters", true, [&first, &changed]), 3);
        assert_eq!(kept_of("without-log", false, [&first, &later]), 2);
    }
}
