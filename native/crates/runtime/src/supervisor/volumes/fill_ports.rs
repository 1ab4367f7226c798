//! The ports through which restores write to the heads of this peer (docs/internals/backups.md).
//!
//! Each attempt of a restore has one, with an NBD export named `restore/VOLUME_ID/ATTEMPT` that only the
//! control process can select. [`Heads`](super::Heads) passes on every chain that it gives to a head.

use std::collections::HashMap;
use std::sync::Arc;

use shoal_engine::head::Chain;
use shoal_types::VolumeId;

use super::exports;
use crate::supervisor::Context;
use crate::threads::io::IoMessage;
use crate::threads::io::fronts::nbd::{Aliases, ExportIds, ExportTarget};
use crate::threads::io::volumes::{HeadKey, NewPort, NewRoute, PortKey};

/// Sets the keys of these ports apart from those of the volumes' own.
const FILL_PORT_BIT: u64 = 1 << 61;

/// The open ports, at most one per volume.
#[derive(Default)]
pub struct FillPorts {
    open: HashMap<VolumeId, FillPort>,
    count: u64,
}

struct FillPort {
    key: PortKey,
    head: HeadKey,
    attempt: u64,
}

/// Returns the attempt of a restore that may write to a head with this chain.
pub fn attempt_of(chain: &Chain) -> Option<u64> {
    chain.fill.as_ref()?.attempt
}

impl FillPorts {
    /// Gives `attempt` a port to the head `head`, in place of any other of the volume. Call it after the
    /// head has been sent the chain that names the attempt.
    pub fn follow(
        &mut self,
        context: &Context,
        volume: VolumeId,
        head: HeadKey,
        attempt: Option<u64>,
    ) {
        let present = self.open.get(&volume).map(|port| (port.head, port.attempt));
        if present == attempt.map(|attempt| (head, attempt)) {
            return;
        }
        self.close(context, volume);
        let Some(attempt) = attempt else { return };
        let Some((export, ..)) = exports::describe(context, volume) else { return };
        self.count += 1;
        let key = PortKey(FILL_PORT_BIT | self.count);
        let thread = context.io_thread_of(volume);
        let route = NewRoute::Fill { head, attempt };
        let port =
            NewPort { key, volume, name: export.name.clone(), metrics: Arc::default(), route };
        context.io_threads[thread].send(IoMessage::AddPort(Box::new(port)));
        let name = format!("restore/{}/{attempt:016x}", volume.0);
        context.exports.insert_fill(ExportTarget {
            export: shoal_nbd::Export { name, read_only: false, ..export },
            aliases: Aliases::default(),
            ids: ExportIds { is_off_common_socket: true, ..ExportIds::default() },
            volume,
            thread,
            port: key,
        });
        self.open.insert(volume, FillPort { key, head, attempt });
    }

    /// Closes the volume's port, if it has one. Call it before the head is removed.
    pub fn close(&mut self, context: &Context, volume: VolumeId) {
        if let Some(FillPort { key, .. }) = self.open.remove(&volume) {
            context.exports.remove_fill(key);
            let thread = &context.io_threads[context.io_thread_of(volume)];
            thread.send(IoMessage::RemovePort { port: key });
        }
    }
}
