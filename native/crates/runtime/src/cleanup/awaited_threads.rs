//! The threads whose exit the cleanup process waits for.
//!
//! Each of them locks a robust mutex and never unlocks it. The kernel releases that mutex when the thread exits,
//! however it ends (pthread_mutexattr_setrobust(3)). By then the thread is marked as exiting, so the ublk driver
//! no longer passes requests to it.

use std::cell::UnsafeCell;
use std::sync::atomic::{AtomicPtr, Ordering::SeqCst};
use std::time::Duration;
use std::{iter, mem, ptr};

const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// The total number of checks, about one second's worth, for which the cleanup process waits for
/// all threads with [`Wait::Briefly`].
const BRIEF_POLLS: u32 = 1_000;

/// How long the cleanup process waits for a thread of the data process to exit, before it closes
/// that process's descriptors.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Wait {
    /// Wait until the thread has exited, without a time limit.
    UntilExit,
    /// About one second. This is for a thread that may itself be waiting for the cleanup: STOP_DEV, for example,
    /// returns only after the ring that holds the device's requests has been released.
    Briefly,
}

/// A list of threads that can be read without a lock. Its slots are reused, and never freed.
pub struct AwaitedThreads {
    first: AtomicPtr<Slot>,
}

/// One entry of the list of awaited threads. Its thread holds the entry's mutex until it exits,
/// which is how others detect that exit.
struct Slot {
    mutex: UnsafeCell<libc::pthread_mutex_t>,
    wait: Wait,
    next: AtomicPtr<Slot>,
}

impl AwaitedThreads {
    pub const fn new() -> Self {
        Self { first: AtomicPtr::new(ptr::null_mut()) }
    }

    /// Adds the calling thread, which stays in the list until it exits.
    pub fn add_this_thread(&self, wait: Wait) {
        let has_reused_slot = self.slots().any(|slot| slot.wait == wait && slot.try_lock());
        if has_reused_slot {
            return;
        }
        let slot = Slot::leak(wait);
        assert!(slot.try_lock(), "a new mutex is free");
        let prepend = |first| {
            slot.next.store(first, SeqCst);
            ptr::from_ref(slot).cast_mut()
        };
        self.first.update(SeqCst, SeqCst, prepend);
    }

    /// Returns once every thread in the list has exited, or has used up its time. It allocates nothing.
    #[allow(clippy::disallowed_methods, reason = "a timed lock would depend on the wall clock")]
    pub fn wait_for_exits(&self) {
        let mut brief_polls_left = BRIEF_POLLS;
        for slot in self.slots() {
            while !slot.try_lock() {
                if slot.wait == Wait::Briefly {
                    if brief_polls_left == 0 {
                        break;
                    }
                    brief_polls_left -= 1;
                }
                std::thread::sleep(POLL_INTERVAL);
            }
        }
    }

    fn slots(&self) -> impl Iterator<Item = &Slot> {
        // SAFETY: a link is null, or points to a leaked slot.
        let follow = |link: &AtomicPtr<Slot>| unsafe { link.load(SeqCst).as_ref() };
        iter::successors(follow(&self.first), move |slot| follow(&slot.next))
    }
}

impl Slot {
    fn leak(wait: Wait) -> &'static Self {
        let mutex = UnsafeCell::new(libc::PTHREAD_MUTEX_INITIALIZER);
        let slot = Box::leak(Box::new(Self { mutex, wait, next: AtomicPtr::default() }));
        // SAFETY: the attributes are initialized before their use, and the mutex never moves.
        let status = unsafe {
            let mut attributes = mem::zeroed();
            libc::pthread_mutexattr_init(&raw mut attributes);
            libc::pthread_mutexattr_setrobust(&raw mut attributes, libc::PTHREAD_MUTEX_ROBUST);
            libc::pthread_mutex_init(slot.mutex.get(), &raw const attributes)
        };
        assert_eq!(status, 0, "Linux has robust mutexes");
        slot
    }

    /// Takes the slot for the calling thread. Returns false if its previous thread still exists.
    fn try_lock(&self) -> bool {
        // SAFETY: `leak` has initialized the mutex.
        match unsafe { libc::pthread_mutex_trylock(self.mutex.get()) } {
            0 => true,
            // SAFETY: the calling thread has just acquired the mutex.
            libc::EOWNERDEAD => unsafe { libc::pthread_mutex_consistent(self.mutex.get()) == 0 },
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;
    use std::thread;

    use super::*;

    #[test]
    fn the_slot_of_a_thread_that_has_exited_is_reused() {
        static THREADS: AwaitedThreads = AwaitedThreads::new();
        for wait in [Wait::UntilExit, Wait::Briefly].repeat(10) {
            thread::spawn(move || THREADS.add_this_thread(wait)).join().unwrap();
        }
        assert_eq!(THREADS.slots().count(), 2);
    }

    #[test]
    fn a_brief_wait_ends_although_its_thread_does_not() {
        let threads = AwaitedThreads::new();
        let step = Barrier::new(2);
        thread::scope(|scope| {
            scope.spawn(|| {
                threads.add_this_thread(Wait::Briefly);
                step.wait();
                step.wait();
            });
            step.wait();
            threads.wait_for_exits();
            step.wait();
        });
    }
}
