//! A queue into a ring thread. A wake-up is written only for a receiver that sleeps, so a busy one
//! costs its senders no system call.

use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::sync::{Arc, Mutex};

/// Messages of one part. Fewer cost more system calls than they gain.
const PART_LEAST: usize = 8;
/// A long queue goes in larger parts, so that long turns of the receiver do not bound its rate.
const PARTS: usize = 4;

struct Queue<M> {
    messages: Vec<M>,
    /// The receiver waits, or is about to: the next message has to wake it.
    asleep: bool,
}

struct Shared<M> {
    queue: Mutex<Queue<M>>,
    eventfd: OwnedFd,
}

/// The sending half; cheap to clone.
pub struct Sender<M>(Arc<Shared<M>>);

/// The receiving half; owned by the ring thread.
pub struct Mailbox<M> {
    shared: Arc<Shared<M>>,
    spare: Vec<M>,
}

/// A mailbox and its first sender.
pub fn mailbox<M>() -> io::Result<(Sender<M>, Mailbox<M>)> {
    // SAFETY: eventfd takes no pointers; a negative result is checked.
    let fd = unsafe { libc::eventfd(0, libc::EFD_CLOEXEC) };
    if fd < 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: fd is open and ours alone.
    let eventfd = unsafe { OwnedFd::from_raw_fd(fd) };
    let queue = Mutex::new(Queue { messages: Vec::new(), asleep: false });
    let shared = Arc::new(Shared { queue, eventfd });
    Ok((Sender(shared.clone()), Mailbox { shared, spare: Vec::new() }))
}

impl<M> Clone for Sender<M> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<M> Sender<M> {
    pub fn send(&self, message: M) {
        let sleeps = {
            let mut queue = self.0.queue.lock().expect("mailbox poisoned");
            queue.messages.push(message);
            std::mem::take(&mut queue.asleep)
        };
        if sleeps {
            self.wake();
        }
    }

    fn wake(&self) {
        let one = 1u64.to_ne_bytes();
        // SAFETY: `one` is 8 readable bytes. Nobody reads the counter: 2^64 wake-ups never come.
        let written =
            unsafe { libc::write(self.0.eventfd.as_raw_fd(), one.as_ptr().cast(), one.len()) };
        assert_eq!(written, 8, "eventfd refused a wake-up");
    }
}

impl<M> Mailbox<M> {
    pub fn wake_fd(&self) -> RawFd {
        self.shared.eventfd.as_raw_fd()
    }

    /// Whether nothing is there to be taken. Then the next message writes a wake-up.
    pub(super) fn may_sleep(&self) -> bool {
        let mut queue = self.shared.queue.lock().expect("mailbox poisoned");
        queue.asleep = queue.messages.is_empty();
        queue.asleep
    }

    /// Everything sent so far, in order. Give the vector back with `recycle` to keep its memory.
    pub fn take(&mut self) -> Vec<M> {
        let mut queue = self.shared.queue.lock().expect("mailbox poisoned");
        queue.asleep = false;
        std::mem::replace(&mut queue.messages, std::mem::take(&mut self.spare))
    }

    /// The same, but of many that `may_wait` only the oldest few; the rest keeps the receiver awake. WHAT IS
    /// HANDED ON IN ONE LOT COMES BACK IN ONE: client, threads and disk would work in turns, not side by side.
    pub fn take_part(&mut self, may_wait: impl Fn(&M) -> bool) -> Vec<M> {
        let mut queue = self.shared.queue.lock().expect("mailbox poisoned");
        queue.asleep = false;
        let messages = &mut queue.messages;
        let part = PART_LEAST.max(messages.len() / PARTS).min(messages.len());
        let left = messages[part..].iter().rev().take_while(|message| may_wait(message)).count();
        self.spare.extend(messages.drain(..messages.len() - left));
        std::mem::take(&mut self.spare)
    }

    pub fn recycle(&mut self, mut drained: Vec<M>) {
        drained.clear();
        if drained.capacity() > self.spare.capacity() {
            self.spare = drained;
        }
    }

    pub fn sender(&self) -> Sender<M> {
        Sender(self.shared.clone())
    }
}
