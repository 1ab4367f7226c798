//! Tests of the requests of an iSCSI gateway in a whole I/O thread.

use shoal_engine::shared::ForwarderId;
use shoal_scsi::{Unit, UnitRecord, UnitView};

use super::rig::{BLOCK, Rig, Route, VOLUME_BLOCKS};
use crate::threads::io::IoMessage;
use crate::threads::io::fronts::iscsi;

#[test]
fn the_request_of_a_gateway_waits_for_the_turn_of_its_volume() {
    let mut rig = Rig::new(Route::Forwarder);
    let forwarder = ForwarderId { generation: 1, epoch: rig.port.0 };
    let unit = Unit {
        designator: [0; 16],
        target_name: String::new(),
        size_bytes: VOLUME_BLOCKS * BLOCK,
        block_bytes: 512,
        tag: 1,
        tags: vec![1],
        optimized: None,
    };
    let view = UnitView {
        unit,
        revision: 0,
        record: UnitRecord::default(),
        forwarder,
        forwarders: vec![forwarder],
        has_leader: true,
        is_low_on_space: false,
    };
    rig.send(IoMessage::Front(iscsi::set_view(rig.port, view)));
    rig.send(IoMessage::Front(iscsi::clear_reservations(rig.port, 0)));
    rig.postpone_requests();
    assert_eq!(rig.report().status.ops_in_flight, 1);
}
