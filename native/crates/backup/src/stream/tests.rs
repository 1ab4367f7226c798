//! Tests that a Shoal stream keeps its bytes, and that no damage to it goes unnoticed.

use super::*;

const ORIGIN: Origin = Origin { from: Some(0x0a << 120 | 1), to: 0x0b << 120 | 2, block_size: 512 };

fn encode(origin: Option<Origin>, data: &[u8]) -> Vec<u8> {
    let header = Header { from: Some("a".into()), to: Some("b".into()), size: 1 << 30 };
    let manifest = origin.map(|origin| Manifest { origin, data_bytes: data.len() as u64 });
    let mut bytes = Vec::new();
    let mut writer = Writer::new(&mut bytes, &header, manifest).unwrap();
    writer.zeros(0, 4096).unwrap();
    writer.data(4096, data).unwrap();
    writer.finish().unwrap();
    bytes
}

fn decode(input: impl Read) -> Result<(Option<Manifest>, Vec<u8>)> {
    let (mut reader, mut data) = (Reader::new(input)?, Vec::new());
    while let Some(record) = reader.next_record()? {
        data.resize(if record.is_zero { 0 } else { record.length as usize }, 0);
        reader.fill(&mut data)?;
    }
    Ok((reader.manifest(), data))
}

/// Splits a Shoal stream into its banner and its frames.
fn parts(bytes: &[u8]) -> Vec<&[u8]> {
    let (mut parts, mut rest) = (vec![&bytes[..BANNER.len()]], &bytes[BANNER.len()..]);
    while let Some(length) = rest.first_chunk() {
        let (frame, after) = rest.split_at(u32::from_le_bytes(*length) as usize + 12);
        parts.push(frame);
        rest = after;
    }
    parts
}

#[test]
fn the_writer_produces_the_golden_file() {
    let golden = include_bytes!("../../../../../test/golden/snapshot-stream.bin");
    assert_eq!(encode(Some(ORIGIN), b"xyz"), golden);
}

#[test]
fn both_formats_are_read_from_input_that_is_split_anywhere() {
    for origin in [Some(ORIGIN), None] {
        let bytes = encode(origin, b"xyz");
        let manifest = origin.map(|origin| Manifest { origin, data_bytes: 3 });
        for (first, second) in (0..bytes.len()).map(|at| bytes.split_at(at)) {
            assert_eq!(decode(first.chain(second)).unwrap(), (manifest, b"xyz".to_vec()));
        }
    }
}

#[test]
fn every_prefix_is_truncated() {
    for bytes in [encode(Some(ORIGIN), b"xyz"), encode(None, b"xyz")] {
        for length in 0..bytes.len() {
            let error = decode(&bytes[..length]).unwrap_err();
            assert!(matches!(error, StreamError::Truncated(at) if at == length as u64), "{error}");
        }
    }
}

#[test]
fn every_flipped_bit_is_detected() {
    let bytes = encode(Some(ORIGIN), b"xyz");
    for bit in 0..8 * bytes.len() {
        let mut damaged = bytes.clone();
        damaged[bit / 8] ^= 1 << (bit % 8);
        assert!(decode(&damaged[..]).is_err(), "bit {bit}");
    }
}

#[test]
fn frames_cannot_be_moved_dropped_or_mixed() {
    let data: Vec<u8> = (0..1u32 << 20).map(|at| (at % 251) as u8).collect();
    let bytes = encode(Some(ORIGIN), &data);
    assert!(decode(&bytes[..]).unwrap().1 == data);
    let other = encode(Some(Origin { from: Some(7), ..ORIGIN }), &data);
    let (mut moved, mut dropped, mut mixed) = (parts(&bytes), parts(&bytes), parts(&bytes));
    moved.swap(3, 4);
    dropped.remove(3);
    mixed[1] = parts(&other)[1];
    for damaged in [moved, dropped, mixed] {
        assert!(matches!(decode(&damaged.concat()[..]), Err(StreamError::Corrupt(_))));
    }
}

#[test]
fn other_input_is_rejected() {
    let bytes = encode(Some(ORIGIN), b"xyz");
    for (input, message) in [
        (bytes.repeat(2), "more input follows the last frame"),
        ([&b"shoal stream v2\n"[..], &bytes[16..]].concat(), "format version 2, which needs"),
        (vec![0; 100], "neither a Shoal stream nor"),
        (encode(Some(Origin { block_size: 7, ..ORIGIN }), b""), "block size"),
    ] {
        let error = decode(&input[..]).unwrap_err().to_string();
        assert!(error.contains(message), "{error}");
    }
}
