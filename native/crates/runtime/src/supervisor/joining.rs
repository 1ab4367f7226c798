//! How this peer joins a cluster: with a token, at the addresses that stand in it.

use std::thread;
use std::time::Duration;

use serde_json::json;
use shoal_meta::hex::Hex;
use shoal_meta::state::NewPeer;
use shoal_types::PeerId;
use shoal_wire::frame::Kind;
use shoal_wire::hello::{Greeter, Purpose};
use shoal_wire::identity::join::{JoinRefusal, JoinReply, JoinRequest};
use shoal_wire::identity::{JoinToken, SecretKey};
use shoal_wire::trust::Dial;

use super::admission::Welcome;
use super::membership::{already_member, hex, nonce};
use super::peer_files::ClusterFile;
use super::reception::JOIN_MAX;
use super::{Supervisor, params};
use crate::control::{ControlError, Responder};
use crate::net::{self, Handshake};
use crate::os::clock;

/// LONGER THAN THE CLUSTER MAY TAKE: who gives up first is a member and does not know it.
const REPLY_MAX: Duration = JOIN_MAX.saturating_add(Duration::from_secs(5));

const NO_TOKEN: &str = "the cluster has no open token: this one was used, or is too old";
const EXPIRED_HERE: &str =
    "the cluster has no open token: by this peer's clock, this one has expired";
const TOO_LONG: &str = "this peer's addresses and domains are too long to be told";

/// Why an address did not admit us.
enum Unjoined {
    /// The cluster's word: another address says the same.
    Refused(&'static str),
    /// The same of this peer's name, which another one has.
    Taken(String),
    /// It knows of no open token. IT MAY BE BEHIND, and another one may know ours.
    Denied,
    /// Not reached, or not able to admit anybody now.
    Unavailable(String),
}

impl Supervisor {
    pub(super) fn join(&mut self, join: params::Join, responder: Responder) {
        if self.peer_id().is_some() {
            return responder.answer(Err(already_member()));
        }
        let token = match JoinToken::parse(&join.token) {
            Ok(token) => token,
            Err(error) => {
                return responder.answer(Err(ControlError::bad_request(error.to_string())));
            }
        };
        let (trust, inlet) = (self.context.trust.clone(), self.context.inlet.clone());
        let process = self.context.process;
        let identity = match self.context.files.identity() {
            Ok(identity) => identity,
            Err(error) => return responder.answer(Err(ControlError::new("internal", error))),
        };
        // Dialling blocks: on a thread of its own.
        thread::spawn(move || {
            let outcome = join_by(&token, &trust, &identity, process, &join);
            inlet.go_on(move |supervisor| supervisor.enter_joined(outcome, responder));
        });
    }

    /// What a founding that was cut short left here is of another cluster.
    fn enter_joined(&mut self, file: Result<ClusterFile, ControlError>, responder: Responder) {
        if self.peer_id().is_some() {
            let error = ControlError::new("exists", "this peer belongs to a cluster meanwhile");
            return responder.answer(Err(error));
        }
        let clean = |file| match self.context.files.forget_cluster() {
            Ok(()) => Ok(file),
            Err(error) => Err(ControlError::io("forgetting what was begun", &error)),
        };
        self.enter_with(file.and_then(clean), responder);
    }
}

/// Dial the token's addresses until one admits us. Blocks.
fn join_by(
    token: &JoinToken,
    trust: &net::TrustRoot,
    identity: &SecretKey,
    process: [u8; 16],
    join: &params::Join,
) -> Result<ClusterFile, ControlError> {
    let join_at = |address: &str| join_at(address, token, trust, identity, process, join);
    let seems_expired = token.expires_unix_s <= clock::wall_ms() / 1_000;
    first_welcome(&token.addresses, seems_expired, join_at)
}

/// `seems_expired`: by the clock of this peer, WHICH MAY BE WRONG: it explains, and decides nothing.
fn first_welcome<T>(
    addresses: &[String],
    seems_expired: bool,
    join_at: impl Fn(&str) -> Result<T, Unjoined>,
) -> Result<T, ControlError> {
    let mut is_denied = false;
    let mut silent = Vec::new();
    for address in addresses {
        match join_at(address) {
            Ok(welcome) => return Ok(welcome),
            Err(Unjoined::Refused(why)) => return Err(ControlError::new("refused", why)),
            Err(Unjoined::Taken(name)) => return Err(taken(&name)),
            Err(Unjoined::Denied) => is_denied = true,
            Err(Unjoined::Unavailable(why)) => silent.push(format!("{address}: {why}")),
        }
    }
    if is_denied {
        let why = if seems_expired { EXPIRED_HERE } else { NO_TOKEN };
        return Err(ControlError::new("refused", why));
    }
    let next = "let one of these addresses be reached from here, then repeat";
    Err(ControlError::unavailable(silent.join("; ")).with(json!({ "next": next })))
}

fn join_at(
    address: &str,
    token: &JoinToken,
    trust: &net::TrustRoot,
    identity: &SecretKey,
    process: [u8; 16],
    join: &params::Join,
) -> Result<ClusterFile, Unjoined> {
    let failed = |error: &dyn std::fmt::Display| Unjoined::Unavailable(error.to_string());
    let socket = net::connect(address).map_err(|error| failed(&error))?;
    let greeter = Greeter::new(token.cluster, 0, PeerId(0), nonce(process));
    let stranger = net::Membership { greeter, credential: Vec::new() };
    let mut handshake = Handshake::dial(socket, trust, Dial::Join, &stranger, Purpose::Join)
        .map_err(|error| if error.is_denial() { Unjoined::Denied } else { failed(&error) })?;
    // WHO ANSWERS IS CHECKED before it is told anything.
    let answered = handshake.link.peer().map(|peer| peer.key);
    let credential = handshake.link.credential();
    if answered.is_none_or(|key| token.verify_membership(credential, &key).is_none()) {
        return Err(failed(&"it cannot show that it belongs to the token's cluster"));
    }
    let peer = NewPeer {
        name: join.peer_name.clone(),
        public_key: Hex(identity.public().0),
        addresses: join.addresses.clone(),
        domains: join.domains.clone(),
        witness: join.witness,
    };
    let details = serde_json::to_vec(&peer).map_err(|error| failed(&error))?;
    let request = JoinRequest::new(&token.cluster, &token.secret, &identity.public(), details);
    let request = request.encode().map_err(|_| Unjoined::Refused(TOO_LONG))?;
    handshake.send(Kind::Join, &request).map_err(|error| failed(&error))?;
    let meta = handshake.receive_within(Kind::JoinReply, REPLY_MAX);
    let meta = meta.map_err(|error| failed(&error))?;
    match JoinReply::decode(&meta).map_err(|error| failed(&error))? {
        JoinReply::Refused(JoinRefusal::Unavailable) => {
            Err(failed(&"it cannot admit a peer now; try again"))
        }
        JoinReply::Refused(JoinRefusal::Taken) => Err(Unjoined::Taken(join.peer_name.clone())),
        JoinReply::Refused(refusal) => Err(Unjoined::Refused(why_refused(refusal))),
        JoinReply::Welcome { membership, details } => {
            let mine = token.verify_membership(&membership, &identity.public());
            let record = mine.ok_or_else(|| failed(&"the membership it gave is not ours"))?;
            let welcome: Welcome =
                serde_json::from_slice(&details).map_err(|error| failed(&error))?;
            Ok(ClusterFile {
                version: ClusterFile::VERSION,
                cluster_id: Hex(token.cluster),
                peer_id: record.peer.0,
                authority_key: Hex(token.authority.0),
                membership: hex(&membership),
                contacts: welcome.contacts,
                removed: false,
            })
        }
    }
}

/// NO NEW TOKEN HELPS. Mostly it is the same machine, set up anew.
fn taken(name: &str) -> ControlError {
    let next = format!(
        "if that is this machine before it was set up anew: on a member, shoal peer remove {name}, then \
         join again; else give this one another name: peer.name in shoal.toml. What old disks of it hold \
         is made anew from the other copies: shoal disk add PATH --wipe"
    );
    ControlError::new("exists", format!("the cluster has a peer named {name} already"))
        .with(json!({ "next": next }))
}

fn why_refused(refusal: JoinRefusal) -> &'static str {
    match refusal {
        JoinRefusal::Unknown => "the cluster does not know this token, or takes no such peer",
        JoinRefusal::Used => "the token was used before: make a new one with 'shoal cluster token'",
        JoinRefusal::Expired => "the token has expired: make a new one with 'shoal cluster token'",
        JoinRefusal::Unavailable => "the cluster cannot admit a peer now: try again",
        JoinRefusal::Version => "the cluster does not take peers of this version",
        JoinRefusal::Removed => "this peer was removed: give it a new identity first",
        JoinRefusal::Taken => "another peer of the cluster has this one's name",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What comes of a token that leads to `a`, `b` and `c`.
    fn joined(
        join_at: impl Fn(&str) -> Result<u8, Unjoined>,
    ) -> Result<u8, (&'static str, String)> {
        let joined = first_welcome(&["a", "b", "c"].map(str::to_owned), true, join_at);
        joined.map_err(|error| (error.code, error.message))
    }

    fn away() -> Result<u8, Unjoined> {
        Err(Unjoined::Unavailable("away".to_owned()))
    }

    #[test]
    fn a_member_that_is_behind_does_not_speak_for_the_cluster() {
        let behind = |address: &str| match address {
            "a" => Err(Unjoined::Denied),
            "b" => away(),
            _ => Ok(3),
        };
        assert_eq!(joined(behind), Ok(3));
    }

    #[test]
    fn nobody_knows_the_token_if_one_says_so_and_none_admits() {
        let denied = |address: &str| if address == "b" { Err(Unjoined::Denied) } else { away() };
        assert_eq!(joined(denied).unwrap_err(), ("refused", EXPIRED_HERE.to_owned()));
        let (code, why) = joined(|_| away()).unwrap_err();
        assert_eq!((code, &*why), ("unavailable", "a: away; b: away; c: away"));
    }

    #[test]
    fn the_clusters_word_is_final() {
        let used = |address: &str| match address {
            "a" => Err(Unjoined::Refused("used")),
            _ => Ok(3),
        };
        assert_eq!(joined(used), Err(("refused", "used".to_owned())));
    }
}
