//! Commits what the [ledgers of hosts](crate::clients::hosts) plan. The control process reads and deletes
//! these documents too (`src/services/volume/iscsi/logins.ts`).

use std::collections::BTreeSet;

use shoal_meta::state::{ClusterState, Command, DocumentWrite, Rejection};
use shoal_types::{PeerId, VolumeId};

use crate::clients::hosts::{Commit, Login, Record, Terms};
use crate::os::clock;
use crate::supervisor::{Context, Event};

/// The cluster level from which every peer respects the documents `nbd-barred`.
const BARRING_LEVEL: u32 = 6;

/// Writes to commit together, and the function that reports their outcome to their ledger.
pub(super) type Planned = (Vec<DocumentWrite>, Box<dyn FnOnce(Commit) + Send>);

/// Returns the writes that record the logins and logouts of this gateway (rule C4).
pub(super) fn plan_logins(
    context: &Context,
    state: &ClusterState,
    has_lease: bool,
) -> Vec<Planned> {
    let key_of = |login: &Login| format!("iscsi-logins/{}/{}", login.volume.0, login.initiator);
    let version_of = |login: &Login| {
        state.volumes().get(&login.volume).filter(|volume| volume.reader.is_none())?;
        Some(state.document(&key_of(login)).map_or(0, |document| document.version))
    };
    let writes = context.targets.logins.lock().plan(version_of, has_lease, clock::now_ms());
    let mut planned: Vec<Planned> = Vec::new();
    for write in writes {
        let document = DocumentWrite {
            key: key_of(&write.login),
            expected: write.expected,
            volume: Some(write.login.volume),
            body: write.is_open.then(|| "true".to_owned()),
        };
        let targets = context.targets.clone();
        let finish = move |commit| targets.logins.lock().finish(&write, commit, clock::now_ms());
        planned.push((vec![document], Box::new(finish)));
    }
    planned
}

/// Returns the writes that record the writers of this peer's exports with TLS (rules C5 and C7).
pub(super) fn plan_writers(context: &Context, state: &ClusterState, me: PeerId) -> Vec<Planned> {
    let is_exclusive = |id: &VolumeId| {
        state.volumes().get(id).is_some_and(|volume| !volume.shared && volume.reader.is_none())
    };
    let mut writers = context.exports.tls.writers.lock();
    let mut volumes = BTreeSet::new();
    let mut planned: Vec<Planned> = Vec::new();
    for (export, _, access) in state.tls_exports() {
        let volume = export.volume;
        if export.peer != me || !is_exclusive(&volume) {
            continue;
        }
        volumes.insert(volume);
        let writer_key = format!("nbd-writer/{}", volume.0);
        let barred_key = format!("nbd-barred/{}", volume.0);
        let body_of = |key: &str| state.document(key).map_or("", |one| one.body.as_str());
        let recorded = Record {
            writer: serde_json::from_str(body_of(&writer_key)).ok(),
            barred: serde_json::from_str(body_of(&barred_key)).unwrap_or_default(),
        };
        let hosts: Vec<&str> =
            access.iter().filter(|one| !one.read_only).map(|one| one.host.as_str()).collect();
        let may_bar = state.level() >= BARRING_LEVEL;
        let terms = Terms { recorded: recorded.clone(), hosts: &hosts, may_bar };
        let Some(Record { writer, barred }) = writers.follow(volume, terms, clock::now_ms()) else {
            continue;
        };
        let write = |key: String, body| {
            let expected = state.document(&key).map_or(0, |one| one.version);
            DocumentWrite { key, expected, volume: Some(volume), body }
        };
        let mut writes = Vec::new();
        if writer != recorded.writer {
            writes.push(write(writer_key, writer.map(|host| serde_json::json!(host).to_string())));
        }
        if barred != recorded.barred {
            let body = (!barred.is_empty()).then(|| serde_json::json!(barred).to_string());
            writes.push(write(barred_key, body));
        }
        let exports = context.exports.clone();
        let finish =
            move |commit| exports.tls.writers.lock().finish(volume, commit, clock::now_ms());
        planned.push((writes, Box::new(finish)));
    }
    writers.retain(|volume| volumes.contains(&volume));
    planned
}

/// Proposes planned writes. Their outcome causes another pass of the gateways.
pub(super) fn propose(context: &Context, (writes, finish): Planned) {
    context.propose(Command::WriteDocuments { writes }, move |result| {
        Event::Gateways(Some(Box::new(move || {
            finish(match result {
                Ok(Ok(_)) => Commit::Done,
                Ok(Err(Rejection::Stale { .. })) => Commit::Stale,
                _ => Commit::Failed,
            });
        })))
    });
}
