//! The kinds of object that a rejection can name.

use std::fmt;

use serde::Serialize;
use ts_rs::TS;

use crate::codec::codec_enum;

/// The kind of object that a rejection refers to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, TS)]
#[serde(rename_all = "snake_case")]
#[ts(rename = "RejectionSubject")]
pub enum Kind {
    /// The cluster as a whole, or a cluster-wide setting.
    Cluster,
    /// A peer.
    Peer,
    /// A disk or its store.
    Disk,
    /// A policy.
    Policy,
    /// A placement group.
    Pg,
    /// A volume.
    Volume,
    /// The head of a volume.
    Head,
    /// The attachment of a volume.
    Attachment,
    /// An export of a volume.
    Export,
    /// A join token or an API token.
    Token,
    /// A Raft voter or learner.
    Voter,
    /// The topology map.
    Map,
    /// An entry of the event log.
    Event,
    /// An alert or a silence.
    Alert,
    /// A recipient of alerts.
    AlertTarget,
    /// A scrub of a volume.
    Scrub,
    /// A snapshot of a volume.
    Snapshot,
    /// A layer of a volume.
    Layer,
    /// A snapshot that a clone descends from.
    Ancestor,
    /// Another cluster.
    Remote,
    /// This cluster's side of a mirror.
    Mirror,
    /// A backup target.
    Target,
    /// A backup job.
    Backup,
    /// The restore of a backup.
    Restore,
    /// An iSCSI portal.
    Portal,
    /// An iSCSI host.
    Host,
    /// A key that protects data at rest.
    Key,
    /// A share or an NVMe export.
    Service,
    /// A document, which is a record in the cluster state that only the control processes read.
    Document,
    /// A grant of a restricted client.
    Grant,
    /// A name that is reserved for its former owner.
    Name,
    /// What a transaction has read.
    Transaction,
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Cluster => "cluster",
            Self::Peer => "peer",
            Self::Disk => "disk",
            Self::Policy => "policy",
            Self::Pg => "placement group",
            Self::Volume => "volume",
            Self::Head => "head",
            Self::Attachment => "attachment",
            Self::Export => "export",
            Self::Token => "token",
            Self::Voter => "voter",
            Self::Map => "topology map",
            Self::Event => "event",
            Self::Alert => "alert",
            Self::AlertTarget => "alert target",
            Self::Scrub => "scrub",
            Self::Snapshot => "snapshot",
            Self::Layer => "layer",
            Self::Ancestor => "clone depth",
            Self::Remote => "remote",
            Self::Mirror => "mirror",
            Self::Target => "backup target",
            Self::Backup => "backup job",
            Self::Restore => "restore",
            Self::Portal => "iSCSI portal",
            Self::Host => "host",
            Self::Key => "key",
            Self::Service => "service",
            Self::Document => "document",
            Self::Grant => "grant",
            Self::Name => "reserved name",
            Self::Transaction => "transaction",
        })
    }
}

codec_enum!(Kind: u8 {
    1 => Cluster, 2 => Peer, 3 => Disk, 4 => Policy, 5 => Pg, 6 => Volume, 7 => Head,
    8 => Attachment, 9 => Export, 10 => Token, 11 => Voter, 12 => Map, 13 => Event, 14 => Scrub,
    15 => Snapshot, 16 => Layer, 17 => Ancestor,
    27 => Remote, 28 => Mirror, 29 => Target, 30 => Backup, 31 => Restore,
    67 => Alert, 68 => AlertTarget,
    90 => Portal, 91 => Host,
    110 => Key,
    230 => Service,
    231 since 2 => Document,
    240 since 2 => Grant,
    241 since 5 => Name,
    250 since 5 => Transaction,
});
