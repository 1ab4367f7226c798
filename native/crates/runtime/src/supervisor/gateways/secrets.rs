//! The CHAP secrets of hosts (rule G16). The cluster state has them sealed to each peer with a portal.
//! This module opens this peer's copies, and seals new ones for the peers that lack theirs.

use std::collections::HashMap;
use std::sync::Arc;

use shoal_iscsi::Credentials;
use shoal_meta::hex::Hex;
use shoal_meta::state::{Command, Host, Iscsi, Portal, SealedSecrets};
use shoal_types::PeerId;
use shoal_wire::identity::sealed_box::{OpeningKey, seal};

use super::Subject;
use crate::os::random;
use crate::threads::io::fronts::iscsi::Proof;

/// The character between a host's CHAP secret and the mutual one, where both are sealed together.
pub(super) const SEPARATOR: char = '\n';

pub(super) struct Secrets {
    key: Arc<OpeningKey>,
    /// The CHAP secrets that this peer has decrypted, by their ID.
    opened: HashMap<Hex<8>, String>,
}

impl Secrets {
    pub(super) fn new(key: &Arc<OpeningKey>) -> Self {
        Self { key: key.clone(), opened: HashMap::new() }
    }

    /// Decrypts the CHAP secrets that the cluster state newly holds for this peer. Returns the
    /// commands that store an encrypted copy for each other gateway that lacks one.
    pub(super) fn follow(&mut self, iscsi: &Iscsi, me: PeerId) -> Vec<(Subject, Command)> {
        let mut known = std::mem::take(&mut self.opened);
        let mut proposals = Vec::new();
        for (host, chap) in iscsi.hosts.iter().filter_map(|host| Some((host, host.chap.as_ref()?)))
        {
            let copy_of = |peer| chap.copies.iter().find(|copy| copy.peer == peer);
            let open = || String::from_utf8(self.key.open(&copy_of(me)?.sealed)?).ok();
            let Some(secrets) = known.remove(&chap.id).or_else(open) else { continue };
            let lacking = iscsi.portals.iter().filter(|portal| copy_of(portal.peer).is_none());
            for copy in lacking.filter_map(|portal| seal_for(portal, &secrets)) {
                let subject = Subject::Secrets(host.name.clone(), copy.peer);
                let name = host.name.clone();
                let id = chap.id;
                proposals.push((subject, Command::AddHostSecrets { name, id, copy }));
            }
            self.opened.insert(chap.id, secrets);
        }
        proposals
    }

    pub(super) fn proof(&self, host: &Host) -> Proof {
        let Some(chap) = &host.chap else { return Proof::None };
        let Some(secrets) = self.opened.get(&chap.id) else { return Proof::Unknown };
        let mut secrets = secrets.split(SEPARATOR).map(str::to_owned);
        let secret = secrets.next().expect("a split has a first part");
        Proof::Chap(Credentials {
            user: host.name.clone(),
            secret,
            mutual_secret: secrets.next(),
            guards_discovery: chap.guards_discovery,
        })
    }
}

/// Encrypts CHAP secrets for the peer of an iSCSI portal. Returns `None` if that peer has not
/// reported its public key yet.
pub(super) fn seal_for(portal: &Portal, secrets: &str) -> Option<SealedSecrets> {
    let key = portal.report.as_ref()?.sealing_key;
    Some(SealedSecrets {
        peer: portal.peer,
        sealed: seal(&key.0, secrets.as_bytes(), &random::bytes())?,
    })
}
