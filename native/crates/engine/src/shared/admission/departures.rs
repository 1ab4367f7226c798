//! Remembers what has been written since a forwarder left the roster. A suspended forwarder may repeat
//! its unanswered writes only where nothing has been written meanwhile (rule B12).

use std::collections::BTreeMap;
use std::ops::Range;

use shoal_types::mutant;

use crate::shared::api::ForwarderId;

/// The most separate ranges that are remembered for one forwarder. Beyond that, its writes fail.
const RANGES_MAX: usize = 1 << 18;

/// The forwarders that have left the roster of this head a short time ago.
#[derive(Clone, Debug, Default)]
pub(super) struct Departures {
    recent: BTreeMap<ForwarderId, Departure>,
}

#[derive(Clone, Debug)]
struct Departure {
    forget_at_us: u64,
    /// The end of each written range by its start, in bytes. The ranges do not touch.
    written: BTreeMap<u64, u64>,
}

impl Departures {
    pub fn is_empty(&self) -> bool {
        self.recent.is_empty()
    }

    /// Starts to remember the writes for a forwarder whose locks are being released.
    pub fn add(&mut self, id: ForwarderId, forget_at_us: u64) {
        self.recent.insert(id, Departure { forget_at_us, written: BTreeMap::new() });
    }

    /// Records a write that enters the head. If it is a repetition, `repeater` is the generation of its
    /// attachment, whose repeated writes keep their order and so cannot undo each other.
    pub fn record(&mut self, range: Range<u64>, repeater: Option<u64>, now_us: u64) {
        self.recent.retain(|id, departure| {
            if repeater != Some(id.generation) && !range.is_empty() {
                departure.insert(range.clone());
            }
            now_us < departure.forget_at_us && departure.written.len() <= RANGES_MAX
        });
    }

    /// Returns whether it is certain that nothing in `range` has been written since `id` left.
    pub fn is_untouched(&self, id: ForwarderId, range: Range<u64>) -> bool {
        mutant!(RepeatedWithoutHistory => if !self.recent.contains_key(&id) { return true });
        let Some(departure) = self.recent.get(&id) else { return false };
        mutant!(RepeatedOverNewerWrite => return true);
        departure.written.range(..range.end).next_back().is_none_or(|(_, end)| *end <= range.start)
    }
}

impl Departure {
    fn insert(&mut self, Range { mut start, mut end }: Range<u64>) {
        while let Some((&first, &last)) = self.written.range(..=end).next_back()
            && last >= start
        {
            self.written.remove(&first);
            start = start.min(first);
            end = end.max(last);
        }
        self.written.insert(start, end);
    }
}
