//! `shoal bench`: how fast a volume is, asked of its head on this peer.

use serde_json::{Value, json};
use shoal_engine::head::ClientError;
use shoal_meta::state::Via;
use shoal_types::{BLOCK_BYTES, VolumeId};

use super::heads::HeadState;
use super::{Supervisor, params};
use crate::control::{ControlError, Responder};
use crate::threads::io::{IoMessage, Load, LoadError, LoadReport, LoadRequest};

const BLOCK_BYTES_MAX: u32 = 4 << 20;
const DEPTH_MAX: u32 = 256;
/// Of all requests in flight.
const BYTES_MAX: u64 = 64 << 20;
/// An hour.
const SECONDS_MAX: u32 = 3_600;

impl Supervisor {
    pub(super) fn bench(&self, bench: &params::Bench, responder: Responder) {
        let (thread, head, load) = match self.load_of(bench) {
            Ok(found) => found,
            Err(error) => return responder.answer(Err(error)),
        };
        let (name, is_forsaken) = (bench.volume.clone(), responder.disconnect_flag());
        let answer = move |result: Result<LoadReport, LoadError>| {
            let result = result.map(report_json);
            responder.answer(result.map_err(|error| load_error(&name, error)));
        };
        let order = Box::new(LoadRequest::new(head, load, is_forsaken, answer));
        self.context.io_threads[thread].send(IoMessage::Load(order));
    }

    /// Its I/O thread, its head, and what to ask.
    fn load_of(&self, bench: &params::Bench) -> Result<(usize, u64, Load), ControlError> {
        let volume = self.volume_named(&bench.volume)?;
        let Some(entry) = self.heads.get(&volume) else {
            let message = format!("{} is neither attached nor exported on this peer", bench.volume);
            return Err(ControlError::new("conflict", message));
        };
        if !matches!(entry.state, HeadState::Granted { is_active: true, .. }) {
            let message = format!("{} is not served yet: {}", bench.volume, entry.state.name());
            return Err(ControlError::unavailable(message));
        }
        if bench.writes {
            self.refuse_device(volume, &bench.volume)?;
        }
        let load = load(bench, entry.size_bytes)?;
        Ok((entry.thread, entry.key, load))
    }

    /// The device may not be there yet. Whoever else uses the volume, its I/O thread knows.
    fn refuse_device(&self, volume: VolumeId, name: &str) -> Result<(), ControlError> {
        let via = |state: &shoal_meta::state::ClusterState| {
            state.volumes().get(&volume)?.attachment.map(|attachment| attachment.via)
        };
        match self.context.meta.read(via).flatten() {
            Some(Via::Export) => Ok(()),
            _ => Err(load_error(name, LoadError::InUse)),
        }
    }
}

fn load(bench: &params::Bench, size_bytes: u64) -> Result<Load, ControlError> {
    let &params::Bench { writes, random: is_random, block_bytes, depth, seconds, .. } = bench;
    let is_block = block_bytes % BLOCK_BYTES as u32 == 0 && u64::from(block_bytes) <= size_bytes;
    let fits = is_block
        && (1..=BLOCK_BYTES_MAX).contains(&block_bytes)
        && (1..=DEPTH_MAX).contains(&depth)
        && u64::from(block_bytes) * u64::from(depth) <= BYTES_MAX
        && (1..=SECONDS_MAX).contains(&seconds);
    if !fits {
        let message = format!(
            "a request has a multiple of {BLOCK_BYTES} bytes, at most {} MiB and not more than the \
             volume; 1 to {DEPTH_MAX} are in flight, of {} MiB together, for 1 to {SECONDS_MAX} s",
            BLOCK_BYTES_MAX >> 20,
            BYTES_MAX >> 20
        );
        return Err(ControlError::bad_request(message));
    }
    Ok(Load { writes, is_random, block_bytes, depth, seconds, size_bytes })
}

fn report_json(report: LoadReport) -> Value {
    json!({
        "requests": report.requests,
        "elapsed_us": report.elapsed_us,
        "p50_us": report.p50_us,
        "p99_us": report.p99_us,
        "p999_us": report.p999_us,
        "max_us": report.max_us,
    })
}

fn load_error(name: &str, error: LoadError) -> ControlError {
    match error {
        LoadError::Busy => {
            let message =
                format!("{name} or another volume of this peer is being measured already");
            ControlError::new("busy", message)
        }
        // Whoever uses the volume would find other bytes than his own.
        LoadError::InUse => {
            let message =
                format!("{name} is not written while it has NBD clients or is a block device");
            ControlError::new("busy", message)
        }
        LoadError::Failed(ClientError::NoSpace) => {
            ControlError::new("no_space", format!("{name} has no room for what was to be written"))
        }
        LoadError::Failed(ClientError::BadBlock { offset }) => {
            let message = format!("no good copy is left of the block at byte {offset} of {name}");
            ControlError::new("io", message)
        }
        LoadError::Failed(error) => {
            let message = format!("{name} is not served here any more ({error:?})");
            ControlError::new("conflict", message)
        }
        LoadError::Unanswered(count) => {
            let message = format!("{count} requests to {name} wait: see shoal status");
            ControlError::new("timeout", message)
        }
    }
}
