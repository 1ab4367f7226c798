//! Commits what the [ledgers of hosts](crate::clients::hosts) plan. The control process reads and deletes
//! these documents too (`src/services/volume/iscsi/logins.ts`).

use std::collections::BTreeSet;

use shoal_meta::state::{ClusterState, Command, DocumentWrite, Rejection};
use shoal_types::{PeerId, VolumeId};

use crate::clients::hosts::{Commit, Login};
use crate::os::clock;
use crate::supervisor::{Context, Event};

/// A write, and the function that reports its outcome to its ledger.
pub(super) type Planned = (DocumentWrite, Box<dyn FnOnce(Commit) + Send>);

/// Returns the writes that record the logins and logouts of this gateway (rule C10).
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
        planned.push((document, Box::new(finish)));
    }
    planned
}

/// Returns the writes that record the writers of this peer's exports with TLS (rule C11).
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
        let key = format!("nbd-writer/{}", volume.0);
        let document = state.document(&key);
        let recorded = document.and_then(|one| serde_json::from_str::<String>(&one.body).ok());
        let hosts: Vec<&str> =
            access.iter().filter(|one| !one.read_only).map(|one| one.host.as_str()).collect();
        if writers.follow(volume, recorded.as_deref(), &hosts, clock::now_ms()) {
            let expected = document.map_or(0, |one| one.version);
            let body = writers.writer_of(volume).map(|host| serde_json::json!(host).to_string());
            let exports = context.exports.clone();
            let finish =
                move |commit| exports.tls.writers.lock().finish(volume, commit, clock::now_ms());
            let write = DocumentWrite { key, expected, volume: Some(volume), body };
            planned.push((write, Box::new(finish)));
        }
    }
    writers.retain(|volume| volumes.contains(&volume));
    planned
}

/// Proposes a write. Its outcome causes another pass of the gateways.
pub(super) fn propose(context: &Context, (write, finish): Planned) {
    context.propose(Command::WriteDocuments { writes: vec![write] }, move |result| {
        Event::Gateways(Some(Box::new(move || {
            finish(match result {
                Ok(Ok(_)) => Commit::Done,
                Ok(Err(Rejection::Stale { .. })) => Commit::Stale,
                _ => Commit::Failed,
            });
        })))
    });
}
