//! The new peer's side of a join. A worker thread dials the addresses in the token until one member
//! admits this peer. `admission` is the other side.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use shoal_control::{ControlError, ErrorCode, Responder, params, reply};
use shoal_meta::hex::Hex;
use shoal_meta::level;
use shoal_meta::state::NewPeer;
use shoal_types::PeerId;
use shoal_wire::frame::Kind;
use shoal_wire::hello::{Greeter, PROTOCOL_LOWEST, Purpose};
use shoal_wire::identity::join::{JoinRefusal, JoinReply, JoinRequest};
use shoal_wire::identity::{JoinToken, SecretKey};
use shoal_wire::trust::Dial;

use super::MembershipEvent;
use super::admission::Welcome;
use super::connection_router::ADMISSION_TIMEOUT;
use super::credentials::{encode_hex, nonce};
use crate::net::{self, Handshake, TrustRoot};
use crate::os::clock;
use crate::supervisor::Context;
use crate::supervisor::errors::{already_member, internal_error};
use crate::threads::meta::ClusterFile;

/// How long a joining peer waits for the reply. It exceeds the cluster's own timeout, because a
/// peer that gave up first could become a member without knowing it.
const REPLY_TIMEOUT: Duration = ADMISSION_TIMEOUT.saturating_add(Duration::from_secs(5));

const NO_TOKEN: &str = "the cluster has no open token: this one was used, or has expired";
const EXPIRED_LOCALLY: &str =
    "the cluster has no open token: by this peer's clock, this one has expired";
const NEW_TOKEN: &str = "create a new token on a member: shoal cluster token";
const TOO_LONG: &str = "this peer's addresses and domains are too long for a join request";

/// Why one address did not admit this peer.
enum JoinError {
    /// The cluster refused, so every other address would refuse too.
    Refused(&'static str),
    /// The cluster refused the token, and a new one may succeed.
    TokenRefused(&'static str),
    /// The cluster refused because another peer has this name.
    NameTaken(String),
    /// This version does not support the cluster level. Holds the explanation.
    Outdated(String),
    /// The cluster is at a level below the oldest that this version supports.
    ClusterTooOld,
    /// The member that was contacted knows of no valid join token. Its cluster state may be stale,
    /// so another address may still accept the token.
    Denied,
    /// The member is unreachable, or cannot admit a peer at the moment.
    Unavailable(String),
}

/// Starts a join. It ends with [`MembershipEvent::Joined`].
pub(super) fn start(
    context: &Context,
    request: params::JoinClusterParams,
    responder: Responder<reply::Membership>,
) {
    if context.peer_id().is_some() {
        return responder.answer(Err(already_member()));
    }
    let token = match JoinToken::parse(&request.token) {
        Ok(token) => token,
        Err(error) => {
            let error = ControlError::bad_request(error.to_string()).with_next(NEW_TOKEN);
            return responder.answer(Err(error));
        }
    };
    let identity = match context.files.identity() {
        Ok(identity) => identity,
        Err(error) => return responder.answer(Err(internal_error(error))),
    };
    let joiner =
        Joiner { token, trust: context.trust.clone(), identity, process: context.process, request };
    context.spawn("join-cluster", move || {
        let seems_expired = joiner.token.expires_unix_s <= clock::wall_ms() / 1_000;
        let join_at = |address: &str| joiner.join_at(address);
        let result = try_addresses(&joiner.token.addresses, seems_expired, join_at);
        MembershipEvent::Joined { responder, result }
    });
}

/// Tries to join at each address of a token in turn. `seems_expired` comes from this peer's clock,
/// which may be wrong. It only selects the message.
fn try_addresses<T>(
    addresses: &[String],
    seems_expired: bool,
    join_at: impl Fn(&str) -> Result<T, JoinError>,
) -> Result<T, ControlError> {
    let mut is_denied = false;
    let mut unavailable = Vec::new();
    for address in addresses {
        match join_at(address) {
            Ok(welcome) => return Ok(welcome),
            Err(JoinError::Refused(reason)) => {
                return Err(ControlError::new(ErrorCode::Refused, reason));
            }
            Err(JoinError::TokenRefused(reason)) => return Err(token_refused(reason)),
            Err(JoinError::Outdated(why)) => {
                let message = format!("this peer is too old for the cluster: {why}");
                let next = "install the version that the cluster runs; the token remains valid";
                return Err(ControlError::new(ErrorCode::Refused, message).with_next(next));
            }
            Err(JoinError::ClusterTooOld) => return Err(cluster_too_old()),
            Err(JoinError::NameTaken(name)) => return Err(name_taken(&name)),
            Err(JoinError::Denied) => is_denied = true,
            Err(JoinError::Unavailable(reason)) => unavailable.push(format!("{address}: {reason}")),
        }
    }
    if is_denied {
        let reason = if seems_expired { EXPIRED_LOCALLY } else { NO_TOKEN };
        return Err(token_refused(reason));
    }
    let next = "make one of these addresses reachable from here, then try again";
    Err(ControlError::unavailable(unavailable.join("; ")).with_next(next))
}

struct Joiner {
    token: JoinToken,
    trust: Arc<TrustRoot>,
    identity: SecretKey,
    process: [u8; 16],
    request: params::JoinClusterParams,
}

impl Joiner {
    fn join_at(&self, address: &str) -> Result<ClusterFile, JoinError> {
        let token = &self.token;
        let key = self.identity.public();
        let socket = net::connect(address).map_err(unavailable)?;
        let greeter = Greeter::new(token.cluster, 0, PeerId(0), nonce(self.process));
        let greeter = net::at_cluster_level(greeter, level::OLDEST);
        let non_member = net::Membership { greeter, credential: Vec::new() };
        let dialed = Handshake::dial(socket, &self.trust, Dial::Join, &non_member, Purpose::Join);
        let mut handshake = dialed.map_err(|error| match error.outdated() {
            Some(level) => JoinError::Outdated(level.to_string()),
            None if error.too_old().is_some() => JoinError::ClusterTooOld,
            None if error.is_denial() => JoinError::Denied,
            None => unavailable(error),
        })?;
        // The remote peer is authenticated before the request is sent to it.
        let remote_key = handshake.link.peer().map(|peer| peer.key);
        let credential = handshake.link.credential();
        if remote_key.is_none_or(|remote| token.verify_membership(credential, &remote).is_none()) {
            return Err(unavailable("it cannot prove that it belongs to the token's cluster"));
        }
        // A member that speaks a later protocol runs only clusters that this version supports.
        if handshake.greeting().protocol == PROTOCOL_LOWEST {
            self.check_cluster_level(address, greeter)?;
        }
        let peer = NewPeer {
            name: self.request.peer_name.clone(),
            public_key: Hex(key.0),
            addresses: self.request.addresses.clone(),
            domains: self.request.domains.clone(),
            witness: self.request.witness,
            client: self.request.client,
        };
        let details = serde_json::to_vec(&peer).map_err(unavailable)?;
        let request = JoinRequest::new(&token.cluster, &token.secret, &key, details);
        let request = request.encode().map_err(|_| JoinError::Refused(TOO_LONG))?;
        handshake.send(Kind::Join, &request).map_err(unavailable)?;
        let reply =
            handshake.receive_within(Kind::JoinReply, REPLY_TIMEOUT).map_err(unavailable)?;
        match JoinReply::decode(&reply).map_err(unavailable)? {
            JoinReply::Refused(refusal) => Err(refusal_error(refusal, peer.name)),
            JoinReply::Welcome { membership, details } => {
                let record = token.verify_membership(&membership, &key);
                let record =
                    record.ok_or_else(|| unavailable("it sent an invalid membership record"))?;
                let welcome: Welcome = serde_json::from_slice(&details).map_err(unavailable)?;
                Ok(ClusterFile {
                    version: ClusterFile::VERSION,
                    cluster_id: Hex(token.cluster),
                    peer_id: record.peer.0,
                    authority_key: Hex(token.authority.0),
                    membership: encode_hex(&membership),
                    contacts: welcome.contacts,
                    removed: false,
                })
            }
        }
    }

    /// Checks the level of a cluster whose member may also run older ones. The reply to a hello does not
    /// name the level, but a member refuses the protocol versions below it.
    fn check_cluster_level(&self, address: &str, greeter: Greeter) -> Result<(), JoinError> {
        let socket = net::connect(address).map_err(unavailable)?;
        let greeter = net::at_unsupported_levels(greeter);
        let non_member = net::Membership { greeter, credential: Vec::new() };
        match Handshake::dial(socket, &self.trust, Dial::Join, &non_member, Purpose::Join) {
            Ok(_) => Err(JoinError::ClusterTooOld),
            Err(error) if error.has_no_common_protocol() => Ok(()),
            Err(error) => Err(unavailable(error)),
        }
    }
}

fn cluster_too_old() -> ControlError {
    let message =
        format!("the cluster is below level {}, which this version of Shoal needs", level::OLDEST);
    let next = format!(
        "upgrade its peers to {}, run 'shoal cluster upgrade' there, and join again",
        level::INTERMEDIATE_RELEASE
    );
    ControlError::new(ErrorCode::Refused, message).with_next(next)
}

fn unavailable(reason: impl Display) -> JoinError {
    JoinError::Unavailable(reason.to_string())
}

fn refusal_error(refusal: JoinRefusal, peer_name: String) -> JoinError {
    use JoinError::{NameTaken, Refused, TokenRefused};
    match refusal {
        JoinRefusal::Unavailable => unavailable("it cannot admit a peer now; try again"),
        JoinRefusal::Taken => NameTaken(peer_name),
        JoinRefusal::Unknown => {
            TokenRefused("the cluster does not know this token, or rejects this peer")
        }
        JoinRefusal::Used => TokenRefused("the token was used before"),
        JoinRefusal::Expired => TokenRefused("the token has expired"),
        JoinRefusal::Version => Refused("the cluster does not accept peers of this version"),
        JoinRefusal::Removed => Refused("this peer was removed: give it a new identity first"),
    }
}

fn token_refused(reason: &str) -> ControlError {
    ControlError::new(ErrorCode::Refused, reason).with_next(NEW_TOKEN)
}

/// Returns the error for a joining peer whose name or key is taken; the refusal does not say which.
///
/// A name is usually taken because the same machine was reinstalled. Its disks may hold the last
/// replicas, so the advice must not be to wipe them. A key is taken if both machines were cloned
/// from a template on which the daemon had started.
fn name_taken(name: &str) -> ControlError {
    let next = format!(
        "if that is another machine: give this one another host name, or peer.name in shoal.toml, and \
         restart its daemon; if it is this machine before a reinstall: on a member, shoal cluster token \
         --replace {name}, then join with that token and add the old disks with --existing, which keeps \
         their data; if this machine is a clone of a member: stop its daemon, empty its peer directory, \
         and start it again"
    );
    let message = format!("the cluster already has a peer named {name}, or with this peer's key");
    ControlError::new(ErrorCode::Exists, message).with_next(next)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the result of a join with a token that lists `a`, `b` and `c`.
    fn joined(join_at: impl Fn(&str) -> Result<u8, JoinError>) -> Result<u8, (ErrorCode, String)> {
        let joined = try_addresses(&["a", "b", "c"].map(str::to_owned), true, join_at);
        joined.map_err(|error| (error.code, error.message))
    }

    fn down() -> Result<u8, JoinError> {
        Err(JoinError::Unavailable("down".to_owned()))
    }

    #[test]
    fn a_denial_by_a_stale_member_is_not_final() {
        let behind = |address: &str| match address {
            "a" => Err(JoinError::Denied),
            "b" => down(),
            _ => Ok(3),
        };
        assert_eq!(joined(behind), Ok(3));
    }

    #[test]
    fn a_denial_is_reported_if_no_member_admits() {
        let denied = |address: &str| if address == "b" { Err(JoinError::Denied) } else { down() };
        assert_eq!(joined(denied).unwrap_err(), (ErrorCode::Refused, EXPIRED_LOCALLY.to_owned()));
        let (code, message) = joined(|_| down()).unwrap_err();
        assert_eq!((code, &*message), (ErrorCode::Unavailable, "a: down; b: down; c: down"));
    }

    #[test]
    fn a_new_token_is_suggested_only_where_it_can_help() {
        let advice = |refusal| {
            let refuse = |_: &str| Err::<u8, _>(refusal_error(refusal, "p2".to_owned()));
            try_addresses(&["a".to_owned()], false, refuse).unwrap_err().data
        };
        let new_token = Some(shoal_control::ErrorData::Next { next: NEW_TOKEN.to_owned() });
        for refusal in [JoinRefusal::Unknown, JoinRefusal::Used, JoinRefusal::Expired] {
            assert_eq!(advice(refusal), new_token);
        }
        for refusal in [JoinRefusal::Taken, JoinRefusal::Version, JoinRefusal::Removed] {
            assert_ne!(advice(refusal), new_token);
        }
    }

    #[test]
    fn a_refusal_by_the_cluster_is_final() {
        let used = |address: &str| match address {
            "a" => Err(JoinError::Refused("used")),
            _ => Ok(3),
        };
        assert_eq!(joined(used), Err((ErrorCode::Refused, "used".to_owned())));
    }
}
