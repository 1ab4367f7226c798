//! INQUIRY: the standard data, and the pages of vital product data (SPC-4, 6.6 and 7.8; SBC-3, 6.6).

use bytes::BufMut;

use super::{Cdb, Context, Outcome, Step, copy, hex, invalid_field, padded};
use crate::unit::{UNMAP_BYTES_MAX, UNMAP_RANGES_MAX, WRITE_SAME_BYTES_MAX};
use crate::{Response, TRANSFER_BYTES_MAX, Unit};

/// The vendor, product and revision. `packaging/multipath/shoal.conf` selects devices by the first two.
const PRODUCT: &[u8; 28] = b"SHOAL   Volume          0001";
/// The version descriptors of SAM-5, iSCSI, SPC-4 and SBC-3.
const STANDARDS: [u16; 4] = [0x00a0, 0x0960, 0x0460, 0x04c0];

pub(super) fn run(Context { cdb, unit, .. }: &Context) -> Outcome {
    let data = match (cdb.0[1], cdb.0[2]) {
        (0, 0) => standard(),
        (1, code) => {
            let Some(body) = page(code, unit) else { return invalid_field() };
            [&[0, code], &(body.len() as u16).to_be_bytes(), &body[..]].concat()
        }
        _ => return invalid_field(),
    };
    Ok(Step::Finish(Response::with_data(data, cdb.length(3, 2))))
}

/// Returns the answer for a LUN that cannot have a device.
pub(super) fn absent(cdb: &Cdb) -> Response {
    let mut data = if cdb.0[1] == 0 { standard() } else { vec![0, cdb.0[2], 0, 0] };
    data[0] = 0x7f;
    Response::with_data(data, cdb.length(3, 2))
}

fn standard() -> Vec<u8> {
    // A disk of SPC-4 with HISUP, implicit ALUA, third-party copy, several ports and command queuing.
    let mut data = vec![0, 0, 6, 0x12, 91, 0x18, 0x10, 0x02];
    data.put_slice(PRODUCT);
    data.resize(58, 0);
    STANDARDS.iter().for_each(|standard| data.put_u16(*standard));
    data.resize(96, 0);
    data
}

fn page(code: u8, unit: &Unit) -> Option<Vec<u8>> {
    let sized = |start: &[u8]| [start, &[0; 60][start.len()..]].concat();
    Some(match code {
        0x00 => vec![0x00, 0x80, 0x83, 0x86, 0x8f, 0xb0, 0xb1, 0xb2],
        0x80 => hex(&unit.designator).into_bytes(),
        0x83 => identification(unit),
        // Only the SIMPLE task attribute is supported.
        0x86 => sized(&[0, 0x01]),
        0x8f => copy::vpd_page(unit),
        0xb0 => sized(&block_limits(unit)),
        // The medium does not rotate.
        0xb1 => sized(&[0, 1]),
        // Thin provisioning through UNMAP and both forms of WRITE SAME; unmapped blocks read as zeros.
        0xb2 => vec![0, 0xe4, 0x02, 0],
        _ => return None,
    })
}

fn identification(unit: &Unit) -> Vec<u8> {
    let tag = u32::from(unit.tag).to_be_bytes();
    let port = padded(&format!("{},t,0x{:04x}", unit.target_name, unit.tag));
    // Each has its protocol and code set, and its association and type.
    let designators: [([u8; 2], &[u8]); 5] = [
        ([0x01, 0x03], &unit.designator),
        ([0x51, 0x94], &tag),
        ([0x51, 0x95], &tag),
        ([0x53, 0x98], &port),
        ([0x53, 0xa8], &padded(&unit.target_name)),
    ];
    let mut body = Vec::new();
    for ([code_set, kind], value) in designators {
        body.put_slice(&[code_set, kind, 0, value.len() as u8]);
        body.put_slice(value);
    }
    body
}

fn block_limits(unit: &Unit) -> Vec<u8> {
    const ALIGNMENT_IS_VALID: u32 = 1 << 31;
    let transfer = unit.blocks_in(TRANSFER_BYTES_MAX.into()) as u32;
    // WRITE SAME needs a length, and COMPARE AND WRITE takes one block.
    let mut body = vec![0x01, 1];
    body.put_u16(unit.granularity() as u16);
    // The longest and the best transfer, and the longest prefetch.
    [transfer, transfer, 0].iter().for_each(|blocks| body.put_u32(*blocks));
    body.put_u32(unit.blocks_in(UNMAP_BYTES_MAX) as u32);
    body.put_u32(UNMAP_RANGES_MAX);
    body.put_u32(unit.granularity());
    body.put_u32(ALIGNMENT_IS_VALID);
    body.put_u64(unit.blocks_in(WRITE_SAME_BYTES_MAX));
    body
}
