//! The snapshot of the cluster state (`docs/internals/formats/meta.md`). Its layout is older than the
//! tables, so it lists their fields one by one.

use shoal_types::{invariant, mutant};

use crate::codec::{
    Codec, DecodeError, Envelope, Reader, Writer, get_field, open, peek_version, put_field, seal,
};
use crate::hex::Hex;
use crate::{ChangeLog, ClusterState, level};

/// The number that is added to the cluster level to give the format version of a snapshot of the
/// state. No release wrote a lower version.
const VERSION_BEFORE_LEVELS: u16 = 26;

/// The envelope at the first level. The size limit is far above the snapshot of any cluster within
/// [`crate::limits`].
const SNAPSHOT: Envelope =
    Envelope { magic: *b"SHST", version: VERSION_BEFORE_LEVELS + 1, body_max: 1 << 30 };

impl ClusterState {
    /// Encodes a snapshot in an `SHST` envelope, in the layout of the cluster level. It is identical
    /// on all peers at the same log index, whichever versions they run.
    pub fn encode(&self) -> Vec<u8> {
        let level = self.journal.level();
        mutant!(SnapshotAboveLevel => let level = level::supported());
        let mut out = Writer::new(level);
        self.put(&mut out);
        invariant!(out.needed_level() <= level, "a command set a field above the cluster level");
        let version = u16::try_from(level).expect("a small level") + VERSION_BEFORE_LEVELS;
        seal(Envelope { version, ..SNAPSHOT }, &out)
    }

    /// Verifies the envelope of a snapshot, and returns a reader for its body.
    ///
    /// # Errors
    /// If the bytes are corrupt, and [`DecodeError::Newer`] if this version lacks their level.
    pub fn snapshot_body(bytes: &[u8]) -> Result<Reader<'_>, DecodeError> {
        let version = peek_version(bytes).unwrap_or(0).max(SNAPSHOT.version);
        let (body, _) = open(Envelope { version, ..SNAPSHOT }, bytes)?;
        Reader::at_level(body, u32::from(version - VERSION_BEFORE_LEVELS))
    }

    /// Decodes the output of [`Self::encode`], also for a level below [`level::OLDEST`].
    ///
    /// # Errors
    /// If the bytes are corrupt, contain dangling references, or have an unsupported version or
    /// cluster level.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let reader = Self::snapshot_body(bytes)?;
        let level = reader.level();
        let mut state: Self = reader.get_last()?;
        if state.journal.level != level {
            return Err(DecodeError::Malformed { what: "cluster level" });
        }
        if !has_valid_references(&state) {
            return Err(DecodeError::Malformed { what: "references in a snapshot" });
        }
        state.journal.changes = ChangeLog::starting_at(state.journal.map_epoch);
        Ok(state)
    }
}

/// Checks the references that `apply` relies on, because a valid checksum does not rule out a faulty
/// writer. It requires less than [`ClusterState::check`], so that a harmless fault stops no peer.
fn has_valid_references(state: &ClusterState) -> bool {
    let ClusterState { peers, placement, volumes, .. } = state;
    let has_table = |policy: &crate::Policy| {
        placement.table(policy.id).is_some_and(|table| table.len() == policy.pg_count as usize)
    };
    let mut with_settings = placement.auto_grow.iter().chain(placement.deferred_min_in_sync.keys());
    let mut voters = peers.voters.voters.union(&peers.voters.learners);
    let has_data = |id| volumes.with_data(id).is_ok();
    placement.policies.len() == placement.tables.len()
        && placement.policies.values().all(has_table)
        && with_settings.all(|id| placement.policies.contains_key(id))
        && volumes.has_valid_references(placement, &state.snapshot_groups)
        && state.leases.confirmed.iter().all(|id| volumes.contains_key(id))
        && state.disks.values().all(|disk| peers.contains_key(&disk.peer))
        && voters.all(|peer| peers.contains_key(peer))
        && !peers.voters.voters.is_empty()
        && state.sites.mirrors.iter().all(|mirror| !mirror.volumes.is_empty())
        && state.iscsi.targets.iter().all(|target| has_data(target.volume))
        && state.services.iter().all(|service| has_data(service.volume))
        && state.integrity.is_valid(has_data)
}

/// Declares the encoding of a struct as `codec_struct!` does, for fields that are named by their
/// paths.
macro_rules! layout {
    ($($($path:ident).+ $(, since $since:literal)?;)*) => {
        impl Codec for ClusterState {
            fn put(&self, out: &mut Writer) {
                $( put_field!(out, &self.$($path).+ $(, $since)?); )*
            }

            fn get(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
                let mut state = Self::empty(Hex([0; 16]), String::new(), Hex([0; 32]));
                $( state.$($path).+ = get_field!(reader $(, $since)?); )*
                Ok(state)
            }
        }
    };
}

layout! {
    cluster_id; name; authority_key;
    journal.incarnation; journal.level; journal.index; journal.time_ms; journal.clock;
    journal.map_epoch; journal.topology_epoch; journal.counters;
    peers.voters; peers.records; disks.records; placement.policies; placement.tables;
    volumes; snapshot_groups; exports.records;
    exports.held_names, since 2;
    iscsi; units; services.all; access.join_tokens; access.api; sites;
    placement.automatic_policy; alerts; keys; disks.drives; journal.events; requests; faults; outcomes;
    placement.movement; placement.rules; disks.labels; maintenance; disks.fill; placement.rates;
    restored; placement.auto_grow; placement.deferred_min_in_sync;
    leases; losses; history; integrity; tasks;
    documents, since 2;
    peers.tie_break, since 2;
    access.authority, since 2;
    recent, since 5;
    timeline, since 5;
}
