//! This peer's signed membership record, which it presents in every handshake. The functions here
//! sign the record, store it in `cluster.json`, and install it in the trust root.

use shoal_meta::hex::Hex;
use shoal_meta::level;
use shoal_meta::state::ClusterState;
use shoal_types::PeerId;
use shoal_wire::hello::Greeter;
use shoal_wire::identity::{Membership as MembershipRecord, PublicKey, SecretKey};

use crate::net::{self, TrustRoot};
use crate::supervisor::Context;
use crate::supervisor::peer_files::FileError;
use crate::threads::meta::{ClusterFile, MetaMessage};

/// Why the credentials could not be stored or used.
#[derive(Debug, thiserror::Error)]
pub enum CredentialError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error("cluster.json: the membership record is not hexadecimal")]
    NotHex,
    #[error("cluster.json: the membership record is invalid: {reason}")]
    Invalid { reason: String },
}

/// Derives the nonce of this process's hello messages from its random ID.
pub(super) fn nonce(process: [u8; 16]) -> u64 {
    u64::from_le_bytes(process[..8].try_into().expect("eight of sixteen bytes"))
}

/// Verifies the record in `file` and presents it in all handshakes from now on.
///
/// # Errors
/// If the record is malformed or was not signed by the file's authority key.
pub fn install_credentials(
    trust: &TrustRoot,
    file: &ClusterFile,
    process: [u8; 16],
) -> Result<(), CredentialError> {
    let credential = decode_hex(&file.membership).ok_or(CredentialError::NotHex)?;
    let record = MembershipRecord::verify(&credential, &PublicKey(file.authority_key.0))
        .map_err(|error| CredentialError::Invalid { reason: format!("{error:?}") })?;
    let greeter = Greeter::new(file.cluster_id.0, record.incarnation, file.peer(), nonce(process));
    let greeter = net::at_cluster_level(greeter, level::OLDEST);
    trust.set_membership(Some(net::Membership { greeter, credential }));
    // Until the cluster state is known, only the contacts are trusted.
    let contacts = file.contacts.iter();
    trust.keys.replace(contacts.map(|c| (PublicKey(c.public_key.0), PeerId(c.peer_id))));
    Ok(())
}

/// Durably makes this peer a member and starts the metadata service. The caller then reconciles.
///
/// # Errors
/// If the file cannot be written, or its record is invalid.
pub fn enter_cluster(context: &Context, file: &ClusterFile) -> Result<(), CredentialError> {
    context.files.set_cluster(file)?;
    install_credentials(&context.trust, file, context.process)?;
    context.meta.send(MetaMessage::Joined { file: Box::new(file.clone()) });
    Ok(())
}

/// Returns the cluster file of the only member of a new or restored cluster.
pub fn self_signed(
    state: &ClusterState,
    peer: PeerId,
    identity: &SecretKey,
    authority: &SecretKey,
) -> ClusterFile {
    ClusterFile {
        version: ClusterFile::VERSION,
        cluster_id: state.cluster_id(),
        peer_id: peer.0,
        authority_key: Hex(authority.public().0),
        membership: encode_hex(&record_of(state, peer, identity.public()).sign(authority)),
        contacts: Vec::new(),
        removed: false,
    }
}

/// Signs this peer's record again, and presents it to joining peers from now on. The trusted keys and
/// the open connections are not affected.
///
/// # Errors
/// If the peer's files cannot be read or written.
pub fn renew(
    context: &Context,
    incarnation: u32,
    authority: &SecretKey,
) -> Result<(), CredentialError> {
    let mut file = context.files.require_cluster()?;
    let record = MembershipRecord {
        cluster: file.cluster_id.0,
        incarnation: incarnation.into(),
        peer: file.peer(),
        key: context.files.identity()?.public(),
    };
    let credential = record.sign(authority).to_vec();
    file.authority_key = Hex(authority.public().0);
    file.membership = encode_hex(&credential);
    context.files.set_cluster(&file)?;
    let renewed = context.trust.membership().map(|old| net::Membership { credential, ..old });
    context.trust.set_membership(renewed);
    Ok(())
}

/// Makes future handshakes refuse the protocol versions below the cluster level.
pub fn update_protocols(context: &Context) {
    let Some(level) = context.meta.read(ClusterState::level) else { return };
    let Some(mut membership) = context.trust.membership() else { return };
    membership.greeter = net::at_cluster_level(membership.greeter, level);
    context.trust.set_membership(Some(membership));
}

/// If the cluster state has a newer incarnation or another branch than this peer's hello messages,
/// updates them and reopens the metadata connections.
pub fn update_incarnation(context: &Context) {
    let read = |state: &ClusterState| {
        let continuations = state.maintenance().continuations.to_array();
        (u64::from(state.incarnation()), state.branch().0, continuations)
    };
    let Some(history @ (incarnation, branch, continuations)) = context.meta.read(read) else {
        return;
    };
    let Some(membership) = context.trust.membership() else { return };
    let mut greeter = membership.greeter;
    let credential = membership.credential;
    let is_unchanged = (greeter.incarnation, greeter.branch, greeter.continuations) == history;
    if greeter.incarnation > incarnation || is_unchanged {
        return;
    }
    greeter.incarnation = incarnation;
    greeter.branch = branch;
    greeter.continuations = continuations;
    context.trust.set_membership(Some(net::Membership { greeter, credential }));
    context.meta.send(MetaMessage::Reconnect);
}

/// Returns the unsigned record of a member of the cluster in `state`.
pub(super) fn record_of(state: &ClusterState, peer: PeerId, key: PublicKey) -> MembershipRecord {
    let cluster = state.cluster_id().0;
    let incarnation = u64::from(state.incarnation());
    MembershipRecord { cluster, incarnation, peer, key }
}

pub(super) fn encode_hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn decode_hex(text: &str) -> Option<Vec<u8>> {
    let decode_pair = |pair: &[u8]| {
        let digits = std::str::from_utf8(pair).ok().filter(|digits| digits.len() == 2)?;
        u8::from_str_radix(digits, 16).ok()
    };
    text.as_bytes().chunks(2).map(decode_pair).collect()
}
