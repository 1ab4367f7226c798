//! The time, the timeouts and the output of a head.

use crate::head::api::{ClientError, HeadCommand, HeadTiming, OpTrace};

/// The time of the event that the head is handling, and the commands that it has caused.
#[derive(Clone, Debug)]
pub(crate) struct Env {
    pub(crate) now_us: u64,
    /// How long the head's own thread has recently delayed a request and its reply.
    pub(crate) own_delay_us: u64,
    pub(crate) timing: HeadTiming,
    pub(crate) commands: Vec<HeadCommand>,
}

impl Env {
    pub(crate) fn emit(&mut self, command: HeadCommand) {
        self.commands.push(command);
    }

    /// Fails a client request that has not been admitted.
    pub(crate) fn refuse(&mut self, op_id: u64, error: ClientError) {
        let trace = OpTrace { arrived_us: self.now_us, ..OpTrace::default() };
        self.emit(HeadCommand::Complete { op_id, result: Err(error), trace });
    }
}
