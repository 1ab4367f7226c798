//! Passes the inputs of libFuzzer to the target that `SHOAL_FUZZ_TARGET` names.

#![no_main]

use std::sync::LazyLock;

static TARGET: LazyLock<shoal_fuzz::Target> = LazyLock::new(|| {
    let wanted = std::env::var("SHOAL_FUZZ_TARGET").expect("SHOAL_FUZZ_TARGET is set");
    shoal_fuzz::TARGETS.iter().find(|(name, _)| *name == wanted).expect("a known target").1
});

libfuzzer_sys::fuzz_target!(|input: &[u8]| TARGET(input));
