//! Tells whether anything that a transaction has read has changed since
//! (`docs/internals/cluster-state.md`). Each part of the state has a name, which follows its path in
//! the [view](crate::StateView). The state keeps the hashes of the names that changed last.
//!
//! A rejection must be the same on all peers, so this record is replicated. For the same reason it
//! compares values: which records a handler borrows may differ between two releases.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use shoal_types::checksum::crc32c;
use shoal_types::mutant;
use ts_rs::TS;

use crate::codec::{Codec, DecodeError, Reader, Writer, codec_struct};
use crate::limits::RECENT_CHANGES_MAX;
use crate::{ClusterState, Command, Kind, Rejection, StateChanges, StateCursor, Volume};

/// The cluster level from which changes are recorded, and a batch may have a guard.
pub(crate) const TRANSACTION_LEVEL: u32 = 5;
/// The number of transactions whose changes are kept for their replies.
const REPLIES_MAX: usize = 32;

/// What a transaction has read. It makes a batch conditional.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, TS)]
#[serde(deny_unknown_fields)]
pub struct ReadGuard {
    /// The incarnation of the state that was read.
    pub incarnation: u32,
    /// The log index of the state that was read.
    pub index: u64,
    /// The names of the parts that were read, such as `peers` or `volumes/7.name`.
    pub reads: Vec<String>,
    /// Whether the proposer will ask what this batch has changed.
    pub has_reply: bool,
}

codec_struct!(ReadGuard { incarnation, index, reads, has_reply });

/// The parts of the state that the latest log entries have changed.
#[derive(Clone, Debug, Default)]
pub struct RecentChanges {
    /// The log index of the newest change that is no longer listed.
    forgotten_until: u64,
    /// The log index of each change, with the hash of the part's name, oldest first.
    changes: VecDeque<(u64, u32)>,
    /// The checksum of each part of the outline, in the order of `outline_parts`.
    checksums: Vec<u32>,
    /// What the latest transactions with a reply have changed. It is not part of the snapshot.
    replies: VecDeque<Arc<StateChanges>>,
}

impl RecentChanges {
    fn record(&mut self, index: u64, names: &BTreeSet<String>) {
        self.changes.extend(names.iter().map(|name| (index, crc32c(name.as_bytes()))));
        while self.changes.len() > RECENT_CHANGES_MAX {
            self.forgotten_until = self.changes.pop_front().expect("the list is full").0;
        }
    }

    /// Returns the log index of a change after `guard.index` that may concern one of its reads.
    fn conflict_with(&self, guard: &ReadGuard) -> Option<u64> {
        if guard.index < self.forgotten_until && !guard.reads.is_empty() {
            return Some(self.forgotten_until);
        }
        let read: BTreeSet<u32> = guard.reads.iter().map(|name| crc32c(name.as_bytes())).collect();
        let mut later = self.changes.iter().rev().take_while(|(index, _)| *index > guard.index);
        later.find(|(_, name)| read.contains(name)).map(|(index, _)| *index)
    }
}

impl ReadGuard {
    /// Checks that nothing which was read has changed in `state`.
    pub(crate) fn check(&self, state: &ClusterState) -> Result<(), Rejection> {
        mutant!(ReadsUnchecked => return Ok(()));
        let is_recovered = self.incarnation != state.incarnation();
        match is_recovered.then(|| state.index()).or_else(|| state.recent.conflict_with(self)) {
            Some(current) => {
                Err(Rejection::Stale { what: Kind::Transaction, expected: self.index, current })
            }
            None => Ok(()),
        }
    }
}

impl StateChanges {
    /// Returns what the transaction at log index `index` has changed, without any later change. It is
    /// known only for the latest transactions with a reply.
    pub fn of_transaction(index: u64, state: &ClusterState) -> Option<Self> {
        state.recent.replies.iter().find(|one| one.index == index).map(|one| (**one).clone())
    }
}

/// Keeps the record of the recent changes of a state.
pub struct ChangeRecorder<'a>(pub &'a mut ClusterState);

impl ChangeRecorder<'_> {
    /// Begins the record for a state that no log has produced. `changes` has the form of [`Self::list`].
    pub fn begin(mut self, changes: Vec<(u64, u32)>) {
        if self.0.level() >= TRANSACTION_LEVEL {
            self.0.recent.changes = changes.into();
            self.name_outline_changes(&mut BTreeSet::new());
        }
    }

    /// Returns the log index of each recent change, with the hash of the part's name, oldest first.
    pub fn list(self) -> Vec<(u64, u32)> {
        self.0.recent.changes.iter().copied().collect()
    }

    /// Begins a log entry, and returns the moment before it.
    pub(crate) fn before_entry(self) -> StateCursor {
        // A recovery changes volumes outside of any entry.
        self.0.volumes.take_originals();
        self.0.cursor()
    }

    /// Records what the current log entry has changed.
    pub(crate) fn record_entry(mut self) {
        let index = self.0.index();
        let before = self.0.volumes.take_originals();
        self.0.volumes.log_trees(index, &before);
        if self.0.level() < TRANSACTION_LEVEL {
            return;
        }
        let mut names = BTreeSet::new();
        for (id, old) in &before {
            name_volume_changes(old.as_ref(), self.0.volumes.get(id), &mut names);
        }
        if self.name_row_changes(&mut names).is_none() {
            self.0.recent.forgotten_until = index;
        }
        if self.0.journal.outline_index() == index {
            self.name_outline_changes(&mut names);
        }
        self.0.recent.record(index, &names);
    }

    /// Keeps what `command` has changed since `before`, if its proposer will ask for that.
    pub(crate) fn keep_reply(self, command: &Command, before: &StateCursor) {
        let Command::Batch { guard: Some(ReadGuard { has_reply: true, .. }), .. } = command else {
            return;
        };
        let changes = before.short_changes_in(self.0).map(Arc::new);
        let replies = &mut self.0.recent.replies;
        replies.extend(changes);
        if replies.len() > REPLIES_MAX {
            replies.pop_front();
        }
    }

    /// Adds the changed documents, exports and held names. Returns `None` if they are too many to list.
    fn name_row_changes(&self, names: &mut BTreeSet<String>) -> Option<()> {
        let previous = self.0.index() - 1;
        for key in self.0.documents.log.after(previous)? {
            let kind = key.split('/').next().unwrap_or_default();
            names.extend([format!("documents/{kind}/"), format!("documents/{key}")]);
            names.insert("documents".into());
        }
        for (_, volume) in self.0.exports.log.after(previous)? {
            names.extend(["exports".into(), format!("exports/{}", volume.0)]);
        }
        if self.0.exports.name_log.has_changes_after(previous) {
            names.insert("held_names".into());
        }
        Some(())
    }

    fn name_outline_changes(&mut self, names: &mut BTreeSet<String>) {
        let parts = self.outline_parts();
        for (at, (name, checksum)) in parts.iter().enumerate() {
            if self.0.recent.checksums.get(at) != Some(checksum) {
                names.insert((*name).into());
            }
        }
        self.0.recent.checksums = parts.into_iter().map(|(_, checksum)| checksum).collect();
    }
}

/// Adds the names under which a transaction can have read the difference between two versions of a
/// record: by its ID, by its name, or in a scan of the table.
fn name_volume_changes(old: Option<&Volume>, new: Option<&Volume>, names: &mut BTreeSet<String>) {
    let Some(either) = old.or(new) else { return };
    let table = if either.reader.is_some() { "readers" } else { "volumes" };
    let row = format!("{table}/{}", either.id.0);
    if let (Some(old), Some(new)) = (old, new) {
        for field in changed_fields(old, new) {
            names.extend([format!("{table}.{field}"), format!("{row}.{field}")]);
        }
    } else {
        names.extend([table.into(), row]);
    }
    let name_of = |one: &Volume| {
        let is_found = one.is_active() && one.recycled.is_none() && one.reader.is_none();
        is_found.then(|| format!("names/{}", one.name))
    };
    let (old_name, new_name) = (old.and_then(name_of), new.and_then(name_of));
    if old_name != new_name {
        names.extend(old_name.into_iter().chain(new_name));
    }
}

fn changed_fields(old: &Volume, new: &Volume) -> Vec<&'static str> {
    // The pattern has no `..`, so a new field does not compile until it is listed.
    macro_rules! compare {
        ($($field:ident)*) => {{
            let Volume { id: _, $($field),* } = old;
            [$((*$field != new.$field).then_some(stringify!($field))),*]
        }};
    }
    let fields = compare!(
        name size_bytes block_size policy lineage tree parent reader conversion encryption rekey job
        sweeps schedules state created_ms head generation shared is_handing_over attachments forwarders
        fencing fenced labels limits weight is_thick plan is_compressed pack_requests protected recycled
        keeps_snapshots is_cached expiry fill
    );
    fields.into_iter().flatten().collect()
}

impl PartialEq for RecentChanges {
    fn eq(&self, other: &Self) -> bool {
        (self.forgotten_until, &self.changes, &self.checksums)
            == (other.forgotten_until, &other.changes, &other.checksums)
    }
}

impl Codec for RecentChanges {
    fn put(&self, out: &mut Writer) {
        self.forgotten_until.put(out);
        self.changes.put(out);
        self.checksums.put(out);
    }

    fn get(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let (forgotten_until, (changes, checksums)) = Codec::get(reader)?;
        Ok(Self { forgotten_until, changes, checksums, replies: VecDeque::new() })
    }
}
