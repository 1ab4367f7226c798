//! Versioned documents, which hold the records on which no rule of the cluster state depends
//! (docs/internals/cluster-state.md). Applying a command compares versions and sizes, and never looks into
//! a body.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use shoal_types::VolumeId;
use ts_rs::TS;

use crate::codec::{Codec, DecodeError, Reader, Writer, codec_struct};
use crate::limits::{DOCUMENT_BYTES_MAX, DOCUMENTS_BYTES_MAX, SHARE_DOCUMENT_BYTES_MAX};
use crate::{Applied, Fault, Kind, Outcome, Rejection, RowLog, check_text};

/// The key of a workload's document, without its name (`src/state/exports/workloads.ts`).
const WORKLOAD_KEY_PREFIX: &str = "workload/";
/// The key of a share's document, without the ID of its volume (`src/state/exports/workloads.ts`).
const SHARE_KEY_PREFIX: &str = "workload/share:";
/// The cluster level from which a share is a document (docs/internals/failover.md).
const SHARE_LEVEL: u32 = 4;

/// One record of the control processes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, TS)]
#[ts(rename = "DocumentRecord")]
pub struct Document {
    /// The key of the document, as `COLLECTION/NAME`.
    pub key: String,
    /// The log index of the last write. A document that is deleted and created again has a new one.
    pub version: u64,
    /// The volume together with whose record the document is deleted.
    pub volume: Option<VolumeId>,
    /// The content, as JSON.
    pub body: String,
}

/// A compare-and-set of one document.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, TS)]
#[serde(deny_unknown_fields)]
pub struct DocumentWrite {
    /// The key of the document, as `COLLECTION/NAME`.
    pub key: String,
    /// The current version, or 0 if the document must not exist.
    pub expected: u64,
    /// The volume together with whose record the document is deleted.
    pub volume: Option<VolumeId>,
    /// The new content, of at most 64 KiB; absent to delete the document.
    pub body: Option<String>,
}

/// All documents, by ascending key.
#[derive(Clone, Debug, Default)]
pub struct Documents {
    all: Vec<Document>,
    pub(crate) log: RowLog<String>,
}

impl Documents {
    /// Returns all documents, by ascending key.
    pub fn all(&self) -> &[Document] {
        &self.all
    }

    pub(crate) fn get(&self, key: &str) -> Option<&Document> {
        self.position(key).ok().map(|at| &self.all[at])
    }

    /// Returns the document whose key is the start of `text`, in a collection in which no key begins
    /// with another.
    pub(crate) fn with_key_that_begins(&self, text: &str) -> Option<&Document> {
        let end = self.all.partition_point(|document| document.key.as_str() <= text);
        self.all[..end].last().filter(|document| text.starts_with(&document.key))
    }

    /// Returns whether a document makes `volume` that of a share, in a cluster at `level`.
    pub(crate) fn has_share(&self, volume: VolumeId, level: u32) -> bool {
        level >= SHARE_LEVEL && self.get(&format!("{SHARE_KEY_PREFIX}{}", volume.0)).is_some()
    }

    /// Returns whether the document of a service lists `volume`. Only the leader's check of a
    /// restricted client calls this, so the result of no command depends on it.
    pub(crate) fn has_service(&self, volume: VolumeId) -> bool {
        let first = self.position(WORKLOAD_KEY_PREFIX).unwrap_or_else(|at| at);
        self.all[first..]
            .iter()
            .take_while(|one| one.key.starts_with(WORKLOAD_KEY_PREFIX))
            .filter(|one| !one.key.starts_with(SHARE_KEY_PREFIX))
            .filter_map(|one| serde_json::from_str::<serde_json::Value>(&one.body).ok())
            .any(|body| {
                let listed = body["settings"]["protocol"]["volumes"].as_array();
                listed.into_iter().flatten().any(|one| one["id"] == volume.0)
            })
    }

    /// Performs all writes at the log index `index` of a cluster at `level`, or none.
    ///
    /// # Errors
    /// [`Rejection::Stale`] if a version differs, [`Rejection::NotFound`] if `is_volume` denies a
    /// volume, and [`Rejection::Limit`] if a document or all of them would be too large.
    pub fn write(
        &mut self,
        writes: &[DocumentWrite],
        index: u64,
        level: u32,
        is_volume: impl Fn(VolumeId) -> bool,
    ) -> Outcome {
        let what = Kind::Document;
        let mut bytes: usize = self.all.iter().map(Document::bytes).sum();
        let mut keys = BTreeSet::new();
        for write in writes {
            check_text(what, &write.key)?;
            if !keys.insert(&write.key) {
                return Err(Rejection::Invalid { what, fault: Fault::Count });
            }
            let old = self.get(&write.key);
            let current = old.map_or(0, |old| old.version);
            if current != write.expected {
                return Err(Rejection::Stale { what, expected: write.expected, current });
            }
            bytes -= old.map_or(0, Document::bytes);
            let Some(body) = &write.body else { continue };
            let is_share = level >= SHARE_LEVEL && write.key.starts_with(SHARE_KEY_PREFIX);
            let max = if is_share { SHARE_DOCUMENT_BYTES_MAX } else { DOCUMENT_BYTES_MAX };
            if body.len() > max {
                return Err(Rejection::Limit { what, max: max as u64 });
            }
            if let Some(volume) = write.volume.filter(|id| !is_volume(*id)) {
                return Err(Rejection::NotFound { what: Kind::Volume, id: volume.0 });
            }
            bytes += write.key.len() + body.len();
        }
        if bytes > DOCUMENTS_BYTES_MAX {
            return Err(Rejection::Limit { what, max: DOCUMENTS_BYTES_MAX as u64 });
        }

        for DocumentWrite { key, volume, body, .. } in writes.iter().cloned() {
            self.log.mark(key.clone());
            let found = self.position(&key).inspect(|&at| drop(self.all.remove(at)));
            let (Ok(at) | Err(at)) = found;
            if let Some(body) = body {
                self.all.insert(at, Document { key, version: index, volume, body });
            }
        }
        Ok(Applied::Done)
    }

    /// Deletes the documents that belong to a volume.
    pub fn forget_volume(&mut self, volume: VolumeId) {
        for document in self.all.extract_if(.., |document| document.volume == Some(volume)) {
            self.log.mark(document.key);
        }
    }

    fn position(&self, key: &str) -> Result<usize, usize> {
        self.all.binary_search_by(|document| document.key.as_str().cmp(key))
    }
}

impl Document {
    fn bytes(&self) -> usize {
        self.key.len() + self.body.len()
    }
}

impl From<Vec<Document>> for Documents {
    fn from(mut all: Vec<Document>) -> Self {
        all.sort_by(|a, b| a.key.cmp(&b.key));
        Self { all, log: RowLog::default() }
    }
}

impl Codec for Documents {
    fn put(&self, out: &mut Writer) {
        self.all.put(out);
    }

    fn get(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self { all: Codec::get(reader)?, log: RowLog::default() })
    }
}

impl PartialEq for Documents {
    fn eq(&self, other: &Self) -> bool {
        self.all == other.all
    }
}

codec_struct!(Document { key, version, volume, body });
codec_struct!(DocumentWrite { key, expected, volume, body });
