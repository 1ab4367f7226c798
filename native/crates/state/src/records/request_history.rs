//! The history of API requests, which `shoal history` lists: the changes with their actors, and the
//! refusals. Each kind has its own size limit, so that no flood of refusals displaces a change.
//! Entries leave only for lack of room, never because of a clock, and a flood by one caller
//! displaces that caller's own entries ([`Eviction`]).

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use ts_rs::TS;

use crate::codec::{Codec, DecodeError, Reader, Writer, codec_enum, codec_struct};
use crate::limits::{
    HISTORY_CHANGES_BYTES_MAX, HISTORY_INPUT_BYTES_MAX, HISTORY_REFUSALS_BYTES_MAX, HISTORY_SHARES,
    HISTORY_STARTED_BYTES_MAX,
};
use crate::{Applied, Fault, Kind, Outcome, Rejection, check_text};

/// The encoded size of an entry without its texts, at level 1.
const ENTRY_OVERHEAD_BYTES: usize = 49;

/// What a peer reports about one request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, TS)]
pub struct RequestReport {
    /// A random number that links the report of the start to that of the outcome.
    pub key: u64,
    /// The name of the peer that served the request.
    pub peer: String,
    /// The sender, such as `token ci` or `user root`.
    pub actor: String,
    /// The sender's address or the forwarding peer; empty for a local request.
    pub origin: String,
    /// The API operation, such as `volume.delete`.
    pub operation: String,
    /// The parameters as JSON, without secrets.
    pub input: String,
    /// What became of the request.
    pub outcome: RequestOutcome,
    /// The code and message of the error; empty if there was none.
    pub error: String,
    /// The actor against whose share of the history this entry counts, if that is not `actor`. A
    /// token that was created with another token counts as its first ancestor, so that new tokens
    /// gain no room.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[ts(optional)]
    pub account: Option<String>,
}

/// What became of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, TS)]
#[serde(rename_all = "snake_case")]
pub enum RequestOutcome {
    /// The request is running, or its peer stopped before it could report the outcome.
    Started,
    /// The request succeeded.
    Done,
    /// The request was not carried out.
    Refused,
    /// The request ended with an error, such as a timeout, and may have taken effect.
    Failed,
}

/// An entry of the history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, TS)]
pub struct HistoryEntry {
    /// A sequence number, starting at 1.
    pub id: u64,
    /// When the request was first reported, in ms of cluster time.
    pub time_ms: u64,
    /// The latest report.
    pub request: RequestReport,
}

/// The retained entries of all kinds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RequestHistory {
    last_id: u64,
    started: Entries,
    changes: Entries,
    refusals: Entries,
}

/// Entries by ascending ID. They are shared, because the state is cloned for each backup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Entries {
    all: VecDeque<Arc<HistoryEntry>>,
    bytes: usize,
    /// An index of `all` by account. No account in it is empty.
    accounts: BTreeMap<String, Account>,
}

/// The entries of the request history that count against one actor's share of it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Account {
    /// The IDs of this account's entries, in ascending order.
    ids: VecDeque<u64>,
    bytes: usize,
}

impl RequestReport {
    fn account(&self) -> &str {
        self.account.as_ref().unwrap_or(&self.actor)
    }

    pub(crate) fn check(&self) -> Result<(), Rejection> {
        let short = [&self.peer, &self.actor, &self.origin, &self.operation];
        short
            .into_iter()
            .chain(&self.account)
            .try_for_each(|text| check_text(Kind::Event, text))?;
        let is_valid = |text: &String| {
            text.len() <= HISTORY_INPUT_BYTES_MAX && !text.chars().any(char::is_control)
        };
        if !is_valid(&self.input) || !is_valid(&self.error) {
            return Err(Rejection::Invalid { what: Kind::Event, fault: Fault::Text });
        }
        Ok(())
    }
}

impl HistoryEntry {
    /// Returns the size in bytes with which the entry counts towards the limits.
    pub fn bytes(&self) -> usize {
        let RequestReport { peer, actor, origin, operation, input, error, .. } = &self.request;
        let texts = [peer, actor, origin, operation, input, error].into_iter();
        ENTRY_OVERHEAD_BYTES + texts.chain(&self.request.account).map(String::len).sum::<usize>()
    }
}

impl RequestHistory {
    /// Adds all reports, or none if one is invalid.
    pub(crate) fn record_all(&mut self, requests: &[RequestReport], now_ms: u64) -> Outcome {
        requests.iter().try_for_each(RequestReport::check)?;
        requests.iter().for_each(|request| self.record(request, now_ms));
        Ok(Applied::Done)
    }

    /// Adds a report. It takes the ID and the time of the report of its start, if there was one.
    pub(crate) fn record(&mut self, request: &RequestReport, now_ms: u64) {
        let (id, time_ms) = match self.started.take(request.key) {
            Some(start) => (start.id, start.time_ms),
            None => {
                self.last_id += 1;
                (self.last_id, now_ms)
            }
        };
        let (entries, bytes_max) = match request.outcome {
            RequestOutcome::Started => (&mut self.started, HISTORY_STARTED_BYTES_MAX),
            RequestOutcome::Refused => (&mut self.refusals, HISTORY_REFUSALS_BYTES_MAX),
            RequestOutcome::Done | RequestOutcome::Failed => {
                (&mut self.changes, HISTORY_CHANGES_BYTES_MAX)
            }
        };
        entries.insert(Arc::new(HistoryEntry { id, time_ms, request: request.clone() }));
        entries.shrink_to(bytes_max);
    }

    /// Returns the entries whose ID is below `before`, newest first, until they fill `bytes_max`.
    /// The result is empty only if there is no such entry.
    pub fn page(&self, before: u64, bytes_max: usize) -> Vec<HistoryEntry> {
        let mut sources = [&self.started, &self.changes, &self.refusals].map(|entries| {
            let end = entries.all.partition_point(|entry| entry.id < before);
            entries.all.range(..end).rev().peekable()
        });
        let mut page = Vec::new();
        let mut bytes = 0;
        while page.is_empty() || bytes < bytes_max {
            let heads = sources.iter_mut().filter_map(|one| Some((one.peek()?.id, one)));
            let Some((_, newest)) = heads.max_by_key(|(id, _)| *id) else { break };
            let entry = newest.next().expect("peeked above");
            bytes += entry.bytes();
            page.push(HistoryEntry::clone(entry));
        }
        page
    }

    /// Drops all entries, but continues their numbering.
    pub(crate) fn clear(&mut self) {
        *self = Self { last_id: self.last_id, ..Self::default() };
    }
}

impl Entries {
    fn insert(&mut self, entry: Arc<HistoryEntry>) {
        let account = self.accounts.entry(entry.request.account().to_owned()).or_default();
        account.ids.insert(account.ids.partition_point(|id| *id < entry.id), entry.id);
        account.bytes += entry.bytes();
        self.bytes += entry.bytes();
        self.all.insert(self.position_of(entry.id), entry);
    }

    /// Drops the oldest entry of the account with the most bytes, if that account exceeds its share
    /// ([`HISTORY_SHARES`]), and otherwise the oldest of all. Without the share, thousands of former
    /// tokens would keep their entries permanently, and leave the active callers no room.
    fn shrink_to(&mut self, bytes_max: usize) {
        while self.bytes > bytes_max {
            let charged = self.largest_above(bytes_max / HISTORY_SHARES);
            let at = charged.map_or(0, |account| self.position_of(account.ids[0]));
            self.remove(at);
        }
    }

    fn largest_above(&self, bytes: usize) -> Option<&Account> {
        let above = self.accounts.values().filter(|account| account.bytes > bytes);
        above.max_by_key(|account| account.bytes)
    }

    fn position_of(&self, id: u64) -> usize {
        self.all.partition_point(|entry| entry.id < id)
    }

    fn take(&mut self, key: u64) -> Option<Arc<HistoryEntry>> {
        let at = self.all.iter().rposition(|entry| entry.request.key == key)?;
        Some(self.remove(at))
    }

    fn remove(&mut self, at: usize) -> Arc<HistoryEntry> {
        let entry = self.all.remove(at).expect("the position is that of an entry");
        let name = entry.request.account();
        let account = self.accounts.get_mut(name).expect("every entry is in the index");
        account.ids.remove(account.ids.partition_point(|id| *id < entry.id));
        account.bytes -= entry.bytes();
        if account.ids.is_empty() {
            self.accounts.remove(name);
        }
        self.bytes -= entry.bytes();
        entry
    }
}

impl Codec for Entries {
    fn put(&self, out: &mut Writer) {
        self.all.put(out);
    }

    fn get(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let mut entries = Self::default();
        for entry in <VecDeque<Arc<HistoryEntry>> as Codec>::get(reader)? {
            entries.insert(entry);
        }
        Ok(entries)
    }
}

codec_struct!(RequestHistory { last_id, started, changes, refusals });
codec_struct!(HistoryEntry { id, time_ms, request });
codec_struct!(RequestReport {
    key,
    peer,
    actor,
    origin,
    operation,
    input,
    outcome,
    error,
    account since 2,
});
codec_enum!(RequestOutcome: u8 { 1 => Started, 2 => Done, 3 => Refused, 4 => Failed });
