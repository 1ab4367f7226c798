//! The cluster levels that this build supports (`docs/internals/formats/meta.md`, "Levels").
//!
//! Tests need a release that does not exist yet. The *trial level* stands in for it: it follows the
//! newest real level, and adds the field `Drive::firmware`. A build with the feature `next-level`
//! supports it, and a unit test can switch a thread between the two versions.

/// The level of the first release. Every later release reads it.
pub const FIRST: u32 = 1;
/// The highest real level. Raise it once in a release that changes what is stored or sent.
pub const NEWEST: u32 = 2;
/// The level of the pretended next release.
#[cfg(any(test, feature = "next-level"))]
pub const TRIAL: u32 = NEWEST + 1;

#[cfg(not(any(test, feature = "next-level")))]
const SUPPORTED: u32 = NEWEST;
#[cfg(all(not(test), feature = "next-level"))]
const SUPPORTED: u32 = TRIAL;

/// Returns the highest level that this build reads and writes.
#[cfg(not(test))]
pub const fn supported() -> u32 {
    SUPPORTED
}

#[cfg(test)]
thread_local! {
    static SUPPORTED: std::cell::Cell<u32> = const { std::cell::Cell::new(NEWEST) };
}

/// Returns the highest level of the version that this thread acts as.
#[cfg(test)]
pub fn supported() -> u32 {
    SUPPORTED.get()
}

/// Makes this thread act as the version whose highest level is `level`.
#[cfg(test)]
pub fn act_as(level: u32) {
    SUPPORTED.set(level);
}
