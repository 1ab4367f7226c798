//! Tests that a thick volume can write all of its blocks, whatever a thin one does, and across
//! power cuts.

use shoal_types::message::Body;
use shoal_types::rng::SeededRng;
use shoal_types::{LayerId, PgEpoch, PgId, Reservation, StoreOp, Version, VolumeId};

use crate::tests::harness::disk::Disk;
use crate::tests::harness::effort;
use crate::tests::harness::model::COMPRESSIBLE;
use crate::tests::harness::rig::{Rig, recover};
use crate::tests::harness::workload::data;

const THICK: u64 = 1;
const THIN: u64 = 2;

struct Volumes {
    rig: Rig,
    rng: SeededRng,
    seq: u64,
    /// `COMPRESSIBLE` or 0.
    kind: u64,
}

impl Volumes {
    /// Returns two volumes, each with the layer of its own number, and the blocks that `THICK` reserves.
    fn new(seed: u64) -> (Self, u64) {
        let mut rng = SeededRng::new(seed);
        let mut rig = Rig::fresh(&mut rng);
        for id in [THICK, THIN] {
            rig.submit(StoreOp::OpenLayer { volume: VolumeId(id), layer: LayerId(id) });
        }
        rig.settle(&mut rng);
        let blocks = rig.store.free_blocks_soft() * rng.range(30, 90) / 100;
        let mut volumes =
            Self { rig, rng, seq: 0, kind: if seed % 2 == 1 { COMPRESSIBLE } else { 0 } };
        volumes.reserve(Some(LayerId(THICK)), blocks);
        (volumes, blocks)
    }

    fn reserve(&mut self, layer: Option<LayerId>, blocks: u64) {
        self.rig.store.set_reservations(&[Reservation { volume: VolumeId(THICK), layer, blocks }]);
    }

    fn submit(&mut self, id: u64, block: u64, body: Body) {
        self.seq += 1;
        self.rig.submit(StoreOp::Write {
            volume: VolumeId(id),
            pg: PgId::new(1, 0),
            layer: LayerId(id),
            block,
            version: Version::new(1, self.seq),
            stamp: PgEpoch(1),
            watermark: Some(Version::new(1, self.seq - 1)),
            body,
            origin: Default::default(),
        });
    }

    /// Returns whether the store accepts the write.
    fn run(&mut self, id: u64, block: u64, body: Body) -> bool {
        self.submit(id, block, body);
        self.rig.settle(&mut self.rng);
        self.rig.ops.last().expect("just submitted").1.expect("the store is idle").is_ok()
    }

    fn write(&mut self, id: u64, block: u64, count: u64) -> bool {
        let seeds: Vec<u64> = (self.seq..self.seq + count).map(|n| n | self.kind).collect();
        self.run(id, block, data(LayerId(id), block, &seeds))
    }

    /// Cuts the power during a write of `THIN` at `block`, and restarts with `blocks` reserved.
    fn crash(&mut self, block: u64, blocks: u64) {
        self.submit(THIN, block, data(LayerId(THIN), block, &[self.seq]));
        for _ in 0..self.rng.below(8) {
            self.rig.step(&mut self.rng);
        }
        let cut = Disk::new(self.rig.disk.power_cut(&mut self.rng));
        let (disk, outcome) = recover(cut, &mut self.rng, |_, _| {});
        self.rig = Rig::new(disk, outcome.expect("the store recovers").0, self.rig.base.clone());
        self.reserve(Some(LayerId(THICK)), blocks);
    }
}

#[test]
fn a_thick_volume_is_never_refused() {
    for seed in 0..4 * effort() {
        let (mut volumes, blocks) = Volumes::new(seed);
        let mut thin_end = 0;
        for _ in 0..150 {
            if volumes.rng.percent(10) {
                volumes.rig.store.set_compressed([VolumeId(THIN)].into(), 20);
                volumes.rig.store.pack_now(VolumeId(THIN));
            }
            if volumes.rng.percent(10) {
                volumes.crash(thin_end, blocks);
            }
            // The thin volume takes all that it can get, also after each discard of the thick one.
            for count in [32, 1] {
                while volumes.write(THIN, thin_end, count) {
                    thin_end += count;
                }
            }
            let block = volumes.rng.below(blocks);
            let count = volumes.rng.range(1, 33).min(blocks - block);
            let is_accepted = if volumes.rng.percent(20) {
                volumes.run(THICK, block, Body::Zero { blocks: count as u32 })
            } else {
                volumes.write(THICK, block, count)
            };
            assert!(is_accepted, "seed {seed}");
        }
        let is_packed = volumes.rig.store.layer_savings(LayerId(THIN)) > 0;
        assert_eq!(is_packed, volumes.kind == COMPRESSIBLE, "seed {seed}");
        assert!(thin_end > 0);
        assert!(is_packed || volumes.write(THIN, 0, 1), "an overwrite needs no space");
        assert!((0..blocks).all(|block| volumes.write(THICK, block, 1)), "seed {seed}");
    }
}

#[test]
fn a_thick_volume_can_overwrite_parts_of_its_packed_data() {
    let (mut volumes, _) = Volumes::new(1);
    volumes.rig.store.set_reservations(&[]);
    let units = volumes.rig.store.free_blocks_soft() * 6 / 10 / 16;
    assert!((0..=units).all(|unit| volumes.write(THICK, unit * 16, 16)));
    volumes.rig.store.set_compressed([VolumeId(THICK)].into(), 20);
    volumes.rig.store.pack_now(VolumeId(THICK));
    volumes.rig.settle(&mut volumes.rng);
    assert!(volumes.rig.store.layer_savings(LayerId(THICK)) > 8 * units as i64);
    volumes.rig.store.set_compressed([].into(), 20);
    volumes.reserve(Some(LayerId(THICK)), (units + 1) * 16);
    volumes.kind = 0;
    assert!((0..).take_while(|block| volumes.write(THIN, *block, 1)).count() > 0);
    assert!((0..units).all(|unit| volumes.write(THICK, unit * 16, 15)));
}

#[test]
fn only_what_does_not_fit_is_reported_as_overcommitted() {
    let (mut volumes, blocks) = Volumes::new(1);
    let free = volumes.rig.store.free_blocks_soft();
    assert!((0..blocks).all(|block| volumes.write(THICK, block, 1)));
    assert_eq!(volumes.rig.store.stats().cells_overcommitted, 0);
    // A snapshot leaves the written blocks behind, and the volume needs all of its space again.
    volumes.reserve(None, 2 * (free + blocks));
    assert!(volumes.rig.store.stats().cells_overcommitted > blocks);
    assert!(!volumes.write(THIN, 0, 1));
    volumes.rig.store.set_reservations(&[]);
    assert!(volumes.write(THIN, 0, 1));
}
