//! A copy-on-write component of a search state, which caches its text and fingerprint. A search
//! visits millions of states and a step changes only one or two components, so states share the
//! rest.

use std::cell::OnceCell;
use std::fmt::Debug;
use std::ops::{Deref, DerefMut};
use std::rc::Rc;

use super::fingerprint::{Fingerprint, standalone_fingerprint, strip_ignored_fields};

#[derive(Clone, Debug)]
pub struct Shared<T> {
    value: Rc<T>,
    text: OnceCell<Rc<str>>,
    standalone_fingerprint: OnceCell<Fingerprint>,
}

/// Access to the cached representations of a component.
pub trait Component {
    /// Returns the `Debug` text of all fields that affect behaviour.
    fn text(&self) -> &str;
    /// Returns the fingerprint of the component when none of its requests are in flight.
    fn standalone_fingerprint(&self) -> Fingerprint;
}

impl<T: Debug> Component for Shared<T> {
    fn text(&self) -> &str {
        self.text.get_or_init(|| strip_ignored_fields(&format!("{:?}", self.value)).into())
    }

    fn standalone_fingerprint(&self) -> Fingerprint {
        *self.standalone_fingerprint.get_or_init(|| standalone_fingerprint(self.text()))
    }
}

impl<T: Clone> Shared<T> {
    pub fn into_inner(self) -> T {
        Rc::unwrap_or_clone(self.value)
    }
}

impl<T> From<T> for Shared<T> {
    fn from(value: T) -> Self {
        Self {
            value: Rc::new(value),
            text: OnceCell::new(),
            standalone_fingerprint: OnceCell::new(),
        }
    }
}

impl<T> Deref for Shared<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.value
    }
}

impl<T: Clone> DerefMut for Shared<T> {
    fn deref_mut(&mut self) -> &mut T {
        self.text.take();
        self.standalone_fingerprint.take();
        Rc::make_mut(&mut self.value)
    }
}
