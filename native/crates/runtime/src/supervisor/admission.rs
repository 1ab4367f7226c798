//! Letting others in: tokens, and who comes with one.

use std::collections::HashSet;
use std::sync::mpsc::SyncSender;

use serde_json::json;
use shoal_meta::hex::{Hex, PublicKey as MetaKey, TokenHash};
use shoal_meta::local;
use shoal_meta::state::{AddressRole, Applied, ClusterState, Command, Kind, NewPeer, Rejection};
use shoal_types::PeerId;
use shoal_wire::identity::join::{DETAILS_BYTES_MAX, JoinRefusal, JoinReply, JoinRequest};
use shoal_wire::identity::{
    JoinToken, Membership, PublicKey, SecretKey, TOKEN_ADDRESSES_MAX, TokenSecret,
};

use super::membership::{no_cluster, settled};
use super::peer_files::Contact;
use super::{Supervisor, params};
use crate::control::{ControlError, Responder};
use crate::os::clock;

/// What a cluster tells its new peer beside the membership.
#[derive(serde::Serialize, serde::Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Welcome {
    pub authority_key: MetaKey,
    pub contacts: Vec<Contact>,
}

/// A stranger with a token, and where its answer goes.
struct Admission {
    token: TokenHash,
    peer: NewPeer,
    joiner: PublicKey,
    authority: SecretKey,
    answer: SyncSender<JoinReply>,
}

impl Welcome {
    /// As many of the addresses as there is room for: whoever has most of them gives one up.
    fn encode(mut self) -> Option<Vec<u8>> {
        loop {
            let details = serde_json::to_vec(&self).ok()?;
            if details.len() <= DETAILS_BYTES_MAX {
                return Some(details);
            }
            let bytes = |contact: &&mut Contact| contact.addresses.iter().map(String::len).sum();
            self.contacts.iter_mut().max_by_key::<usize, _>(bytes)?.addresses.pop()?;
        }
    }
}

impl Supervisor {
    pub(super) fn token(&mut self, token: params::Token, responder: Responder) {
        match self.new_token(token) {
            Err(error) => responder.answer(Err(error)),
            Ok((answer, command)) => self.propose(command, move |_, result| {
                responder.answer(settled(result).map(|_| answer));
            }),
        }
    }

    fn new_token(
        &self,
        token: params::Token,
    ) -> Result<(serde_json::Value, Command), ControlError> {
        let secret = TokenSecret::generate()
            .map_err(|_| ControlError::new("internal", "the system gives no randomness"))?;
        let hash = token_hash(&secret.key().public());
        let read = |state: &ClusterState| {
            let expires_ms = local::token_expiry_ms(state, clock::wall_ms(), token.ttl_ms);
            let token = JoinToken {
                cluster: state.cluster_id().0,
                authority: PublicKey(state.authority_key().0),
                secret,
                expires_unix_s: expires_ms.div_ceil(1_000),
                addresses: token_addresses(state, &token),
            };
            (token, expires_ms)
        };
        let (token, expires_ms) = self.context.meta.read(read).ok_or_else(no_cluster)?;
        let text = token.encode().map_err(|_| {
            ControlError::new("conflict", "no voter has an address that fits into a token")
        })?;
        let answer = json!({ "token": *text, "expires_at_ms": token.expires_unix_s * 1_000 });
        Ok((answer, Command::CreateToken { hash, expires_ms, witness: false }))
    }

    /// A stranger showed a token here. Only a peer that has the authority's key can admit it.
    pub(super) fn admit(
        &mut self,
        request: &JoinRequest,
        joiner: PublicKey,
        answer: SyncSender<JoinReply>,
    ) {
        let refuse = |refusal| drop(answer.send(JoinReply::Refused(refusal)));
        let Ok(Some(authority)) = self.context.files.authority() else {
            return refuse(JoinRefusal::Unavailable);
        };
        let Some(cluster) = self.context.meta.read(|state| state.cluster_id()) else {
            return refuse(JoinRefusal::Unavailable);
        };
        let details: Option<NewPeer> = serde_json::from_slice(&request.details).ok();
        let Some(peer) = details.filter(|peer| peer.public_key.0 == joiner.0) else {
            return refuse(JoinRefusal::Version);
        };
        if !request.is_proven(&cluster.0, &joiner) {
            return refuse(JoinRefusal::Unknown);
        }
        let token = token_hash(&request.token);
        self.look_up(Admission { token, peer, joiner, authority, answer });
    }

    /// WHO INVENTS A TOKEN CAN PROVE THAT IT HAS IT, and must not write to the cluster's log.
    fn look_up(&self, admission: Admission) {
        let inlet = self.context.inlet.clone();
        self.context.meta.barrier(move |result| {
            inlet.go_on(move |supervisor| {
                let Admission { token, peer, answer, .. } = &admission;
                let judge = |state: &ClusterState| state.check_token(*token, peer);
                let refusal = match result.ok().and_then(|()| supervisor.context.meta.read(judge)) {
                    Some(Ok(_)) => return supervisor.use_token(admission),
                    Some(Err(rejection)) => refusal_of(&rejection),
                    None => JoinRefusal::Unavailable,
                };
                let _it_gave_up = answer.send(JoinReply::Refused(refusal));
            });
        });
    }

    fn use_token(&mut self, admission: Admission) {
        let Admission { token, peer, joiner, authority, answer } = admission;
        self.propose(Command::UseToken { hash: token, peer }, move |supervisor, result| {
            let reply = match result {
                Ok(Ok(Applied::Peer { peer })) => supervisor.welcome(peer, joiner, &authority),
                Ok(Ok(_)) | Err(_) => JoinReply::Refused(JoinRefusal::Unavailable),
                Ok(Err(rejection)) => {
                    say!("a peer with a good token was not admitted: {rejection}");
                    JoinReply::Refused(refusal_of(&rejection))
                }
            };
            supervisor.sync();
            let _it_gave_up = answer.send(reply);
        });
    }

    fn welcome(&self, peer: PeerId, key: PublicKey, authority: &SecretKey) -> JoinReply {
        let read = |state: &ClusterState| {
            let contacts = state.voters().voters.iter().filter_map(|id| state.peers().get(id));
            let record = Membership {
                cluster: state.cluster_id().0,
                incarnation: u64::from(state.incarnation()),
                peer,
                key,
            };
            (record, contacts.map(contact).collect::<Vec<_>>())
        };
        let Some((record, contacts)) = self.context.meta.read(read) else {
            return JoinReply::Refused(JoinRefusal::Unavailable);
        };
        let welcome = Welcome { authority_key: Hex(authority.public().0), contacts };
        match welcome.encode() {
            Some(details) => JoinReply::Welcome { membership: record.sign(authority), details },
            None => JoinReply::Refused(JoinRefusal::Unavailable),
        }
    }
}

/// Voters first: they can admit.
fn token_addresses(state: &ClusterState, token: &params::Token) -> Vec<String> {
    let voters = state.voters().voters.iter().filter_map(|id| state.peers().get(id));
    let addresses = voters.flat_map(|peer| &peer.addresses).chain(&token.addresses);
    let mut seen = HashSet::new();
    addresses
        .filter(|address| address.role == AddressRole::Data)
        .map(|address| address.address.clone())
        .filter(|address| JoinToken::can_hold(address) && seen.insert(address.clone()))
        .take(TOKEN_ADDRESSES_MAX)
        .collect()
}

fn refusal_of(rejection: &Rejection) -> JoinRefusal {
    match rejection {
        Rejection::TokenUsed { .. } => JoinRefusal::Used,
        Rejection::TokenExpired { .. } => JoinRefusal::Expired,
        Rejection::Exists { what: Kind::Peer, .. } => JoinRefusal::Taken,
        _ => JoinRefusal::Unknown,
    }
}

fn contact(peer: &shoal_meta::state::Peer) -> Contact {
    let data = peer.addresses.iter().filter(|a| a.role == AddressRole::Data);
    Contact {
        peer_id: peer.id.0,
        public_key: peer.public_key,
        addresses: data.map(|a| a.address.clone()).collect(),
    }
}

/// Names a token in the cluster state: its public key. The secret cannot be found from it.
fn token_hash(key: &PublicKey) -> TokenHash {
    Hex(key.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_welcome_with_long_addresses_leaves_some_out() {
        let contact = |peer_id| Contact {
            peer_id,
            public_key: Hex([7; 32]),
            addresses: vec![format!("{}:7400", "a".repeat(250)); 16],
        };
        for voters in [1, 3, 8] {
            let contacts = (1..=voters).map(contact).collect();
            let details = Welcome { authority_key: Hex([9; 32]), contacts }.encode().unwrap();
            let reply = JoinReply::Welcome { membership: [0; 136], details: details.clone() };
            assert!(reply.encode().is_ok());
            let read: Welcome = serde_json::from_slice(&details).unwrap();
            assert_eq!(read.contacts.len() as u64, voters);
            assert!(read.contacts.iter().map(|contact| contact.addresses.len()).sum::<usize>() > 6);
        }
    }
}
