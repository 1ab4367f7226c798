//! Questions to the data processes of other peers about what they alone know. NOTHING RESTS ON THE ANSWERS: they
//! are for people, and who gives none in time is left out.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use shoal_meta::state::ClusterState;
use shoal_types::{DiskId, PeerId, PgId, VolumeId};

use super::report::join_json;
use super::{Supervisor, params};
use crate::control::{ControlError, Responder};
use crate::os::clock;
use crate::threads::meta::{MetaMessage, PeerMessage};
use crate::threads::store::RunningJoin;

/// An answer is waited for so long, in milliseconds.
const ANSWER_MS: u64 = 1_000;
/// Peers of which one question is asked.
const PEERS_MAX: usize = 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Question {
    /// Bytes that are stored of the volume, by disk.
    Usage(u64),
    /// Members that were away and are being brought up to date.
    Joins,
}

type Next = Box<dyn FnOnce(&mut Supervisor, Vec<Value>) + Send>;

struct Open {
    missing: BTreeSet<PeerId>,
    answers: Vec<Value>,
    until_ms: u64,
    next: Next,
}

#[derive(Default)]
pub(super) struct Questions {
    newest: u64,
    open: BTreeMap<u64, Open>,
}

impl Questions {
    fn begin(&mut self, missing: BTreeSet<PeerId>, until_ms: u64, next: Next) -> u64 {
        self.newest += 1;
        self.open.insert(self.newest, Open { missing, answers: Vec::new(), until_ms, next });
        self.newest
    }

    /// Of each peer that was asked, the first one counts.
    fn take_answer(&mut self, id: u64, from: PeerId, answer: Value) {
        if let Some(open) = self.open.get_mut(&id)
            && open.missing.remove(&from)
        {
            open.answers.push(answer);
        }
    }

    /// Those that were answered by all, or have waited long enough.
    fn take_over(&mut self, now_ms: u64) -> Vec<Open> {
        let is_over = |_: &u64, open: &mut Open| open.missing.is_empty() || open.until_ms <= now_ms;
        self.open.extract_if(.., is_over).map(|(_, open)| open).collect()
    }
}

impl Supervisor {
    fn ask_peers(
        &mut self,
        peers: BTreeSet<PeerId>,
        question: Question,
        next: impl FnOnce(&mut Self, Vec<Value>) + Send + 'static,
    ) {
        let until_ms = clock::now_ms() + ANSWER_MS;
        let id = self.questions.begin(peers.clone(), until_ms, Box::new(next));
        for to in peers {
            self.context
                .meta
                .send(MetaMessage::SendToPeer { to, message: PeerMessage::request(id, &question) });
        }
        self.end_questions();
    }

    pub(crate) fn on_letter(&mut self, from: PeerId, letter: &PeerMessage) {
        let Ok(said) = serde_json::from_slice::<Value>(&letter.bytes) else { return };
        if letter.is_reply {
            self.questions.take_answer(letter.id, from, said);
            return self.end_questions();
        }
        let answer = match serde_json::from_value(said) {
            Ok(Question::Usage(volume)) => self.written_bytes(VolumeId(volume)),
            Ok(Question::Joins) => Value::Array(self.joins_of_returned()),
            // Of a later version.
            Err(_) => return,
        };
        let letter = PeerMessage::reply(letter.id, &answer);
        self.context.meta.send(MetaMessage::SendToPeer { to: from, message: letter });
    }

    pub(super) fn end_questions(&mut self) {
        for open in self.questions.take_over(clock::now_ms()) {
            (open.next)(self, open.answers);
        }
    }

    /// Of every disk that has the volume's data in sync and whose peer answers.
    pub(super) fn usage(&mut self, name: &str, responder: Responder) {
        let volume = match self.volume_named(name) {
            Ok(volume) => volume,
            Err(error) => return responder.answer(Err(error)),
        };
        let holders = self.owners(|state| holders_of(state, volume));
        self.ask_peers(holders, Question::Usage(volume.0), move |supervisor, answers| {
            let mut written = supervisor.written_bytes(volume);
            if let Some(disks) = written.as_object_mut() {
                disks.extend(answers.into_iter().filter_map(object).flatten());
            }
            responder.answer(Ok(json!({ "written_bytes": written })));
        });
    }

    /// How this peer is; `elsewhere`: and how far members of others are that were away. (Whole copies are counted
    /// by the movement of the cluster.)
    pub(super) fn status_for(&mut self, query: &params::StatusQuery, responder: Responder) {
        if !query.elsewhere {
            return responder.answer(Ok(self.status()));
        }
        let filling = self.owners(|state| returned(state).map(|(_, disk)| disk).collect());
        self.ask_peers(filling, Question::Joins, move |supervisor, answers| {
            let mut status = supervisor.status();
            if let Some(joins) = status["joins"].as_array_mut() {
                joins.extend(answers.into_iter().filter_map(array).flatten());
            }
            responder.answer(Ok::<_, ControlError>(status));
        });
    }

    fn joins_of_returned(&self) -> Vec<Value> {
        let behind = self.context.meta.read(|state| returned(state).collect::<BTreeSet<_>>());
        let behind = behind.unwrap_or_default();
        let is_behind =
            |(disk, join): &(DiskId, RunningJoin)| behind.contains(&(join.progress.pg, *disk));
        let joins = self.running_joins().into_iter().filter(is_behind);
        joins.map(|(disk, join)| join_json(disk, &join)).collect()
    }

    /// Other peers that have some of these disks, and are there.
    fn owners(&self, disks: impl FnOnce(&ClusterState) -> BTreeSet<DiskId>) -> BTreeSet<PeerId> {
        let me = self.peer_id();
        let owners = self.context.meta.read(|state| {
            let there = disks(state).into_iter().filter(|disk| state.is_disk_available(*disk));
            let owners = there.filter_map(|disk| state.disks().get(&disk).map(|disk| disk.peer));
            let others: BTreeSet<PeerId> = owners.filter(|peer| Some(*peer) != me).collect();
            others.into_iter().take(PEERS_MAX).collect()
        });
        owners.unwrap_or_default()
    }
}

fn object(value: Value) -> Option<serde_json::Map<String, Value>> {
    if let Value::Object(fields) = value { Some(fields) } else { None }
}

fn array(value: Value) -> Option<Vec<Value>> {
    if let Value::Array(items) = value { Some(items) } else { None }
}

fn holders_of(state: &ClusterState, volume: VolumeId) -> BTreeSet<DiskId> {
    let table = state.volumes().get(&volume).and_then(|volume| state.table(volume.policy));
    table.into_iter().flat_map(|t| t.records()).flat_map(|pg| pg.in_sync.clone()).collect()
}

/// Members that join and have all but what changed while they were away.
fn returned(state: &ClusterState) -> impl Iterator<Item = (PgId, DiskId)> {
    let records = state.tables().values().flat_map(|table| table.records());
    records.filter_map(|record| {
        let disk = record.joining?.disk;
        let is_behind = record.members.iter().any(|member| member.disk == disk && !member.full);
        is_behind.then_some((record.pg, disk))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_question_ends_with_its_last_answer_or_when_its_time_is_over() {
        let mut questions = Questions::default();
        let peers = || [PeerId(1), PeerId(2)].into();
        let first = questions.begin(peers(), 100, Box::new(|_, _| {}));
        let second = questions.begin(peers(), 200, Box::new(|_, _| {}));
        questions.take_answer(first, PeerId(1), json!(1));
        questions.take_answer(first, PeerId(1), json!("again"));
        questions.take_answer(first, PeerId(7), json!("not asked"));
        assert!(questions.take_over(50).is_empty());
        questions.take_answer(second, PeerId(2), json!(2));
        questions.take_answer(second, PeerId(1), json!(3));
        let answers = |over: Vec<Open>| over.into_iter().map(|o| o.answers).collect::<Vec<_>>();
        assert_eq!(answers(questions.take_over(50)), [[json!(2), json!(3)]]);
        assert_eq!(answers(questions.take_over(100)), [[json!(1)]]);
    }
}
