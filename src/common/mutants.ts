// Deliberate faults of the control plane, which its simulators must detect
// (docs/internals/control-simulator.md, docs/internals/gossip-simulator.md). Only a test can activate one:
// no setting or variable does.

/**
 * The mutants, which are deliberate bugs that the tests must catch, each with a description of its
 * fault.
 */
export const mutants = {
  RetentionByAge: 'a pause lets every earlier backup expire',
  ChainNamedByClock: 'a chain from before a correction of the time stays the newest',
  NewestByTime: 'a restore chooses the backup with the latest time',
  ChainExpiresWithFull: 'a chain is deleted when its full backup expires',
  PinIgnored: 'retention deletes pinned backups',
  ManifestWrittenTwice: 'two voters that upload one backup both write its manifest',
  LocksNotExtended: 'a backup builds on objects whose locks end',
  BaseUnchecked: 'a backup builds on a chain that has lost an object',
  BackupFailureUnreported: 'the status omits backups that fail or are late',
  DamageOutlivesDeletion: 'the finding about a damaged backup stays after its deletion',
  FirstVersionOnly: 'a reader tries only the version with the earliest date',
  MarkerTrusted: 'a forged marker makes a target unreadable',
  NewestOfAnyVolume: 'the newest backup of a name may be of a new volume',
  LostTermsForgotten: 'a volume without a schedule is owed nothing',
  FormerNamesForgotten: 'the locks of the backups under a former name end',
  ShortensAtOnce: 'a shorter retention has no delay',
  StepIgnored: 'a copy from before a correction of the time counts as that of the present interval',
  RollbackIgnoresLaterBackups: 'a rollback restores only what has changed since the last backup',
  RestoreKeepsOldData: 'a restore into an existing volume does not clear it',
  MirrorResumesLate: 'an interrupted point skips a block',
  PointsExpireByAge: 'a pause lets the recovery points of a secondary expire',
  DivergedDataDeleted: 'a side that yields deletes the snapshots of its own writes',
  ServesUnconfirmed: 'a share keeps its address without an answer from the leader',
  DetachesWhileExposed: 'a peer detaches a share without cutting its clients off',
  StartsAtFence: 'a successor starts a workload without waiting for the hold time',
  RunsAfterFence: 'a peer keeps a workload running after it has lost the volumes',
  NeverFences: 'the leader lets a former owner keep its volumes',
  OutlastsItsClaim: 'a workload runs for longer than the hold time in its record',
  RetriesAtOnce: 'a workload that cannot start is tried again without a delay',
  NeverRetries: 'a peer on which a start has failed does not try again',
  ReadsForgotten: 'a transaction commits although something that it has read has changed',
  ShownForgotten: 'a prompt or a dialog does not record which objects it shows',
  ReferencesUnchecked: 'a transaction deletes an object that a document refers to',
  TaskUnfenced: 'a step commits although its task has been cancelled or has moved',
  TaskStaysOnDeadPeer: 'no other peer continues the task of a peer that is down',
  TaskLeaseNeverLapses: 'a task stays with a peer whose control process hangs',
  TaskWritesToSuccessor: 'a restore that has hung writes to the export of a client',
  TaskOutlivesProject: 'a project is deleted while a task writes into it',
  TaskDeletesUploaded: 'a cancellation deletes the parts of a backup whose manifest is on its way',
  TaskReleasesMember: 'a volume of a group can be used before the others are restored',
  LimitPerVolume: 'the limit of a schedule applies to each of its volumes',
  LimitPerPeer: 'the backups under one limit run on several peers, and each peer uses all of it',
  RebuildUnreported: 'the status omits a rebuild that has not ended',
  RebuildNotResumed: 'a rebuild that was interrupted does not restore the remaining volumes',
  BackupIgnoresLoss: 'a backup builds on a snapshot that a loss has altered',
  MirrorIgnoresLoss: 'a mirror builds on a point that a loss has altered',
  CopyResumesAfterLoss: 'a copy continues although its volume has lost data',
  ManualBackupExpires: 'a schedule deletes a backup that was taken by hand',
  RehearsalTakesOver: 'a rehearsed rebuild writes into the real target',
  ImageDeleted: 'the backup of an image is deleted although those of a clone build on it',
  ImageUnequal: 'a clone builds on a backup of its image that has other content than its snapshot',
  ImageLocksEnd: 'the backup of a clone builds on one of its image whose locks end',
  EvidenceOfGuest: 'a virtual machine that has crashed counts as no image',
  EvidenceAfterShutdown: 'a machine that was shut down cleanly counts as no image',
  EvidenceOfRemoteDrive: 'a disk whose storage can take snapshots counts as a local drive',
  EvidenceOfOneDrive: 'one local drive vouches for the other disks of its machine',
  EvidenceWithoutLeader: 'an image that crashes before it has reached a leader counts as no image',
  CloneLosesSnapshots: 'an expiry or a scheduled reset deletes a snapshot that was taken by hand',
  ClonesNeverExpire: 'an expired clone stays although nothing holds it',
  ResetRepeats: 'a schedule resets a clone several times in one interval',
  ResetIgnoresGrant: 'a schedule gives the clone of a project a snapshot that it may not read',
  ResetLeavesServiceStopped: 'a service stays disabled after the reset of its clone',
  FillHandsOverRegion: 'clients get a range that they wait for before it is restored',
  FillHandsOverDamage: 'clients get a range whose part is damaged',
  FillUndoesMember: 'a volume is undone alone, after its group was kept for a client',
  GossipNeverRenews: 'a peer of a large cluster dials only while it has too few links',
  GossipAnnouncesAddresses: 'a peer sends all addresses of its machine to each neighbour',
  GossipKeepsMuteLink: 'a connection that has never delivered anything stays open',
  GossipKeepsSilentLink: 'a link that has stopped delivering stays open',
  GossipKeepsAbandonedLink: 'a link stays open although the neighbour has dialled a new one',
  GossipTimesOutTwice: 'a member has its whole timeout again after its silent link is closed',
  GossipTrustsOneLink: 'a peer does not ask its other neighbours about a member whose link fails',
  GossipWithoutRing: 'messages travel only through the mesh of gossipsub',
  GossipKeepsSurplusLinks: 'the links that a measurement has opened stay open',
  GossipSyncListsAll: 'every sync lists all records',
  GossipAsksAllPeers: 'a measurement of the I/O asks every peer of a large cluster',
  GossipWithoutHeartbeats: 'an idle link carries nothing',
  GossipIgnoresAges: 'a peer learns nothing about other members from a heartbeat',
  GossipToleratesForgeries: 'the sender of an invalid record is not penalized',
} as const

/** The name of a deliberate bug that a test can activate. */
export type Mutant = keyof typeof mutants

let active: Mutant | null = null

/** Returns whether a mutant is active. Write `if (mutant('Name')) STATEMENT` on a line of its own. */
export function mutant(name: Mutant): boolean {
  return name === active
}

/** Activates one mutant, or none. The product never calls this. */
export function activateMutant(name: Mutant | null): void {
  active = name
}
