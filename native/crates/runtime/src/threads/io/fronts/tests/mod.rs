//! A fixture for the tests of a single front end, and tests of what all front ends share.

pub mod memory;

use super::*;
use crate::ring::{Mailbox, mailbox};

pub const PORT: PortKey = PortKey(7);

/// Stands in for the thread of one front end. The test acts as the port.
pub struct Host {
    pub now_us: u64,
    pub reactor: Reactor<Tag>,
    /// Initially, it holds [`PORT`] for volume 1.
    pub ports: Ports,
    pub requests: Vec<Submission>,
    pub forwarded: Vec<(PortKey, GatewayRequest)>,
    pub succession: Succession<Submission>,
    pub parts: FrontParts,
    /// Receives the messages to this thread and to a second one.
    pub inbox: Mailbox<IoMessage>,
}

impl Host {
    pub fn new() -> Self {
        let (sender, inbox) = mailbox().unwrap();
        Self {
            now_us: 0,
            reactor: Reactor::new(64, inbox.wake_fd()).unwrap(),
            ports: Ports::with(PORT, VolumeId(1)),
            requests: Vec::new(),
            forwarded: Vec::new(),
            succession: Succession::default(),
            parts: FrontParts {
                thread: 0,
                threads: vec![sender; 2],
                exports: Arc::default(),
                clients: Arc::default(),
                targets: Arc::default(),
                warnings: Default::default(),
                pool: BufferPool::new(1 << 20),
                budget: RequestBudget::new(32 << 20, 1 << 20),
            },
            inbox,
        }
    }

    pub fn io(&mut self) -> FrontIo<'_> {
        FrontIo {
            now_us: self.now_us,
            reactor: &mut self.reactor,
            ports: &self.ports,
            front: 0,
            requests: &mut self.requests,
            forwarded: &mut self.forwarded,
            succession: &mut self.succession,
        }
    }

    /// Removes the newest request, and returns its key and operation.
    pub fn pop(&mut self) -> Option<(u64, ClientOp)> {
        let Submission { id, op, .. } = self.requests.pop()?;
        Some((id.key(), op.into_op()))
    }
}

impl Submitted {
    /// Returns the operation, which a port without lanes always receives.
    pub fn into_op(self) -> ClientOp {
        let Self::Op(op) = self else { panic!("the port has no lanes") };
        op
    }
}

impl Fronts {
    /// Returns the front end of type `F`.
    pub fn get_mut<F: FrontEnd>(&mut self) -> &mut F {
        let mut fronts = self.list.iter_mut().map(|front| front.as_mut() as &mut dyn Any);
        fronts.find_map(|front| front.downcast_mut()).expect("the front end is in the list")
    }
}

#[test]
fn an_id_holds_its_front_end_and_its_key() {
    for (front, key) in [(0, 0), (1, 5), (u8::MAX, (1 << OpId::KEY_BITS) - 1)] {
        let id = OpId::from(u64::from(OpId::new(front, key)));
        assert_eq!((id.front(), id.key()), (front, key));
    }
}

#[test]
fn a_front_end_withdraws_only_its_own_requests() {
    let mut host = Host::new();
    host.io().submit(PORT, 1, ClientOp::Flush);
    FrontIo { front: 1, ..host.io() }.submit(PORT, 2, ClientOp::Flush);
    assert_eq!(host.io().withdraw(), 1);
    assert_eq!((host.pop(), host.pop()), (Some((2, ClientOp::Flush)), None));
}

#[test]
fn a_discard_skips_partial_blocks() {
    let zero = |offset, len| Some(ClientOp::Zero { offset, len });
    assert_eq!(discard(0, 4096), zero(0, 4096));
    assert_eq!(discard(1, 8191), zero(4096, 4096));
    assert_eq!(discard(512, 4096), None);
    assert_eq!(discard(4095, 4098), zero(4096, 4096));
}
