//! Drives connections with an initiator that builds its PDUs by hand.

use std::io::IoSlice;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use bytes::Bytes;
use sha2::{Digest, Sha256};
use shoal_budget::RequestBudget;
use shoal_types::buffer::BufferPool;
use shoal_types::checksum::crc32c;
use shoal_types::rng::SeededRng;

use crate::chap::{decode, encode};
use crate::parameters::{find, parse};
use crate::pdu::{Digests, FINAL, Header, Input, NO_TAG, SEGMENT_BYTES, opcode};
use crate::*;

struct Hosts;

impl Directory for Hosts {
    fn look_up(&self, initiator: &str, _: IpAddr, target: Option<&str>) -> Lookup {
        let user = "user".to_owned();
        let secret = "secret".to_owned();
        let chap = Credentials {
            user,
            secret,
            mutual_secret: Some("mutual".to_owned()),
            guards_discovery: false,
        };
        match (initiator, target) {
            (_, Some("gone")) => Lookup::NotFound,
            (_, Some("starting")) => Lookup::NotReady,
            ("open", _) => Lookup::Granted { credentials: None, tag: 7 },
            ("chap", _) => Lookup::Granted { credentials: Some(chap), tag: 7 },
            _ => Lookup::Denied,
        }
    }

    fn list(&self, _: &str) -> Vec<Listing> {
        let portals = vec![("10.0.0.1:3260".to_owned(), 7)];
        (0..40).map(|n| Listing { name: format!("iqn.{n}"), portals: portals.clone() }).collect()
    }
}

struct Initiator {
    target: Connection,
    digests: Digests,
    command_sn: u32,
    /// Everything that was sent, for the fuzzer.
    sent: Vec<u8>,
}

type Pdu = (Header, Vec<u8>);

const TO_OPERATIONAL: u8 = 0x81;
const TO_FULL_FEATURE: u8 = 0x87;

impl Initiator {
    fn new() -> Self {
        let source = Ipv4Addr::LOCALHOST.into();
        let target = Connection::new(Arc::new(Hosts), source, [9; 33], BufferPool::new(0));
        Self { target, digests: Digests::default(), command_sn: u32::MAX - 1, sent: Vec::new() }
    }

    fn logged_in(keys: &str) -> Self {
        let mut initiator = Self::new();
        initiator.login(TO_FULL_FEATURE, &format!("InitiatorName=OPEN TargetName=t {keys}"));
        initiator.digests = Digests { header: keys.contains("CRC"), data: keys.contains("CRC") };
        initiator
    }

    fn feed(&mut self, mut bytes: &[u8]) -> Vec<Event> {
        self.sent.extend(bytes);
        let mut events = Vec::new();
        while !bytes.is_empty()
            && let Some(space) = self.target.receive_buffer()
        {
            let count = space.len().min(bytes.len()).min(1000);
            space[..count].copy_from_slice(bytes.split_off(..count).unwrap());
            self.target.received(count);
            while let Some(event) = self.target.next_event(5) {
                self.target.accept();
                events.push(event);
            }
        }
        events
    }

    fn send(&mut self, mut header: Header, data: &[u8]) -> Vec<Event> {
        header = header.with(4, data.len() as u32).with(24, self.command_sn);
        if !header.is_immediate() && header.opcode() != opcode::DATA_OUT {
            self.command_sn = self.command_sn.wrapping_add(1);
        }
        let mut data = data.to_vec();
        data.resize(data.len().next_multiple_of(4), 0);
        let seal = |part: &[u8], has_digest: bool| {
            let digest = crc32c(part).to_le_bytes();
            [part, if has_digest && !part.is_empty() { &digest } else { &[] }].concat()
        };
        self.feed(&[seal(&header.0, self.digests.header), seal(&data, self.digests.data)].concat())
    }

    fn receive(&mut self) -> Vec<Pdu> {
        let mut input = Input::new();
        let mut pdus = Vec::new();
        input.end_login(self.digests, SEGMENT_BYTES);
        while self.target.outgoing_bytes() > 0 {
            let mut slices = [IoSlice::new(&[])];
            self.target.slices(&mut slices);
            let count = slices[0].len();
            input.space()[..count].copy_from_slice(&slices[0]);
            input.received(count);
            self.target.advance(count);
            while let Some((header, data)) = input.next_pdu().unwrap() {
                pdus.push((header, data.to_vec()));
            }
        }
        pdus
    }

    fn pong(&mut self, token: u32) -> Vec<Event> {
        self.send(Header::new(0x40 | opcode::NOP_OUT, FINAL, NO_TAG).with(20, token), &[])
    }

    /// Returns the status, the flags and the text of the response, if there is one.
    fn login(&mut self, flags: u8, keys: &str) -> Option<(u32, u8, Vec<u8>)> {
        self.send(Header::new(0x40 | opcode::LOGIN, flags, 1), keys.replace(' ', "\0").as_bytes());
        self.receive().pop().map(|(header, text)| (header.word(36) >> 16, header.0[1], text))
    }

    /// Runs CHAP with SHA-256, and returns the last response.
    fn prove(&mut self, user: &str, secret: &str, more: &str) -> (u32, u8, Vec<u8>) {
        let first =
            self.login(TO_OPERATIONAL, "InitiatorName=chap TargetName=t AuthMethod=None,CHAP");
        assert_eq!(first.unwrap().1, 0, "the login must stay in the security stage");
        let (_, _, text) = self.login(TO_OPERATIONAL, "CHAP_A=8,7,5").unwrap();
        let challenge = decode(find(&parse(&text).unwrap(), "CHAP_C").unwrap()).unwrap();
        let proof = encode(&Sha256::digest([&[9], secret.as_bytes(), &challenge].concat()));
        self.login(TO_OPERATIONAL, &format!("CHAP_N={user} CHAP_R={proof} {more}")).unwrap()
    }

    fn data_out(&mut self, r2t: &Header, data_sn: u32, offset: u32, data: &[u8]) -> Vec<Event> {
        let is_last = offset + data.len() as u32 == r2t.word(40) + r2t.word(44);
        let header = Header::new(opcode::DATA_OUT, if is_last { FINAL } else { 0 }, r2t.tag());
        self.send(header.with(20, r2t.word(20)).with(36, data_sn).with(40, offset), data)
    }
}

fn command(flags: u8, tag: u32, expected_bytes: u32) -> Header {
    Header::new(opcode::COMMAND, FINAL | flags, tag).with(20, expected_bytes)
}

#[test]
fn logins_without_access_are_refused_and_an_unready_gateway_stays_silent() {
    for (keys, status) in [
        ("InitiatorName=stranger TargetName=t", Some(0x0202)),
        ("InitiatorName=stranger SessionType=Discovery", Some(0x0202)),
        ("InitiatorName=open TargetName=gone", Some(0x0203)),
        ("InitiatorName=open", Some(0x0207)),
        ("InitiatorName", Some(0x0200)),
        ("InitiatorName=chap TargetName=t", Some(0x0201)),
        ("InitiatorName=chap TargetName=t AuthMethod=None", Some(0x0201)),
        ("InitiatorName=open TargetName=starting", None),
    ] {
        for flags in [TO_OPERATIONAL, TO_FULL_FEATURE, 0x83] {
            let mut initiator = Initiator::new();
            assert_eq!(initiator.login(flags, keys).map(|reply| reply.0), status, "{keys}");
            assert!(initiator.target.is_ending());
        }
    }
}

#[test]
fn chap_cannot_be_skipped_once_it_has_begun() {
    let mut initiator = Initiator::new();
    initiator.login(TO_OPERATIONAL, "InitiatorName=chap TargetName=t AuthMethod=CHAP");
    assert_eq!(initiator.login(TO_FULL_FEATURE, "").unwrap().0, 0x0201);
}

#[test]
fn chap_checks_the_name_and_the_secret_and_refuses_a_reflection() {
    assert_eq!(Initiator::new().prove("user", "secret", ""), (0, TO_OPERATIONAL, Vec::new()));
    assert_eq!(Initiator::new().prove("user", "wrong", "").0, 0x0201);
    assert_eq!(Initiator::new().prove("other", "secret", "").0, 0x0201);
    let reflected = format!("CHAP_I=1 CHAP_C={}", encode(&[9; 32]));
    assert_eq!(Initiator::new().prove("user", "secret", &reflected).0, 0x0201);
    let (_, _, text) = Initiator::new().prove("user", "secret", "CHAP_I=1 CHAP_C=0bAgM=");
    let proof = encode(&Sha256::digest(b"\x01mutual\x02\x03"));
    assert_eq!(parse(&text).unwrap(), [("CHAP_N", TARGET_USER), ("CHAP_R", &proof)]);
}

/// Writes 2,500 bytes in bursts of 1,024 and reads them back, with digests.
fn write_and_read() -> Initiator {
    let keys =
        "HeaderDigest=CRC32C DataDigest=CRC32C MaxBurstLength=1024 MaxRecvDataSegmentLength=600";
    let mut initiator = Initiator::logged_in(keys);
    let written: Vec<u8> = (0..2500).map(|n| n as u8).collect();
    let mut events = initiator.send(command(0x20, 2, 2500), &written[..501]);
    while let Some((r2t, _)) = initiator.receive().pop() {
        let start = r2t.word(40);
        let end = r2t.word(40) + r2t.word(44);
        assert!(events.is_empty() && end - start <= 1024);
        initiator.data_out(&r2t, 0, start, &written[start as usize..][..100]);
        events =
            initiator.data_out(&r2t, 1, start + 100, &written[start as usize + 100..end as usize]);
    }
    let data = Bytes::from(written.clone());
    assert_eq!(
        events,
        [Event::Command { tag: 2, lun: 0, cdb: [0; 16], data: data.clone(), mark: 5 }]
    );
    initiator.send(command(0x40, 3, 2499), &[]);
    let data = vec![data.slice(..7), data.slice(7..)];
    initiator
        .target
        .complete(3, Completion { data, transfer_bytes: 2500, ..Completion::default() });
    let pdus = initiator.receive();
    let layout: Vec<_> = pdus.iter().map(|(header, _)| (header.0[1], header.word(40))).collect();
    assert_eq!(layout, [(0, 0), (0x80, 600), (0, 1024), (0x80, 1624), (0x85, 2048)]);
    assert_eq!(pdus.into_iter().flat_map(|pdu| pdu.1).collect::<Vec<_>>(), written[..2499]);
    initiator
}

#[test]
fn data_is_transferred_in_bursts_and_a_wrong_digest_ends_the_connection() {
    let mut initiator = write_and_read();
    assert_eq!(initiator.feed(&[&command(0, 4, 0).0[..], &[0; 4]].concat()), []);
    assert_eq!(initiator.target.fault(), Some(Fault::Digest));
}

#[test]
fn an_oversized_pdu_ends_the_connection_before_its_data_arrives() {
    for (mut initiator, length) in [(Initiator::new(), 8193), (Initiator::logged_in(""), 262_145)] {
        initiator.feed(&Header::new(opcode::LOGIN, 0, 1).with(4, length).0);
        assert_eq!(initiator.target.fault(), Some(Fault::Oversized));
    }
}

#[test]
fn commands_beyond_the_window_are_ignored_until_one_completes() {
    let mut initiator = Initiator::logged_in("");
    assert_eq!((0..65).flat_map(|tag| initiator.send(command(0, tag, 0), &[])).count(), 64);
    initiator.command_sn -= 1;
    initiator.target.complete(0, Completion::default());
    assert_eq!(initiator.send(command(0, 64, 0), &[]).len(), 1);
}

const LARGE: u32 = 64 << 10;

/// Returns a session that has room for one large command, and its budget.
fn short_of_memory() -> (Initiator, RequestBudget) {
    let mut initiator = Initiator::new();
    let budget = RequestBudget::new(0, 4096);
    initiator.target = initiator.target.with_budget(&budget);
    initiator.login(TO_FULL_FEATURE, "InitiatorName=open TargetName=t");
    (initiator, budget)
}

fn tags_of(events: impl IntoIterator<Item = Event>) -> Vec<u32> {
    let tag = |event| match event {
        Event::Command { tag, .. } => tag,
        other => panic!("{other:?}"),
    };
    events.into_iter().map(tag).collect()
}

#[test]
fn a_large_read_waits_until_the_previous_one_has_been_sent_and_small_commands_overtake_it() {
    let (mut initiator, budget) = short_of_memory();
    let events = [(1, LARGE), (2, LARGE), (3, LARGE), (4, 4096)]
        .map(|(tag, bytes)| initiator.send(command(0x40, tag, bytes), &[]));
    assert_eq!(tags_of(events.into_iter().flatten()), [1, 4]);
    assert_eq!(initiator.pong(7), [Event::Pong(7)]);
    initiator.send(Header::new(0x40 | opcode::MANAGEMENT, FINAL | 1, 9).with(20, 2), &[]);
    initiator.target.drop_task(4);
    let data = vec![vec![0; LARGE as usize].into()];
    let completion = Completion { data, transfer_bytes: LARGE, ..Completion::default() };
    initiator.target.complete(1, completion);
    assert!(!initiator.target.review_memory(), "the unsent data still counts");
    initiator.receive();
    assert!(initiator.target.review_memory());
    assert_eq!(tags_of(initiator.target.next_event(0)), [3], "the aborted read never runs");
    initiator.target.drop_task(3);
    assert_eq!((initiator.target.review_memory(), budget.used_bytes()), (false, 0));
}

#[test]
fn the_data_of_a_large_write_is_requested_only_when_there_is_room() {
    let (mut initiator, _) = short_of_memory();
    for tag in 1..=3 {
        initiator.send(command(0x20, tag, LARGE), &[tag as u8; 8192]);
    }
    for tag in 1..=3 {
        let mut r2ts = initiator.receive();
        r2ts.retain(|(header, _)| header.opcode() == opcode::R2T);
        assert_eq!(Vec::from_iter(r2ts.iter().map(|(header, _)| header.tag())), [tag]);
        let data = vec![tag as u8; LARGE as usize];
        let events = initiator.data_out(&r2ts[0].0, 0, 8192, &data[8192..]);
        assert_eq!(
            events,
            [Event::Command { tag, lun: 0, cdb: [0; 16], data: data.into(), mark: 5 }]
        );
        initiator.target.complete(tag, Completion::default());
        assert_eq!(initiator.target.review_memory(), tag < 3);
        assert_eq!(initiator.target.next_event(0), None);
    }
}

#[test]
fn an_aborted_write_does_not_run_when_its_data_arrives() {
    let mut initiator = Initiator::logged_in("");
    initiator.send(command(0x20, 2, 512), &[]);
    let (r2t, _) = initiator.receive().remove(0);
    let events =
        initiator.send(Header::new(0x40 | opcode::MANAGEMENT, FINAL | 1, 3).with(20, 2), &[]);
    assert_eq!(events, [Event::Manage { tag: 3, function: Function::AbortTask(2) }]);
    assert_eq!(initiator.data_out(&r2t, 0, 0, &[1; 512]), []);
    assert!(initiator.receive().is_empty() && !initiator.target.is_ending());
}

#[test]
fn a_long_list_of_targets_is_sent_in_parts() {
    let mut initiator = Initiator::new();
    let keys = "InitiatorName=chap SessionType=Discovery MaxRecvDataSegmentLength=512";
    initiator.login(TO_FULL_FEATURE, keys);
    let mut text = Vec::new();
    let mut transfer_tag = NO_TAG;
    let mut request = &b"SendTargets=All\0"[..];
    while text.is_empty() || transfer_tag != NO_TAG {
        initiator.send(Header::new(opcode::TEXT, FINAL, 2).with(20, transfer_tag), request);
        let (header, part) = initiator.receive().remove(0);
        assert!(part.len() <= 512);
        text.extend(part);
        transfer_tag = header.word(20);
        request = &[];
    }
    assert_eq!(
        parse(&text).unwrap()[78..],
        [("TargetName", "iqn.39"), ("TargetAddress", "10.0.0.1:3260,7")]
    );
    assert_eq!(initiator.send(command(0, 3, 0), &[]), [], "discovery admits no commands");
}

#[test]
fn corrupt_streams_never_panic_or_bypass_chap() {
    let mut chap = Initiator::new();
    chap.prove("user", "wrong", "");
    chap.login(TO_FULL_FEATURE, "");
    let mut plain = Initiator::logged_in("");
    plain.send(Header::new(opcode::COMMAND, 0x20, 2).with(20, 64), &[1; 16]);
    plain.data_out(&Header::new(0, 0, 2).with(20, NO_TAG).with(44, 64), 0, 16, &[2; 48]);
    for opcode in [opcode::NOP_OUT, opcode::MANAGEMENT, opcode::TEXT, opcode::LOGOUT] {
        plain.send(Header::new(opcode, FINAL | 1, opcode.into()).with(20, NO_TAG), b"SendTargets=");
    }
    let mut rng = SeededRng::new(1);
    for stream in [chap.sent, plain.sent, write_and_read().sent] {
        for _ in 0..1_000 {
            let mut bytes = stream.clone();
            rng.corrupt(&mut bytes);
            for event in Initiator::new().feed(&bytes) {
                assert!(!matches!(event, Event::LoggedIn(login) if login.credentials.is_some()));
            }
        }
    }
}

#[test]
fn pings_and_short_responses_overtake_long_reads_but_an_abort_does_not() {
    let mut initiator = Initiator::logged_in("MaxRecvDataSegmentLength=65536");
    let megabyte = Bytes::from(vec![1; 1 << 20]);
    for tag in 0..32 {
        initiator.send(command(0x40, tag, 1 << 20), &[]);
        let data = vec![megabyte.clone()];
        let transfer_bytes = 1 << 20;
        initiator.target.complete(tag, Completion { data, transfer_bytes, ..Default::default() });
    }
    initiator.target.ping(77);
    assert_eq!(initiator.pong(77), [Event::Pong(77)], "the answer is parsed before data is sent");
    initiator.send(command(0, 40, 0), &[]);
    initiator.target.complete(40, Completion::default());
    initiator.send(Header::new(0x40 | opcode::MANAGEMENT, FINAL | 2, 41), &[]);
    initiator.target.complete_management(41, true);

    let headers: Vec<Header> = initiator.receive().into_iter().map(|pdu| pdu.0).collect();
    let position = |code| headers.iter().position(|header| header.opcode() == code).unwrap();
    let codes = [opcode::NOP_IN, opcode::RESPONSE, opcode::MANAGEMENT_RESPONSE];
    assert_eq!(codes.map(position), [16, 17, 32 * 16 + 2]);
    // Each PDU has the next status number, and the window counts the responses that still wait.
    let mut status_sn = headers[0].word(24);
    for header in &headers {
        assert_eq!(header.word(24), status_sn);
        let is_data = header.opcode() == opcode::DATA_IN && !header.has(0x01);
        status_sn += u32::from(!is_data && header.opcode() != opcode::NOP_IN);
    }
    let window = |header: &Header| header.word(32).wrapping_sub(header.word(28)) + 1;
    assert_eq!([window(&headers[17]), window(headers.last().unwrap())], [64 - 31, 64]);
}

/// Starts a write with immediate data, pings twice, and returns the PDUs of the two pings.
fn write_and_ping_twice(initiator: &mut Initiator) -> [Header; 2] {
    initiator.send(command(0x20, 2, 1024), &[1; 1024]);
    [10, 11].map(|token| {
        initiator.target.ping(token);
        initiator.receive().remove(0).0
    })
}

#[test]
fn an_initiator_that_ignores_nop_ins_is_pinged_with_an_r2t() {
    let mut initiator = Initiator::logged_in("");
    let [first, r2t] = write_and_ping_twice(&mut initiator);
    assert_eq!([first.opcode(), r2t.opcode()], [opcode::NOP_IN, opcode::R2T]);
    assert_eq!([36, 40, 44].map(|at| r2t.word(at)), [0, 0, 512]);
    assert_eq!(initiator.data_out(&r2t, 0, 0, &[1; 512]), [Event::Pong(11)]);

    initiator.target.ping(12);
    initiator.target.complete(2, Completion::default());
    let [(r2t, _)] = initiator.receive()[..] else { panic!("the response waits for the data") };
    assert_eq!(r2t.word(36), 1);
    assert_eq!(initiator.data_out(&r2t, 0, 0, &[1; 512]), [Event::Pong(12)]);
    assert_eq!(initiator.receive()[0].0.opcode(), opcode::RESPONSE);
}

#[test]
fn only_the_data_for_its_own_r2t_answers_a_ping() {
    let mut initiator = Initiator::logged_in("");
    let [_, r2t] = write_and_ping_twice(&mut initiator);
    assert_eq!(initiator.data_out(&r2t.with(20, NO_TAG), 0, 0, &[1; 512]), []);
    assert!(initiator.target.is_ending());
}

#[test]
fn an_initiator_that_has_answered_a_nop_in_gets_no_second_r2t() {
    let mut initiator = Initiator::logged_in("");
    initiator.target.ping(9);
    initiator.receive();
    initiator.pong(9);
    assert_eq!(write_and_ping_twice(&mut initiator).map(|pdu| pdu.opcode()), [opcode::NOP_IN; 2]);
}
