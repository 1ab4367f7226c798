//! `disk.wipe`, with which the control process has the old blocks of a newly encrypted volume
//! overwritten. The store's thread answers it.

use shoal_control::{ControlError, Responder, params, reply};
use shoal_store::{WipeOrder, WipeProgress};

use crate::supervisor::disks::Stores;
use crate::threads::store::StoreMessage;

pub fn order(
    request: &params::WipeDiskParams,
    to: Responder<Vec<reply::WipeProgress>>,
    stores: &Stores,
) {
    let disk = request.disk_id;
    let Some(store) = stores.get(disk).filter(|one| one.is_open()).and_then(|one| one.sender())
    else {
        let message = format!("disk {} has no open store on this peer", disk.0);
        return to.answer(Err(ControlError::not_found(message)));
    };
    let orders = request.roots.iter().map(|&(volume, root)| WipeOrder { volume, root }).collect();
    let view = |WipeProgress { percent, lacks_space }| reply::WipeProgress { percent, lacks_space };
    let answer = move |all: Vec<WipeProgress>| to.answer(Ok(all.into_iter().map(view).collect()));
    store.send(StoreMessage::Wipe { orders, answer: Box::new(answer) });
}
