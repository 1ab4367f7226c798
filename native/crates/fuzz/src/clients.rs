//! The targets for what a client sends. The input is everything that it writes to its connection.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use shoal_iscsi::{Completion, Credentials, Directory, Listing, Lookup};
use shoal_nbd::{BlockSizes, Errno, Export, ExportEntry, Exports, Limits, LookupError};
use shoal_types::buffer::BufferPool;

const EXPORT_BYTES: u64 = 1 << 20;

/// Offers the volume `v`. The initiator `chap` has to authenticate.
struct OneVolume;

impl Exports for OneVolume {
    fn list(&self) -> Vec<ExportEntry> {
        vec![ExportEntry { name: "v".into(), description: String::new() }]
    }

    fn find(&self, name: &str) -> Result<Export, LookupError> {
        let export = || Export {
            name: name.into(),
            description: String::new(),
            size: EXPORT_BYTES,
            blocks: BlockSizes::BYTES,
            read_only: false,
            bitmaps: Arc::default(),
        };
        (name == "v").then(export).ok_or(LookupError::Unknown)
    }
}

impl Directory for OneVolume {
    fn look_up(&self, initiator: &str, _: IpAddr, _: Option<&str>) -> Lookup {
        let chap = || Credentials {
            user: "u".into(),
            secret: "s".into(),
            mutual_secret: None,
            guards_discovery: true,
        };
        Lookup::Granted { credentials: (initiator == "chap").then(chap), tag: 1 }
    }

    fn list(&self, _: &str) -> Vec<Listing> {
        vec![Listing { name: "v".into(), portals: vec![("192.0.2.1:3260".into(), 1)] }]
    }
}

/// Checks that no request outside the export reaches the volume.
pub fn nbd(mut input: &[u8]) {
    let pool = BufferPool::new(0);
    let mut connection = shoal_nbd::Connection::new(Arc::new(OneVolume), Limits::default(), pool);
    loop {
        let count = connection.feed(input);
        input = &input[count..];
        while let Some(event) = connection.next_event() {
            if let shoal_nbd::Event::Request(request) = event {
                let is_inside =
                    request.offset.saturating_add(request.length.into()) <= EXPORT_BYTES;
                assert!(is_inside || request.command == shoal_nbd::Command::Flush, "{request:?}");
                connection.reply_error(request.tag, Errno::Io);
            }
        }
        connection.advance(connection.outgoing_bytes() as usize);
        if count == 0 {
            return;
        }
    }
}

/// Accepts the login, and completes every command.
pub fn iscsi(mut input: &[u8]) {
    let source = Ipv4Addr::LOCALHOST.into();
    let pool = BufferPool::new(0);
    let mut connection = shoal_iscsi::Connection::new(Arc::new(OneVolume), source, [9; 33], pool);
    while !input.is_empty()
        && let Some(space) = connection.receive_buffer()
    {
        let count = space.len().min(input.len());
        space[..count].copy_from_slice(&input[..count]);
        input = &input[count..];
        connection.received(count);
        while let Some(event) = connection.next_event(0) {
            match event {
                shoal_iscsi::Event::LoggedIn(_) => connection.accept(),
                shoal_iscsi::Event::Command { tag, .. } => {
                    connection.complete(tag, Completion::default())
                }
                shoal_iscsi::Event::Manage { tag, .. } => connection.complete_management(tag, true),
                shoal_iscsi::Event::Pong(_) => {}
            }
        }
    }
}
