//! Tests of backpressure, memory limits and fragmented input.

use shoal_budget::RequestBudget;

use super::*;

#[test]
fn too_many_requests_wait() {
    let limits = Limits { requests_max: 4, ..Limits::default() };
    let mut connection = open("db0", false, limits);
    let raw = request(cmd::TRIM, 0, 0, 0, 512).repeat(10);
    assert_eq!(connection.feed(&raw), raw.len(), "staged");
    assert_eq!(connection.in_flight(), 4);
    assert!(connection.recv_targets().is_none());
    for _ in 0..10 {
        let tag = next_request(&mut connection).tag;
        connection.reply_ok(tag);
        assert!(connection.in_flight() <= 4);
    }
    assert_eq!(connection.next_event(), None);
    assert_eq!(sent(&mut connection), simple_reply(0, 0).repeat(10));
    assert!(connection.recv_targets().is_some());
}

#[test]
fn the_byte_limit_pauses_requests_but_always_admits_one() {
    let limits = Limits { bytes_max: 10_000, ..Limits::default() };
    let mut connection = open("db0", false, limits);
    connection.feed(&request(cmd::READ, 0, 1, 0, 500_000));
    connection.feed(&request(cmd::READ, 0, 2, 0, 512));
    let first = next_request(&mut connection);
    assert_eq!(connection.next_event(), None, "the second waits");
    connection.reply_read(first.tag, vec![ReadPart::Hole(500_000)]);
    assert_eq!(connection.next_event(), None, "it also waits until the reply is sent");
    connection.advance(500_000);
    assert_eq!(next_request(&mut connection).length, 512);
}

#[test]
fn clients_share_the_budget_without_waiting_for_each_other() {
    const READ_BYTES: u32 = 512 << 10;
    let budget = RequestBudget::new(14 * u64::from(READ_BYTES), READ_BYTES.into());
    let greedy = || {
        let mut connection = open("db0", false, Limits::default()).with_budget(&budget);
        connection.feed(&request(cmd::READ, 0, 1, 0, READ_BYTES).repeat(20));
        connection
    };
    // These clients never read their replies.
    let stalled = [(); 4].map(|()| greedy());
    assert_eq!(stalled.each_ref().map(Connection::in_flight), [8, 5, 3, 2]);
    let mut second = greedy();
    assert_eq!(second.in_flight(), 1);
    let serve_one = |connection: &mut Connection| {
        let tag = next_request(connection).tag;
        connection.reply_read(tag, vec![ReadPart::Hole(READ_BYTES)]);
        sent(connection);
        connection.in_flight()
    };
    assert_eq!(serve_one(&mut second), 1, "one request at a time");
    drop(stalled);
    assert_eq!(serve_one(&mut second), 8, "the other shares are released");
    while serve_one(&mut second) > 0 {}
    assert_eq!(greedy().in_flight(), 8, "an idle client holds nothing");
}

#[test]
fn a_client_that_never_reads_its_errors_is_paused() {
    let limits = Limits { bytes_max: 100_000, ..Limits::default() };
    let mut connection = open("db0", false, limits);
    let raw = request(99, 0, 0, 0, 0).repeat(1000);
    let mut fed = 0;
    for _ in 0..100 {
        fed += connection.feed(&raw);
    }
    assert!(fed < 200_000, "{fed}");
    assert!(connection.outgoing_bytes() < 100_000);
    let mut replies = 0;
    while connection.outgoing_bytes() > 0 {
        replies += sent(&mut connection).len() / 16;
    }
    assert_eq!(replies, fed / 28);
}

#[test]
fn any_fragmentation_yields_the_same_output() {
    let mut stream = option(opt::STRUCTURED_REPLY, &[]);
    stream.extend(option(opt::SET_META_CONTEXT, &meta_data("db0", &["base:allocation"])));
    stream.extend(option(77, &[1; 9000]));
    stream.extend(option(opt::GO, &info_data("db0", &[1, 3])));
    // An immediate error can overtake earlier replies, so the failing write comes first.
    stream.extend(write(3, SIZE, &[4; 700]));
    stream.extend(write(1, 100, &[3; 600]));
    stream.extend(request(cmd::READ, 0, 2, 0, 900));
    stream.extend(write(4, 4096, &[5; 4096]));
    stream.extend(request(cmd::BLOCK_STATUS, 0, 5, 0, 512));
    stream.extend(request(cmd::DISC, 0, 0, 0, 0));
    let whole = run(&stream, &[]);
    assert!(whole.len() > 1000);
    for cut in 0..stream.len() {
        assert!(run(&stream, &[cut]) == whole, "cut at {cut}");
    }
    for step in [1, 2, 3, 7, 28, 29, 4095] {
        let cuts: Vec<_> = (0..stream.len()).step_by(step).collect();
        assert!(run(&stream, &cuts) == whole, "steps of {step}");
    }
}

/// Feeds `stream` split at `cuts`, and replies to each request immediately. Returns the server's
/// output interleaved with the written data.
fn run(stream: &[u8], cuts: &[usize]) -> Vec<u8> {
    let mut connection = connection(Limits::default());
    connection.feed(&3u32.to_be_bytes());
    let mut output = sent(&mut connection);
    let mut from = 0;
    for &cut in cuts.iter().chain([&stream.len()]) {
        while from < cut {
            from += connection.feed(&stream[from..cut]);
            loop {
                output.extend(sent(&mut connection));
                if let Some(event) = connection.next_event() {
                    output.extend(reply(&mut connection, event));
                } else if connection.outgoing_bytes() == 0 {
                    break;
                }
            }
        }
    }
    assert_eq!(connection.finished(), Some(CloseReason::Disconnected));
    output
}

fn reply(connection: &mut Connection, event: Event) -> Vec<u8> {
    let Event::Request(request) = event else { return vec![] };
    match request.command {
        Command::Read => {
            connection.reply_read(request.tag, vec![ReadPart::Hole(request.length)]);
        }
        Command::BlockStatus => {
            let extent = Extent { length: 1 << 20, hole: true, zero: true, changed: false };
            connection.reply_block_status(request.tag, &[extent]);
        }
        Command::Write { data, .. } => {
            connection.reply_ok(request.tag);
            return data.to_vec();
        }
        other => panic!("{other:?}"),
    }
    vec![]
}
