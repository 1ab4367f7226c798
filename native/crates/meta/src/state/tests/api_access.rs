//! Tests of the tokens and certificates of the remote API.

use shoal_types::PeerId;

use crate::state::fixture::{Cluster, certificate_request, key, new_peer};
use crate::state::*;

fn create(name: &str, hash: u64) -> Command {
    Command::CreateApiToken {
        name: name.into(),
        hash: key(hash),
        role: Role::Viewer,
        ttl_ms: 5,
        scope: None,
    }
}

fn register(peer: PeerId, host: &str) -> Command {
    Command::SetApiEndpoint { peer, request: Some(certificate_request(host)) }
}

fn issue(peer: PeerId, host: &str) -> Command {
    let (request, certificate) = (certificate_request(host), "pem".into());
    Command::SetApiCertificate { peer, request, certificate }
}

#[test]
fn a_token_name_is_taken_until_the_token_is_revoked() {
    let mut cluster = Cluster::new(1);
    cluster.ok(create("ci", 1));
    cluster.refused(create("ci", 2));
    cluster.refused(create("<b>", 2));
    cluster.ok(Command::RevokeApiToken { name: "ci".into() });
    cluster.refused(Command::RevokeApiToken { name: "ci".into() });
    cluster.ok(create("ci", 2));
}

#[test]
fn a_certificate_lasts_as_long_as_its_request_and_its_peer() {
    let mut cluster = Cluster::new(1);
    let Applied::Peer { peer } = cluster.ok(Command::AddPeer { peer: new_peer(9) }) else {
        panic!("a peer has an ID");
    };
    cluster.ok(register(peer, "old"));
    cluster.ok(issue(peer, "old"));
    cluster.ok(register(peer, "old"));
    assert!(cluster.state.api.endpoints[&peer].certificate.is_some());
    cluster.ok(register(peer, "new"));
    cluster.refused(issue(peer, "old"));
    assert_eq!(cluster.state.api.endpoints[&peer].certificate, None);
    cluster.ok(Command::RemovePeer { peer });
    assert!(cluster.state.api.endpoints.is_empty());
}

#[test]
fn only_a_recovery_replaces_the_authority_and_it_revokes_all_tokens() {
    let mut cluster = Cluster::new(1);
    cluster.ok(create("ci", 1));
    cluster.ok(Command::SetApiCa { certificate: "first".into() });
    cluster.refused(Command::SetApiCa { certificate: "second".into() });
    cluster.ok(register(PeerId(1), "host"));
    let recovered = cluster.state.recover_from(PeerId(1), key(77), 2_000);
    assert_eq!(recovered.api, ApiAccess::default());
}
