//! The requests of the control process (docs/internals/formats/control.md). This module parses each
//! request and passes it to the component that serves it. Its submodules serve the read-only
//! requests, which report on the cluster state and on the other components.

mod bench;
#[cfg(test)]
mod golden_tests;
mod liveness_events;
pub mod params;
mod peer_queries;
mod state;
mod status;

use serde_json::{Value, json};
use shoal_meta::hex::Hex;
use shoal_meta::state::outcome_json;
use shoal_types::DiskId;

pub use liveness_events::LivenessEvents;
pub use peer_queries::PeerQueries;
pub use state::StateQueries;
pub use status::Reporter;

use super::errors::meta_error;
use super::membership::StartupSync;
use super::recovery::{from_disks, quorum_loss};
use super::volumes::exports;
use super::{Context, Supervisor};
use crate::control::{Call, ControlError, Responder};
use crate::threads::meta::MetaMessage;

/// The version of the control protocol that this build implements.
const PROTOCOL: u32 = 1;

impl Supervisor {
    /// Serves one request. Its handler owns the responder, and may reply later.
    pub(super) fn on_call(&mut self, call: Call) {
        let Call { method, params: raw, responder } = call;
        self.context.meta.send(MetaMessage::ControlAlive);
        // Parses the parameters into the type that the handler takes, or rejects the request.
        macro_rules! parse {
            () => {
                match params::parse(raw) {
                    Ok(request) => request,
                    Err(error) => return responder.answer(Err(error)),
                }
            };
        }
        let Self { context, membership, disks, heads, devices, integrity, .. } = self;
        let reporter = Reporter::new(context, disks, heads, integrity);
        match method.as_str() {
            "hello" => hello(context, &parse!(), responder),
            "cluster.init" => {
                let followup = membership.init(parse!(), responder);
                self.follow_up(followup);
            }
            "cluster.token" => membership.create_token(&parse!(), responder),
            "cluster.join" => membership.join(parse!(), responder),
            "cluster.leave" => responder.answer(self.leave_cluster()),
            "cluster.recover" => quorum_loss::start(context, &parse!(), responder),
            "cluster.recover_from_disks" => from_disks::start(context, parse!(), responder),
            "state.get" => self.state_queries.get(parse!(), responder, &mut self.startup),
            "propose" => propose(context, parse!(), responder),
            "disk.probe" => disks.probe(parse!(), responder),
            "disk.add" => disks.add(parse!(), responder),
            "disk.list" => responder.answer(Ok(reporter.disk_list())),
            "disk.remove" => {
                let params::DiskRef { disk_id } = parse!();
                disks.remove(DiskId(disk_id), responder);
            }
            "disk.check" => {
                let params::DiskRef { disk_id } = parse!();
                responder.answer(integrity.check_disk(DiskId(disk_id), disks.stores()));
            }
            "volume.scrub" => {
                let params::VolumeRef { volume } = parse!();
                integrity.scrub_volume(&volume, responder);
            }
            "volume.bench" => bench::start(context, &parse!(), responder, heads),
            "volume.attach" => devices.attach(parse!(), responder),
            "volume.detach" => devices.detach(&parse!(), responder, heads),
            "volume.usage" => self.peer_queries.usage(&parse!(), responder, &reporter),
            "export.create" => exports::create(context, &parse!(), responder),
            "export.delete" => exports::delete(context, &parse!(), responder, heads),
            "device.list" => responder.answer(Ok(devices.list(&reporter.head_lines()))),
            "status.get" => self.peer_queries.status(&parse!(), responder, &reporter),
            "metrics.get" => responder.answer(Ok(json!({ "text": reporter.metrics_text() }))),
            "slow.list" => {
                let params::Limit { limit } = parse!();
                responder.answer(Ok(json!(context.slow_log.slowest(limit))));
            }
            "shutdown" => {
                let params::Shutdown { deadline_ms } = parse!();
                self.shutdown.begin(deadline_ms, responder, heads, devices, disks);
            }
            other => {
                let message = format!("there is no method '{other}'");
                responder.answer(Err(ControlError::bad_request(message)));
            }
        }
    }

    /// Handles `cluster.leave`, after which this peer can create or join another cluster.
    fn leave_cluster(&mut self) -> Result<Value, ControlError> {
        self.membership.check_may_leave()?;
        self.disks.close_all();
        self.membership.forget_cluster()?;
        self.startup = StartupSync::new(self.context.clone());
        self.state_queries = StateQueries::new(self.context.clone());
        Ok(json!({}))
    }
}

fn hello(context: &Context, request: &params::Hello, responder: Responder) {
    if !(request.protocol_min..=request.protocol_max).contains(&PROTOCOL) {
        let message = format!("only protocol {PROTOCOL} is supported");
        return responder.answer(Err(ControlError::new("unsupported", message)));
    }
    let cluster_id = context.trust.membership().map(|m| Hex(m.greeter.cluster));
    responder.answer(Ok(json!({
        "protocol": PROTOCOL,
        "version": env!("CARGO_PKG_VERSION"),
        "pid": std::process::id(),
        "started_at_ms": context.started_at_ms,
        "peer_id": context.peer_id().map(|peer| peer.0),
        "cluster_id": cluster_id,
    })));
}

fn propose(context: &Context, request: params::Propose, responder: Responder) {
    context.meta.propose(request.proposal_id, request.command, move |result| {
        responder.answer(match result {
            Ok(done) => Ok(json!({ "outcome": outcome_json(&done.outcome), "index": done.index })),
            Err(error) => Err(meta_error(&error)),
        });
    });
}
