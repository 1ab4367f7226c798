//! The cluster levels that this build supports (`docs/internals/formats/meta.md`, "Levels").
//!
//! Tests need a release that does not exist yet. The *trial level* stands in for it: it follows the
//! newest real level, and adds the field `Drive::firmware`. A build with the feature `next-level`
//! supports it, and a unit test can switch a thread between the two versions.

/// The level of the first release. Every later release reads it.
pub const FIRST: u32 = 1;
/// The highest real level. Raise it once in a release that changes what is stored or sent.
pub const NEWEST: u32 = 3;
/// The level of the pretended next release.
#[cfg(any(feature = "testing", feature = "next-level"))]
pub const TRIAL: u32 = NEWEST + 1;

#[cfg(not(feature = "next-level"))]
const SUPPORTED: u32 = NEWEST;
#[cfg(feature = "next-level")]
const SUPPORTED: u32 = TRIAL;

#[cfg(feature = "testing")]
thread_local! {
    static ACTED: std::cell::Cell<u32> = const { std::cell::Cell::new(SUPPORTED) };
}

/// Returns the highest level that this build reads and writes.
pub fn supported() -> u32 {
    #[cfg(feature = "testing")]
    return ACTED.get();
    #[cfg(not(feature = "testing"))]
    SUPPORTED
}

/// Makes this thread act as the version whose highest level is `level`.
#[cfg(feature = "testing")]
pub fn act_as(level: u32) {
    ACTED.set(level);
}
