//! `volume.attach`: the cluster first, then the head, then the device.

use serde_json::json;
use shoal_meta::state::{Attachment, Command, Via};
use shoal_types::VolumeId;

use super::entry::{DeviceEntry, Phase};
use crate::control::{ControlError, Responder};
use crate::devices;
use crate::os::clock;
use crate::supervisor::membership::{no_cluster, settled};
use crate::supervisor::{Supervisor, params};

/// How long an attach waits for the device; the device may come later all the same.
const ATTACH_MS: u64 = 20_000;
/// What to do about a device of which nobody knows whose it is.
pub(super) const UNKNOWN_NEXT: &str = "start the version of Shoal that made it; or, if nobody uses \
    it, remove its file below run/devices: then the device goes, too";

impl Supervisor {
    /// The same device again when it is attached here already, as it is asked for.
    pub(in crate::supervisor) fn attach_device(
        &mut self,
        attach: params::Attach,
        via: Option<Via>,
        responder: Responder,
    ) {
        let volume = match self.volume_named(&attach.volume) {
            Ok(volume) => volume,
            Err(error) => return responder.answer(Err(error)),
        };
        let held = self.device_attachment(volume);
        if let Some(how) = held.and_then(|held| other_way(&held, via, &attach)) {
            return responder.answer(Err(is_otherwise(&attach.volume, &how)));
        }
        if let Some(entry) = self.devices.entries.get_mut(&volume) {
            if matches!(entry.phase, Phase::Leaving { .. }) {
                return responder.answer(Err(is_leaving(&entry.wanted.name)));
            }
            return self.wait_for_device(volume, responder);
        }
        if let Some(why) = self.devices.unknown.first() {
            return responder.answer(Err(is_unknown(why)));
        }
        let choose = move || devices::choose_driver(via);
        self.off_thread(choose, move |supervisor, chosen| match chosen {
            Ok(via) => supervisor.propose_attach(volume, via, &attach, responder),
            Err(refusal) => responder.answer(Err(refusal)),
        });
    }

    /// Of this peer, not by exports alone.
    pub(super) fn device_attachment(&self, volume: VolumeId) -> Option<Attachment> {
        let me = self.peer_id()?;
        let held = self.context.meta.read(|state| state.volumes().get(&volume)?.attachment);
        held.flatten().filter(|held| held.peer == me && held.via != Via::Export)
    }

    fn propose_attach(
        &mut self,
        volume: VolumeId,
        via: Via,
        attach: &params::Attach,
        responder: Responder,
    ) {
        let Some(peer) = self.peer_id() else { return responder.answer(Err(no_cluster())) };
        let (read_only, queues) = (attach.read_only, attach.queues.unwrap_or(0));
        let takeover = self.generation_to_fence(volume, attach.takeover);
        let command = Command::Attach { volume, peer, via, read_only, queues, takeover };
        self.propose(command, move |supervisor, result| match settled(result) {
            Ok(_) => {
                supervisor.sync();
                supervisor.wait_for_device(volume, responder);
            }
            Err(error) => responder.answer(Err(error)),
        });
    }

    fn wait_for_device(&mut self, volume: VolumeId, responder: Responder) {
        let Some(entry) = self.devices.entries.get_mut(&volume) else {
            if !self.devices.followed {
                // This process has only just begun: no attachment has its device yet.
                let until_ms = clock::now_ms() + ATTACH_MS;
                return self.devices.early.push((volume, until_ms, responder));
            }
            let detached = || ControlError::new("conflict", "it was detached meanwhile");
            let error = self.devices.unknown.first().map_or_else(detached, |why| is_unknown(why));
            return responder.answer(Err(error));
        };
        if entry.fenced {
            return responder.answer(Err(is_fenced(entry)));
        }
        entry.waiting.push((clock::now_ms() + ATTACH_MS, responder));
        if matches!(entry.phase, Phase::Active) {
            self.answer_attached(volume);
        }
    }

    /// The devices follow the attachments now: who asked before that waits as everybody does.
    pub(super) fn admit_early(&mut self) {
        if !self.is_current() {
            return;
        }
        self.devices.followed = true;
        for (volume, _, responder) in std::mem::take(&mut self.devices.early) {
            self.wait_for_device(volume, responder);
        }
    }

    pub(super) fn tick_early(&mut self, now_ms: u64) {
        let early = &mut self.devices.early;
        for (_, _, responder) in early.extract_if(.., |(_, until_ms, _)| *until_ms <= now_ms) {
            let message = "attached, but this peer does not know the cluster's newest state yet";
            responder.answer(Err(ControlError::new("timeout", message)));
        }
    }

    pub(super) fn answer_attached(&mut self, volume: VolumeId) {
        let Some(entry) = self.devices.entries.get_mut(&volume) else { return };
        let answer = match entry.fenced {
            true => Err(is_fenced(entry)),
            false => Ok(json!({
                "device": entry.path(),
                "kind": entry.kind(),
                "generation": entry.wanted.generation,
            })),
        };
        for (_, responder) in std::mem::take(&mut entry.waiting) {
            responder.answer(answer.clone());
        }
    }

    /// Whoever has waited long enough is told how it stands.
    pub(super) fn tick_waiting(&mut self, volume: VolumeId, now_ms: u64) {
        let head = self.heads.get(&volume).and_then(|head| head.state.reason()).map(str::to_owned);
        let Some(entry) = self.devices.entries.get_mut(&volume) else { return };
        let due = entry.waiting.iter().any(|(until_ms, _)| *until_ms <= now_ms);
        if !due {
            return;
        }
        let name = &entry.wanted.name;
        let why = head.unwrap_or_else(|| "its members do not all answer yet".into());
        let message = format!("{name} is attached, but its device is not there yet: {why}");
        let next = format!("it comes by itself; watch: shoal device list; or shoal detach {name}");
        let error = ControlError::new("timeout", message).with(json!({ "next": next }));
        for (_, responder) in std::mem::take(&mut entry.waiting) {
            responder.answer(Err(error.clone()));
        }
    }

    /// The attachment of a device that could not be made ends.
    pub(super) fn undo_attach(&mut self, volume: VolumeId) {
        self.leave_device(volume, true, Box::new(|_, _| {}));
    }
}

/// How it is attached, where that is not what is asked for: whoever asked would take the device for
/// something else.
fn other_way(held: &Attachment, via: Option<Via>, asked: &params::Attach) -> Option<String> {
    let queues = asked.queues.filter(|queues| *queues != 0);
    if held.read_only != asked.read_only {
        return Some(if held.read_only { "read-only" } else { "writable" }.into());
    }
    if via.is_some_and(|via| via != held.via) {
        return Some(format!("via {}", if held.via == Via::Nbd { "nbd" } else { "ublk" }));
    }
    let has_others = queues.is_some_and(|queues| queues != held.queues);
    has_others.then(|| match held.queues {
        0 => "with as many queues as fit".into(),
        queues => format!("with {queues} queues"),
    })
}

fn is_otherwise(name: &str, how: &str) -> ControlError {
    let next = format!("shoal detach {name}, then attach it as it is to be");
    let message = format!("{name} is attached here already, {how}");
    ControlError::new("conflict", message).with(json!({ "next": next }))
}

pub(super) fn is_leaving(name: &str) -> ControlError {
    ControlError::new("busy", format!("{name} is being detached; try again in a moment"))
}

fn is_unknown(why: &str) -> ControlError {
    let message = format!("no device is made while one of this peer is not known: {why}");
    ControlError::new("io", message).with(json!({ "next": UNKNOWN_NEXT }))
}

fn is_fenced(entry: &DeviceEntry) -> ControlError {
    let name = &entry.wanted.name;
    let message = format!("the device of {name} is fenced: another attachment took over");
    let next = format!("shoal detach {name}, then attach it again");
    ControlError::new("conflict", message).with(json!({ "next": next }))
}

#[cfg(test)]
mod tests {
    use shoal_types::PeerId;

    use super::*;

    #[test]
    fn an_attachment_is_what_is_asked_for_or_says_how_it_differs() {
        let (peer, generation) = (PeerId(1), 1);
        let held = Attachment { peer, generation, via: Via::Ublk, read_only: false, queues: 2 };
        let differs = |via, read_only, queues| {
            let volume = "db".to_owned();
            let asked =
                params::Attach { volume, via: String::new(), read_only, queues, takeover: false };
            other_way(&held, via, &asked)
        };
        assert_eq!(differs(None, false, None), None);
        assert_eq!(differs(Some(Via::Ublk), false, Some(0)), None);
        assert_eq!(differs(Some(Via::Ublk), false, Some(2)), None);
        assert_eq!(differs(None, true, None).as_deref(), Some("writable"));
        assert_eq!(differs(Some(Via::Nbd), false, None).as_deref(), Some("via ublk"));
        assert_eq!(differs(None, false, Some(3)).as_deref(), Some("with 2 queues"));
    }
}
