//! The parts of the outline that a transaction can depend on (`recent_changes.rs`).
//!
//! What the cluster observes is absent: the members of PGs, absences, faults, scrubs, damage, events and
//! the time. Those change at any moment, so no decision can rely on them until its commit, and a rebuild
//! would starve every transaction that has looked at them.

use shoal_types::checksum::crc32c;

use crate::codec::{Codec, Writer};
use crate::{ChangeRecorder, ClusterState};

impl ChangeRecorder<'_> {
    /// Returns the name of each part in the view, with a checksum of its value.
    pub(crate) fn outline_parts(&self) -> Vec<(&'static str, u32)> {
        let state = &*self.0;
        macro_rules! parts {
            ($($name:literal: $($value:expr),+;)*) => {
                vec![$({
                    let mut out = Writer::new(state.journal.level);
                    // A recovery changes parts outside of any entry.
                    state.journal.incarnation.put(&mut out);
                    $( Codec::put(&$value, &mut out); )+
                    ($name, crc32c(&out))
                }),*]
            };
        }
        let ClusterState {
            peers, disks, placement, iscsi, access, sites, alerts, maintenance, ..
        } = state;
        parts! {
            "level": state.journal.level;
            "clock": state.journal.clock;
            "authority": access.authority;
            "authority_key": state.authority_key;
            "peers": peers.records;
            "voters": peers.voters.voters;
            "learners": peers.voters.learners;
            "tie_break": peers.tie_break;
            "disks": disks.records, disks.labels;
            "policies": placement.policies, placement.rules, placement.auto_grow, placement.deferred_min_in_sync;
            "automatic_policy": placement.automatic_policy;
            "movement": placement.movement, placement.rates;
            "iscsi.portals": iscsi.portals;
            "iscsi.hosts": iscsi.hosts;
            "iscsi.targets": iscsi.targets;
            "services": state.services.all;
            "tokens": access.join_tokens;
            "api_tokens": access.api.tokens;
            "api_ca": access.api.ca;
            "api_endpoints": access.api.endpoints;
            "sites.remotes": sites.remotes;
            "sites.mirrors": sites.mirrors;
            "sites.targets": sites.targets;
            "sites.backups": sites.backups;
            "sites.restores": sites.restores;
            "sites.damaged": sites.damaged;
            "sites.verifications": sites.verifications;
            "alerts.targets": alerts.targets;
            "alerts.silences": alerts.silences;
            "keys": state.keys;
            "tasks": state.tasks;
            "settings": maintenance.settings;
            "preferred_zone": maintenance.preferred_zone;
            "losses": state.losses.records;
        }
    }
}
