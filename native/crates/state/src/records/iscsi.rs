//! The records of iSCSI: portals, hosts, targets and their unit records (`docs/internals/iscsi.md`).

use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};
use shoal_engine::shared::{ForwarderId, UnitVersion};
use shoal_types::{HeadEpoch, PeerId, VolumeId};
use ts_rs::TS;

use crate::codec::codec_struct;
use crate::hex::Hex;
use crate::limits::{HOST_ENTRIES_MAX, PEERS_MAX};
use crate::{Fault, Kind, Rejection, check_name, check_text};

/// The configuration of iSCSI. It contains no secret in the clear.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, TS)]
pub struct Iscsi {
    /// The portals, at most one per peer.
    pub portals: Vec<Portal>,
    /// The hosts, oldest first.
    pub hosts: Vec<Host>,
    /// The targets, oldest first, at most one per volume.
    pub targets: Vec<IscsiTarget>,
}

/// The address at which a peer accepts initiators.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, TS)]
#[ts(rename = "PortalRecord")]
pub struct Portal {
    /// The peer that listens.
    pub peer: PeerId,
    /// An IP address and a port.
    pub address: String,
    /// The result of the peer's last attempt to listen there, once it has made one.
    pub report: Option<PortalReport>,
}

/// What a peer reports about its portal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, TS)]
pub struct PortalReport {
    /// The X25519 key to which CHAP secrets are sealed for the peer (rule G16).
    pub sealing_key: Hex<32>,
    /// Why the peer cannot listen, if it cannot.
    pub error: Option<String>,
}

/// The cluster level from which every peer enforces the secret of a host over NVMe.
const NVME_SECRETS_LEVEL: u32 = 5;

/// A machine that may be given access to targets (rule G15).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, TS)]
#[ts(rename = "HostRecord")]
pub struct Host {
    /// The name of the host, which is unique within the cluster. It is also the host's CHAP user
    /// name.
    pub name: String,
    /// The host's iSCSI names, in lower case, and its NVMe qualified names. No other host has one
    /// of them.
    pub initiators: Vec<String>,
    /// The networks from which it may connect, as `address/bits`. An empty list admits all.
    pub networks: Vec<String>,
    /// The host's CHAP secrets, if it must authenticate itself.
    pub chap: Option<HostChap>,
}

/// The CHAP secrets of a host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, TS)]
pub struct HostChap {
    /// A random number that changes with the secrets.
    pub id: Hex<8>,
    /// Whether there is a second secret, with which targets authenticate themselves.
    pub is_mutual: bool,
    /// The secrets, once for each peer that has had a portal or has served the host over NVMe.
    pub copies: Vec<SealedSecrets>,
    /// Whether the discovery of targets needs the secret too. It does not for a secret from before
    /// level 5, whose host may be configured without it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[ts(as = "Option<bool>", optional)]
    pub guards_discovery: bool,
}

/// CHAP secrets that only one peer can read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, TS)]
pub struct SealedSecrets {
    /// The peer that can open these secrets.
    pub peer: PeerId,
    /// The sealed box, in base64.
    pub sealed: String,
}

/// A shared volume that is served over iSCSI (rule G1).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, TS)]
pub struct IscsiTarget {
    /// The ID of the target, which is allocated from the same counter as those of exports.
    pub id: u64,
    /// The volume that the target serves.
    pub volume: VolumeId,
    /// The iSCSI name, which is unique within the cluster.
    pub name: String,
    /// The peers that serve the target, by ascending tag.
    pub gateways: Vec<Gateway>,
    /// The newest portal group tag. Tags are never reused (rule G2).
    pub last_tag: u16,
    /// The hosts that may log in.
    pub access: Vec<HostAccess>,
    /// Whether the gateways serve it. A cluster recovery clears this (rule G9).
    pub is_enabled: bool,
    /// Whether the volume stays shared when the target is deleted.
    pub was_shared: bool,
}

/// A peer that serves a target.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, TS)]
#[ts(rename = "GatewayRecord")]
pub struct Gateway {
    /// The peer, which has a portal.
    pub peer: PeerId,
    /// The iSCSI portal group tag of this gateway.
    pub tag: u16,
}

/// The permission of a host to use a target.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, TS)]
pub struct HostAccess {
    /// The name of the host.
    pub host: String,
    /// Whether it may neither write nor reserve.
    pub read_only: bool,
}

/// The request of a gateway that changes a unit record, and the head that proposes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, TS)]
pub struct UnitAuthor {
    /// The head that holds the lock of the whole volume.
    pub head_epoch: HeadEpoch,
    /// The generation of the gateway's attachment.
    pub generation: u64,
    /// The epoch of its forwarder.
    pub epoch: u64,
    /// The number of the request.
    pub number: u64,
}

/// The unit record of a target (rule G9). Only the crate `scsi` interprets it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoredUnit {
    /// Grows with each change of `record`, and with each revocation of access.
    pub revision: u64,
    /// The last request of a gateway that changed it.
    pub author: Option<UnitAuthor>,
    /// The encoded record, which is empty at first.
    pub record: Vec<u8>,
}

impl StoredUnit {
    /// Returns the revision of the SCSI reservations and the request that last changed them, which
    /// the head's peer needs to check the requests of gateways.
    pub fn version(&self) -> UnitVersion {
        let request = |UnitAuthor { generation, epoch, number, .. }| {
            (ForwarderId { generation, epoch }, number)
        };
        UnitVersion { revision: self.revision, author: self.author.map(request) }
    }
}

impl Iscsi {
    /// Returns the portal of a peer.
    pub fn portal(&self, peer: PeerId) -> Option<&Portal> {
        self.portals.iter().find(|portal| portal.peer == peer)
    }

    /// Returns the target of a volume. It takes time linear in the number of targets.
    pub fn target(&self, volume: VolumeId) -> Option<&IscsiTarget> {
        self.targets.iter().find(|target| target.volume == volume)
    }

    /// Removes the portal, the gateways and the secrets of a peer that has no attachment.
    pub(crate) fn forget_peer(&mut self, peer: PeerId) {
        self.portals.retain(|portal| portal.peer != peer);
        self.targets.iter_mut().for_each(|target| target.gateways.retain(|one| one.peer != peer));
        for chap in self.hosts.iter_mut().filter_map(|host| host.chap.as_mut()) {
            chap.copies.retain(|copy| copy.peer != peer);
        }
    }
}

impl IscsiTarget {
    /// Returns the portal group tag of a peer, if it is a gateway.
    pub fn tag_of(&self, peer: PeerId) -> Option<u16> {
        self.gateways.iter().find(|gateway| gateway.peer == peer).map(|gateway| gateway.tag)
    }
}

impl Host {
    /// Returns the fingerprints of the certificates by which it authenticates itself over TLS.
    pub fn certificates(&self) -> impl Iterator<Item = Hex<32>> {
        self.initiators.iter().filter_map(|entry| Self::certificate(entry))
    }

    /// Returns the host's initiator names: the entries of `initiators` that are not certificate
    /// fingerprints, and that a client only has to state.
    pub fn initiator_names(&self) -> impl Iterator<Item = &String> {
        self.initiators.iter().filter(|entry| Self::certificate(entry).is_none())
    }

    /// Returns the fingerprint of a certificate if a host's `entry` is one, which has the form
    /// `sha256:HEX`.
    fn certificate(entry: &str) -> Option<Hex<32>> {
        Hex::parse(entry.strip_prefix("sha256:")?)
    }

    pub(crate) fn check(&self, level: u32) -> Result<(), Rejection> {
        let invalid = |fault| Err(Rejection::Invalid { what: Kind::Host, fault });
        let is_secret_ignored = self.chap.is_some() && level < NVME_SECRETS_LEVEL;
        check_name(Kind::Host, &self.name)?;
        let copies = self.chap.as_ref().map_or(&[][..], |chap| &chap.copies);
        let is_bounded = (1..=HOST_ENTRIES_MAX).contains(&self.initiators.len())
            && self.networks.len() <= HOST_ENTRIES_MAX
            && copies.len() <= PEERS_MAX;
        if !is_bounded {
            return invalid(Fault::Count);
        }
        for name in self.initiator_names() {
            if !name.starts_with(NQN_PREFIX) {
                check_iscsi_name(Kind::Host, name)?;
            } else if is_secret_ignored || !self.networks.is_empty() {
                return invalid(Fault::NqnRestricted);
            } else {
                check_nqn(Kind::Host, name)?;
            }
        }
        if self.networks.iter().any(|network| Network::parse(network).is_none()) {
            return invalid(Fault::Network);
        }
        copies.iter().try_for_each(|copy| check_text(Kind::Host, &copy.sealed))
    }
}

/// A range of IP addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Network {
    address: IpAddr,
    /// The number of trailing bits in which its addresses differ.
    host_bits: u32,
}

impl Network {
    /// Parses `address/bits`.
    pub fn parse(text: &str) -> Option<Self> {
        let (address, bits) = text.split_once('/')?;
        let address: IpAddr = address.parse().ok()?;
        let width: u32 = if address.is_ipv4() { 32 } else { 128 };
        Some(Self { address, host_bits: width.checked_sub(bits.parse().ok()?)? })
    }

    /// Returns whether the network includes an address.
    pub fn contains(&self, address: IpAddr) -> bool {
        let difference = match (self.address, address.to_canonical()) {
            (IpAddr::V4(ours), IpAddr::V4(other)) => u128::from(ours.to_bits() ^ other.to_bits()),
            (IpAddr::V6(ours), IpAddr::V6(other)) => ours.to_bits() ^ other.to_bits(),
            _ => return false,
        };
        difference.checked_shr(self.host_bits).unwrap_or(0) == 0
    }
}

/// Checks an iSCSI name (RFC 7143, 4.2.7). Underscores are admitted, because initiators derive their
/// names from host names.
pub(crate) fn check_iscsi_name(what: Kind, name: &str) -> Result<(), Rejection> {
    let is_plain = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b"-.:_".contains(&b);
    let has_type = ["iqn.", "eui.", "naa."].iter().any(|prefix| name.starts_with(prefix));
    if has_type && (5..=223).contains(&name.len()) && name.bytes().all(is_plain) {
        return Ok(());
    }
    Err(Rejection::Invalid { what, fault: Fault::IscsiName })
}

const NQN_PREFIX: &str = "nqn.";

/// Checks an NVMe qualified name (NVMe Base Specification 2.0, 4.5). It becomes the name of a
/// directory in configfs, so fewer characters are admitted than the specification allows.
pub(crate) fn check_nqn(what: Kind, name: &str) -> Result<(), Rejection> {
    let is_plain = |b: u8| b.is_ascii_alphanumeric() || b"-.:_".contains(&b);
    if name.starts_with(NQN_PREFIX) && (5..=223).contains(&name.len()) && name.bytes().all(is_plain)
    {
        return Ok(());
    }
    Err(Rejection::Invalid { what, fault: Fault::Nqn })
}

/// Checks the address of an iSCSI portal. Initiators are sent to the address of a portal, so it
/// must name one machine.
pub(crate) fn check_portal_address(text: &str) -> Result<(), Rejection> {
    match text.parse::<SocketAddr>() {
        Ok(address) if address.port() != 0 && !address.ip().is_unspecified() => Ok(()),
        _ => Err(Rejection::Invalid { what: Kind::Portal, fault: Fault::SocketAddress }),
    }
}

codec_struct!(Iscsi { portals, hosts, targets });
codec_struct!(Portal { peer, address, report });
codec_struct!(PortalReport { sealing_key, error });
codec_struct!(Host { name, initiators, networks, chap });
codec_struct!(HostChap { id, is_mutual, copies, guards_discovery since 5 });
codec_struct!(SealedSecrets { peer, sealed });
codec_struct!(IscsiTarget { id, volume, name, gateways, last_tag, access, is_enabled, was_shared });
codec_struct!(Gateway { peer, tag });
codec_struct!(HostAccess { host, read_only });
codec_struct!(UnitAuthor { head_epoch, generation, epoch, number });
codec_struct!(StoredUnit { revision, author, record });
