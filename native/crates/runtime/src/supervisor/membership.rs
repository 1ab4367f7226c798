//! Founding a cluster, being a member, being removed.

use serde_json::{Value, json};
use shoal_meta::hex::Hex;
use shoal_meta::service::Unavailable;
use shoal_meta::state::{Applied, ClusterState, Genesis, NewPeer, Outcome, Rejection};
use shoal_types::PeerId;
use shoal_wire::hello::Greeter;
use shoal_wire::identity::{Membership, PublicKey, SecretKey};

use super::first_look::FirstLook;
use super::peer_files::ClusterFile;
use super::{Supervisor, params};
use crate::control::{ControlError, Responder};
use crate::net;
use crate::os::clock;
use crate::threads::meta::{MetaError, MetaMessage};

/// Random, the same for one process: the hello's nonce.
pub(super) fn nonce(process: [u8; 16]) -> u64 {
    u64::from_le_bytes(process[..8].try_into().expect("eight of sixteen bytes"))
}

impl Supervisor {
    /// This peer's id, once it is in a cluster.
    pub(super) fn peer_id(&self) -> Option<PeerId> {
        self.context.trust.membership().map(|membership| membership.greeter.peer)
    }

    pub(super) fn init(&mut self, init: params::Init, responder: Responder) {
        let founded = self.found(init);
        self.enter_with(founded, responder);
    }

    fn found(&mut self, init: params::Init) -> Result<ClusterFile, ControlError> {
        if self.peer_id().is_some() {
            return Err(already_member());
        }
        let internal = |error: String| ControlError::new("internal", error);
        let identity = self.context.files.identity().map_err(internal)?;
        let authority = match self.context.files.authority().map_err(internal)? {
            Some(left_over) => left_over,
            None => {
                let key = SecretKey::generate()
                    .map_err(|_| internal("the system gives no randomness".to_owned()))?;
                self.context.files.create_authority(&key).map_err(internal)?;
                key
            }
        };
        let cluster_id: [u8; 16] = crate::os::random::bytes();
        let genesis = Genesis {
            cluster_id: Hex(cluster_id),
            name: init.name,
            authority_key: Hex(authority.public().0),
            time_ms: clock::wall_ms(),
            peer: NewPeer {
                name: init.peer_name,
                public_key: Hex(identity.public().0),
                addresses: init.addresses,
                domains: init.domains,
                witness: false,
            },
        };
        let state = ClusterState::genesis(genesis).map_err(|rejection| rejected(&rejection))?;
        let peer = PeerId(1);
        let membership =
            Membership { cluster: cluster_id, incarnation: 1, peer, key: identity.public() };
        let file = ClusterFile {
            version: ClusterFile::VERSION,
            cluster_id: Hex(cluster_id),
            peer_id: peer.0,
            authority_key: Hex(authority.public().0),
            membership: hex(&membership.sign(&authority)),
            contacts: Vec::new(),
            removed: false,
        };
        // The log comes first: a cluster file without a log would be a peer without a cluster.
        let (answer, founded) = std::sync::mpsc::sync_channel(1);
        self.context.meta.send(MetaMessage::CreateCluster { state: Box::new(state), answer });
        founded
            .recv()
            .map_err(|_| internal("the cluster state's thread is gone".to_owned()))?
            .map_err(|error| ControlError::new("io", error.to_string()))?;
        Ok(file)
    }

    /// Be a member from now on, over restarts.
    pub(super) fn enter(&mut self, file: &ClusterFile) -> Result<(), String> {
        self.context.files.set_cluster(file).map_err(|error| format!("cluster.json: {error}"))?;
        become_member(&self.context.trust, file, self.context.process)?;
        self.context.meta.send(MetaMessage::Joined { file: Box::new(file.clone()) });
        self.sync();
        Ok(())
    }

    /// Answered once the cluster's state is known here: whoever asks next must find a member.
    pub(super) fn enter_with(
        &mut self,
        member: Result<ClusterFile, ControlError>,
        responder: Responder,
    ) {
        let entered = member.and_then(|file| {
            self.enter(&file).map_err(|error| ControlError::new("internal", error))?;
            Ok(json!({ "cluster_id": file.cluster_id, "peer_id": file.peer_id }))
        });
        let inlet = self.context.inlet.clone();
        match entered {
            Err(error) => responder.answer(Err(error)),
            Ok(answer) => self.context.meta.barrier(move |result| {
                inlet.go_on(move |supervisor| {
                    supervisor.sync();
                    responder.answer(result.map(|()| answer).map_err(|error| meta_error(&error)));
                });
            }),
        }
    }

    /// The cluster does not know this peer any more, says its state or a member. ALL ENDS THAT GOES BY
    /// THE STATE OF BEFORE, over restarts: others like it may be back, and be enough to decide by that.
    /// Its files stay until a person says `cluster leave`.
    pub fn on_removed(&mut self) {
        if self.context.meta.read(|_| ()).is_none() {
            return;
        }
        say!("this peer was removed from the cluster; it serves nothing any more");
        self.give_way();
        self.close_stores();
        self.context.meta.shared().mark_removed();
        self.context.meta.send(MetaMessage::Removed);
        if let Err(error) = self.keep_removal() {
            say!("that this peer was removed is not kept, and found out again: {error}");
        }
    }

    fn keep_removal(&self) -> Result<(), String> {
        let files = &self.context.files;
        let file = files.cluster()?.ok_or("cluster.json is missing")?;
        let removed = ClusterFile { removed: true, ..file };
        files.set_cluster(&removed).map_err(|error| format!("cluster.json: {error}"))
    }

    pub(super) fn is_removed(&self) -> bool {
        self.context.meta.shared().read_final_state(|_| ()).is_some()
    }

    pub(super) fn leave(&mut self) -> Result<Value, ControlError> {
        let me = self.peer_id().ok_or_else(no_cluster)?;
        if self.context.meta.read(|state| state.peers().contains_key(&me)) == Some(true) {
            let message = "this peer is still a member: remove it with 'shoal peer remove' first";
            return Err(ControlError::new("conflict", message));
        }
        self.close_stores();
        self.context
            .files
            .forget_cluster()
            .map_err(|error| ControlError::io("forgetting the cluster", &error))?;
        self.context.trust.set_membership(None);
        self.context.meta.shared().set_final_state(None);
        self.first_look = FirstLook::default();
        Ok(json!({}))
    }
}

/// Show membership in every hello from now on.
pub fn become_member(
    trust: &net::TrustRoot,
    file: &ClusterFile,
    process: [u8; 16],
) -> Result<(), String> {
    let credential = unhex(&file.membership).ok_or("cluster.json: membership is not hex")?;
    let authority = PublicKey(file.authority_key.0);
    let record = Membership::verify(&credential, &authority).map_err(|error| {
        format!("cluster.json: the membership record is worth nothing: {error:?}")
    })?;
    let peer = file.peer();
    let greeter = Greeter::new(file.cluster_id.0, record.incarnation, peer, nonce(process));
    trust.set_membership(Some(net::Membership { greeter, credential }));
    // Until the cluster state is known, these are the members that are believed.
    let contacts = file.contacts.iter();
    trust.keys.replace(contacts.map(|c| (PublicKey(c.public_key.0), PeerId(c.peer_id))));
    Ok(())
}

pub(super) fn removed() -> ControlError {
    let next =
        "to have it join again: shoal cluster leave, then shoal cluster join with a new token";
    ControlError::new(
        "conflict",
        "this peer was removed from the cluster, which goes on without it",
    )
    .with(json!({ "next": next }))
}

pub(super) fn already_member() -> ControlError {
    let next = "see which: shoal cluster show";
    ControlError::new("exists", "this peer already belongs to a cluster")
        .with(json!({ "next": next }))
}

pub fn no_cluster() -> ControlError {
    ControlError::new(
        "unavailable",
        "this peer is in no cluster: 'shoal cluster init' or 'shoal cluster join' first",
    )
}

pub fn rejected(rejection: &Rejection) -> ControlError {
    let code = match rejection {
        Rejection::NotFound { .. } => "not_found",
        Rejection::Exists { .. } => "exists",
        Rejection::Invalid { .. } | Rejection::Limit { .. } => "bad_request",
        _ => "conflict",
    };
    ControlError::new(code, rejection.to_string()).with(json!(rejection))
}

/// What control is told of a proposal.
pub fn settled(result: Result<Outcome, MetaError>) -> Result<Applied, ControlError> {
    match result {
        Ok(Ok(applied)) => Ok(applied),
        Ok(Err(rejection)) => Err(rejected(&rejection)),
        Err(error) => Err(meta_error(&error)),
    }
}

pub fn meta_error(error: &MetaError) -> ControlError {
    match error {
        MetaError::NoCluster => no_cluster(),
        MetaError::Removed => removed(),
        MetaError::Unavailable(Unavailable::NoLeader) => ControlError::unavailable(
            "no leader of the cluster answered in time; whether it was done is unknown",
        ),
        MetaError::Unavailable(Unavailable::TooLarge) => {
            ControlError::bad_request("the command is too large")
        }
        MetaError::Unavailable(Unavailable::LeaderOnly) => {
            ControlError::bad_request("only the leader itself proposes this")
        }
    }
}

pub(super) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn unhex(text: &str) -> Option<Vec<u8>> {
    let pairs = text.as_bytes().chunks(2);
    pairs
        .map(|pair| {
            let text = std::str::from_utf8(pair).ok().filter(|text| text.len() == 2)?;
            u8::from_str_radix(text, 16).ok()
        })
        .collect()
}
