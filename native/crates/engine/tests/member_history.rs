//! What a store can say of its copies after a recovery of the cluster (rule 32).

mod member_bench;

use member_bench::*;
use shoal_engine::member::*;
use shoal_types::*;

/// After a recovery the record may call a copy in sync that was just being filled. What the store says of it is durable
/// before anything changes, and before it takes a write as one in sync.
#[test]
fn a_copy_is_a_part_from_its_first_change_until_it_counts() {
    let mut bench = Bench::new(true);
    bench.join(8, false);
    bench.answer(Reply::JoinOpened { heads: vec![], layers: vec![], marks: vec![], more: false });
    assert!(is_partial(&bench), "though nothing else is durable yet: {:?}", bench.ops);
    // Whoever leaves it so finds it so.
    let config = MemberConfig { disk: ME, admit_all_pgs: true, copy_window_bytes: 4096 };
    bench.member = Member::new(config, on_disk(&bench));
    bench.ops.clear();
    // The head knows that it is in sync before this store's peer does.
    bench.request(install(3, 9));
    assert!(!is_partial(&bench) && bench.ops.len() == 1);
    let said = bench.of_pg.len();
    bench.request(install(3, 9));
    assert_eq!(bench.of_pg.len(), said, "once");
}

fn is_partial(bench: &Bench) -> bool {
    on_disk(bench).replicas(|_| PgEpoch::ZERO)[0].is_partial
}

fn on_disk(bench: &Bench) -> Recovered {
    let mut own = (Version::ZERO, Version::ZERO);
    for raise in &bench.of_pg {
        raise.watermarks.iter().for_each(|(_, _, ended)| own.0 = own.0.max(*ended));
        raise.newest.iter().for_each(|(_, _, begun)| own.1 = own.1.max(*begun));
    }
    let watermarks = vec![(VolumeId(0), PG, own.0, own.1)];
    let (pgs, layers) = (vec![(PG, PgEpoch(8))], vec![(V, LAYER)]);
    Recovered { pgs, watermarks, layers, ..Recovered::default() }
}
