//! Answers `client.list`: the processes that use this peer's exports, and the fenced ones that keep trying.

use std::collections::BTreeMap;

use shoal_control::params::ExportKind;
use shoal_control::reply::LocalClient;

use crate::clients::{Activity, Client, Protocol, Ticket};
use crate::os::clock;
use crate::supervisor::Context;

/// A refused client is listed for this long. QEMU tries again at least every 16 s.
const REFUSAL_LISTED_MS: u64 = 60_000;

/// Returns one line for each process, volume and protocol.
pub fn list(context: &Context) -> Vec<LocalClient> {
    let now_ms = clock::now_ms();
    let mut listed: BTreeMap<Client, (bool, bool)> = BTreeMap::new();
    let tickets = context.clients.sweep().into_iter();
    for (ticket, activity) in tickets.filter(|(one, _)| one.client.protocol != Protocol::NbdWriter)
    {
        let Activity { connections, refused_at_ms, waits_for_space } = activity;
        let was_refused = refused_at_ms.is_some_and(|at_ms| now_ms < at_ms + REFUSAL_LISTED_MS);
        // Unlike an NBD client, a virtual machine stays connected when it is fenced.
        let is_machine = connections > 0 && ticket.client.protocol == Protocol::VhostUser;
        let is_fenced = was_refused || (is_machine && has_ended(context, ticket));
        if is_fenced || connections > 0 {
            let (any_is_fenced, any_waits) = listed.entry(ticket.client).or_default();
            *any_is_fenced |= is_fenced;
            *any_waits |= waits_for_space;
        }
    }
    let line = |(Client { process, volume, protocol }, (is_fenced, waits_for_space))| LocalClient {
        volume_id: volume,
        kind: match protocol {
            Protocol::Nbd | Protocol::NbdWriter => ExportKind::Nbd,
            Protocol::VhostUser => ExportKind::VhostUser,
        },
        pid: process.pid,
        is_fenced,
        waits_for_space,
    };
    listed.into_iter().map(line).collect()
}

fn has_ended(context: &Context, ticket: Ticket) -> bool {
    context.meta.read(|state| !state.exports().contains_key(&ticket.export)) == Some(true)
}
