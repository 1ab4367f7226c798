//! The layers of the head's volume (`docs/internals/snapshots.md`).
//!
//! [`Layers`] owns the current chain and decides which layers a request reads or writes. `cut`
//! seals a layer for a snapshot, `conversion` changes the policy, `sweep` merges and flattens layers, and `ancestors` continues a
//! read in the snapshots that a clone descends from.

mod ancestors;
mod api;
mod conversion;
mod cut;
mod sweep;

use shoal_types::{LayerId, LayerSet, PgView, SnapshotId, mutant};

pub(super) use ancestors::Above;
pub use api::{Ancestor, Chain, ChainReport, CutOrder, CutPhase, Placement, Stall, SweepTask};
pub(super) use sweep::SweepPart;

use super::Head;
use super::pg::PgPhase;
use conversion::HeldRequests;
use cut::Cut;
use sweep::Sweep;

/// The interval at which a report is repeated until the chain shows its effect.
const REPORT_INTERVAL_US: u64 = 500_000;

/// The layers that a sub-request or an extent list covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Scope {
    /// Everything that a client sees, including the ancestors.
    All,
    /// The layers above a snapshot.
    Since(SnapshotId),
    /// One layer of the volume itself.
    Layer(LayerId),
}

/// The head's chain, and the work in progress on it.
#[derive(Clone, Debug)]
pub(super) struct Layers {
    chain: Chain,
    /// The layer that receives new writes. It is below the top only until the head has cut.
    written: LayerId,
    /// How often the ancestors have changed. An extent list must not span such a change.
    ancestor_changes: u32,
    cut: Option<Cut>,
    sweep: Option<Sweep>,
    held: HeldRequests,
}

impl Layers {
    pub(super) fn new(chain: Chain) -> Self {
        let written = first_written(&chain);
        Self {
            chain,
            written,
            ancestor_changes: 0,
            cut: None,
            sweep: None,
            held: HeldRequests::default(),
        }
    }

    pub(super) fn chain(&self) -> &Chain {
        &self.chain
    }

    pub(super) fn written(&self) -> LayerId {
        self.written
    }

    pub(super) fn ancestor_changes(&self) -> u32 {
        self.ancestor_changes
    }

    /// Returns the layer if the volume consists of only that one.
    pub(super) fn flat(&self) -> Option<LayerId> {
        let is_alone = self.chain.ancestors.is_empty() && self.chain.live.len() == 1;
        is_alone.then_some(self.written)
    }

    /// Returns whether the head serves a snapshot, and therefore has no layer of its own.
    pub(super) fn is_read_only(&self) -> bool {
        self.chain.live.is_empty()
    }

    /// Returns the level at which reads begin. Level 0 is the volume itself, and level n is its
    /// n-th ancestor.
    pub(super) fn first_level(&self) -> u8 {
        self.is_read_only().into()
    }

    pub(super) fn last_level(&self) -> u8 {
        self.chain.ancestors.len() as u8
    }

    pub(super) fn is_live(&self, layer: LayerId) -> bool {
        self.chain.live.binary_search(&layer).is_ok()
    }

    /// Returns whether nothing lies beneath `layer`, so that an absent block reads as zeros (rule
    /// S3).
    pub(super) fn is_bottom(&self, layer: LayerId) -> bool {
        mutant!(ClearOverBase => return true);
        self.chain.ancestors.is_empty() && self.chain.live.first() == Some(&layer)
    }

    /// Returns the layer for a client's write that starts now. `unit` is the first block of its
    /// sweep unit (rules S4, S11).
    pub(super) fn target(&self, unit: impl FnOnce() -> u64) -> LayerId {
        mutant!(MergeWithoutRedirect => return self.written);
        let redirect = self.sweep.as_ref().and_then(|sweep| sweep.redirect(self.written, unit));
        redirect.unwrap_or(self.written)
    }

    /// Returns the layers of `scope` at one level, or `None` if its snapshot was deleted.
    pub(super) fn set(&self, scope: Scope, level: u8) -> Option<LayerSet> {
        let all = match level {
            0 => &self.chain.readable,
            _ => &self.chain.ancestors[usize::from(level) - 1].layers,
        };
        match scope {
            Scope::Layer(layer) if level == 0 => Some(LayerSet::single(layer)),
            Scope::All | Scope::Layer(_) => Some(all.clone()),
            Scope::Since(snapshot) => self.base(snapshot).map(|layer| all.above(layer)),
        }
    }

    pub(super) fn base(&self, snapshot: SnapshotId) -> Option<LayerId> {
        self.chain.bases.iter().find(|(id, _)| *id == snapshot).map(|(_, layer)| *layer)
    }

    /// Returns whether a cut or a sweep needs the head's timer.
    pub(super) fn is_busy(&self) -> bool {
        self.cut.is_some()
            || self.sweep.is_some()
            || self.chain.sweep.is_some()
            || self.chain.is_draining
    }

    /// Drops the work in progress, because the head has stopped.
    pub(super) fn stop(&mut self) {
        (self.cut, self.sweep, self.chain.sweep) = (None, None, None);
        self.chain.is_draining = false;
    }

    fn top(&self) -> LayerId {
        self.chain.readable.highest().unwrap_or_default()
    }

    /// Stops using a layer that has been merged completely. The cluster may drop it at any moment,
    /// and this head may not learn of that.
    fn skip_merged_layer(&mut self) {
        let Some((upper, lower)) = self.sweep.as_ref().and_then(Sweep::merged) else { return };
        if self.top() == upper {
            self.chain.readable = self.chain.readable.up_to(lower);
        }
        if self.written == upper {
            self.written = lower;
        }
    }
}

/// Returns the layer to which a head writes before it has cut.
fn first_written(chain: &Chain) -> LayerId {
    chain.cut.map(|order| order.layer).or(chain.readable.highest()).unwrap_or_default()
}

impl Head {
    /// Applies a new chain together with the views of the same cluster state (rule S9).
    pub(super) fn on_chain(&mut self, chain: Chain, views: Vec<PgView>) {
        let old = std::mem::replace(&mut self.layers.chain, chain);
        self.follow_placement();
        if !self.is_granted() {
            self.layers.written = first_written(&self.layers.chain);
        }
        self.layers.skip_merged_layer();
        self.end_obsolete_sweep();
        self.update_cut();
        // No request may be sent with the new chain and an old view, or the other way round.
        let interrupted = self.interrupt_ancestor_reads(&old);
        views.into_iter().for_each(|view| self.on_view(view));
        self.ready.extend(interrupted);
        if old.live.iter().any(|layer| !self.layers.is_live(*layer)) {
            self.forget_dropped_layers();
        }
        self.extents.retain(|scope| match scope {
            Scope::All => true,
            Scope::Since(snapshot) => self.layers.base(snapshot).is_some(),
            Scope::Layer(layer) => self.layers.is_live(layer),
        });
        if self.is_granted() && old.readable.highest() != Some(self.layers.top()) {
            self.open_everywhere(self.layers.top());
        }
        self.release_held_requests();
    }

    /// Restarts the roll-forwards, which would wait forever for a dropped layer (rule S13).
    fn forget_dropped_layers(&mut self) {
        self.forget_layer_requests();
        for pg_ref in self.pgs.refs() {
            if matches!(self.pgs[pg_ref].phase, PgPhase::RollingForward(_)) {
                self.start_collect(pg_ref);
            }
        }
    }

    /// Advances the cut and the sweep. Both begin only when the takeover is complete in every PG.
    pub(super) fn advance_layers(&mut self) {
        if self.layers.is_busy() {
            self.advance_cut();
            self.advance_sweep();
            self.advance_drain();
        }
    }
}
