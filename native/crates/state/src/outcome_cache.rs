//! Caches the outcomes of recent proposals, so that a retry returns the first outcome and is not
//! applied again.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;

use crate::Outcome;
use crate::codec::{Codec, DecodeError, Reader, Writer, decode_leveled, encode_leveled};
use crate::hex::ProposalId;
use crate::limits::{CACHED_OUTCOME_BYTES_MAX, CACHED_OUTCOMES_MAX};

/// The size of an outcome's tag. A cached outcome names its level, because it outlasts an upgrade.
const TAG_BYTES: usize = 1;

/// A FIFO cache, bounded by count and by bytes. A retry is deduplicated only while its entry
/// remains. Clones share the entries until one changes, because they are most of a small state.
#[derive(Clone, Debug, Default)]
pub struct OutcomeCache(Arc<Entries>);

#[derive(Clone, Debug, Default)]
struct Entries {
    order: VecDeque<(ProposalId, Bytes)>,
    by_id: BTreeMap<ProposalId, Bytes>,
    bytes: usize,
}

impl OutcomeCache {
    pub fn get(&self, id: ProposalId) -> Option<Outcome> {
        self.0
            .by_id
            .get(&id)
            .map(|bytes| decode_leveled::<TAG_BYTES, _>(bytes).expect("encoded by remember"))
    }

    pub fn remember(&mut self, id: ProposalId, outcome: &Outcome) {
        Arc::make_mut(&mut self.0).remember(id, outcome);
    }
}

impl Entries {
    fn remember(&mut self, id: ProposalId, outcome: &Outcome) {
        self.push(id, encode_leveled::<TAG_BYTES, _>(outcome).into());
        while self.order.len() > CACHED_OUTCOMES_MAX || self.bytes > CACHED_OUTCOME_BYTES_MAX {
            if self.order.len() == 1 {
                break;
            }
            let (oldest, bytes) = self.order.pop_front().expect("longer than one");
            self.bytes -= bytes.len();
            self.by_id.remove(&oldest);
        }
    }

    fn push(&mut self, id: ProposalId, bytes: Bytes) {
        self.bytes += bytes.len();
        self.by_id.insert(id, bytes.clone());
        self.order.push_back((id, bytes));
    }
}

impl Codec for OutcomeCache {
    fn put(&self, out: &mut Writer) {
        self.0.order.put(out);
    }

    fn get(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let mut cache = Entries::default();
        let order: VecDeque<(ProposalId, Bytes)> = Codec::get(reader)?;
        for (id, bytes) in order {
            let _: Outcome = decode_leveled::<TAG_BYTES, _>(&bytes)?;
            if cache.by_id.contains_key(&id) {
                return Err(DecodeError::Malformed { what: "outcome cache" });
            }
            cache.push(id, bytes);
        }
        Ok(Self(Arc::new(cache)))
    }
}
