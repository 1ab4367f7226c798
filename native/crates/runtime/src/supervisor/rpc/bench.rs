//! `volume.bench`, which measures a volume through its head on this peer. This module validates the
//! request. The head's I/O thread generates the load and replies.

use shoal_control::{ControlError, ErrorCode, Responder, params, reply};
use shoal_engine::client::ClientError;
use shoal_meta::state::{ClusterState, Via};
use shoal_types::BLOCK_BYTES;
use shoal_types::VolumeId;

use crate::supervisor::Context;
use crate::supervisor::volumes::{HeadEntry, HeadState, Heads, serve_state};
use crate::threads::io::IoMessage;
use crate::threads::io::fronts::load::{self, Load, LoadError, LoadReport, LoadRequest};
use crate::threads::io::volumes::PortKey;

const BLOCK_BYTES_MAX: u32 = 4 << 20;
const DEPTH_MAX: u32 = 256;
/// The limit on the bytes of all requests in flight.
const BYTES_MAX: u64 = 64 << 20;
const SECONDS_MAX: u32 = 3_600;

pub(super) fn start(
    context: &Context,
    request: &params::BenchParams,
    responder: Responder<reply::BenchResult>,
    heads: &Heads,
) {
    let (volume, head, load) = match prepare(context, request, heads) {
        Ok(prepared) => prepared,
        Err(error) => return responder.answer(Err(error)),
    };
    let name = request.volume.clone();
    let is_disconnected = responder.disconnect_flag();
    let reply = move |result: Result<LoadReport, LoadError>| {
        responder.answer(result.map(bench_result).map_err(|error| load_error(&name, error)));
    };
    let message = load::start(LoadRequest::new(PortKey(head.key), load, is_disconnected, reply));
    context.io_threads[context.io_thread_of(volume)].send(IoMessage::Front(message));
}

fn prepare<'a>(
    context: &Context,
    request: &params::BenchParams,
    heads: &'a Heads,
) -> Result<(VolumeId, &'a HeadEntry, Load), ControlError> {
    let name = &request.volume;
    let volume = context.find_volume(name)?;
    let Some(head) = heads.get(volume) else {
        let message = format!("{name} is neither attached nor exported on this peer");
        return Err(ControlError::new(ErrorCode::Conflict, message));
    };
    if !matches!(head.state, HeadState::Granted { is_active: true, .. }) {
        let state = format!("{:?}", serve_state(&head.state)).to_lowercase();
        let message = format!("{name} is not served yet: {state}");
        return Err(ControlError::unavailable(message));
    }
    // The I/O thread checks for users, but it cannot see a device that is still being created.
    let via = |state: &ClusterState| match state.volumes().get(&volume)?.attachments[..] {
        [only] => Some(only.via),
        _ => None,
    };
    if request.writes && context.meta.read(via).flatten() != Some(Via::Export) {
        return Err(load_error(name, LoadError::InUse));
    }
    Ok((volume, head, validate(request, head.size_bytes)?))
}

fn validate(request: &params::BenchParams, size_bytes: u64) -> Result<Load, ControlError> {
    let &params::BenchParams { writes, random: is_random, block_bytes, depth, seconds, .. } =
        request;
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

fn bench_result(report: LoadReport) -> reply::BenchResult {
    reply::BenchResult {
        requests: report.requests,
        elapsed_us: report.elapsed_us,
        p50_us: report.p50_us,
        p99_us: report.p99_us,
        p999_us: report.p999_us,
        max_us: report.max_us,
    }
}

fn load_error(name: &str, error: LoadError) -> ControlError {
    match error {
        LoadError::Busy => {
            let message =
                format!("{name} or another volume of this peer is already being measured");
            ControlError::new(ErrorCode::Busy, message)
        }
        // The benchmark would overwrite the data of the volume's users.
        LoadError::InUse => {
            let message =
                format!("{name} cannot be written while it has NBD clients or is a block device");
            ControlError::new(ErrorCode::Busy, message)
        }
        LoadError::Failed(ClientError::NoSpace) => {
            ControlError::new(ErrorCode::NoSpace, format!("{name} has no space for the writes"))
        }
        LoadError::Failed(ClientError::BadBlock { offset }) => {
            let message = format!("the block at byte {offset} of {name} has no good replica");
            ControlError::new(ErrorCode::Io, message)
        }
        LoadError::Failed(error) => {
            let message = format!("{name} is no longer served here ({error:?})");
            ControlError::new(ErrorCode::Conflict, message)
        }
        LoadError::Unanswered(count) => {
            let message =
                format!("{count} requests to {name} have not completed: see shoal status");
            ControlError::new(ErrorCode::Timeout, message)
        }
    }
}
