//! Checks the control protocol against the golden files that `test/golden/control.test.ts` uses for
//! the control process (docs/internals/formats/control.md).

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::sync::mpsc::channel;

use shoal_control::event::{OperatorEvent, StoreChange, TaskProgress, TaskState, TaskUnit};
use shoal_control::reply::{ServeState, StoreStatus};
use shoal_control::{
    ControlError, Empty, ErrorCode, ErrorData, Event as ControlEvent, Request, reply,
};
use shoal_meta::state::{Applied, Rejection, Severity};
use shoal_types::{DiskId, MapEpoch, PeerId, VolumeId};

use crate::control::{Call, ControlServer};
use crate::golden;

const REQUESTS: &str = "control-requests.txt";
const ANSWERS: &str = "control-answers.txt";

/// Each line is one frame: the bytes of its length in hexadecimal, and its JSON.
fn frame_of(line: &str) -> Vec<u8> {
    let (length, json) = line.split_once(' ').unwrap();
    let length = u32::from_str_radix(length, 16).unwrap().to_be_bytes();
    [&length[..], json.as_bytes()].concat()
}

fn line_from(stream: &mut UnixStream) -> String {
    let mut header = [0; 4];
    stream.read_exact(&mut header).unwrap();
    let mut json = vec![0; u32::from_le_bytes(header) as usize];
    stream.read_exact(&mut json).unwrap();
    format!("{:08x} {}\n", u32::from_be_bytes(header), String::from_utf8(json).unwrap())
}

#[test]
fn every_golden_request_is_parsed() {
    let path = std::env::temp_dir().join(format!("shoal-golden-requests-{}", std::process::id()));
    let (sender, calls) = channel();
    let _server = ControlServer::start(&path, move |call| sender.send(call).unwrap()).unwrap();
    let mut stream = UnixStream::connect(&path).unwrap();
    for line in golden::read(REQUESTS).lines() {
        stream.write_all(&frame_of(line)).unwrap();
        let Call { method, params, sink } = calls.recv().unwrap();
        let is_parsed = Request::parse(&method, params, sink).is_some();
        let reply = line_from(&mut stream);
        assert!(is_parsed, "{method}: {reply}");
    }
}

fn answer(call: Call) {
    match Request::parse(&call.method, call.params, call.sink) {
        Some(Request::Hello(_, responder)) => responder.answer(Ok(reply::Hello {
            protocol: 1,
            version: "0.1.0".into(),
            pid: 4321,
            started_at_ms: 1_800_000_000_000,
            peer_id: None,
            cluster_id: None,
        })),
        Some(Request::Propose(_, responder)) => {
            let outcome = Ok(Applied::Disk { disk: DiskId(3) }).into();
            responder.answer(Ok(reply::Proposed { outcome, index: 12 }));
        }
        Some(Request::Attach(_, responder)) => {
            let held = Rejection::Attached { volume: VolumeId(1), peer: PeerId(2), generation: 9 };
            let error = ControlError::new(ErrorCode::Conflict, "p2 has it attached");
            responder.answer(Err(error.with_data(ErrorData::Rejected(held))));
        }
        Some(Request::Detach(_, responder)) => {
            responder.answer(Err(ControlError::not_found("there is no volume 'w'")));
        }
        _ => panic!("the golden file has no reply to {}", call.method),
    }
}

fn events() -> [ControlEvent; 6] {
    [
        ControlEvent::StateChanged {
            index: 12,
            map_epoch: MapEpoch(5),
            tables: vec![shoal_meta::state::StateTable::Volumes],
        },
        ControlEvent::SessionsChanged(Empty {}),
        ControlEvent::HeadChanged { volume: "v".into(), state: ServeState::Active },
        ControlEvent::StoreChanged(StoreChange {
            disk_id: DiskId(3),
            state: StoreStatus::Fenced,
            reason: Some("it is read-only".into()),
        }),
        ControlEvent::Operator(OperatorEvent {
            severity: Severity::Error,
            code: "store_fenced".into(),
            message: "disk 3 is out: it is read-only".into(),
            subject: "disk:3".into(),
        }),
        ControlEvent::Task(TaskProgress {
            id: "/srv/shoal/disk1".into(),
            kind: "disk_prepare".into(),
            done: 4096,
            total: 8192,
            unit: TaskUnit::Bytes,
            state: TaskState::Running,
            message: None,
        }),
    ]
}

/// The golden file has the replies to the first four requests, followed by the events.
#[test]
fn answers_and_events() {
    let path = std::env::temp_dir().join(format!("shoal-golden-replies-{}", std::process::id()));
    let server = ControlServer::start(&path, answer).unwrap();
    let mut stream = UnixStream::connect(&path).unwrap();
    let mut output = String::new();
    for line in golden::read(REQUESTS).lines().take(4) {
        stream.write_all(&frame_of(line)).unwrap();
        output += &line_from(&mut stream);
    }
    for event in events() {
        server.broadcast(&event);
        output += &line_from(&mut stream);
    }
    golden::check(ANSWERS, &output);
}
