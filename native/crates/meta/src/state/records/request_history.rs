//! The history of API requests, which `shoal history` lists: the changes with their actors, and the
//! refusals. Each kind has its own size limit, so that no flood of refusals displaces a change.
//! Entries leave only for lack of room, never because of a clock.

use std::collections::VecDeque;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use ts_rs::TS;

use crate::codec::{Codec, DecodeError, Reader, Writer, codec_enum, codec_struct};
use crate::state::limits::{
    HISTORY_CHANGES_BYTES_MAX, HISTORY_INPUT_BYTES_MAX, HISTORY_REFUSALS_BYTES_MAX,
    HISTORY_STARTED_BYTES_MAX,
};
use crate::state::{Fault, Kind, Rejection, check_text};

/// The encoded size of an entry without its texts.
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
}

/// What became of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, TS)]
#[serde(rename_all = "snake_case")]
pub enum RequestOutcome {
    /// It is running, or its peer stopped before it could report the outcome.
    Started,
    /// It succeeded.
    Done,
    /// It was not carried out.
    Refused,
    /// It ended with an error, such as a timeout, and may have taken effect.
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
}

impl RequestReport {
    pub(in crate::state) fn check(&self) -> Result<(), Rejection> {
        let short = [&self.peer, &self.actor, &self.origin, &self.operation];
        short.into_iter().try_for_each(|text| check_text(Kind::Event, text))?;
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
    /// Returns the encoded size in bytes.
    pub fn bytes(&self) -> usize {
        let RequestReport { peer, actor, origin, operation, input, error, .. } = &self.request;
        let texts = [peer, actor, origin, operation, input, error];
        ENTRY_OVERHEAD_BYTES + texts.iter().map(|text| text.len()).sum::<usize>()
    }
}

impl RequestHistory {
    /// Adds a report. It takes the ID and the time of the report of its start, if there was one.
    pub(in crate::state) fn record(&mut self, request: &RequestReport, now_ms: u64) {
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
        entries.insert(HistoryEntry { id, time_ms, request: request.clone() }, bytes_max);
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
    pub(in crate::state) fn clear(&mut self) {
        *self = Self { last_id: self.last_id, ..Self::default() };
    }
}

impl Entries {
    fn insert(&mut self, entry: HistoryEntry, bytes_max: usize) {
        self.bytes += entry.bytes();
        let at = self.all.partition_point(|other| other.id < entry.id);
        self.all.insert(at, Arc::new(entry));
        while self.bytes > bytes_max {
            self.bytes -= self.all.pop_front().expect("the bytes are those of entries").bytes();
        }
    }

    fn take(&mut self, key: u64) -> Option<Arc<HistoryEntry>> {
        let at = self.all.iter().rposition(|entry| entry.request.key == key)?;
        self.all.remove(at).inspect(|entry| self.bytes -= entry.bytes())
    }
}

impl Codec for Entries {
    fn put(&self, out: &mut Writer) {
        self.all.put(out);
    }

    fn get(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let all = <VecDeque<Arc<HistoryEntry>> as Codec>::get(reader)?;
        Ok(Self { bytes: all.iter().map(|entry| entry.bytes()).sum(), all })
    }
}

codec_struct!(RequestHistory { last_id, started, changes, refusals });
codec_struct!(HistoryEntry { id, time_ms, request });
codec_struct!(RequestReport { key, peer, actor, origin, operation, input, outcome, error });
codec_enum!(RequestOutcome: u8 { 1 => Started, 2 => Done, 3 => Refused, 4 => Failed });
