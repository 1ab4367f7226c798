//! Ties the wire protocol to the cluster level (docs/internals/formats/wire.md, "Versions").
//!
//! Each level has one protocol version. A peer offers those from the cluster's level up to its own, so
//! every connection can carry what the cluster level allows, and an outdated peer is refused in the
//! hello, before it receives any state or data.

use shoal_meta::codec::DecodeError;
use shoal_meta::level;
use shoal_types::chain::{Access, ChainRequest};
use shoal_types::{Refusal, Reply, Request};
use shoal_wire::hello::{Greeter, HelloRefusal, PROTOCOL_LOWEST};

fn protocol_of(level: u32) -> u16 {
    PROTOCOL_LOWEST + u16::try_from(level - level::FIRST).expect("a small level")
}

/// Returns `greeter` with the protocol versions of this build in a cluster at `cluster_level`.
pub fn at_cluster_level(greeter: Greeter, cluster_level: u32) -> Greeter {
    at_levels(greeter, cluster_level, level::supported())
}

fn at_levels(greeter: Greeter, lowest: u32, highest: u32) -> Greeter {
    Greeter {
        protocol_lowest: protocol_of(lowest),
        protocol_highest: protocol_of(highest),
        ..greeter
    }
}

/// Returns `reply` as a peer understands it with which this protocol version was agreed.
pub fn for_protocol(reply: Reply, protocol: u16) -> Reply {
    match reply {
        Reply::Refused(Refusal::Busy) if protocol < protocol_of(2) => {
            Reply::Refused(Refusal::NoSpace)
        }
        reply => reply,
    }
}

/// Like [`for_protocol`], for a request.
pub fn request_for_protocol(mut request: Request, protocol: u16) -> Request {
    if let Request::Chain(ChainRequest { access, .. }) = &mut request
        && let Access::Descendant { epoch, .. } = *access
        && protocol < protocol_of(3)
    {
        *access = Access::Snapshot(epoch);
    }
    request
}

/// Returns the error that names the cluster's level, if `refusal` shows that this build is too old.
pub fn outdated_by(refusal: HelloRefusal) -> Option<DecodeError> {
    let HelloRefusal::NoCommonProtocol { lowest, .. } = refusal else { return None };
    let level = u32::from(lowest.checked_sub(PROTOCOL_LOWEST)?) + level::FIRST;
    (level > level::supported()).then_some(DecodeError::Newer { level })
}

#[cfg(test)]
mod tests {
    use shoal_types::chain::ChainQuery;
    use shoal_types::{ChainEpoch, PeerId, PgEpoch, PgId, VolumeId};
    use shoal_wire::hello::{PROTOCOL_HIGHEST, Purpose, negotiate};
    use shoal_wire::trust::PeerClass;

    use super::*;

    /// Each side is given as the cluster level that it knows, and the highest that it supports.
    fn connect(dialer: (u32, u32), acceptor: (u32, u32)) -> Result<u16, HelloRefusal> {
        let greeter = |peer, (lowest, highest)| {
            at_levels(Greeter::new([7; 16], 1, PeerId(peer), 1), lowest, highest)
        };
        let hello = greeter(1, dialer).hello(Purpose::Meta);
        let greeting = negotiate(&greeter(2, acceptor), &hello, &PeerClass::Member(PeerId(1)))?;
        Ok(greeting.protocol)
    }

    #[test]
    fn a_peer_of_level_2_is_not_sent_the_reader_of_a_snapshot() {
        let read = |access| {
            let (volume, pg, pg_epoch) = (VolumeId(1), PgId::new(1, 0), PgEpoch(1));
            let (layers, query) = (Default::default(), ChainQuery::Read { block: 0, blocks: 1 });
            Request::Chain(ChainRequest { volume, pg, pg_epoch, access, layers, query })
        };
        let named = read(Access::Descendant { epoch: ChainEpoch(4), reader: VolumeId(2) });
        assert_eq!(request_for_protocol(named.clone(), protocol_of(3)), named);
        assert_eq!(
            request_for_protocol(named, protocol_of(2)),
            read(Access::Snapshot(ChainEpoch(4)))
        );
    }

    #[test]
    fn two_versions_connect_until_the_level_is_raised() {
        let (own, next) = (level::NEWEST, level::NEWEST + 1);
        let (old, upgraded, raised) = ((own, own), (own, next), (next, next));
        assert_eq!(connect(old, upgraded), Ok(PROTOCOL_HIGHEST));
        assert_eq!(connect(upgraded, old), Ok(PROTOCOL_HIGHEST));
        assert_eq!(connect(upgraded, upgraded), Ok(PROTOCOL_HIGHEST + 1));
        assert_eq!(connect(upgraded, raised), Ok(PROTOCOL_HIGHEST + 1));
        let refusal = connect(old, raised).unwrap_err();
        assert_eq!(outdated_by(refusal), Some(DecodeError::Newer { level: next }));
        let refusal = connect(raised, old).unwrap_err();
        assert_eq!(outdated_by(refusal), None, "the other side is the outdated one");
    }
}
