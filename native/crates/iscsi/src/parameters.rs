//! The `key=value` text of login and text PDUs (RFC 7143, 6), and the operational parameters that a
//! login negotiates with it (RFC 7143, 13).

use crate::pdu::Digests;

/// The most data that one command sends to the target.
pub const COMMAND_BYTES_MAX: u32 = 1 << 20;

/// Returns the pairs of a text, or `None` if it is malformed.
pub fn parse(text: &[u8]) -> Option<Vec<(&str, &str)>> {
    let pairs = str::from_utf8(text).ok()?.split('\0').filter(|pair| !pair.is_empty());
    pairs.map(|pair| pair.split_once('=')).collect()
}

pub fn find<'a>(pairs: &[(&str, &'a str)], key: &str) -> Option<&'a str> {
    pairs.iter().find(|(name, _)| *name == key).map(|(_, value)| *value)
}

pub fn put(text: &mut Vec<u8>, key: &str, value: impl std::fmt::Display) {
    text.extend_from_slice(format!("{key}={value}\0").as_bytes());
}

pub fn number(value: &str) -> Option<u32> {
    match value.strip_prefix("0x").or(value.strip_prefix("0X")) {
        Some(digits) => u32::from_str_radix(digits, 16).ok(),
        None => value.parse().ok(),
    }
}

#[derive(Clone, Copy, Debug)]
pub struct Parameters {
    pub digests: Digests,
    /// The longest data segment that the initiator accepts.
    pub segment_bytes: u32,
    pub burst_bytes: u32,
}

impl Default for Parameters {
    fn default() -> Self {
        Self { digests: Digests::default(), segment_bytes: 8192, burst_bytes: 256 << 10 }
    }
}

impl Parameters {
    /// Adopts an offer, and returns the answer to it. A declaration has none. The target accepts
    /// unsolicited data in any amount, so it need not remember what it has agreed to about that.
    pub fn negotiate(&mut self, key: &str, value: &str) -> Option<String> {
        let length = number(value).filter(|bytes| (512..1 << 24).contains(bytes));
        let answer = match key {
            "HeaderDigest" => choose_digest(value, &mut self.digests.header),
            "DataDigest" => choose_digest(value, &mut self.digests.data),
            "MaxRecvDataSegmentLength" if length.is_some() => {
                self.segment_bytes = length?;
                return None;
            }
            "MaxBurstLength" if length.is_some() => {
                self.burst_bytes = length?.min(COMMAND_BYTES_MAX);
                return Some(self.burst_bytes.to_string());
            }
            "FirstBurstLength" if length.is_some() => {
                return Some(length?.min(crate::pdu::SEGMENT_BYTES as u32).to_string());
            }
            "InitialR2T" | "ImmediateData" if matches!(value, "Yes" | "No") => value,
            "DefaultTime2Wait" if number(value).is_some_and(|seconds| seconds <= 3600) => value,
            "MaxConnections" | "MaxOutstandingR2T" => "1",
            "DefaultTime2Retain" | "ErrorRecoveryLevel" => "0",
            "DataPDUInOrder" | "DataSequenceInOrder" => "Yes",
            "IFMarker" | "OFMarker" => "No",
            "MaxRecvDataSegmentLength"
            | "MaxBurstLength"
            | "FirstBurstLength"
            | "InitialR2T"
            | "ImmediateData"
            | "DefaultTime2Wait"
            | "IFMarkInt"
            | "OFMarkInt" => "Reject",
            _ => "NotUnderstood",
        };
        Some(answer.to_owned())
    }
}

fn choose_digest<'a>(offers: &'a str, is_enabled: &mut bool) -> &'a str {
    let choice = offers.split(',').find(|offer| matches!(*offer, "None" | "CRC32C"));
    *is_enabled = choice == Some("CRC32C");
    choice.unwrap_or("Reject")
}
