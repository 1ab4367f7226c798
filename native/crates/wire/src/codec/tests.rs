//! Round-trip and fuzz tests of the message codec, and the random messages that other tests share.

use bytes::Bytes;
use shoal_types::chain::{Access, ChainQuery, ChainRequest};
use shoal_types::erasure::{PendingShard, ShardRow, ShardWrite};
use shoal_types::message::{
    ChunkDigest, CopyBlock, CopyEntry, Encoding, EntryInfo, EntryKind, InstallOutcome, PgInstall,
    WriteRequest,
};
use shoal_types::*;

use super::*;
use crate::frame::{FrameDecoder, Gate, HEADER_BYTES};
use crate::testing::{Fuzz, SeededRng};

/// Allows requests and replies in one stream, which no real connection does.
pub(crate) const BOTH: Gate = Gate::of(&[Kind::Request, Kind::Reply]);

pub(crate) fn frames_of(out: &Outgoing) -> Vec<(Header, Vec<u8>, Bytes)> {
    let bytes = out.to_vec();
    assert_eq!(bytes.len(), out.len());
    let mut decoder = FrameDecoder::new(BOTH, buffer::BufferPool::new(0));
    let (mut input, mut frames) = (&bytes[..], Vec::new());
    while let Some(frame) = decoder.next(&mut input).expect("valid frames") {
        frames.push((frame.header, frame.meta.to_vec(), frame.payload));
    }
    assert!(!decoder.is_inside_frame());
    frames
}

fn version(rng: &mut SeededRng) -> Version {
    Version::new(rng.wide() as u32, rng.wide() & Seq::MAX.0)
}

fn epoch(rng: &mut SeededRng) -> PgEpoch {
    PgEpoch(rng.wide() as u32)
}

fn pg(rng: &mut SeededRng) -> PgId {
    PgId::new(rng.wide() as u32, rng.wide() as u32)
}

fn role(rng: &mut SeededRng) -> Role {
    if rng.one_in(2) { Role::InSync } else { Role::Joining { join_at: epoch(rng) } }
}

fn cursor(rng: &mut SeededRng) -> Option<(LayerId, u64)> {
    rng.one_in(2).then(|| (LayerId(rng.wide()), rng.wide()))
}

fn list<T>(rng: &mut SeededRng, mut entry: impl FnMut(&mut SeededRng) -> T) -> Vec<T> {
    (0..rng.below(5)).map(|_| entry(rng)).collect()
}

fn entry(rng: &mut SeededRng) -> EntryInfo {
    let kinds = [EntryKind::Data, EntryKind::Zero, EntryKind::Pass, EntryKind::Absent];
    EntryInfo {
        layer: LayerId(rng.wide()),
        block: rng.wide(),
        version: version(rng),
        stamp: epoch(rng),
        kind: kinds[rng.below(4) as usize],
    }
}

fn state(rng: &mut SeededRng) -> BlockState {
    match rng.below(5) {
        0 => BlockState::Absent,
        3 => BlockState::Pass,
        1 => BlockState::Zero,
        2 => BlockState::Lost { crc: rng.next_u64() as u32 },
        _ => {
            let data = Bytes::from(rng.bytes(BLOCK_BYTES));
            BlockState::Data { data: data.into(), crc: rng.next_u64() as u32 }
        }
    }
}

fn write(rng: &mut SeededRng) -> WriteRequest {
    let body = if rng.one_in(2) {
        let blocks = rng.below(1 << 31) as u32 + 1;
        match rng.below(4) {
            0 => Body::Zero { blocks },
            2 => Body::Pass { blocks },
            1 => Body::Clear { blocks },
            _ => Body::Lost { crc: rng.next_u64() as u32 },
        }
    } else {
        let blocks = 1 + rng.below(4) as usize;
        let data = Bytes::from(rng.bytes(blocks * BLOCK_BYTES));
        let crcs = (0..blocks).map(|_| rng.next_u64() as u32).collect();
        Body::Data { data, crcs, encoding: Encoding::PLAIN }
    };
    WriteRequest {
        volume: VolumeId(rng.wide()),
        pg: pg(rng),
        layer: LayerId(rng.wide()),
        block: rng.wide() >> 1,
        version: version(rng),
        pg_epoch: epoch(rng),
        watermark: version(rng),
        chain_epoch: ChainEpoch(rng.wide() as u32),
        role: role(rng),
        body,
        origin: Default::default(),
    }
}

fn shard_write(rng: &mut SeededRng) -> ShardWrite {
    let is_short = |write: &WriteRequest| write.body.blocks() <= 4;
    let WriteRequest {
        volume,
        pg,
        layer,
        block: row,
        version,
        pg_epoch,
        watermark,
        chain_epoch,
        role,
        body,
        ..
    } = std::iter::repeat_with(|| write(rng)).find(is_short).expect("endless");
    let (rows, head_epoch, body) =
        (body.blocks(), HeadEpoch(rng.wide() as u32), rng.one_in(2).then_some(body));
    ShardWrite {
        volume,
        pg,
        layer,
        row,
        rows,
        head_epoch,
        version,
        pg_epoch,
        watermark,
        chain_epoch,
        role,
        body,
        origin: Default::default(),
    }
}

fn shard_row(rng: &mut SeededRng) -> ShardRow {
    let committed = CopyBlock { version: version(rng), stamp: epoch(rng), state: state(rng) };
    let pending = PendingShard {
        version: version(rng),
        stamp: epoch(rng),
        state: rng.one_in(2).then(|| state(rng)),
    };
    ShardRow { committed, pending: rng.one_in(2).then_some(pending) }
}

pub(crate) const REQUESTS: u64 = 18;

/// Returns a request of type `which` (below `REQUESTS`) with random fields.
pub(crate) fn request(which: u64, rng: &mut SeededRng) -> Request {
    let (volume, layer) = (VolumeId(rng.wide()), LayerId(rng.wide()));
    let (block, blocks) = (rng.wide() >> 1, 1 + rng.below(256) as u32);
    let (head_epoch, pg_epoch) = (HeadEpoch(rng.wide() as u32), epoch(rng));
    let (pg, join_at) = (pg(rng), epoch(rng));
    match which {
        0 => Request::Write(write(rng)),
        1 => Request::Read { volume, pg, layer, block, blocks, head_epoch, pg_epoch },
        2 => {
            let (role, after) = (role(rng), cursor(rng));
            Request::Install { volume, pg, head_epoch, pg_epoch, role, after }
        }
        3 => Request::ReadEntry { volume, pg, head_epoch, entry: entry(rng) },
        4 => {
            let pgs = list(rng, |rng| (self::pg(rng), epoch(rng)));
            Request::Confirm { volume, head_epoch, pgs }
        }
        5 => {
            let pgs = list(rng, |rng| (self::pg(rng), epoch(rng), version(rng)));
            Request::Settle { volume, head_epoch, pgs }
        }
        6 => Request::JoinOpen {
            pg,
            join_at,
            joiner: DiskId(rng.wide()),
            after: rng.one_in(2).then(|| VolumeId(rng.wide())),
        },
        7 => Request::CopyList { pg, join_at, since: epoch(rng), after: cursor(rng) },
        8 => Request::CopyRead { pg, join_at, layer, block, blocks },
        9 => Request::OpenLayer { volume, layer, head_epoch },
        10 => {
            let above = list(rng, |rng| (VolumeId(rng.wide()), version(rng)));
            Request::CopyRecent { pg, join_at, until: epoch(rng), above, after: cursor(rng) }
        }
        11 => {
            let (blocks_per_extent, after) = (blocks, cursor(rng));
            Request::Extents { volume, pg, layer, blocks_per_extent, head_epoch, pg_epoch, after }
        }
        12 => {
            let epoch = ChainEpoch(rng.wide() as u32);
            let descendant = Access::Descendant { epoch, reader: VolumeId(!volume.0) };
            let access = [Access::Head(head_epoch), Access::Snapshot(epoch), descendant]
                [rng.below(3) as usize];
            let layers = LayerSet::select((1..9).map(|id| (LayerId(id), id == 4 || rng.one_in(2))));
            let query = match rng.below(3) {
                0 => ChainQuery::Read { block, blocks },
                1 => ChainQuery::Allocation { block, blocks },
                _ => ChainQuery::Extents { blocks_per_extent: blocks, after: cursor(rng) },
            };
            Request::Chain(ChainRequest { volume, pg, pg_epoch, access, layers, query })
        }
        13 => Request::Compare { pg, pg_epoch, after: rng.one_in(2).then_some(volume) },
        14 => Request::Digest {
            pg,
            layer,
            block,
            from: DiskId(rng.wide()),
            digest: ChunkDigest { newest: version(rng), content: rng.wide() },
        },
        15 => Request::WriteShard(shard_write(rng)),
        16 => {
            let part = |id| PgInstall { id, pg, pg_epoch, role: role(rng) };
            Request::InstallPgs { volume, head_epoch, pgs: (0..blocks.into()).map(part).collect() }
        }
        _ => Request::ReadShards { pg, join_at, layer, row: block, rows: blocks.div_ceil(2) },
    }
}

fn copy_entry(rng: &mut SeededRng) -> CopyEntry {
    CopyEntry {
        volume: VolumeId(rng.wide()),
        layer: LayerId(rng.wide()),
        block: rng.wide(),
        mask: rng.next_u64() as u32,
        stamp: epoch(rng),
    }
}

fn refusal(which: u64, rng: &mut SeededRng) -> Refusal {
    let installed = HeadEpoch(rng.wide() as u32);
    match which {
        0 => Refusal::StaleHead { installed },
        1 => Refusal::StalePg { seen: epoch(rng) },
        2 => Refusal::NotInstalled { installed },
        3 => Refusal::NoResync,
        4 => Refusal::Unfit,
        5 => Refusal::NotMember,
        6 => Refusal::Deleted,
        7 => Refusal::NoSpace,
        8 => Refusal::Fenced,
        9 => Refusal::BadBlock,
        10 => Refusal::StaleChain,
        _ => Refusal::NotFound,
    }
}

pub(crate) const REPLIES: u64 = 29;

/// Returns a reply of type `which` (below `REPLIES`) with random fields.
pub(crate) fn reply(which: u64, rng: &mut SeededRng) -> Reply {
    match which {
        0 => {
            let (version, pg_epoch) = (version(rng), epoch(rng));
            Reply::Written { version, pg_epoch, free_blocks: rng.wide() as u32 }
        }
        1 => Reply::Blocks { blocks: list(rng, state) },
        2 => {
            let (watermark, newest) = (version(rng), version(rng));
            Reply::Installed { entries: list(rng, entry), watermark, newest, more: rng.one_in(2) }
        }
        3 => Reply::Entry { state: state(rng) },
        4 => Reply::Confirmed,
        5 => Reply::Settled,
        6 => Reply::JoinOpened {
            more: rng.one_in(2),
            heads: list(rng, |rng| (VolumeId(rng.wide()), HeadEpoch(rng.wide() as u32))),
            layers: list(rng, |rng| (VolumeId(rng.wide()), LayerId(rng.wide()))),
            marks: list(rng, |rng| (VolumeId(rng.wide()), version(rng), version(rng))),
        },
        7 => Reply::CopyList { entries: list(rng, copy_entry), more: rng.one_in(2) },
        8 => {
            let block = |rng: &mut SeededRng| {
                let (version, stamp) = (version(rng), epoch(rng));
                CopyBlock { version, stamp, state: state(rng) }
            };
            Reply::CopyBlocks { blocks: list(rng, block) }
        }
        9 => Reply::LayerOpened,
        10 => Reply::Shards { watermark: version(rng), rows: list(rng, shard_row) },
        11 => Reply::Extents { extents: list(rng, SeededRng::wide), after: cursor(rng) },
        12 => {
            let kinds = [Presence::Absent, Presence::Zero, Presence::Data];
            Reply::Allocation { blocks: list(rng, |rng| kinds[rng.below(3) as usize]) }
        }
        13 => Reply::Compared {
            is_current: rng.one_in(2),
            more: rng.one_in(2),
            heads: list(rng, |rng| (VolumeId(rng.wide()), HeadEpoch(rng.wide() as u32))),
            marks: list(rng, |rng| (VolumeId(rng.wide()), version(rng), version(rng))),
        },
        14 => Reply::Digest(ChunkDigest { newest: version(rng), content: rng.wide() }),
        15 => Reply::ChainBlocks { blocks: list(rng, |rng| (LayerId(rng.wide()), state(rng))) },
        16 => Reply::InstalledPgs { outcomes: list(rng, |rng| (rng.wide(), install_outcome(rng))) },
        _ => Reply::Refused(refusal(which - 17, rng)),
    }
}

fn install_outcome(rng: &mut SeededRng) -> InstallOutcome {
    if rng.one_in(2) {
        return InstallOutcome::Refused(refusal(rng.below(12), rng));
    }
    let (watermark, newest) = (version(rng), version(rng));
    InstallOutcome::Installed { entries: list(rng, entry), watermark, newest, more: rng.one_in(2) }
}

#[test]
fn every_request_round_trips() {
    let mut rng = SeededRng::new(1);
    for round in 0..4000 {
        let message = request(round % REQUESTS, &mut rng);
        let (id, disk) = (rng.wide(), DiskId(rng.wide()));
        let mut out = Outgoing::new();
        encode_request(&mut out, id, disk, &message).expect("fits");
        let [(header, meta, payload)] = &frames_of(&out)[..] else { panic!("one frame") };
        assert_eq!((header.request_id, header.store, header.is_reply()), (id, disk, false));
        let frame = Frame { header: *header, meta, payload: payload.clone() };
        assert_eq!(decode_request(&frame), Ok(message));
    }
}

#[test]
fn every_reply_round_trips_with_aligned_blocks() {
    let mut rng = SeededRng::new(2);
    for round in 0..4000 {
        let message = reply(round % REPLIES, &mut rng);
        let mut out = Outgoing::new();
        encode_reply(&mut out, round, DiskId(9), &message).expect("fits");
        let [(header, meta, payload)] = &frames_of(&out)[..] else { panic!("one frame") };
        assert!(header.is_reply());
        let frame = Frame { header: *header, meta, payload: payload.clone() };
        let decoded = decode_reply(&frame).expect("valid message");
        assert_eq!(decoded, message);
        if let Reply::Blocks { blocks } = decoded {
            for block in blocks {
                let BlockState::Data { data, .. } = block else { continue };
                assert!(buffer::is_aligned(&data), "blocks must be aligned for O_DIRECT");
            }
        }
    }
}

#[test]
fn mutated_messages_are_rejected_or_decode_canonically() {
    let mut rng = SeededRng::new(3);
    let (mut refused, mut decoded) = (0u32, 0u32);
    for round in 0..100_000u64 {
        let mut out = Outgoing::new();
        let is_request = round % 2 == 0;
        if is_request {
            encode_request(&mut out, 1, DiskId(1), &request(round / 2 % REQUESTS, &mut rng))
        } else {
            encode_reply(&mut out, 1, DiskId(1), &reply(round / 2 % REPLIES, &mut rng))
        }
        .expect("fits");
        let bytes = out.to_vec();
        let meta_end =
            HEADER_BYTES + u32::from_le_bytes(bytes[24..28].try_into().unwrap()) as usize;
        let mut meta = bytes[HEADER_BYTES..meta_end].to_vec();
        let mut payload = bytes[meta_end..].to_vec();
        rng.mutate(&mut meta);
        if rng.below(4) == 0 {
            payload.truncate(rng.below(payload.len() as u64 + 1) as usize);
        }
        let payload = Bytes::from(payload);
        // Each message has exactly one encoding, so re-encoding must reproduce the input.
        let again = if is_request {
            request::decode(&meta, &payload).map(|message| {
                let mut again = Vec::new();
                request::encode(&mut again, &message);
                again
            })
        } else {
            reply::decode(&meta, &payload).map(|message| {
                let mut again = Vec::new();
                reply::encode(&mut again, &message);
                again
            })
        };
        match again {
            Ok(again) => {
                assert_eq!(again, meta);
                decoded += 1;
            }
            Err(_) => refused += 1,
        }
    }
    assert!(refused > 30_000 && decoded > 10_000, "{refused} refused, {decoded} decoded");
}

#[test]
fn truncated_and_oversized_messages_are_rejected() {
    let mut rng = SeededRng::new(4);
    for which in 0..REQUESTS {
        let message = request(which, &mut rng);
        let mut meta = Vec::new();
        request::encode(&mut meta, &message);
        let payload = request::payload(&message).cloned().unwrap_or_default();
        for cut in 0..meta.len() {
            assert!(request::decode(&meta[..cut], &payload).is_err());
        }
        meta.push(0);
        assert_eq!(request::decode(&meta, &payload), Err(Malformed::Trailing.into()));
        meta.pop();
        let longer = Bytes::from([&payload[..], &[0; BLOCK_BYTES]].concat());
        let error = request::decode(&meta, &longer).expect_err("unexpected payload");
        assert!(matches!(error, CodecError::PayloadBytes { .. }));
    }
}

#[test]
fn overflowing_counts_and_ranges_are_rejected() {
    let confirm = [&[5u8][..], &[0; 12], &u32::MAX.to_le_bytes()].concat();
    let settle = [&[6u8][..], &confirm[1..]].concat();
    for meta in [confirm, settle] {
        assert!(request::decode(&meta, &Bytes::new()).is_err());
    }
    let mut read = Vec::new();
    let message = Request::Read {
        volume: VolumeId(1),
        pg: PgId::new(1, 1),
        layer: LayerId(1),
        block: u64::MAX,
        blocks: 1,
        head_epoch: HeadEpoch(1),
        pg_epoch: PgEpoch(1),
    };
    request::encode(&mut read, &message);
    let error = Malformed::Value { field: "block", value: u64::MAX };
    assert_eq!(request::decode(&read, &Bytes::new()), Err(error.into()));
    assert_eq!(
        request::decode(&[200], &Bytes::new()),
        Err(CodecError::UnknownMessage { kind: Kind::Request, number: 200 })
    );
    assert_eq!(
        reply::decode(&[200], &Bytes::new()),
        Err(CodecError::UnknownMessage { kind: Kind::Reply, number: 200 })
    );
}

#[test]
fn reserved_encodings_are_refused() {
    let mut rng = SeededRng::new(5);
    let body = Body::Data {
        data: Bytes::from(vec![0; BLOCK_BYTES]),
        crcs: vec![1],
        encoding: Encoding { codec: 1, cipher: 0, stored_len: 4096 },
    };
    let message = Request::Write(WriteRequest { body, ..write(&mut rng) });
    let mut meta = Vec::new();
    request::encode(&mut meta, &message);
    let payload = request::payload(&message).expect("data");
    assert_eq!(request::decode(&meta, payload), Err(CodecError::Encoding));
}

#[test]
fn full_pages_fit_a_frame_and_larger_ones_do_not() {
    let mut rng = SeededRng::new(6);
    let installed = |count: usize, rng: &mut SeededRng| Reply::Installed {
        entries: vec![entry(rng); count],
        watermark: Version::ZERO,
        newest: Version::ZERO,
        more: true,
    };
    let mut out = Outgoing::new();
    let full = installed(INSTALLED_ENTRIES_MAX, &mut rng);
    encode_reply(&mut out, 1, DiskId(1), &full).expect("fits");
    let before = out.len();
    let over = installed(INSTALLED_ENTRIES_MAX + 2, &mut rng);
    encode_reply(&mut out, 2, DiskId(1), &over).expect_err("too long");
    assert_eq!(out.len(), before, "a rejected frame must leave no bytes behind");
    let list =
        Reply::CopyList { entries: vec![copy_entry(&mut rng); COPY_ENTRIES_MAX], more: false };
    encode_reply(&mut out, 3, DiskId(1), &list).expect("fits");
    assert_eq!(frames_of(&out).len(), 2);
}
