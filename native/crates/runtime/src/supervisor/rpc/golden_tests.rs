//! Checks the control protocol against the golden files that `test/golden/control.test.ts` uses for
//! the control process (docs/internals/formats/control.md).

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::sync::mpsc::channel;

use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use shoal_meta::state::{Applied, outcome_json};
use shoal_types::DiskId;

use super::params::{self, parse};
use crate::control::{Call, ControlError, ControlServer};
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

fn check<T: DeserializeOwned>(params: Value) -> Result<(), ControlError> {
    parse::<T>(params).map(drop)
}

/// Parses the parameters as `Supervisor::on_call` does.
fn check_params(method: &str, params: Value) -> Result<(), ControlError> {
    match method {
        "hello" => check::<params::Hello>(params),
        "cluster.init" => check::<params::Init>(params),
        "cluster.token" => check::<params::Token>(params),
        "cluster.join" => check::<params::Join>(params),
        "cluster.recover" => check::<params::Recover>(params),
        "cluster.recover_from_disks" => check::<params::Restore>(params),
        "state.get" => check::<params::StateQuery>(params),
        "propose" => check::<params::Propose>(params),
        "disk.probe" => check::<params::Probe>(params),
        "disk.add" => check::<params::AddDisk>(params),
        "disk.remove" | "disk.check" => check::<params::DiskRef>(params),
        "volume.scrub" | "volume.usage" => check::<params::VolumeRef>(params),
        "volume.bench" => check::<params::Bench>(params),
        "volume.attach" => check::<params::Attach>(params),
        "volume.detach" => check::<params::Detach>(params),
        "export.create" => check::<params::CreateExport>(params),
        "export.delete" => check::<params::DeleteExport>(params),
        "status.get" => check::<params::StatusQuery>(params),
        "slow.list" => check::<params::Limit>(params),
        "shutdown" => check::<params::Shutdown>(params),
        "cluster.leave" | "disk.list" | "device.list" | "metrics.get" => Ok(()),
        other => Err(ControlError::bad_request(format!("no method {other}"))),
    }
}

#[test]
fn every_golden_request_is_parsed() {
    let path = std::env::temp_dir().join(format!("shoal-golden-requests-{}", std::process::id()));
    let (sender, calls) = channel();
    let _server = ControlServer::start(&path, move |call| sender.send(call).unwrap()).unwrap();
    let mut stream = UnixStream::connect(&path).unwrap();
    for line in golden::read(REQUESTS).lines() {
        stream.write_all(&frame_of(line)).unwrap();
        let Call { method, params, responder } = calls.recv().unwrap();
        check_params(&method, params).unwrap_or_else(|e| panic!("{method}: {}", e.message));
        responder.answer(Ok(Value::Null));
    }
}

fn answer_to(method: &str) -> Result<Value, ControlError> {
    match method {
        "hello" => Ok(json!({
            "protocol": 1,
            "version": "0.1.0",
            "pid": 4321,
            "started_at_ms": 1_800_000_000_000_u64,
            "peer_id": null,
            "cluster_id": null,
        })),
        "propose" => {
            let outcome = outcome_json(&Ok(Applied::Disk { disk: DiskId(3) }));
            Ok(json!({ "outcome": outcome, "index": 12 }))
        }
        "volume.attach" => Err(ControlError::new("conflict", "p2 has it attached")
            .with(json!({ "holder": 2, "generation": 9 }))),
        _ => Err(ControlError::not_found("there is no volume 'w'")),
    }
}

fn events() -> [(&'static str, Value); 6] {
    let fenced = json!({
        "severity": "error",
        "code": "store_fenced",
        "message": "disk 3 is out: it is read-only",
        "subject": "disk:3",
    });
    let prepared = json!({
        "id": "/srv/shoal/disk1",
        "kind": "disk_prepare",
        "done": 4096,
        "total": 8192,
        "unit": "bytes",
        "state": "running",
        "message": null,
    });
    [
        ("state.changed", json!({ "index": 12, "map_epoch": 5 })),
        ("sessions.changed", json!({})),
        ("head.changed", json!({ "volume": "v", "state": "active" })),
        ("store.changed", json!({ "disk_id": 3, "state": "fenced", "reason": "it is read-only" })),
        ("event", fenced),
        ("task", prepared),
    ]
}

/// The golden file has the replies to the first four requests, followed by the events.
#[test]
fn answers_and_events() {
    let path = std::env::temp_dir().join(format!("shoal-golden-replies-{}", std::process::id()));
    let answer = |call: Call| call.responder.answer(answer_to(&call.method));
    let server = ControlServer::start(&path, answer).unwrap();
    let mut stream = UnixStream::connect(&path).unwrap();
    let mut output = String::new();
    for line in golden::read(REQUESTS).lines().take(4) {
        stream.write_all(&frame_of(line)).unwrap();
        output += &line_from(&mut stream);
    }
    for (name, data) in events() {
        server.broadcast(name, data);
        output += &line_from(&mut stream);
    }
    golden::check(ANSWERS, &output);
}
