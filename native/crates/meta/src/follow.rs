//! Replicates the cluster state to peers that are not Raft members. Such a follower asks a voter
//! for the entries after its applied index and applies them itself, or receives a snapshot if it is
//! too far behind. The service transports the requests and replies.

use bytes::Bytes;
use shoal_state::ClusterState;
use shoal_state::codec::{DecodeError, codec_enum, codec_struct};

use crate::log_store::{LogEntry, LogStore, Position, Snapshot};
use crate::machine::{AppliedEntry, Effect, StateMachine};
use crate::raft::{Fatal, RaftNode};

/// The limit on the entry data in one reply. A follower that is further behind asks again.
pub const FOLLOW_BYTES_MAX: usize = 1 << 20;

/// A follower's request for newer state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FollowRequest {
    /// The follower's applied index, or 0 if it has no state.
    pub applied: u64,
}

/// A voter's reply to a [`FollowRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FollowReply {
    /// The entries after the follower's index.
    Entries {
        /// Consecutive applied entries; empty if there is nothing new.
        entries: Vec<LogEntry>,
    },
    /// The whole state, because the follower has none or the entries were compacted.
    Snapshot {
        /// The output of [`ClusterState::encode`].
        state: Bytes,
    },
}

impl FollowReply {
    /// Returns whether the reply has nothing new.
    pub fn is_empty(&self) -> bool {
        matches!(self, Self::Entries { entries } if entries.is_empty())
    }
}

codec_struct!(FollowRequest { applied });
codec_enum!(FollowReply: u8 { 1 => Entries { entries }, 2 => Snapshot { state } });

/// The reason why a reply was discarded. The state is unchanged, and the follower should ask again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NotFollowed {
    /// The entries do not continue the local state, for example because the reply was delayed.
    Gap {
        /// The local applied index.
        applied: u64,
        /// The index of the first entry in the reply.
        first: u64,
    },
    /// The snapshot is older than the local state.
    Behind {
        /// The local applied index.
        applied: u64,
        /// The index of the snapshot.
        theirs: u64,
    },
    /// The snapshot belongs to another cluster.
    OtherCluster,
    /// The snapshot cannot be decoded.
    Malformed(DecodeError),
}

/// The changes that a reply made to the state.
#[derive(Debug, Default)]
pub struct Followed {
    /// The proposals that were applied, in log order.
    pub applied: Vec<AppliedEntry>,
    /// Whether a snapshot replaced the state.
    pub installed: bool,
}

/// A copy of the cluster state that is updated by following a voter.
#[derive(Debug, Default)]
pub struct Follower {
    machine: Option<StateMachine>,
    /// The position of the last entry that it has applied. A snapshot does not state its term.
    last_entry: Option<Position>,
}

/// Builds a voter's reply to `request`, or returns `None` if `node` has no state yet.
///
/// A follower that is ahead of this voter receives an empty reply. It would discard an older
/// snapshot and immediately ask again.
pub fn build_reply<S: LogStore>(node: &RaftNode<S>, request: FollowRequest) -> Option<FollowReply> {
    let state = node.state()?;
    if request.applied > state.index() {
        return Some(FollowReply::Entries { entries: vec![] });
    }
    let has_state = request.applied > 0;
    let entries =
        has_state.then(|| node.applied_after(request.applied, FOLLOW_BYTES_MAX)).flatten();
    Some(match entries {
        Some(entries) => FollowReply::Entries { entries },
        None => FollowReply::Snapshot { state: state.encode().into() },
    })
}

impl Follower {
    /// Starts from `state`. Without one, the first reply is a snapshot.
    pub fn new(state: Option<ClusterState>) -> Self {
        Self { machine: state.map(StateMachine::new), last_entry: None }
    }

    /// Returns the state, once there is one.
    pub fn state(&self) -> Option<&ClusterState> {
        self.machine.as_ref().map(StateMachine::state)
    }

    /// Returns the state as the snapshot of a Raft log, or `None` unless an entry has led to it.
    pub fn to_snapshot(&self) -> Option<Snapshot> {
        let state = self.state()?;
        let at = self.last_entry.filter(|at| at.index == state.index())?;
        Some(Snapshot { at, voters: state.voters().clone(), state: state.encode().into() })
    }

    /// Consumes the follower and returns its state.
    pub fn into_state(self) -> Option<ClusterState> {
        self.machine.map(StateMachine::into_state)
    }

    /// Returns the request for everything after the applied index.
    pub fn request(&self) -> FollowRequest {
        FollowRequest { applied: self.state().map_or(0, ClusterState::index) }
    }

    /// Applies a reply. The inner error means that the reply was discarded.
    ///
    /// # Errors
    /// [`Fatal`] if the reply contains a command or snapshot of an unsupported version.
    pub fn receive(&mut self, reply: FollowReply) -> Result<Result<Followed, NotFollowed>, Fatal> {
        match reply {
            FollowReply::Snapshot { state } => match self.install(&state) {
                Err(NotFollowed::Malformed(error)) if error.is_unsupported_version() => {
                    Err(Fatal::Newer(error))
                }
                installed => Ok(installed),
            },
            FollowReply::Entries { entries } => self.apply(entries),
        }
    }

    fn install(&mut self, bytes: &[u8]) -> Result<Followed, NotFollowed> {
        let state = ClusterState::decode(bytes).map_err(NotFollowed::Malformed)?;
        if let Some(own) = self.state() {
            if own.cluster_id() != state.cluster_id() {
                return Err(NotFollowed::OtherCluster);
            }
            let applied = own.index();
            let theirs = state.index();
            if applied > theirs {
                return Err(NotFollowed::Behind { applied, theirs });
            }
            if applied == theirs {
                return Ok(Followed::default());
            }
        }
        self.machine = Some(StateMachine::new(state));
        Ok(Followed { applied: vec![], installed: true })
    }

    fn apply(&mut self, entries: Vec<LogEntry>) -> Result<Result<Followed, NotFollowed>, Fatal> {
        let Some(first) = entries.first().map(|entry| entry.index) else {
            return Ok(Ok(Followed::default()));
        };
        let consecutive = entries.iter().zip(first..).all(|(entry, index)| entry.index == index);
        let applied = self.state().map_or(0, ClusterState::index);
        if !consecutive || first > applied + 1 {
            return Ok(Err(NotFollowed::Gap { applied, first }));
        }
        let Some(machine) = self.machine.as_mut() else {
            return Ok(Err(NotFollowed::Gap { applied, first }));
        };
        let mut followed = Followed::default();
        for entry in entries.into_iter().skip_while(|entry| entry.index <= applied) {
            let index = entry.index;
            self.last_entry = Some(Position { index, term: entry.term });
            let effect = machine.apply(entry);
            if let Effect::Command(applied) =
                effect.map_err(|error| Fatal::UnknownCommand { index, error })?
            {
                followed.applied.push(*applied);
            }
        }
        Ok(Ok(followed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::tests::cluster::TestCluster;
    use shoal_state::{Command, Severity};

    fn event(cluster: &mut TestCluster) {
        let code = "x".into();
        let message = "y".into();
        let subject = "z".into();
        let severity = Severity::Info;
        cluster.propose_on(1, Command::RecordEvent { severity, code, message, subject }).unwrap();
        cluster.run(1);
    }

    fn catch_up(cluster: &TestCluster, follower: &mut Follower) -> Followed {
        let reply = build_reply(cluster.node(1), follower.request()).unwrap();
        follower.receive(reply).unwrap().unwrap()
    }

    #[test]
    fn a_follower_holds_an_identical_state() {
        let mut cluster = TestCluster::new(1, 3);
        let mut follower = Follower::default();
        assert!(catch_up(&cluster, &mut follower).installed);
        for _ in 0..30 {
            event(&mut cluster);
        }
        cluster.add_voter(2);
        let followed = catch_up(&cluster, &mut follower);
        assert!(!followed.installed && followed.applied.len() == 30);
        assert_eq!(follower.state().unwrap().encode(), cluster.state(1).encode());
        assert!(catch_up(&cluster, &mut follower).applied.is_empty());
    }

    #[test]
    fn a_follower_that_is_too_far_behind_gets_a_snapshot() {
        let mut cluster = TestCluster::new(1, 1);
        let mut follower = Follower::default();
        catch_up(&cluster, &mut follower);
        for _ in 0..200 {
            event(&mut cluster);
        }
        assert!(catch_up(&cluster, &mut follower).installed);
        assert_eq!(follower.state().unwrap().encode(), cluster.state(1).encode());
    }

    #[test]
    fn a_follower_ahead_of_its_voter_gets_an_empty_reply() {
        let cluster = TestCluster::new(1, 1);
        let ahead = FollowRequest { applied: cluster.state(1).index() + 1 };
        let reply = build_reply(cluster.node(1), ahead).unwrap();
        assert_eq!(reply, FollowReply::Entries { entries: vec![] });
    }

    #[test]
    fn late_and_foreign_replies_change_nothing() {
        let mut cluster = TestCluster::new(1, 1);
        let mut follower = Follower::default();
        let mut behind = Follower::default();
        catch_up(&cluster, &mut follower);
        catch_up(&cluster, &mut behind);
        let old = build_reply(cluster.node(1), FollowRequest { applied: 0 }).unwrap();
        event(&mut cluster);
        let first = build_reply(cluster.node(1), follower.request()).unwrap();
        catch_up(&cluster, &mut follower);
        event(&mut cluster);
        let second = build_reply(cluster.node(1), follower.request()).unwrap();
        let gap = behind.receive(second).unwrap();
        assert!(matches!(gap, Err(NotFollowed::Gap { .. })));
        catch_up(&cluster, &mut follower);
        let before = follower.state().unwrap().encode();
        let late = follower.receive(old).unwrap();
        assert!(matches!(late, Err(NotFollowed::Behind { .. })));
        assert!(follower.receive(first).unwrap().unwrap().applied.is_empty());
        let mut genesis = shoal_state::fixture::genesis();
        genesis.cluster_id = shoal_state::hex::Hex([8; 16]);
        let state = ClusterState::genesis(genesis).unwrap().encode().into();
        let foreign = follower.receive(FollowReply::Snapshot { state }).unwrap();
        assert_eq!(foreign.unwrap_err(), NotFollowed::OtherCluster);
        let newer = follower.state().unwrap().clone().at_level(shoal_state::level::TRIAL);
        let reply = FollowReply::Snapshot { state: newer.encode().into() };
        assert!(
            matches!(follower.receive(reply), Err(Fatal::Newer(_))),
            "the peer must be upgraded"
        );
        assert_eq!(follower.state().unwrap().encode(), before);
    }
}
