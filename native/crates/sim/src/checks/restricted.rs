//! Checks what a restricted client knows and runs (`docs/internals/restricted-clients.md`, rules R5
//! and R6). The checkers of shared volumes cover its requests and its fences.

use shoal_meta::state::{Rights, Volume};

use crate::context::{Context, id_of};

/// Returns the violation if the client runs a head, or its view has a disk or a foreign volume.
pub fn find_excess_of_client(client: u64, cx: &Context) -> Option<String> {
    let view = cx.nodes[client].state()?;
    if !view.disks().is_empty() || !cx.heads_on(client).is_empty() {
        return Some("the restricted client knows a disk, or runs a head".to_owned());
    }
    let own = view.peers().get(&id_of(client))?;
    let is_foreign = |volume: &&Volume| own.rights_on(volume) == Rights::None;
    let foreign = view.volumes().values().find(is_foreign)?;
    Some(format!("the restricted client sees volume {} without a grant", foreign.id))
}
