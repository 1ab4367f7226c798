//! What follows from a new cluster state: keys, addresses, views, heads, exports, deletions.

use serde_json::json;
use shoal_meta::local::{self, DeletedVolumes};
use shoal_meta::state::{AddressRole, ClusterState};
use shoal_types::{DiskId, PeerId, VolumeId};
use shoal_wire::identity::PublicKey;

use super::Supervisor;
use super::heads::HeadEntry;
use crate::net::PeerAddress;
use crate::threads::io::{ExportTarget, IoMessage};
use crate::threads::meta::MetaMessage;
use crate::threads::store::StoreMessage;

/// How long a head that is not wanted any more may finish its I/O.
const CLOSE_MS: u64 = 2_000;

/// What the state says of volumes, copied out so that its lock is not held.
struct Wanted {
    /// Attached here, active.
    attached: Vec<(VolumeId, u64)>,
    exports: Vec<VolumeId>,
}

impl Wanted {
    /// Only by the head of the attachment as it is now: one of an older attachment answers nothing.
    fn exports_head(&self, volume: VolumeId, head: &HeadEntry) -> bool {
        self.exports.contains(&volume) && self.attached.contains(&(volume, head.generation))
    }
}

impl Supervisor {
    /// Make everything here agree with the cluster state. Idempotent.
    pub(super) fn sync(&mut self) {
        let told = self.context.meta.read(|state| (state.index(), state.map_epoch()));
        let Some((index, map_epoch)) = told else { return };
        self.sync_incarnation();
        let is_current = self.is_current();
        let is_member = self.sync_trust();
        if !is_current {
            return;
        }
        if !is_member {
            return self.on_removed();
        }
        self.reopen_stores();
        self.open_known_disks();
        self.sync_pace();
        let are_told = self.sync_views();
        if self.told_epoch != Some(map_epoch) {
            self.sync_links();
        }
        self.sync_volumes();
        self.sync_devices();
        self.sync_deletions();
        self.sync_scrubs();
        self.sync_standings();
        self.told_epoch = Some(map_epoch).filter(|_| are_told);
        let data = json!({ "index": index, "map_epoch": map_epoch.0 });
        self.broadcast("state.changed", data);
    }

    /// Also from an old state: without it the way to the newest may not be found. Gives whether this peer
    /// is a member by it.
    fn sync_trust(&mut self) -> bool {
        let (keys, book) = (&self.context.trust.keys, &self.context.book);
        let me = self.context.trust.membership().map(|m| m.greeter.peer);
        let is_member = self.context.meta.read(|state| {
            let peers = state.peers().values();
            keys.replace(peers.clone().map(|p| (PublicKey(p.public_key.0), p.id)));
            keys.replace_removed(state.removed().iter().map(|(id, key)| (PublicKey(key.0), *id)));
            let owners = state.disks().values().map(|disk| (disk.id, disk.peer));
            book.replace(peers.map(address_of), owners);
            me.is_none_or(|me| state.peers().contains_key(&me))
        });
        self.tick_door();
        for entry in self.stores.values() {
            if let Some(sender) = &entry.sender {
                sender.send(StoreMessage::MembersChanged);
            }
        }
        self.context.meta.send(MetaMessage::MembersChanged);
        is_member != Some(false)
    }

    /// Changed views since the last time, to stores and heads. False: it is too early for any.
    fn sync_views(&mut self) -> bool {
        let since = self.told_epoch;
        let views = self.context.meta.read(|state| local::views_to_publish(state, since)).flatten();
        let Some(views) = views else { return false };
        if views.is_empty() {
            return true;
        }
        let disks: Vec<DiskId> = self.stores.keys().copied().collect();
        disks.into_iter().for_each(|disk| self.tell_store_views(disk, &views));
        self.tell_heads(&views);
        true
    }

    fn sync_volumes(&mut self) {
        let Some(me) = self.peer_id() else { return };
        let Some(wanted) = self.context.meta.read(|state| wanted(state, me)) else { return };
        for (volume, generation) in &wanted.attached {
            self.end_stale_head(*volume, *generation);
            self.want_head(*volume);
            let record = self.context.meta.read(|state| state.volumes().get(volume).cloned());
            if let Some(Some(record)) = record {
                self.sync_name(&record);
                self.sync_size(&record);
            }
            self.sync_min_in_sync(*volume);
        }
        // BEFORE THEIR HEADS: clients that are not told of the end ask again.
        self.end_exports(&wanted);
        let unwanted: Vec<VolumeId> = self
            .heads
            .keys()
            .filter(|id| !wanted.attached.iter().any(|(wanted, _)| wanted == *id))
            .copied()
            .collect();
        for volume in unwanted {
            if self.is_taken_over(volume) {
                self.on_taken_over(volume);
            } else {
                self.close_head(volume, CLOSE_MS, Box::new(|_| {}));
            }
        }
        self.give_back_orphans();
        self.take_free_heads();
        self.show_exports(&wanted);
    }

    /// Names become free before others take them.
    fn end_exports(&mut self, wanted: &Wanted) {
        for (_, entry) in self.heads.iter().filter(|(v, entry)| !wanted.exports_head(**v, entry)) {
            if self.context.directory.remove(entry.key) {
                let message = IoMessage::EndExport { key: entry.key };
                self.context.io_threads[entry.thread].send(message);
            }
        }
    }

    fn show_exports(&mut self, wanted: &Wanted) {
        for (volume, entry) in self.heads.iter().filter(|(v, e)| wanted.exports_head(**v, e)) {
            if let Some(export) = self.export_of(*volume) {
                let (thread, head) = (entry.thread, entry.key);
                self.context.directory.insert(ExportTarget { export, thread, head });
            }
        }
    }

    pub(super) fn export_of(&self, id: VolumeId) -> Option<shoal_nbd::Export> {
        let export = |state: &ClusterState| {
            let volume = state.volumes().get(&id)?;
            let blocks = match volume.block_size {
                512 => shoal_nbd::BlockSizes::BYTES,
                _ => shoal_nbd::BlockSizes::BLOCKS,
            };
            Some(shoal_nbd::Export {
                name: volume.name.clone(),
                description: String::new(),
                size: volume.size_bytes,
                blocks,
                read_only: volume.attachment.is_some_and(|held| held.is_read_only()),
            })
        };
        self.context.meta.read(export).flatten()
    }

    /// Layers of deleted volumes vanish from the stores here.
    pub(super) fn sync_deletions(&mut self) {
        for (disk, entry) in &mut self.stores {
            let Some(sender) = &entry.sender else { continue };
            let deletions = &mut entry.deletions;
            let news = |state: &ClusterState| {
                let doomed = local::layers_to_purge(state, *disk);
                doomed.filter(|(_, layer)| deletions.is_news(*layer)).collect::<Vec<_>>()
            };
            for (volume, layer) in self.context.meta.read(news).unwrap_or_default() {
                sender.send(StoreMessage::DeleteLayer(volume, layer));
            }
        }
        self.forget_deleted();
    }

    /// The cluster has forgotten their volumes: all disks that it waited for have dropped them.
    fn forget_deleted(&mut self) {
        let (mut found, mut dropped) = (DeletedVolumes::default(), Vec::new());
        for entry in self.stores.values_mut().filter(|entry| entry.sender.is_some()) {
            found.extend(std::mem::take(&mut entry.found));
            dropped.extend(entry.deletions.layers());
        }
        let forgotten = &mut self.forgotten;
        let gone = self.context.meta.read(|state| forgotten.take_deleted(state, found, dropped));
        let (layers, volumes) = gone.unwrap_or_default().into_parts();
        for entry in self.stores.values_mut() {
            let Some(sender) = &entry.sender else { continue };
            for layer in &layers {
                sender.send(StoreMessage::ForgetLayer(*layer));
                entry.deletions.forget(*layer);
            }
            volumes.iter().for_each(|volume| sender.send(StoreMessage::ForgetVolume(*volume)));
        }
    }
}

fn wanted(state: &ClusterState, me: PeerId) -> Wanted {
    let exports =
        state.exports().values().filter(|e| e.peer == me).map(|export| export.volume).collect();
    Wanted { attached: local::attached_to(state, me), exports }
}

fn address_of(peer: &shoal_meta::state::Peer) -> PeerAddress {
    let data = peer.addresses.iter().filter(|a| a.role == AddressRole::Data);
    PeerAddress {
        peer: peer.id,
        key: PublicKey(peer.public_key.0),
        addresses: data.map(|a| a.address.clone()).collect(),
    }
}
