//! Test helpers for the golden files in `test/golden`, which pin the persistent formats. A mismatch
//! means that a format changed without a new version number. `SHOAL_GOLDEN=write cargo test`
//! regenerates the files, which is allowed only for unreleased formats.

use std::path::PathBuf;

fn path(name: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../../../test/golden").join(name)
}

/// Returns the contents of the golden file `name`.
pub fn read(name: &str) -> String {
    let path = path(name);
    std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// Asserts that the golden file `name` contains exactly `text`.
pub fn check(name: &str, text: &str) {
    if std::env::var_os("SHOAL_GOLDEN").is_some_and(|value| value == "write") {
        std::fs::write(path(name), text).unwrap();
    }
    assert_eq!(read(name), text, "{name} changed: a new layout needs a new version");
}
