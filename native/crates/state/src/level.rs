//! The cluster levels that this build supports (`docs/internals/formats/meta.md`, "Levels").
//!
//! Tests need a release that does not exist yet. The *trial level* stands in for it: it follows the
//! newest real level, and adds the field `Drive::firmware`. A build with the feature `next-level`
//! supports it, and a unit test can switch a thread between the two versions.

/// The level of the first release. Later layouts extend its layout, so every release reads it.
pub const FIRST: u32 = 1;
/// The lowest level at which this version runs a cluster. It decodes a state of a lower level, but never
/// applies a command to one (docs/internals/formats.md).
pub const OLDEST: u32 = 3;
/// The highest real level. Raise it once in a release that changes what is stored or sent.
pub const NEWEST: u32 = 6;
/// A cluster level one above the newest, with which tests pretend to be the next release.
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

/// The release that raises a cluster of any lower level to [`OLDEST`].
pub const INTERMEDIATE_RELEASE: &str = "Shoal 1.2 (commit 4446dfd7)";

/// The error for a cluster state at a level below [`OLDEST`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("it is at cluster level {level}, and this version of Shoal needs at least level {OLDEST}")]
pub struct TooOld {
    /// The level of the state.
    pub level: u32,
}

/// Checks that this version can run a cluster whose level is `level`.
///
/// # Errors
/// If the level is below [`OLDEST`].
pub fn check_not_too_old(level: u32) -> Result<(), TooOld> {
    if level < OLDEST { Err(TooOld { level }) } else { Ok(()) }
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
