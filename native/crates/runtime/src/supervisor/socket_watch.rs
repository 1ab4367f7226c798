//! Listens again on the sockets of this process whose files have been deleted, as a cleaner of old files
//! does. Connected clients are not affected.

use std::io;

use tracing::{info, warn};

use super::Context;
use super::volumes::Heads;
use crate::os::socket_file;
use crate::threads::io::IoMessage;
use crate::threads::io::fronts::nbd;

const CHECK_INTERVAL_MS: u64 = 5_000;

#[derive(Default)]
pub(super) struct SocketWatch {
    check_at_ms: u64,
}

impl SocketWatch {
    pub fn tick(&mut self, context: &Context, heads: &mut Heads, now_ms: u64) {
        if now_ms < self.check_at_ms {
            return;
        }
        self.check_at_ms = now_ms + CHECK_INTERVAL_MS;
        let control = context.server.get().map_or(Ok(false), |server| server.restore());
        for result in [control, restore_common_socket(context), heads.restore_sockets()] {
            match result {
                Ok(true) => info!("a socket had been deleted, and was created again"),
                Ok(false) => {}
                Err(error) => warn!(%error, "failed to create a deleted socket again"),
            }
        }
    }
}

fn restore_common_socket(context: &Context) -> io::Result<bool> {
    let (path, mode) = (&context.config.nbd_socket, context.config.nbd_socket_mode);
    let Some(listener) = socket_file::listen_if_deleted(path, mode)? else { return Ok(false) };
    context.io_threads[0].send(IoMessage::Front(nbd::listen(listener)));
    Ok(true)
}
