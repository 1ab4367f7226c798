//! The output of an encoder, together with the cluster level whose layout it has.

use std::ops::{Deref, DerefMut};

use super::Codec;
use crate::level;

/// Collects the encoding of values in the layout of one cluster level.
#[derive(Debug)]
pub struct Writer {
    bytes: Vec<u8>,
    level: u32,
    needed: u32,
}

impl Writer {
    /// Creates an empty output in the layout of `level`.
    pub fn new(level: u32) -> Self {
        Self { bytes: Vec::new(), level, needed: level::FIRST }
    }

    /// Appends a field that the level `since` has added. The layouts of lower levels omit it, and
    /// their readers assume its default.
    pub fn put_since<T: Codec + Default + PartialEq>(&mut self, since: u32, value: &T) {
        if *value != T::default() {
            self.require(since);
        }
        if self.level >= since {
            value.put(self);
        }
    }

    /// Records that the value cannot be expressed below `level`.
    pub fn require(&mut self, level: u32) {
        self.needed = self.needed.max(level);
    }

    /// Returns the highest level that was required. If it exceeds the level of the layout, the
    /// output lacks something.
    pub fn needed_level(&self) -> u32 {
        self.needed
    }

    /// Returns the output.
    pub fn into_bytes(self) -> Vec<u8> {
        self.bytes
    }
}

impl Deref for Writer {
    type Target = Vec<u8>;

    fn deref(&self) -> &Vec<u8> {
        &self.bytes
    }
}

impl DerefMut for Writer {
    fn deref_mut(&mut self) -> &mut Vec<u8> {
        &mut self.bytes
    }
}
