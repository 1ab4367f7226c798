//! The limits of the cluster state. Commands that would exceed them are rejected, and bounded logs
//! drop their oldest entries.

/// The maximum length of a peer, policy, volume or cluster name.
pub const NAME_BYTES_MAX: usize = 63;
/// The maximum number of network addresses of one peer.
pub const ADDRESSES_PER_PEER_MAX: usize = 16;
/// The maximum length of an address, path, rack name or zone name.
pub const TEXT_BYTES_MAX: usize = 255;
/// The maximum number of peers in a cluster.
pub const PEERS_MAX: usize = 10_000;
/// The maximum number of removed peers that are remembered, so that they can be notified if they
/// reconnect.
pub const REMOVED_MAX: usize = 1_024;
/// The maximum number of disks. Placement refers to a disk by a 16-bit position.
pub const DISKS_MAX: usize = 65_535;
/// The maximum number of policies.
pub const POLICIES_MAX: usize = 256;
/// The maximum number of volumes, including tombstones.
pub const VOLUMES_MAX: usize = 100_000;
/// The maximum number of snapshots of all volumes.
pub const SNAPSHOTS_MAX: usize = 100_000;
/// The maximum number of snapshots of one volume.
pub const SNAPSHOTS_PER_VOLUME_MAX: usize = 4_096;
/// The maximum number of layers of one volume, including those that wait for a merge or a purge.
/// Deleting the volume adds one more layer, so this limit is one below `LAYER_RANGES_MAX`.
pub const LAYERS_MAX: usize = shoal_types::chain::LAYER_RANGES_MAX - 1;
/// The maximum number of snapshots that a clone can descend from. Each can cost a read one round
/// trip.
pub const ANCESTORS_MAX: usize = 8;
/// The age at which a group of snapshots that is still being taken may be aborted in favor of a new
/// one.
pub const GROUP_TIMEOUT_MS: u64 = 30_000;
/// The latest time to which the cluster time can be stepped: the year 5000.
pub const TIME_MS_MAX: u64 = 95_617_584_000_000;
/// The maximum number of snapshot schedules of one volume, and of retention tiers of one schedule.
pub const SCHEDULES_MAX: usize = 8;
/// The shortest interval of a snapshot schedule.
pub const SCHEDULE_MS_MIN: u64 = 1_000;
/// The maximum number of remote clusters, and the maximum number of backup targets.
pub const REMOTES_MAX: usize = 64;
/// The maximum number of mirrors.
pub const MIRRORS_MAX: usize = 1_024;
/// The maximum number of volumes of one mirror.
pub const MIRROR_VOLUMES_MAX: usize = 256;
/// The maximum number of backup jobs, and the maximum number of restores.
pub const BACKUP_JOBS_MAX: usize = 16_384;
/// The maximum number of damaged backups that the state records. Their targets record all of them.
pub const DAMAGED_BACKUPS_MAX: usize = 1_024;
/// The maximum number of damaged ranges that one restore records.
pub const MISSING_RANGES_MAX: usize = 256;
/// The maximum size of one document.
pub const DOCUMENT_BYTES_MAX: usize = 64 << 10;
/// The maximum size of the document of a share, which has a sealed password for each user and
/// candidate.
pub const SHARE_DOCUMENT_BYTES_MAX: usize = 512 << 10;
/// The maximum size of all documents with their keys.
pub const DOCUMENTS_BYTES_MAX: usize = 16 << 20;
/// The maximum number of exports.
pub const EXPORTS_MAX: usize = 100_000;
/// The maximum number of held names below level 5. A further one replaces the oldest.
pub const HELD_NAMES_MAX: usize = 1_000;
/// From level 5, an operator's command can hold no further name once this many are held that their
/// owners no longer have.
pub const FORMER_NAMES_MAX: usize = 10_000;
/// How long a name is held after a forced release below level 5, in ms.
pub const NAME_HOLD_MS: u64 = 86_400_000;
/// The maximum number of iSCSI targets.
pub const ISCSI_TARGETS_MAX: usize = 10_000;
/// The maximum number of gateways of one iSCSI target.
pub const GATEWAYS_MAX: usize = 8;
/// The maximum number of iSCSI hosts.
pub const HOSTS_MAX: usize = 4_096;
/// The maximum number of initiators of one host, and of its networks.
pub const HOST_ENTRIES_MAX: usize = 64;
/// The maximum number of shares and NVMe exports together.
pub const SERVICES_MAX: usize = 1_024;
/// The maximum number of peers that may serve one share or NVMe export.
pub const CANDIDATES_MAX: usize = 8;
/// The maximum number of networks, of users and of hosts, each, that one share or NVMe export can
/// list.
pub const SERVICE_ENTRIES_MAX: usize = 256;
/// The maximum number of unexpired join tokens, and the maximum number of API tokens.
pub const TOKENS_MAX: usize = 1_024;
/// The maximum number of addresses of one peer's remote API, and of the hosts in its certificate.
pub const API_HOSTS_MAX: usize = 64;
/// The maximum length of a certificate in PEM format.
pub const CERTIFICATE_BYTES_MAX: usize = 32_768;
/// The maximum number of PGs of one policy.
pub const PG_COUNT_MAX: u32 = 262_144;
/// The maximum number of PGs of all policies. The metadata thread serializes all of them into one
/// message for the control process, which must take less time than a lease lasts.
pub const PGS_TOTAL_MAX: usize = 1 << 18;
/// The maximum number of replicas of a policy.
pub const REPLICAS_MAX: u8 = 7;
/// The maximum number of data and parity shards of one stripe.
pub const SHARDS_MAX: u8 = 16;
/// The maximum number of blocks in an extent.
pub const EXTENT_BLOCKS_MAX: u32 = 65_536;
/// The maximum size of a volume: 64 TiB.
pub const VOLUME_BYTES_MAX: u64 = 1 << 46;
/// The maximum number of events that are retained.
pub const EVENTS_MAX: usize = 1_000;
/// The maximum length of an event's message.
pub const EVENT_BYTES_MAX: usize = 1_024;
/// The maximum number of alert targets.
pub const ALERT_TARGETS_MAX: usize = 16;
/// The maximum number of mail addresses of one alert target.
pub const ALERT_RECIPIENTS_MAX: usize = 32;
/// The maximum number of active alerts, of silences, and of changes in one notification.
pub const ALERTS_MAX: usize = 128;
/// The maximum length of an alert target's URL, and of an alert's message and advice.
pub const ALERT_TEXT_BYTES_MAX: usize = 2_048;
/// The maximum number of alert notifications that are retained, whether or not they have been
/// delivered.
pub const NOTIFICATIONS_MAX: usize = 32;
/// The maximum encoded size of the changes in the history of requests: about 30,000 entries.
pub const HISTORY_CHANGES_BYTES_MAX: usize = 4 << 20;
/// The maximum encoded size of the refusals in the history of requests.
pub const HISTORY_REFUSALS_BYTES_MAX: usize = 512 << 10;
/// The maximum encoded size of the requests in the history whose outcome has not been reported.
pub const HISTORY_STARTED_BYTES_MAX: usize = 512 << 10;
/// The divisor of one account's fair share of each part of the request history. When the history is
/// full, an account that uses more than that share loses its entries first.
pub const HISTORY_SHARES: usize = 16;
/// The maximum length of the parameters of a request in the history, and of its error.
pub const HISTORY_INPUT_BYTES_MAX: usize = 64 << 10;
/// The maximum number of volume scrubs that are retained.
pub const SCRUBS_MAX: usize = 1_000;
/// The maximum number of scrubs that are retained for one volume.
pub const SCRUBS_PER_VOLUME_MAX: usize = 8;
/// The maximum number of per-disk results of all retained volume scrubs. The newest scrub may
/// exceed it.
pub const SCRUB_RESULTS_MAX: usize = 4_096;
/// The maximum number of results of whole-disk scrubs that are retained.
pub const DISK_CHECKS_MAX: usize = 1_000;
/// The maximum number of ranges of lost blocks of all volumes. Further lost blocks are only
/// counted.
pub const LOST_RANGES_MAX: usize = 32_768;
/// The maximum number of ranges of lost blocks of one volume.
pub const LOST_RANGES_PER_VOLUME_MAX: usize = 16_384;
/// The maximum number of disputed blocks of all volumes. Further ones are withheld only by the member
/// that has found them, until it restarts.
pub const DISPUTED_BLOCKS_MAX: u64 = 32_768;
/// The maximum number of outcomes that are cached for retried proposals.
pub const CACHED_OUTCOMES_MAX: usize = 4_096;
/// The maximum total encoded size of the cached outcomes.
pub const CACHED_OUTCOME_BYTES_MAX: usize = 1 << 20;
/// The maximum encoded size of one proposal.
pub const PROPOSAL_BYTES_MAX: usize = 8 << 20;
/// The maximum number of map changes that are retained for computing deltas.
pub const CHANGES_MAX: usize = 1 << 18;
/// The maximum number of changed rows that each table remembers, for readers that follow it
/// incrementally.
pub const ROW_CHANGES_MAX: usize = 4_096;
/// The number of changed parts that the state lists for transactions. One that has read before all
/// of them is rejected, and reads again.
pub const RECENT_CHANGES_MAX: usize = 8_192;
/// The maximum number of labels that one disk or volume has, or that one policy requires.
pub const LABELS_MAX: usize = 32;
/// The highest value of a concurrency limit for rebalancing.
pub const MOVES_MAX: u32 = 65_536;
/// The highest bandwidth limit for rebalancing, in bytes per second (1 TiB/s).
pub const RATE_MAX: u64 = 1 << 40;
/// The highest weight of a volume. The default is 100.
pub const VOLUME_WEIGHT_MAX: u16 = 1000;
/// The maximum number of attachments of one shared volume.
pub const ATTACHMENTS_MAX: usize = 64;
/// The maximum number of fenced attachments that are recorded per volume.
pub const FENCED_MAX: usize = 64;
/// The maximum weight of a disk. The limit keeps the integer arithmetic of placement from
/// overflowing.
pub const WEIGHT_MAX: u32 = 1 << 31;
/// The maximum number of voters: at most 7, plus one during a replacement.
pub const VOTERS_MAX: usize = 8;
/// The shortest lease that a peer may be configured with.
pub const LEASE_MS_MIN: u64 = 500;
/// The longest lease that a peer may be configured with.
pub const LEASE_MS_MAX: u64 = 60_000;
/// The maximum number of grants of one restricted client.
pub const GRANTS_MAX: usize = 1_024;
/// The maximum number of exports that a restricted client may have of one volume.
pub const RESTRICTED_EXPORTS_MAX: usize = 4;
