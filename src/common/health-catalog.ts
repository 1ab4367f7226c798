// The meaning of each code under which `shoal status` reports a problem. docs/reference/health-codes.md is
// generated from this table, and a test checks that the findings raise exactly these codes.

/** The usual severity of a code, its section in docs/operating, and its meaning in Markdown. */
export type HealthEntry = [
  severity: 'error' | 'warning' | 'notice',
  section: string,
  meaning: string,
]

/** The entry of each health code, in alphabetical order. */
export const healthCatalog: Readonly<Record<string, HealthEntry>> = {
  addresses_changed: [
    'error',
    'failures.md#network',
    "This peer's address has changed or is missing, and it reaches no voter.",
  ],
  alert_target_failed: [
    'warning',
    'monitoring.md#failed-deliveries',
    'The leader cannot deliver to an alert target, and keeps retrying.',
  ],
  authority_exposed: [
    'notice',
    'access.md#rotate-the-authority',
    "A removed peer may know the key of the cluster's authority. Rotate the authority, unless that peer's system disk was erased.",
  ],
  authority_rotating: [
    'notice',
    'access.md#rotate-the-authority',
    'A rotation of the authority is not finished.',
  ],
  backup_damaged: [
    'warning',
    'restoring.md#damaged-backups',
    'Objects of a backup are missing or corrupt.',
  ],
  backup_exported: [
    'notice',
    'restoring.md#get-one-file-back',
    'A backup is mounted or exported, so retention does not delete it.',
  ],
  backup_failed: [
    'warning',
    'backups.md#back-up',
    "Shoal has failed to take a backup, to reach a target, to extend its locks, or to save the cluster's configuration there. It tries again.",
  ],
  backup_late: [
    'warning',
    'backups.md#back-up',
    'A backup schedule has missed two intervals, or the locks of a target were not extended in time.',
  ],
  backup_missing: [
    'warning',
    'backups.md#verify',
    'Backups have disappeared from a target, although Shoal has not deleted them.',
  ],
  backup_name_reused: [
    'notice',
    'restoring.md#a-name-that-is-used-again',
    'A target has backups of an earlier volume of the same name, so a restore needs `@SNAPSHOT`, and `--all` skips the volume.',
  ],
  backup_tampered: [
    'warning',
    'backups.md#what-an-intruder-can-write',
    'A target has objects, versions or delete markers that Shoal has not written.',
  ],
  backup_unencrypted: [
    'notice',
    'backups.md#add-a-key-later',
    'A backup target from an earlier release has no key, so its backups can be read and forged.',
  ],
  backup_unverified: [
    'warning',
    'backups.md#verify',
    'The periodic verification of a backup target is failing or overdue, or its server has refused to deliver an object.',
  ],
  backup_versions_kept: [
    'notice',
    'backups.md#buckets-with-versions',
    'A bucket keeps the versions of deleted backups, and Shoal may not remove them, so retention frees no space.',
  ],
  blocks_lost: [
    'error',
    'failures.md#lost-blocks',
    'Some blocks of a volume have no good replica.',
  ],
  blocks_unrepaired: [
    'warning',
    'failures.md#disks',
    'A scrub or a read found corrupt blocks that could not be repaired yet.',
  ],
  cache_failed: [
    'warning',
    'volume-options.md#when-the-cache-fails',
    'An error has disabled the read cache of a peer.',
  ],
  certificate_expiring: [
    'warning',
    'access.md#certificates',
    'A certificate expires within days, or has expired. It belongs to a peer, to a host, or to a CA that backups or mirrors rely on.',
  ],
  class_borrowed: [
    'warning',
    'policies.md#flash-and-hard-disks',
    'Some replicas are not on the class that their policy names.',
  ],
  client_fenced: [
    'warning',
    'old-clients.md',
    'A process keeps trying to use a volume although it has lost its export, or has tried to write beside another process. It is refused.',
  ],
  clock_skew: [
    'warning',
    'failures.md#clocks',
    "A peer's clock differs from the others by more than 30 s.",
  ],
  clone_expired: [
    'notice',
    'branches.md#let-a-branch-expire',
    'A clone has expired, and is purged as soon as nothing holds it.',
  ],
  clone_expiring: ['notice', 'branches.md#let-a-branch-expire', 'A clone expires within a day.'],
  cluster_restore_incomplete: [
    'warning',
    'restoring.md#if-something-is-missing',
    'The rebuild of a lost cluster is running, or has left volumes or objects out.',
  ],
  command_failed: [
    'warning',
    'failures.md#a-command-meets-an-internal-error',
    'A change of the cluster state met an internal error in the last 24 hours. Every peer has undone and rejected it. Report the bug with `shoal support-bundle`. Pause the job that repeats the change, if there is one.',
  ],
  connections_refused: [
    'error',
    'nbd-vhost-user.md#access',
    'An export has 256 connections, so its peer refuses further clients of it. Stop the program that leaks them.',
  ],
  continued_twice: [
    'error',
    'two-servers.md#choose-the-survivor-yourself',
    'Both of two voters have continued alone.',
  ],
  copies_together: [
    'warning',
    'maintenance.md#add-capacity',
    'Replicas share a failure domain that their policy separates, or a log device. Add disks in other failure domains. The replicas then move by themselves.',
  ],
  degraded: [
    'warning',
    'failures.md#peers',
    'Some placement groups have fewer in-sync replicas or shards than their policy requires.',
  ],
  device_stuck: [
    'error',
    'devices.md#when-a-device-is-stuck',
    'The kernel does not release a ublk device from an earlier data process, so its I/O is blocked. After a forced detach, this is only a warning.',
  ],
  disk_backing_full: [
    'error',
    'capacity.md#thin-storage-beneath-a-disk',
    'The file system or thin pool beneath a disk is full. Free space there, or enlarge it. Writes resume by themselves.',
  ],
  disk_down: ['warning', 'failures.md#disks', 'A disk is down.'],
  disk_enlarged: [
    'notice',
    'maintenance.md#enlarge-a-disk',
    'A disk has space that it does not use yet.',
  ],
  disk_failing: ['warning', 'hardware.md#disk-health', 'A drive predicts its own failure.'],
  disk_full: [
    'error',
    'failures.md#space',
    'A disk or its metadata tables are full, so writes of new blocks to it fail. Add disks, delete snapshots, purge volumes, or run `fstrim`.',
  ],
  disk_list_unread: [
    'error',
    'failures.md#disks',
    'A peer cannot read its list of disks. Make sure that a leader is reachable, so that a corrupt list is rebuilt. If the error persists, follow `shoal status`.',
  ],
  disk_media_errors: [
    'warning',
    'hardware.md#disk-health',
    'A drive has new media errors, or very many.',
  ],
  disk_missing: [
    'error',
    'disaster-recovery.md#all-peer-directories-are-lost',
    'After a recovery, a disk has not been added back, or has not yet reported its replicas.',
  ],
  disk_nearly_full: ['warning', 'capacity.md#thresholds', 'A disk is 80 % full.'],
  disk_not_open: [
    'warning',
    'failures.md#disks',
    'The peer could not open one of its disks, or is still opening it.',
  ],
  disk_overloaded: [
    'warning',
    'volume-options.md#overloaded-disks',
    'A disk stays much busier than the others of its class.',
  ],
  disk_slower_than_class: [
    'warning',
    'failures.md#disks',
    'A disk is much slower than the others of its class. Lower its weight with `shoal disk set ID --weight N`, or drain it. Do not drain it while its policies are degraded, or if no other disk can take its replicas.',
  ],
  disk_too_hot: [
    'warning',
    'hardware.md#disk-health',
    'A drive is outside its temperature limits.',
  ],
  disk_worn: [
    'warning',
    'hardware.md#disk-health',
    'A drive has used 80 % of its rated endurance.',
  ],
  disks_unused: [
    'notice',
    'policies.md#flash-and-hard-disks',
    "No policy uses the cluster's hard disks, or none uses its flash disks.",
  ],
  disposable_blocked: [
    'notice',
    'branches.md#disposable-policies',
    'The volumes of a disposable policy cannot be used.',
  ],
  disposable_damaged: [
    'notice',
    'branches.md#disposable-policies',
    'A disposable volume has lost blocks.',
  ],
  docker_name_ambiguous: [
    'warning',
    'containers.md#names-and-files',
    'Several volumes have the same label `docker.name`, so no container can start with that name. Remove the label from all but one.',
  ],
  docker_not_encrypted: [
    'error',
    'containers.md#the-docker-plugin',
    'Podman was asked for an encrypted volume, and has mounted a plain one of that name.',
  ],
  domain_ignored: [
    'notice',
    'policies.md#control-placement',
    "This peer's configuration names another rack or zone than the cluster uses for it.",
  ],
  drive_hung: [
    'warning',
    'failures.md#disks',
    'The drive or the log device of a disk does not respond, or has only just resumed.',
  ],
  drive_removed: [
    'warning',
    'failures.md#disks',
    'The drive or the log device of a disk has disappeared.',
  ],
  expiry_suspended: [
    'warning',
    'failures.md#when-expiry-is-suspended',
    'No majority of the clocks agrees with the cluster time, so no lock or retention time ends.',
  ],
  export_common_socket: [
    'notice',
    'upgrading.md#what-remains-from-earlier-releases',
    'An NBD export dates from release 2.0 or earlier, and is on the socket that it shares with the others of that age. Stop its client, and delete and create the export.',
  ],
  export_group_socket: [
    'warning',
    'upgrading.md#what-remains-from-earlier-releases',
    'The socket of an export from release 2.0 admits the whole group `shoal-export`, which has several members. Repeat `shoal export create` with `--user`.',
  ],
  file_system_full: [
    'warning',
    'volumes.md#when-a-file-system-fills-up',
    'A file system on a peer has less than 1 % of its space or its inodes left.',
  ],
  file_system_nearly_full: [
    'warning',
    'volumes.md#when-a-file-system-fills-up',
    'A file system on a peer has used 85 % of its space or its inodes.',
  ],
  file_system_stopped: [
    'error',
    'devices.md#when-a-file-system-stops',
    'A file system on a peer has stopped writing after an error.',
  ],
  flapping: [
    'warning',
    'failures.md#peers',
    'A peer or disk fails repeatedly, so its resync is delayed.',
  ],
  growth_postponed: [
    'notice',
    'policies.md#the-default-policy',
    'Shoal has not added a replica to the default policy, because the volumes would then have too little space, or be slower.',
  ],
  handover_stale: [
    'warning',
    'automation.md#attach-migrate-and-release',
    'Two peers have had a volume for more than an hour, for a live migration. Unless the migration is still running, stop the machine on the wrong host, and run `shoal volume release`.',
  ],
  host_barred: [
    'warning',
    'nbd-vhost-user.md#one-writer',
    'A host may still run an NBD client that has lost the right to write. New clients there cannot write until you confirm that it has stopped.',
  ],
  host_unauthenticated: [
    'notice',
    'iscsi-nvme.md#iscsi-access',
    'A host dates from release 2.0 or earlier, and has neither a secret nor a network. Run `shoal host set` with `--chap`, or with `--no-chap` to keep it so.',
  ],
  index_page_lost: [
    'warning',
    'failures.md#disks',
    'A replica has an unreadable index page, and no other replica has replaced it yet.',
  ],
  io_waits: [
    'error',
    'failures.md#voters',
    'Reads and writes are blocked, because replicas are unreachable and too few voters remain to evict them.',
  ],
  iscsi_secret_missing: [
    'error',
    'iscsi-nvme.md#iscsi-access',
    'No running peer has the CHAP secret of a host. Run `shoal host set NAME --chap --secret-stdin`.',
  ],
  key_missing: [
    'error',
    'encryption.md#when-a-key-is-missing',
    'A running peer lacks the cluster key.',
  ],
  last_copy_lost_writes: [
    'error',
    'disaster-recovery.md#the-last-in-sync-replica-is-lost',
    'A disk was rolled back or has lost writes, and it held the last in-sync replica of some data, or a shard without which the data cannot be decoded.',
  ],
  leader_unreachable: [
    'error',
    'failures.md#network',
    'This peer cannot reach the leader, but another voter can. Repair the link. Do not recover the cluster.',
  ],
  link_lossy: ['warning', 'networks.md#inspect-the-links', 'A network path loses packets.'],
  link_relayed: [
    'warning',
    'networks.md#inspect-the-links',
    'Two peers reach each other only through a third one.',
  ],
  link_slow: [
    'warning',
    'networks.md#inspect-the-links',
    'A network path is much slower than the others.',
  ],
  listen_failed: [
    'warning',
    'install.md#ports',
    'A peer cannot listen at its iSCSI portal or at the address or socket of an export, or has no certificate for that. It retries. Free the address, or choose another. Except for a portal, this is an error.',
  ],
  log_device_advised: [
    'notice',
    'policies.md#flash-and-hard-disks',
    'In a policy that combines flash and hard disks, writes wait for hard disks that have no log device.',
  ],
  loop_failed: [
    'warning',
    'monitoring.md#logs',
    "A background task of a peer, such as the reconciler or the snapshot schedules, fails unexpectedly, or has hung for five minutes. It is started again. Read the error in that peer's daemon log. Unless its machine is the cause, report the bug.",
  ],
  mapping_stale: [
    'warning',
    'devices.md#when-a-device-is-busy',
    'A forced detach has left a logical volume, a LUKS device or an array on the dead device.',
  ],
  margin_lost: [
    'warning',
    'monitoring.md#what-the-cluster-would-survive',
    'One more failure would block writes or lose data, although the cluster is designed to survive it. If the status lists this under another problem, solve that problem; otherwise follow the step that it prints. Do not stop any peer meanwhile.',
  ],
  mirror_diverged: ['error', 'mirrors.md#fail-back', 'Both sides of a mirror are primaries.'],
  mirror_failed: [
    'warning',
    'mirrors.md#errors',
    'The latest attempt of a mirror has failed. It is retried.',
  ],
  mirror_late: ['warning', 'mirrors.md#watch-a-mirror', 'A mirror has missed two intervals.'],
  mount_missing: [
    'error',
    'devices.md#mounts-after-a-reboot',
    'A volume that was mounted with `--persist` is not available at its directory.',
  ],
  movement_no_space: [
    'warning',
    'capacity.md#data-movement-that-does-not-fit',
    'A rebuild, a drain, a rebalance or the conversion of a volume has stopped, because it would fill a disk beyond 90 %.',
  ],
  nbd_export_down: [
    'error',
    'nbd-vhost-user.md#when-the-peer-fails',
    'The peer of an NBD export with TLS is down. During its maintenance, this is only a warning.',
  ],
  nbd_multipath: [
    'warning',
    'nbd-vhost-user.md#nbd-over-the-network',
    'A host can write to a shared volume through the NBD exports of several peers, which date from release 2.0 or earlier. Delete all but one.',
  ],
  network_down: [
    'error',
    'networks.md#choose-the-networks',
    'I/O waits, because the chosen networks are down between most voters. Repair them, or add `--fallback-networks`.',
  ],
  network_missing: [
    'warning',
    'networks.md#choose-the-networks',
    'A peer with disks has no address in a replication network. Check its ports and addresses, or add its subnet to `--networks`.',
  ],
  no_leader: [
    'error',
    'failures.md#voters',
    'This peer cannot reach a majority of voters. Start the voters or repair the network. Recover the cluster only if they are permanently lost.',
  ],
  no_margin: [
    'notice',
    'monitoring.md#what-the-cluster-would-survive',
    'By its own settings, a policy would not survive the loss of a disk, a peer or a zone, or it keeps accepting writes when failures have left it no redundancy. Or a service has only one peer. Change that, unless that is intended.',
  ],
  no_placement: [
    'warning',
    'maintenance.md#add-capacity',
    "A policy has no eligible disks. Add disks that match the policy's class and labels. If it has volumes, this is an error.",
  ],
  no_rebuild_headroom: [
    'warning',
    'capacity.md#room-for-the-loss-of-a-peer',
    'If one peer were lost, its replicas would not fit on the others.',
  ],
  not_a_member: [
    'error',
    'maintenance.md#reuse-a-removed-peer',
    'This peer was removed from the cluster. Stop it, or let it leave and join again. Do not recover the cluster.',
  ],
  old_blocks_remain: [
    'notice',
    'encryption.md#encrypt-an-existing-volume',
    'A volume is encrypted, but the overwriting of its old blocks was cancelled. Repeat `shoal volume set --encrypt`.',
  ],
  only_log_lost: [
    'error',
    'disaster-recovery.md#a-majority-of-voters-is-lost',
    "The only voter's consensus log is missing or outdated.",
  ],
  path_down: [
    'warning',
    'networks.md#inspect-the-links',
    'A network path is down, and another one carries its traffic if the choice of networks permits that.',
  ],
  peer_cloned: [
    'error',
    'failures.md#voters',
    'This peer is a clone of a running peer, and was refused. Stop it, delete its peer directory, and join it as a new peer. Do not remove the original.',
  ],
  peer_cut_off: [
    'error',
    'failures.md#network',
    'One peer cannot reach a disk that the others can reach.',
  ],
  peer_down: ['warning', 'failures.md#peers', 'A peer is down.'],
  peer_excluded: [
    'warning',
    'failures.md#network',
    'A running peer is kept out of replication, because its links have failed or are unreliable.',
  ],
  peer_maintenance: ['notice', 'maintenance.md#reboot-a-peer', 'A peer is in maintenance.'],
  peer_silent: [
    'warning',
    'install.md#ports',
    'No gossip arrives from a peer that the leader considers up. Check its daemon, and that its gossip port is reachable.',
  ],
  placement_blocked: [
    'warning',
    'maintenance.md#remove-a-disk',
    'A drain has no eligible destination, or racks and zones are inconsistent.',
  ],
  processor_busy: [
    'warning',
    'hardware.md#a-server-with-other-work',
    "A peer's links or disks seem slow, because Shoal waits for a core there.",
  ],
  processor_starved: [
    'warning',
    'hardware.md#a-server-with-other-work',
    'A peer waits so long for a core that I/O stalls, and peers can seem to be down.',
  ],
  project_full: [
    'warning',
    'projects.md#limits',
    'A project uses more space than its limit, and gets no new volumes or snapshots.',
  ],
  protection_lost: [
    'warning',
    'snapshots.md#what-a-volume-is-owed',
    'A volume used to get snapshots or backups, and no schedule takes them as often any more.',
  ],
  protection_shortened: [
    'warning',
    'snapshots.md#what-a-volume-is-owed',
    'A shorter retention or lock will take effect within 7 days.',
  ],
  ranges_lost: [
    'notice',
    'disaster-recovery.md#all-replicas-are-lost',
    'Parts of volumes were given up, and fail to read.',
  ],
  recovered_twice: [
    'error',
    'disaster-recovery.md#the-cluster-has-split',
    'The cluster was recovered on two peers independently.',
  ],
  remote_api_failed: [
    'warning',
    'access.md#errors',
    'A peer cannot open its API port or load its certificate, or the certificate is not being renewed.',
  ],
  replacement_waiting: [
    'warning',
    'maintenance.md#replace-a-peer',
    '`shoal peer replace` is waiting for you to start the new peer, to add its disks, or to move clients off the old peer.',
  ],
  replica_unverified: [
    'error',
    'failures.md#only-one-replica-returns',
    'The only available replica of some data has restarted, and no other replica has confirmed that it is current.',
  ],
  replicas_differ: [
    'error',
    'failures.md#replicas-that-differ',
    'The replicas of some blocks differ, and nothing shows which one is right.',
  ],
  requests_held: [
    'warning',
    'troubleshooting.md#my-machine-or-application-hangs',
    'Requests to a volume have waited for more than 10 s, for example for another writer or for a limit.',
  ],
  reservation_unmet: [
    'warning',
    'capacity.md#when-the-promise-is-at-risk',
    'Thick volumes have reserved more than a disk has free.',
  ],
  reserved_names_full: [
    'warning',
    'old-clients.md#reused-names',
    'The table of reserved names is nearly full. Release names with `shoal export reserved release`.',
  ],
  reset_skipped: [
    'notice',
    'branches.md#refresh-every-night',
    'A schedule has not reset a clone, because something held it.',
  ],
  restore_failed: [
    'warning',
    'restoring.md#damaged-backups',
    'The latest attempt of a restore has failed. It is retried.',
  ],
  restore_incomplete: [
    'warning',
    'restoring.md#damaged-backups',
    'A restore has skipped damaged ranges, cannot restore some ranges of a volume that is in use, or keeps a volume from its schedules.',
  ],
  restore_serving: [
    'notice',
    'restoring.md#use-a-volume-while-it-is-restored',
    'A volume is in use before its restore is complete, and so depends on its backup target.',
  ],
  restricted_client: [
    'notice',
    'projects.md#restricted-clients',
    'This peer is a restricted client, and reports only on itself.',
  ],
  schedule_failed: [
    'warning',
    'snapshots.md#schedules',
    'A schedule selects no volume, or cannot take the snapshot of a volume or a group.',
  ],
  schedule_not_frozen: [
    'warning',
    'snapshots.md#groups-and-freezing',
    'A schedule with `--freeze` has taken its latest snapshot without a freeze.',
  ],
  schedule_skips_volume: [
    'warning',
    'projects.md#what-labels-and-names-select',
    'A volume has no backup schedule, although it matches one. That schedule skips it, because it belongs to a project or to a token with a prefix.',
  ],
  scrub_overdue: [
    'warning',
    'volumes.md#verify-the-data',
    'A disk has had no complete scrub for two intervals and a day. Run `shoal disk scrub ID` on its peer. Widen the window, or lengthen the interval.',
  ],
  service_degraded: [
    'warning',
    'shares.md#inspect-a-share',
    'A peer of a service, a share, or an NVMe or iSCSI export is down, cannot serve it, cannot reach its clients or differs from the serving peer; or its file system is full or has stopped.',
  ],
  service_disabled: [
    'warning',
    'shares.md#change-or-end-a-share',
    'The operator or a cluster recovery has disabled a service, a share, or an NVMe or iSCSI export.',
  ],
  service_down: [
    'error',
    'shares.md#inspect-a-share',
    'No peer serves a service, a share, or an NVMe or iSCSI export. This is brief during a fail-over.',
  ],
  service_starting: [
    'warning',
    'services.md#move-stop-and-inspect-it',
    'A service or a share is starting, because it was enabled or moved.',
  ],
  service_unsupervised: [
    'warning',
    'services.md#upgrade-its-packages',
    'The operator has suspended the supervision of a service, which is therefore not restarted.',
  ],
  shards_recovering: [
    'error',
    'disaster-recovery.md#too-few-shards-are-left',
    'After `shoal volume recover`, erasure-coded placement groups are offline until they have enough shards again.',
  ],
  share_any_port: [
    'notice',
    'upgrading.md#what-remains-from-earlier-releases',
    'An NFS share from an earlier release accepts any source port, so every user of an admitted machine can act as any other.',
  ],
  share_damaged: [
    'warning',
    'shares.md#repair-a-share',
    '`shoal share check` has found errors in the file system of a share.',
  ],
  share_unencrypted: [
    'notice',
    'shares.md#limits',
    'An SMB share dates from release 2.0 or earlier, and accepts clients that do not encrypt. Run `shoal share set` with `--require-encryption`, or with `--no-require-encryption` to keep such clients.',
  ],
  single_replica: [
    'notice',
    'policies.md#the-default-policy',
    'Volumes have one replica, so the loss of a disk loses data.',
  ],
  single_voter: [
    'warning',
    'two-servers.md#two-servers',
    'The cluster has one voter. With two peers and no tie-breaker, this is only a notice.',
  ],
  snapshot_late: [
    'warning',
    'snapshots.md#schedules',
    'A snapshot schedule has missed two intervals.',
  ],
  snapshot_space_exceeded: [
    'warning',
    'snapshots.md#limit-their-space',
    'The snapshots of a volume hold more than their limit, or than a nearly full pool has left.',
  ],
  state_backup_stale: [
    'warning',
    'disaster-recovery.md#the-disks-are-newer-than-their-state',
    'The cluster state no longer fits into its backup on some disks. A recovery that depends on those disks may return to an older state, which does not match their data. Delete snapshots, purge volumes, or replace those disks with larger ones.',
  ],
  state_diverged: [
    'error',
    'failures.md#a-command-meets-an-internal-error',
    'A change of the cluster state failed on some peers and succeeded on others, because they run different versions.',
  ],
  system_disk_failed: [
    'error',
    'monitoring.md#the-system-disk',
    'A peer cannot write to the disk that holds its directory, because that is full, read-only, failing or hung. The peer serves I/O, but cannot vote or take over a service.',
  ],
  system_disk_low: [
    'warning',
    'monitoring.md#the-system-disk',
    "The file system of a peer's directory is nearly full, or Shoal is already using its reserve there.",
  ],
  system_disk_slow: [
    'warning',
    'monitoring.md#the-system-disk',
    "Durable writes to a peer's directory take more than 2 s.",
  ],
  task_paused: [
    'warning',
    'maintenance.md#background-tasks',
    'The operator has paused the rebuild, or the scrubs of a disk.',
  ],
  tie_break_lost: [
    'error',
    'two-servers.md#what-happens-in-a-failure',
    'The other of two voters has won the tie-break, or this peer was restored to a time at which it ran alone.',
  ],
  tie_break_unconfirmed: [
    'error',
    'failures.md#only-one-replica-returns',
    'This peer has not reached the other server since its start, and cannot know that its data is current.',
  ],
  tie_breaker_failed: [
    'warning',
    'two-servers.md#set-a-tie-breaker',
    'A voter cannot use the tie-breaker. Without a leader, this is an error.',
  ],
  tie_breaker_pending: [
    'warning',
    'two-servers.md#set-a-tie-breaker',
    'The tie-breaker is not ready yet. Wait a few seconds before stopping a peer.',
  ],
  token_expiring: [
    'warning',
    'access.md#tokens-and-the-audit-trail',
    'A token that is in use expires within two weeks, or has expired.',
  ],
  upgrade_unfinished: [
    'notice',
    'upgrading.md#the-cluster-level',
    'This peer runs a new release, and `shoal cluster upgrade` has yet to finish. Below level 5 it is a warning.',
  ],
  volume_cannot_grow: [
    'warning',
    'volumes.md#when-a-file-system-fills-up',
    'A volume with `--grow-to` is attached on a restricted client, which cannot resize it.',
  ],
  volume_frozen: [
    'error',
    'snapshots.md#virtual-machines',
    'A guest or a file system was frozen for a snapshot, and has not confirmed its thaw. Shoal keeps trying.',
  ],
  volume_key_lost: [
    'error',
    'upgrading.md#what-remains-from-earlier-releases',
    'The key of an encrypted volume was lost in a cluster recovery under release 1.0.',
  ],
  volumes_stranded: [
    'error',
    'volumes.md#move-it-to-another-peer',
    'Volumes are attached or exported only on a peer that is down or cut off, and is not in maintenance. Bring it back, or attach them elsewhere.',
  ],
  voter_lost_log: [
    'warning',
    'failures.md#voters',
    'A peer has lost its consensus log, and cannot vote until it has rebuilt it.',
  ],
  voters_rolled_back: [
    'error',
    'disaster-recovery.md#most-servers-were-restored',
    'The leader lacks changes that this peer has, so this peer has stopped.',
  ],
  write_cache_unflushed: [
    'error',
    'hardware.md#write-caches',
    'A drive has a write cache that Linux does not flush, so a power failure can lose acknowledged writes. Run the commands in the message, and remove what has changed the setting.',
  ],
  writes_blocked: [
    'error',
    'failures.md#peers',
    'Fewer than `min_in_sync` replicas or shards are available. Start the peers or check the disks that `shoal status` names. Writes resume by themselves.',
  ],
  writes_waiting: [
    'error',
    'nbd-vhost-user.md#vhost-user-blk',
    'Virtual machines on vhost-user are stalled, because their writes need space.',
  ],
  zone_down: [
    'warning',
    'two-servers.md#failures-of-sites-and-links',
    'All peers of a zone are down, or cut off from the other zones.',
  ],
}
