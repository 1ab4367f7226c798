//! A part of the smallest world: states that share it keep it once, and what it looks like is worked out
//! once for each change. A search meets millions of states, and a step changes one or two parts.

use std::cell::OnceCell;
use std::fmt::Debug;
use std::ops::{Deref, DerefMut};
use std::rc::Rc;

use super::fingerprint::{Mark, alone, without_idle};

#[derive(Clone, Debug)]
pub struct Part<T> {
    value: Rc<T>,
    look: OnceCell<Rc<str>>,
    alone: OnceCell<Mark>,
}

/// What is kept of a part's look.
pub trait Section {
    /// All of it that decides what comes next.
    fn look(&self) -> &str;
    fn alone(&self) -> Mark;
}

impl<T: Debug> Section for Part<T> {
    fn look(&self) -> &str {
        self.look.get_or_init(|| without_idle(&format!("{:?}", self.value)).into())
    }

    fn alone(&self) -> Mark {
        *self.alone.get_or_init(|| alone(self.look()))
    }
}

impl<T: Clone> Part<T> {
    pub fn into_inner(self) -> T {
        Rc::unwrap_or_clone(self.value)
    }
}

impl<T> From<T> for Part<T> {
    fn from(value: T) -> Self {
        Self { value: Rc::new(value), look: OnceCell::new(), alone: OnceCell::new() }
    }
}

impl<T> Deref for Part<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.value
    }
}

impl<T: Clone> DerefMut for Part<T> {
    fn deref_mut(&mut self) -> &mut T {
        self.look.take();
        self.alone.take();
        Rc::make_mut(&mut self.value)
    }
}
