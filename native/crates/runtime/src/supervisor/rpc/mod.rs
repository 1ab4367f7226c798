//! The requests of the control process (docs/internals/formats/control.md). This module parses each
//! request and passes it to the component that serves it. Its submodules serve the read-only
//! requests, which report on the cluster state and on the other components.

mod bench;
mod clients;
#[cfg(test)]
mod golden_tests;
mod holds;
mod liveness_events;
mod log_deltas;
mod network;
mod path_mtu;
mod peer_queries;
mod secrets;
mod state;
mod status;
mod tie_break;
mod wipes;

use shoal_control::{
    ControlError, Empty, ErrorCode, PROTOCOL_VERSION, Request, Responder, params, reply,
};
use shoal_meta::hex::Hex;
use shoal_meta::service::TimeReport;

pub use liveness_events::LivenessEvents;
pub use peer_queries::PeerQueries;
pub use state::StateQueries;
pub use status::Reporter;

use super::devices::Devices;
use super::errors::{meta_error, no_cluster};
use super::gateways::requests as iscsi;
use super::keys::requests as keys;
use super::recovery::{from_disks, quorum_loss};
use super::startup_sync::StartupSync;
use super::volumes::exports;
use super::{Context, Supervisor};
use crate::control::Call;
use crate::threads::meta::MetaMessage;

impl Supervisor {
    /// Serves one request. Its handler owns the responder, and may reply later.
    pub(super) fn on_call(&mut self, call: Call) {
        self.context.meta.send(MetaMessage::ControlAlive);
        // An invalid request has already been answered.
        if let Some(request) = Request::parse(&call.method, call.params, call.sink) {
            self.on_request(request);
        }
    }

    fn on_request(&mut self, request: Request) {
        let Self { context, membership, disks, heads, devices, integrity, .. } = self;
        let reporter = Reporter::new(context, disks, heads, integrity);
        match request {
            Request::Hello(params, to) => to.answer(hello(context, &params)),
            Request::InitCluster(params, to) => self.init_cluster(params, to),
            Request::CreateToken(params, to) => membership.create_token(&params, to),
            Request::AnnounceAuthority(params, to) => membership.announce_authority(params, to),
            Request::JoinCluster(params, to) => membership.join(params, to),
            Request::LeaveCluster(_, to) => to.answer(self.leave_cluster()),
            Request::RecoverCluster(params, to) => quorum_loss::start(context, &params, to),
            Request::ContinueAlone(_, to) => tie_break::continue_alone(context, to),
            Request::Vouch(_, to) => tie_break::vouch(context, to),
            Request::RecordClaim(claim, to) => to.answer(Ok(tie_break::record(context, claim))),
            Request::RestoreCluster(params, to) => from_disks::start(context, params, to),
            Request::GetState(params, to) => self.state_queries.get(params, to, &mut self.startup),
            Request::ReadBarrier(_, to) => read_barrier(context, to),
            Request::ListHistory(params, to) => to.answer(state::history(context, &params)),
            Request::GetTime(_, to) => to.answer(time_report(context)),
            Request::Propose(params, to) => propose(context, params, to),
            Request::TakeDeltas(_, to) => to.answer(log_deltas::take(context)),
            Request::OfferDelta(params, to) => log_deltas::offer(context, &params, to),
            Request::ListArrivals(_, to) => self.peer_queries.arrivals(to, &reporter),
            Request::ProbeDisk(params, to) => disks.probe(params, to),
            Request::AddDisk(params, to) => disks.add(params, to),
            Request::ListDisks(_, to) => to.answer(Ok(reporter.disk_list())),
            Request::CheckDisk(p, to) => to.answer(integrity.check_disk(p.disk_id, disks.stores())),
            Request::PaceScrubs(pace, to) => integrity.pace_scrubs(pace, to, disks.stores()),
            Request::WipeDisk(params, to) => wipes::order(&params, to, disks.stores()),
            Request::ResizeDisk(params, to) => disks.resize(&params, to),
            Request::RemoveDisk(params, to) => disks.remove(params.disk_id, to),
            Request::AddCache(params, to) => disks.add_cache(params, to),
            Request::GetCache(_, to) => to.answer(Ok(disks.cache().status())),
            Request::RemoveCache(_, to) => disks.remove_cache(to),
            Request::Attach(params, to) => devices.attach(params, to),
            Request::Detach(params, to) => devices.detach(&params, to, heads),
            Request::Bench(params, to) => bench::start(context, &params, to, heads),
            Request::ScrubVolume(params, to) => integrity.scrub_volume(&params.volume, to),
            Request::GetUsage(params, to) => self.peer_queries.usage(&params, to, &reporter),
            Request::GetUsages(of, to) => self.peer_queries.usages(of.volumes, to, &reporter),
            Request::GetPolicyUsage(_, to) => self.peer_queries.policies(to, &reporter),
            Request::CountRows(params, to) => self.peer_queries.rows(&params, to, &reporter),
            Request::CountStacks(params, to) => self.peer_queries.stacks(params, to, &reporter),
            Request::GetStoreUsage(params, to) => self.peer_queries.stores(&params, to, &reporter),
            Request::CreateExport(params, to) => exports::create(context, &params, to),
            Request::DeleteExport(params, to) => exports::delete(context, &params, to, heads),
            Request::SetKey(params, to) => keys::set(context, &params, to),
            Request::ImportKey(params, to) => to.answer(self.import_key(&params)),
            Request::GenerateKey(_, to) => to.answer(keys::generate(context)),
            Request::SealSecrets(params, to) => to.answer(iscsi::seal(context, &params)),
            Request::GetTargetStatus(of, to) => self.peer_queries.target(of.volume, to, &reporter),
            Request::GetReservations(of, to) => to.answer(iscsi::reservations(context, of.volume)),
            Request::ClearReservations(params, to) => self.peer_queries.clear(params.volume, to),
            Request::SetLowSpace(params, to) => to.answer(Ok(self.gateways.set_low_space(params))),
            r @ (Request::SealSecret(..) | Request::OpenSecrets(..)) => secrets::serve(context, r),
            Request::ListDevices(of, to) => to.answer(Ok(list_devices(&of, devices, &reporter))),
            Request::ListStuckDevices(_, to) => to.answer(Ok(devices.list_stuck())),
            Request::FailDevice(of, to) => to.answer(devices.fail_io(of.volume_id, heads)),
            Request::ListClients(_, to) => to.answer(Ok(clients::list(context))),
            Request::GetStatus(params, to) => self.peer_queries.status(&params, to, &reporter),
            Request::CheckMtu(_, to) => path_mtu::check(context, to),
            Request::ListPaths(params, to) => self.peer_queries.paths(&params, to, &reporter),
            Request::SetNetworks(params, to) => to.answer(network::set_networks(context, &params)),
            Request::AskVoters(_, to) => self.peer_queries.voters(to, &reporter),
            Request::GetMetrics(_, to) => to.answer(Ok(metrics(&reporter))),
            Request::GetCounters(_, to) => to.answer(Ok(reporter.io_counters())),
            Request::ListSlow(params, to) => to.answer(Ok(context.slow_log.slowest(params.limit))),
            Request::Shutdown(how, to) => self.shutdown.begin(&how, to, heads, devices, disks),
        }
    }

    fn init_cluster(
        &mut self,
        request: params::InitClusterParams,
        to: Responder<reply::Membership>,
    ) {
        let followup = self.membership.init(request, to);
        self.follow_up(followup);
    }

    fn import_key(
        &mut self,
        request: &params::AddKeyParams,
    ) -> Result<reply::AddedKey, ControlError> {
        let added = keys::import(&self.context, request)?;
        self.on_key_added();
        Ok(added)
    }

    /// Handles `cluster.leave`, after which this peer can create or join another cluster.
    fn leave_cluster(&mut self) -> Result<Empty, ControlError> {
        self.membership.check_may_leave()?;
        self.disks.close_all();
        self.membership.forget_cluster()?;
        self.startup = StartupSync::new(self.context.clone());
        self.state_queries = StateQueries::new(self.context.clone());
        Ok(Empty {})
    }
}

fn hello(context: &Context, request: &params::HelloParams) -> Result<reply::Hello, ControlError> {
    if !(request.protocol_min..=request.protocol_max).contains(&PROTOCOL_VERSION) {
        let message = format!("the data process supports only control protocol {PROTOCOL_VERSION}");
        return Err(ControlError::new(ErrorCode::Unsupported, message));
    }
    Ok(reply::Hello {
        protocol: PROTOCOL_VERSION,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        pid: std::process::id(),
        started_at_ms: context.started_at_ms,
        peer_id: context.peer_id(),
        cluster_id: context.trust.membership().map(|m| Hex(m.greeter.cluster)),
    })
}

fn list_devices(
    request: &params::ListDevicesParams,
    devices: &Devices,
    reporter: &Reporter,
) -> Vec<reply::ServedDevice> {
    devices.list(reporter.head_lines(|volume| !request.only_devices || devices.has(volume)))
}

fn metrics(reporter: &Reporter) -> reply::Metrics {
    reply::Metrics { text: reporter.metrics_text() }
}

fn time_report(context: &Context) -> Result<TimeReport, ControlError> {
    context.meta.shared().time_report().ok_or_else(no_cluster)
}

fn propose(
    context: &Context,
    request: params::ProposeParams,
    responder: Responder<reply::Proposed>,
) {
    context.meta.propose(request.proposal_id, request.command, move |result| {
        responder.answer(match result {
            Ok(done) => Ok(reply::Proposed { outcome: done.outcome.into(), index: done.index }),
            Err(error) => Err(meta_error(&error)),
        });
    });
}

fn read_barrier(context: &Context, responder: Responder<Empty>) {
    context.meta.barrier(move |result| {
        responder.answer(result.map(|()| Empty {}).map_err(|error| meta_error(&error)));
    });
}
