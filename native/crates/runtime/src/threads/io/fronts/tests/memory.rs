//! The smallest complete front end. Its only client is a test, which sends one write at a time as a
//! message. Apart from this file, it takes one line in `FRONT_ENDS`.

use shoal_engine::client::{ClientError, ClientOp, OpKind, OpResult};
use shoal_types::VolumeId;
use shoal_types::buffer::AlignedBuf;

use crate::ring::FrontTag;
use crate::threads::io::IoMessage;
use crate::threads::io::fronts::{FrontEnd, FrontIo, FrontMessage, FrontParts, VolumeChange};
use crate::threads::io::tests::rig::{BLOCK, Rig};
use crate::threads::io::tests::suite::{Outcome, TestClient, front_end_suite};
use crate::threads::io::volumes::{Completed, PortKey};

pub fn front_end(_parts: &FrontParts) -> Box<dyn FrontEnd> {
    Box::new(MemoryFront { port: None, outcome: Outcome::Pending })
}

struct MemoryFront {
    /// The port of the client, while it is connected.
    port: Option<PortKey>,
    outcome: Outcome,
}

impl MemoryFront {
    fn write(&mut self, block: u64, io: &mut FrontIo) {
        let Some(port) = self.port else { return self.disconnect() };
        self.outcome = Outcome::Pending;
        let data = AlignedBuf::zeroed(BLOCK as usize).freeze();
        io.submit(port, block, ClientOp::Write { offset: block * BLOCK, data });
    }

    fn disconnect(&mut self) {
        self.port = None;
        self.outcome = Outcome::Disconnected;
    }
}

impl FrontEnd for MemoryFront {
    fn on_completion(&mut self, _tag: FrontTag, _result: i32, _io: &mut FrontIo) {
        unreachable!("this front end has no ring operations");
    }

    fn on_result(&mut self, block: u64, result: OpResult, _io: &mut FrontIo) -> Option<Completed> {
        self.outcome = match result {
            Ok(_) => Outcome::Done,
            Err(ClientError::Closed) => Outcome::Disconnected,
            Err(_) => Outcome::Failed,
        };
        Some(Completed { kind: OpKind::Write, offset: block * BLOCK, length: BLOCK })
    }

    fn on_change(&mut self, change: VolumeChange, _io: &mut FrontIo) {
        if let VolumeChange::Disconnected { port } | VolumeChange::Removed { port } = change
            && self.port == Some(port)
        {
            self.disconnect();
        }
    }

    fn flush(&mut self, _io: &mut FrontIo) -> Option<u64> {
        None
    }

    fn stop(&mut self, _io: &mut FrontIo) {
        self.disconnect();
    }

    fn is_used(&self, port: PortKey, _volume: VolumeId) -> bool {
        self.port == Some(port)
    }
}

pub struct MemoryClient;

impl TestClient for MemoryClient {
    fn connect(rig: &mut Rig) -> Self {
        let port = rig.port;
        let message = FrontMessage::new(move |front: &mut MemoryFront, _| front.port = Some(port));
        rig.send(IoMessage::Front(message));
        Self
    }

    fn start_write(&mut self, rig: &mut Rig, block: u64) {
        let message = FrontMessage::new(move |front: &mut MemoryFront, io| front.write(block, io));
        rig.send(IoMessage::Front(message));
    }

    fn outcome(&mut self, rig: &mut Rig) -> Outcome {
        rig.front::<MemoryFront>().outcome
    }
}

front_end_suite!(suite, MemoryClient);
