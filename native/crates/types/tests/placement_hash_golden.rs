//! Checks the placement hash against the golden table that the TypeScript tests also read.

use shoal_types::{VolumeId, placement_hash};

const GOLDEN: &str = include_str!("../../../../test/golden/placement-hash.json");

/// Extracts a number from one line of the table: `{"volume": "…", "extent": "…", "hash": …, "pgs":
/// …, "pg": …}`.
fn field(line: &str, name: &str) -> u64 {
    let key = format!("\"{name}\": ");
    let start = line.find(&key).unwrap_or_else(|| panic!("no {name} in {line}")) + key.len();
    let digits: String =
        line[start..].trim_start_matches('"').chars().take_while(char::is_ascii_digit).collect();
    digits.parse().unwrap_or_else(|_| panic!("{name} is not a number in {line}"))
}

#[test]
fn hash_matches_the_golden_table() {
    let mut cases = 0;
    for line in GOLDEN.lines().filter(|line| line.contains("volume")) {
        let volume = VolumeId(field(line, "volume"));
        let extent = field(line, "extent");
        let hash = placement_hash::extent_hash(volume, extent);
        let pg = placement_hash::pg_index(volume, extent, field(line, "pgs") as u32);
        assert_eq!(u64::from(hash), field(line, "hash"), "{line}");
        assert_eq!(u64::from(pg), field(line, "pg"), "{line}");
        cases += 1;
    }
    assert!(cases >= 100, "only {cases} cases");
}
