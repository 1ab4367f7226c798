//! Tests of the envelope and of strict decoding.

use std::collections::{BTreeMap, BTreeSet};

use shoal_state::codec::*;
use shoal_state::hex::Hex;
use shoal_state::level;

const KIND: Envelope = Envelope { magic: *b"TEST", version: 2, body_max: 1000 };

#[test]
fn envelope_round_trip() {
    let sealed = seal(KIND, b"body");
    assert_eq!(open(KIND, &sealed).unwrap(), (&b"body"[..], Masks::default()));
}

#[test]
fn every_bit_flip_and_truncation_is_detected() {
    let sealed = seal(KIND, b"some body");
    for bit in 0..sealed.len() * 8 {
        let mut damaged = sealed.clone();
        damaged[bit / 8] ^= 1 << (bit % 8);
        assert!(open(KIND, &damaged).is_err(), "bit {bit}");
    }
    for len in 0..sealed.len() {
        assert!(open(KIND, &sealed[..len]).is_err());
    }
}

#[test]
fn other_versions_and_unknown_features_are_rejected() {
    let newer = seal(Envelope { version: 3, ..KIND }, b"");
    let refused = open(KIND, &newer);
    assert_eq!(refused, Err(DecodeError::Incompatible { what: "version", found: 3 }));
    let older = seal(Envelope { version: 1, ..KIND }, b"");
    assert_eq!(open(KIND, &older), Err(DecodeError::Incompatible { what: "version", found: 1 }));
    let with = |at: usize, bits: u8| {
        let mut patched = seal(KIND, b"x");
        patched[at] = bits;
        let crc = shoal_types::checksum::crc32c(&patched[..28]);
        let crc = shoal_types::checksum::crc32c_seeded(crc, b"x");
        patched[28..32].copy_from_slice(&crc.to_le_bytes());
        patched
    };
    for (at, what) in [(12, "ro-compat mask"), (16, "incompat mask")] {
        assert_eq!(open(KIND, &with(at, 4)), Err(DecodeError::Incompatible { what, found: 4 }));
    }
    assert_eq!(open(KIND, &with(8, 1)).unwrap().1.compat, 1);
}

#[derive(Clone, Debug, Default, PartialEq)]
struct Record {
    old: u8,
    added: u8,
    nested: Option<Nested>,
}

#[derive(Clone, Debug, Default, PartialEq)]
struct Nested {
    latest: u8,
}

#[derive(Debug, PartialEq)]
enum Change {
    Set { record: Record, flag: bool },
    Added,
}

codec_struct!(Record { old, added since 2, nested since 2 });
codec_struct!(Nested { latest since 3 });
codec_enum!(Change: u8 { 1 => Set { record, flag since 2 }, 2 since 2 => Added });

#[test]
fn each_level_has_its_own_layout() {
    level::act_as(3);
    let record = Record { old: 7, added: 8, nested: Some(Nested { latest: 9 }) };
    let at_level_2 = Record { nested: Some(Nested::default()), ..record.clone() };
    for (level, bytes, read) in [
        (1, vec![7], Record { old: 7, ..Record::default() }),
        (2, vec![7, 8, 1], at_level_2),
        (3, vec![7, 8, 1, 9], record.clone()),
    ] {
        assert_eq!(encode_lowest(&[], &record, level), (level, bytes.clone()));
        assert_eq!(Reader::at_level(&bytes, level).unwrap().get_last(), Ok(read));
    }
}

#[test]
fn a_leveled_value_names_the_lowest_level_that_expresses_it() {
    let set = |nested, flag| Change::Set { record: Record { old: 7, added: 0, nested }, flag };
    for (change, level, bytes) in [
        (set(None, false), 1, vec![1, 7]),
        (set(None, true), 2, vec![0, 2, 0, 0, 0, 1, 7, 0, 0, 1]),
        (Change::Added, 2, vec![0, 2, 0, 0, 0, 2]),
        (set(Some(Nested { latest: 9 }), false), 3, vec![0, 3, 0, 0, 0, 1, 7, 0, 1, 9, 0]),
    ] {
        assert_eq!((level_of(&change), encode_leveled::<1, _>(&change)), (level, bytes.clone()));
        if level > 1 {
            level::act_as(level - 1);
            assert_eq!(decode_leveled::<1, Change>(&bytes), Err(DecodeError::Newer { level }));
        }
        level::act_as(level);
        assert_eq!(decode_leveled::<1, _>(&bytes), Ok(change));
    }
    let named_too_high = [0, 2, 0, 0, 0, 1, 7, 0, 0, 0];
    for bytes in [&[2][..], &[0, 1, 0, 0, 0, 1, 7], &[0, 0, 0, 0, 0, 1, 7], &named_too_high] {
        assert!(decode_leveled::<1, Change>(bytes).is_err(), "{bytes:?}");
    }
}

#[test]
fn hostile_counts_do_not_allocate() {
    let bytes = [0xff; 8];
    assert!(matches!(decode::<Vec<u64>>(&bytes), Err(DecodeError::Short { .. })));
    assert!(matches!(decode::<String>(&bytes), Err(DecodeError::Short { .. })));
    assert!(matches!(decode::<BTreeMap<u8, u8>>(&bytes), Err(DecodeError::Short { .. })));
}

#[test]
fn one_encoding_per_value() {
    assert!(decode::<BTreeSet<u8>>(&[2, 0, 0, 0, 5, 5]).is_err(), "duplicate key");
    assert!(decode::<BTreeSet<u8>>(&[2, 0, 0, 0, 6, 5]).is_err(), "descending keys");
    assert!(decode::<bool>(&[2]).is_err());
    assert!(decode::<Option<u8>>(&[3, 1]).is_err());
    assert!(decode::<String>(&[1, 0, 0, 0, 0xff]).is_err());
    assert_eq!(decode::<u8>(&[1, 2]), Err(DecodeError::Trailing { left: 1 }));
}

#[test]
fn hex_round_trips_and_malformed_text_is_rejected() {
    let id = Hex::<4>([0, 0x1f, 0xab, 0xff]);
    assert_eq!(id.to_string(), "001fabff");
    assert_eq!(Hex::<4>::parse("001fabff"), Some(id));
    for bad in ["", "001fabf", "001fabff0", "001FABFF", "001fabfg", "+01fabff"] {
        assert_eq!(Hex::<4>::parse(bad), None, "{bad}");
    }
}
