// The size, time and connection limits of gossip. Most are part of the protocol and are documented
// in docs/internals/formats/gossip.md.

/** Maximum size of a record, including its signature. */
export const recordBytesMax = 16 * 1024
/** Size of a record's header plus its signature. */
export const envelopeBytes = 48 + 64
/** The most disks in a digest, which is a peer's periodic status report. */
export const disksPerDigestMax = 256
/** The most scrubs in a digest, which is a peer's periodic status report. */
export const scrubsPerDigestMax = 64
/** Maximum size of a program version in a digest. */
export const versionBytesMax = 32
/** Maximum size of a disk's state in a digest. */
export const stateBytesMax = 24
/** Maximum size of an event's code. */
export const codeBytesMax = 64
/** Maximum size of an event's subject. */
export const subjectBytesMax = 128
/** Maximum size of an event's message. */
export const messageBytesMax = 1024
/** Number of most recent events that are retained per peer. */
export const eventsPerPeerMax = 16
/** The most records in the summary with which a peer tells another which gossip records it has. */
export const summaryEntriesMax = 32_768
/**
 * The maximum size in bytes of one message of a sync, in which two peers exchange the gossip
 * records that they lack.
 */
export const syncBytesMax = 1024 * 1024
/** Maximum record bytes that one side sends in a sync. The rest waits for the next sync. */
export const syncRecordBytesMax = 512 * 1024
/** Number of groups of records whose fingerprints two peers compare before they list any record. */
export const syncGroups = 64
/** Timeout of a whole sync, and of the reply to a probe. */
export const requestTimeoutMs = 5_000
/** Maximum size of a reply with I/O statistics. */
export const statsBytesMax = 4 * 1024 * 1024
/** The most peers whose I/O statistics one of them collects for a requester. */
export const statsGroupMax = 32
/** Time beyond the measuring interval in which a reply with I/O statistics must arrive. */
export const statsGraceMs = 1_500
/** Time after which the responder aborts a statistics stream. It exceeds the longest interval. */
export const statsStreamMsMax = 15_000
/** Maximum size of a gossipsub message, which holds a few records and control data. */
export const inboundBytesMax = 256 * 1024
/** The largest number of peers at which every peer keeps a gossip connection to every other. */
export const fullMeshMax = 100
/** Number of random members that a peer dials in a larger cluster. On average, as many dial it. */
export const randomLinks = 8
/** Mean time between two heartbeats in a cluster that is not fully connected. */
export const heartbeatMs = 15_000
/** Maximum size of a heartbeat's body after decompression. */
export const heartbeatBytesMax = 256 * 1024
/** Maximum number of concurrent dials. */
export const concurrentDialsMax = 8
/** The most addresses of one member that gossip uses. Further ones are ignored. */
export const addressesPerMemberMax = 8
