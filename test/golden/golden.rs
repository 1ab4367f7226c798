//! Reads and checks the golden files in this folder. The tests of several crates include this module.
//! `SHOAL_GOLDEN=write` rewrites a file, unless `FROZEN` lists it.

#![allow(dead_code, reason = "each crate uses some of the functions")]

use std::path::PathBuf;

/// Returns the path of a golden file.
pub fn path(name: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../../../test/golden").join(name)
}

/// Returns the content of a golden file.
pub fn read_bytes(name: &str) -> Vec<u8> {
    let path = path(name);
    std::fs::read(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// Returns the content of a golden file that holds text.
pub fn read(name: &str) -> String {
    String::from_utf8(read_bytes(name)).expect("the golden file holds text")
}

/// Asserts that the golden file `name` has exactly this content.
pub fn check(name: &str, content: &(impl AsRef<[u8]> + ?Sized)) {
    let is_frozen = read("FROZEN").lines().any(|line| line.split("  ").nth(1) == Some(name));
    if !is_frozen && std::env::var_os("SHOAL_GOLDEN").is_some_and(|value| value == "write") {
        std::fs::write(path(name), content).expect("test/golden can be written");
    }
    let (golden, found) = (read_bytes(name), content.as_ref());
    let advice = if is_frozen {
        "it is frozen, so a new layout needs a new level and a new file"
    } else {
        "if that is intended, run the test with SHOAL_GOLDEN=write"
    };
    let at = golden.iter().zip(found).take_while(|(one, other)| one == other).count();
    assert!(golden == found, "{name} differs from byte {at} on; {advice}");
}

/// Splits a golden file that [`joined`] has produced.
pub fn read_parts(name: &str) -> Vec<Vec<u8>> {
    let bytes = read_bytes(name);
    let (mut rest, mut parts) = (&bytes[..], Vec::new());
    while let Some((length, tail)) = rest.split_first_chunk() {
        let (part, next) = tail.split_at(u32::from_le_bytes(*length) as usize);
        parts.push(part.to_vec());
        rest = next;
    }
    parts
}

/// Concatenates `parts`, each prefixed with its length.
pub fn joined(parts: impl IntoIterator<Item = Vec<u8>>) -> Vec<u8> {
    let mut out = Vec::new();
    for part in parts {
        out.extend((part.len() as u32).to_le_bytes());
        out.extend_from_slice(&part);
    }
    out
}
