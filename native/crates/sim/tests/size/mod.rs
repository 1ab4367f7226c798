//! The sizes in which the test tiers run the seeds and the search.

/// The size that `SHOAL_SIM_LONG` selects.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Size {
    /// The variable is not set, as in `npm test`.
    Sample,
    /// The variable is `short`, as in the gate.
    Short,
    /// The variable has any other value, as in the full run.
    Full,
}

impl Size {
    pub fn current() -> Self {
        match std::env::var_os("SHOAL_SIM_LONG") {
            None => Self::Sample,
            Some(value) if value == "short" => Self::Short,
            Some(_) => Self::Full,
        }
    }
}

/// Returns the argument that belongs to the current size.
pub fn sized<T>(sample: T, short: T, full: T) -> T {
    match Size::current() {
        Size::Sample => sample,
        Size::Short => short,
        Size::Full => full,
    }
}
