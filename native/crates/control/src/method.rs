//! The table of control methods: the name, parameter type and result type of each.
//!
//! The table defines [`Request`], its parser and the TypeScript type `DataMethods`. To add a
//! method, add a row here and a match arm to the supervisor's dispatcher, then run `npm run fix`.

use serde::de::DeserializeOwned;
use serde_json::Value;
use shoal_meta::log_delta::DeltaVerdict;
use shoal_meta::service::TimeReport;
use shoal_meta::state::{HistoryEntry, HostChap, WrappedKey};

use crate::params::*;
use crate::reply::*;
use crate::{ControlError, Empty, ReplySink, Responder};

/// Receives the rows of the method table from [`visit_methods`].
#[cfg(feature = "typescript")]
pub trait MethodVisitor {
    /// Visits the method `name`, which takes `P` and returns `R`. `docs` has one item per line.
    fn visit<P: ts_rs::TS + 'static, R: ts_rs::TS + 'static>(&mut self, name: &str, docs: &[&str]);
}

macro_rules! methods {
    ($( $(#[doc = $doc:literal])+ $name:literal => $variant:ident($params:ty) -> $result:ty; )*) => {
        /// A parsed request: its parameters, and a responder that accepts only its result type.
        pub enum Request {
            $( $(#[doc = $doc])+ $variant($params, Responder<$result>), )*
        }

        impl Request {
            /// Parses the parameters of `method`; `null` stands for `{}`.
            ///
            /// If the method is unknown or the parameters do not match it, this function replies
            /// `bad_request` through `sink` and returns `None`.
            pub fn parse(method: &str, params: Value, sink: Box<dyn ReplySink>) -> Option<Self> {
                let error = match method {
                    $( $name => match parse_params(params) {
                        Ok(params) => return Some(Self::$variant(params, Responder::new(sink))),
                        Err(error) => error,
                    }, )*
                    _ => ControlError::bad_request(format!("there is no method '{method}'")),
                };
                sink.send(Err(error));
                None
            }
        }

        /// Calls `visitor` for each method, in the order of the table.
        #[cfg(feature = "typescript")]
        pub fn visit_methods(visitor: &mut impl MethodVisitor) {
            $( visitor.visit::<$params, $result>($name, &[$($doc),+]); )*
        }
    };
}

methods! {
    /// Negotiates the protocol version. It is the first request on a connection, and the heartbeat
    /// of an idle control process.
    "hello" => Hello(HelloParams) -> Hello;
    /// Creates a cluster and its authority key, with this peer as the first voter.
    "cluster.init" => InitCluster(InitClusterParams) -> Membership;
    /// Creates a single-use join token.
    "cluster.token" => CreateToken(CreateTokenParams) -> CreatedToken;
    /// Verifies a cluster against the fingerprint in a token, and joins it.
    "cluster.join" => JoinCluster(JoinClusterParams) -> Membership;
    /// Makes this peer forget the cluster that has removed it.
    "cluster.leave" => LeaveCluster(Empty) -> Empty;
    /// Makes this peer the only voter of the cluster's next incarnation; the data process then exits
    /// to be restarted. Refused while a majority of the voters is reachable.
    "cluster.recover" => RecoverCluster(RecoverClusterParams) -> RecoveredCluster;
    /// Makes this peer the only one of two voters, if the operator is the tie-breaker.
    "cluster.continue_alone" => ContinueAlone(Empty) -> Empty;
    /// Declares that this peer has not started from an old image. It holds until the data process exits.
    "peer.vouch" => Vouch(Empty) -> Empty;
    /// Answers the event `claim.wanted` with the peer that the tie-breaker's record names.
    "cluster.claimed" => RecordClaim(ClaimedParams) -> Empty;
    /// Restores a cluster from the state backups on its disks.
    "cluster.recover_from_disks" => RestoreCluster(RestoreClusterParams) -> RestoredCluster;
    /// Begins a rotation of the authority. This peer stores the next key, and gives it to the voters.
    "cluster.announce_authority" => AnnounceAuthority(AnnounceAuthorityParams) -> Empty;
    /// Returns the cluster state as this peer has applied it, or its changes since an earlier reply.
    "state.get" => GetState(GetStateParams) -> StateReply;
    /// Replies once this peer has applied every command that was committed before the request.
    "state.barrier" => ReadBarrier(Empty) -> Empty;
    /// Returns about 256 KiB of the history of API requests, newest first. An empty list is the end.
    "history.list" => ListHistory(ListHistoryParams) -> Vec<HistoryEntry>;
    /// Returns the cluster time, and how the peers' wall clocks compare with it.
    "time.get" => GetTime(Empty) -> TimeReport;
    /// Proposes a command, and replies after this peer has applied it.
    "propose" => Propose(ProposeParams) -> Proposed;
    /// Returns the signed deltas of the log that this peer has to publish as the leader.
    "log.take" => TakeDeltas(Empty) -> LogDeltas;
    /// Verifies a delta that gossip has received, and applies it if it continues the state.
    "log.offer" => OfferDelta(OfferDeltaParams) -> DeltaVerdict;
    /// Reports how the newest change has reached this peer, and the other peers that reply.
    "log.arrivals" => ListArrivals(Empty) -> Vec<LogArrival>;
    /// Reports what a block device or file contains, without changing it.
    "disk.probe" => ProbeDisk(ProbeDiskParams) -> DiskProbe;
    /// Formats, registers and opens a disk. Sends `task` events while it writes a file.
    "disk.add" => AddDisk(AddDiskParams) -> AddedDisk;
    /// Lists the disks of this peer.
    "disk.list" => ListDisks(Empty) -> Vec<LocalDisk>;
    /// Starts a scrub of everything on one disk of this peer.
    "disk.check" => CheckDisk(DiskParams) -> StartedScrub;
    /// Sets the interval and the pace of the background scrubs of this peer's disks.
    "disk.pace_scrubs" => PaceScrubs(ScrubPace) -> Empty;
    /// Replaces the volumes whose deleted layers a store is to overwrite, and returns the progress of
    /// each.
    "disk.wipe" => WipeDisk(WipeDiskParams) -> Vec<WipeProgress>;
    /// Grows a running store into its enlarged disk. Sends `task` events while it extends a file.
    "disk.resize" => ResizeDisk(ResizeDiskParams) -> ResizedDisk;
    /// Closes a store and erases its superblock.
    "disk.remove" => RemoveDisk(DiskParams) -> Empty;
    /// Labels a block device or file as the read cache of this peer, and opens it.
    "cache.add" => AddCache(AddCacheParams) -> LocalCache;
    /// Describes the read cache of this peer, if it has one.
    "cache.get" => GetCache(Empty) -> Option<LocalCache>;
    /// Closes the read cache of this peer, and erases its label.
    "cache.remove" => RemoveCache(Empty) -> Empty;
    /// Attaches a volume as a block device, and replies when the device serves I/O.
    "volume.attach" => Attach(AttachParams) -> AttachedDevice;
    /// Removes a volume's block device and ends its attachment.
    "volume.detach" => Detach(DetachParams) -> Empty;
    /// Benchmarks a volume with requests that are generated in its head on this peer. The benchmark
    /// stops when the connection closes.
    "volume.bench" => Bench(BenchParams) -> BenchResult;
    /// Requests a scrub of every replica of a volume.
    "volume.scrub" => ScrubVolume(VolumeParams) -> StartedScrub;
    /// Returns the space that a volume uses on the disks of all peers that reply within a second.
    "volume.usage" => GetUsage(VolumeUsageParams) -> VolumeUsage;
    /// Returns the used space of many volumes with one query, as `volume.usage` does for one.
    "volume.usages" => GetUsages(VolumeUsagesParams) -> VolumeUsages;
    /// Counts the rows that a sample of a volume would occupy under an erasure-coded policy.
    "volume.rows" => CountRows(VolumeRowsParams) -> RowCount;
    /// Counts the blocks that each given stack of a volume's snapshot layers would hold if its
    /// layers were merged.
    "volume.stacks" => CountStacks(VolumeStacksParams) -> StackCounts;
    /// Returns the space that each policy uses on the disks of all peers that reply within a second.
    "policy.usage" => GetPolicyUsage(Empty) -> PolicyUsage;
    /// Returns the index size of each store and the space of a volume's layers, from all peers that
    /// reply within a second.
    "store.usage" => GetStoreUsage(StoreUsageParams) -> StoreUsages;
    /// Exports a volume on this peer's NBD socket.
    "export.create" => CreateExport(CreateExportParams) -> CreatedExport;
    /// Deletes an export. The last export of a volume without a device also ends its attachment.
    "export.delete" => DeleteExport(DeleteExportParams) -> Empty;
    /// Stores a new cluster key, and makes it the current one. Idempotent.
    "key.set" => SetKey(AddKeyParams) -> AddedKey;
    /// Stores a cluster key that this peer lacks. Idempotent.
    "key.import" => ImportKey(AddKeyParams) -> AddedKey;
    /// Returns a new key for a volume or a disk, encrypted (wrapped) with the current cluster key.
    "key.generate" => GenerateKey(Empty) -> WrappedKey;
    /// Encrypts the CHAP secrets of a host for every peer that has reported an iSCSI portal.
    "iscsi.seal" => SealSecrets(SealParams) -> HostChap;
    /// Returns the sessions of a volume's iSCSI target or NBD exports with TLS, from all of their peers
    /// that reply within a second.
    "iscsi.status" => GetTargetStatus(TargetParams) -> TargetStatus;
    /// Returns the SCSI reservations of an iSCSI target, as this peer has applied them.
    "iscsi.reservations" => GetReservations(TargetParams) -> Reservations;
    /// Starts the removal of all SCSI reservations and registrations of an iSCSI target. The caller
    /// repeats it until the PRgeneration has changed.
    "iscsi.clear" => ClearReservations(TargetParams) -> Empty;
    /// Replaces the list of the volumes whose initiators this gateway warns of low space.
    "iscsi.low_space" => SetLowSpace(LowSpaceParams) -> Empty;
    /// Encrypts a secret for one peer, so that the cluster state can store it.
    "secret.seal" => SealSecret(SealSecretParams) -> String;
    /// Decrypts the secrets that were sealed for this peer, and returns the key for sealing more.
    "secret.open" => OpenSecrets(OpenSecretsParams) -> OpenedSecrets;
    /// Lists the devices and exports of this peer. A volume that is both appears twice.
    "device.list" => ListDevices(ListDevicesParams) -> Vec<ServedDevice>;
    /// Lists the ublk devices that the kernel does not release from an earlier data process.
    "device.stuck" => ListStuckDevices(Empty) -> Vec<StuckDevice>;
    /// Makes the device of a volume fail all I/O, so that the machine can shut down. The attachment remains.
    "device.fail" => FailDevice(FailDeviceParams) -> Empty;
    /// Lists the processes that use this peer's exports, and the fenced ones that keep trying.
    "client.list" => ListClients(Empty) -> Vec<LocalClient>;
    /// Returns the status of this peer's stores and joining members.
    "status.get" => GetStatus(GetStatusParams) -> DataStatus;
    /// Exchanges frames of data size with the other peers, and lists the paths that drop them.
    "net.check_mtu" => CheckMtu(Empty) -> Vec<NarrowPath>;
    /// Describes the network paths that start at this peer or, with `elsewhere`, at any peer that replies.
    "net.paths" => ListPaths(ListPathsParams) -> Vec<PathReport>;
    /// Sets the networks that this peer dials, until the data process exits.
    "net.set_networks" => SetNetworks(NetworksParams) -> Empty;
    /// If this peer reaches no leader, asks the other voters for theirs. That takes up to a second.
    "net.ask_voters" => AskVoters(Empty) -> Vec<VoterAnswer>;
    /// Returns the metrics of the data process.
    "metrics.get" => GetMetrics(Empty) -> Metrics;
    /// Returns the I/O counters of this peer's volumes and stores.
    "counters.get" => GetCounters(Empty) -> IoCounters;
    /// Lists the slowest recent operations, slowest first.
    "slow.list" => ListSlow(ListSlowParams) -> Vec<SlowOperation>;
    /// Drains I/O, releases heads, leaves the PGs and hands over leadership. The data process exits
    /// with code 0 after the reply.
    "shutdown" => Shutdown(ShutdownParams) -> Empty;
}

fn parse_params<T: DeserializeOwned>(params: Value) -> Result<T, ControlError> {
    let params = if params.is_null() { Value::Object(Default::default()) } else { params };
    serde_json::from_value(params).map_err(|error| ControlError::bad_request(error.to_string()))
}
