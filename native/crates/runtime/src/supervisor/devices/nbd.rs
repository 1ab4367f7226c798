//! Devices of the kernel's nbd client: a socket pair whose one end an I/O thread serves as it serves
//! any NBD client, and whose other end the kernel gets.

use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::sync::Arc;

use shoal_meta::state::Via;
use shoal_nbd::{Connection, Limits};
use shoal_types::VolumeId;

use super::entry::{At, Connected, Phase};
use crate::devices::nbd::{self, NbdDevice};
use crate::supervisor::Supervisor;
use crate::supervisor::heads::HeadState;
use crate::threads::io::{IoMessage, MovedClient};

impl Supervisor {
    pub(super) fn bring_up_nbd(&mut self, volume: VolumeId) {
        let Some(entry) = self.devices.entries.get(&volume) else { return };
        let head = self.heads.get(&volume).filter(|head| entry.may_connect_to(head.generation));
        let (Some(head), Some(export)) = (head, self.export_of(volume)) else {
            // Fenced: there is nobody to connect it to.
            self.on_device_up(volume);
            return self.fence_nbd(volume);
        };
        let (key, thread) = (head.key, head.thread);
        let (theirs, ours) = match UnixStream::pair() {
            Ok(pair) => pair,
            Err(error) => return self.on_device_failed(volume, error.to_string()),
        };
        let pool = self.context.pool.clone();
        let connection = Connection::for_kernel(export.clone(), Limits::default(), pool);
        let seat = Arc::new(());
        let connected = Connected { head: key, seat: Arc::downgrade(&seat) };
        // Served before the kernel knows the other end: the first requests come at once.
        let client = MovedClient {
            head: key,
            socket: ours.into(),
            connection,
            requests: Vec::new(),
            is_kernel: true,
            token: Some(seat),
        };
        self.context.io_threads[thread].send(IoMessage::AdoptNbd(Box::new(client)));
        let Some(entry) = self.devices.entries.get(&volume) else { return };
        let wanted = entry.wanted.clone();
        let present = match &entry.at {
            Some(At::Nbd { device, .. }) => Some(device.clone()),
            _ => None,
        };
        let dir = self.context.config.device_dir.clone();
        // The kernel keeps its own hold of the socket: ours ends with this step.
        let socket = OwnedFd::from(theirs);
        let step = move || match present {
            Some(device) => nbd::reconnect(&device, &socket).map(|()| device),
            None => nbd::connect(&dir, &wanted, &export, &socket),
        };
        self.off_thread(step, move |supervisor, device| {
            supervisor.on_nbd_connected(volume, connected, device);
        });
    }

    fn on_nbd_connected(
        &mut self,
        volume: VolumeId,
        connected: Connected,
        device: Result<NbdDevice, crate::DeviceError>,
    ) {
        match device {
            Ok(device) => {
                if let Some(entry) = self.devices.entries.get_mut(&volume) {
                    entry.at = Some(At::Nbd { device, connection: Some(connected) });
                }
                self.on_device_up(volume);
                self.fence_nbd(volume);
            }
            Err(why) => self.on_device_failed(volume, why.to_string()),
        }
    }

    /// A lost connection is made anew: the kernel keeps what it asked until then.
    pub(super) fn notice_lost_nbd(&mut self, volume: VolumeId) {
        let granted =
            self.heads.get(&volume).filter(|head| matches!(head.state, HeadState::Granted { .. }));
        let (Some(now), Some(entry)) =
            (granted.map(|head| head.key), self.devices.entries.get_mut(&volume))
        else {
            return;
        };
        let is_idle = matches!(entry.phase, Phase::Active) && !entry.fenced;
        if let Some(At::Nbd { connection, .. }) = &entry.at
            && is_idle
            && !connection.as_ref().is_some_and(|connected| connected.serves(now))
        {
            entry.phase = Phase::Waiting;
        }
    }

    /// Disconnected, the kernel fails all its I/O.
    pub(super) fn fence_nbd(&mut self, volume: VolumeId) {
        let Some(entry) = self.devices.entries.get(&volume) else { return };
        if entry.via != Via::Nbd || !entry.fenced {
            return;
        }
        let Some(At::Nbd { device, .. }) = &entry.at else { return };
        let (dir, device) = (self.context.config.device_dir.clone(), device.clone());
        self.off_thread(
            move || nbd::take_down(&dir, &device, true),
            |_, taken| {
                if let Err(error) = taken {
                    say!("a fenced nbd device is still connected: {error:?}");
                }
            },
        );
    }
}
