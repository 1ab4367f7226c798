//! Going on without the voters that are lost for good, and following a cluster that did.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

use shoal_meta::hex::Hex;
use shoal_meta::log_store::{DirLog, FsDir};
use shoal_meta::raft::bootstrap_recovered;
use shoal_meta::state::ClusterState;
use shoal_wire::identity::{Membership, SecretKey};

use super::membership::{become_member, hex, no_cluster, removed};
use super::{Supervisor, params};
use crate::control::{ControlError, Responder};
use crate::net;
use crate::os::clock;
use crate::threads::meta::{MetaError, MetaMessage};

impl Supervisor {
    /// Refused while anybody decides; only a person knows that the others are gone for good.
    pub(super) fn recover(&mut self, recover: params::Recover, responder: Responder) {
        if self.is_removed() {
            return responder.answer(Err(removed()));
        }
        let Some(name) = self.context.meta.read(|state| state.name().to_owned()) else {
            return responder.answer(Err(no_cluster()));
        };
        if name != recover.name {
            let message = format!("this cluster is named {name}");
            return responder.answer(Err(ControlError::bad_request(message)));
        }
        let inlet = self.context.inlet.clone();
        // One more recovery decides between two that were made apart from each other.
        let is_disputed = self.context.meta.shared().rival().is_some();
        self.context.meta.barrier(move |led| {
            inlet.go_on(move |supervisor| match led {
                Ok(()) if !is_disputed => {
                    let message = "a majority of the voters answers: there is nothing to recover";
                    responder.answer(Err(ControlError::new("conflict", message)));
                }
                Err(MetaError::Removed) => responder.answer(Err(removed())),
                _ => supervisor.recover_alone(responder),
            });
        });
    }

    /// THE STATE COMES FIRST: durable, it makes the next start of this peer one of the new
    /// incarnation. The process ends, and is started again as that.
    fn recover_alone(&mut self, responder: Responder) {
        // WHAT CAN FAIL IS TRIED BEFORE: devices that were fenced answer EIO until they are detached.
        if let Err(error) = self.prepare_incarnation() {
            return responder.answer(Err(ControlError::new("io", error)));
        }
        self.give_way();
        let legacy = self.context.meta.shared().recovery_base();
        let (answer, ended) = std::sync::mpsc::sync_channel(1);
        self.context.meta.send(MetaMessage::Stop { answer });
        let _the_thread_may_be_gone = ended.recv();
        self.close_stores();
        // The process does not wait for the thread that writes answers.
        responder.answer_and_flush(match legacy {
            None => Err(no_cluster()),
            Some((state, term)) => self
                .begin_incarnation(state, term)
                .map(|incarnation| serde_json::json!({ "incarnation": incarnation }))
                .map_err(|error| ControlError::new("io", error)),
        });
        self.exit = Some(0);
    }

    /// What is acknowledged from now on would be lost: every head ends, and its device answers EIO.
    pub fn give_way(&mut self) {
        let volumes: Vec<_> = self.heads.keys().copied().collect();
        volumes.into_iter().for_each(|volume| self.on_fenced(volume));
    }

    fn prepare_incarnation(&self) -> Result<(), String> {
        let legacy = self.context.meta.shared().recovery_base();
        let (state, _) = legacy.ok_or("this peer is in no cluster")?;
        let files = &self.context.files;
        files.identity()?;
        files.cluster()?.ok_or("cluster.json is missing")?;
        self.authority_of(&state)?;
        let dir = files.meta_dir();
        let log_bytes = fs::metadata(dir.join("log")).map_or(0, |file| file.len() as usize);
        try_room(&dir, 2 * state.encode().len() + log_bytes)
            .map_err(|error| format!("{}: no room for the new state: {error}", dir.display()))
    }

    fn begin_incarnation(&mut self, state: ClusterState, term: u64) -> Result<u32, String> {
        let me = self.peer_id().ok_or("this peer is in no cluster")?;
        let authority = self.authority_of(&state)?;
        let state = state.recover_from(me, Hex(authority.public().0), clock::wall_ms());
        let named = |error: &dyn std::fmt::Display| format!("the new state: {error}");
        let dir = FsDir::open(self.context.files.meta_dir()).map_err(|error| named(&error))?;
        let mut log = DirLog::open(dir, state.cluster_id(), me.0);
        bootstrap_recovered(&mut log, &state, term).map_err(|error| named(&error))?;
        // It has begun, whatever else fails.
        if let Err(error) = self.sign_membership(&state, &authority) {
            say!("the membership of this peer could not be signed: {error}");
        }
        Ok(state.incarnation())
    }

    /// The key of the authority, or a new one in place of one that went with the lost voters.
    fn authority_of(&self, state: &ClusterState) -> Result<SecretKey, String> {
        let files = &self.context.files;
        if let Some(key) = files.authority()?
            && key.public().0 == state.authority_key().0
        {
            return Ok(key);
        }
        let key = SecretKey::generate().map_err(|_| "the system gives no randomness")?;
        files.replace_authority(&key)?;
        Ok(key)
    }

    /// What joiners are shown: that this peer is a member of this incarnation.
    pub(super) fn sign_membership(
        &mut self,
        state: &ClusterState,
        authority: &SecretKey,
    ) -> Result<(), String> {
        let mut file = self.context.files.cluster()?.ok_or("cluster.json is missing")?;
        let identity = self.context.files.identity()?;
        let record = Membership {
            cluster: state.cluster_id().0,
            incarnation: u64::from(state.incarnation()),
            peer: file.peer(),
            key: identity.public(),
        };
        file.authority_key = Hex(authority.public().0);
        file.membership = hex(&record.sign(authority));
        self.context.files.set_cluster(&file).map_err(|e| format!("cluster.json: {e}"))?;
        become_member(&self.context.trust, &file, self.context.process)?;
        self.sync_incarnation();
        Ok(())
    }

    /// The state is of a newer incarnation than this peer greets with: greet anew, everywhere.
    pub(super) fn sync_incarnation(&mut self) {
        let read = |state: &ClusterState| (u64::from(state.incarnation()), state.branch().0);
        let Some((incarnation, branch)) = self.context.meta.read(read) else { return };
        let Some(membership) = self.context.trust.membership() else { return };
        let (mut greeter, credential) = (membership.greeter, membership.credential);
        let is_known = greeter.incarnation == incarnation && greeter.branch == branch;
        if greeter.incarnation > incarnation || is_known {
            return;
        }
        (greeter.incarnation, greeter.branch) = (incarnation, branch);
        self.context.trust.set_membership(Some(net::Membership { greeter, credential }));
        self.context.meta.send(MetaMessage::Reconnect);
    }
}

/// So many bytes can be written there.
fn try_room(dir: &Path, bytes: usize) -> io::Result<()> {
    let path = dir.join("room");
    let written = File::create(&path).and_then(|mut file| {
        file.write_all(&vec![0; bytes])?;
        file.sync_all()
    });
    let removed = fs::remove_file(&path);
    written.and(removed)
}
