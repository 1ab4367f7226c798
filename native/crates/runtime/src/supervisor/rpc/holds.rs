//! Determines why the requests of a volume's clients wait, for the finding `requests_held`.

use shoal_control::reply::Hold;
use shoal_types::HeadEpoch;

use crate::threads::io::PortReport;

/// A shorter wait is part of an ordinary failover or migration.
const REPORT_AFTER_US: u64 = 10_000_000;

/// Returns the reason for which requests have waited long, if any have. `for_writer` is the longest wait
/// for the right to write, with its start in milliseconds.
pub fn of(
    report: &PortReport,
    is_shared: bool,
    for_writer: Option<(Hold, u64)>,
    now_us: u64,
) -> Option<Hold> {
    let status = &report.status;
    let throttled_us = Some(status.oldest_throttled_us).filter(|since_us| *since_us > 0);
    let started_us = (status.ops_in_flight > 0).then_some(status.oldest_arrived_us);
    // The forwarder of a shared volume also counts the requests that the limits hold back.
    let in_flight = match (is_shared, throttled_us) {
        (false, _) if status.head_epoch == HeadEpoch::ZERO => Hold::Head,
        (false, _) => Hold::Replicas,
        (true, Some(_)) => Hold::Limit,
        (true, None) => Hold::Head,
    };
    let waits = [
        for_writer.map(|(hold, since_ms)| (hold, since_ms * 1_000)),
        report.held_since_us.map(|since_us| (Hold::Predecessor, since_us)),
        started_us.map(|since_us| (in_flight, since_us)),
        throttled_us.map(|since_us| (Hold::Limit, since_us)),
    ];
    let mut waits = waits.into_iter().flatten();
    waits.find(|(_, since_us)| now_us >= since_us + REPORT_AFTER_US).map(|(hold, _)| hold)
}

#[cfg(test)]
mod tests {
    use shoal_engine::head::HeadStatus;
    use shoal_types::VolumeId;

    use super::*;
    use crate::threads::io::volumes::PortKey;

    #[test]
    fn every_long_wait_has_a_reason_and_no_short_one() {
        let idle = PortReport {
            port: PortKey(1),
            volume: VolumeId(1),
            status: HeadStatus { head_epoch: HeadEpoch(1), ..HeadStatus::default() },
            held_since_us: None,
            clients: 1,
            machines: 0,
        };
        let started = HeadStatus { ops_in_flight: 1, oldest_arrived_us: 1_000, ..idle.status };
        let throttled = HeadStatus { oldest_throttled_us: 1_000, ..idle.status };
        let both = HeadStatus { oldest_throttled_us: 5_000, ..started };
        let barred = Hold::Barred { host: "a".to_owned() };
        for (report, is_shared, for_writer, expected) in [
            (idle, false, None, None),
            (idle, false, Some((barred.clone(), 1)), Some(barred)),
            (
                PortReport { held_since_us: Some(1_000), ..idle },
                false,
                None,
                Some(Hold::Predecessor),
            ),
            (PortReport { status: started, ..idle }, false, None, Some(Hold::Replicas)),
            (PortReport { status: started, ..idle }, true, None, Some(Hold::Head)),
            (PortReport { status: throttled, ..idle }, false, None, Some(Hold::Limit)),
            (PortReport { status: both, ..idle }, true, None, Some(Hold::Limit)),
        ] {
            assert_eq!(of(&report, is_shared, for_writer.clone(), REPORT_AFTER_US), None);
            assert_eq!(of(&report, is_shared, for_writer, REPORT_AFTER_US + 1_000), expected);
        }
    }
}
