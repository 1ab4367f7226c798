//! Tests of lease expiry on both sides, including clock drift.

use shoal_types::PeerId;

use super::*;

const P: PeerId = PeerId(7);

/// The holder's clock runs 5% slow and the granter's 5% fast. Both are derived from real time,
/// which is counted in microseconds.
#[test]
fn the_holder_expires_before_the_granter_under_worst_case_drift() {
    for duration_ms in [1u64, 20, 333, 1000, 4000, 60_000] {
        for delay_us in [0u64, 1, 1000, 900_000] {
            let mut holder = Holder::new();
            let mut granter = Granter::new(0, duration_ms);
            granter.release(P);
            let slow = |real_us: u64| real_us * 95 / 100_000;
            let fast = |real_us: u64| real_us * 105 / 100_000;
            let sent = 10_000_000;
            granter.grant(P, fast(sent + delay_us));
            holder.record_grant(slow(sent), duration_ms);
            for step in 0..4000u64 {
                let real = sent + step * duration_ms;
                let both = holder.is_valid(slow(real)) && granter.is_expired(P, fast(real));
                assert!(!both, "two holders: duration {duration_ms} step {step}");
            }
        }
    }
}

#[test]
fn a_new_granter_waits_for_inherited_leases() {
    let mut granter = Granter::new(1000, 4000);
    assert!(!granter.is_expired(P, 1000 + 4000));
    assert!(granter.is_expired(P, 1000 + granter_wait_ms(4000)));
    granter.release(P);
    assert!(granter.is_expired(P, 1001));
    granter.grant(P, 2000);
    assert!(!granter.is_expired(P, 6000));
    assert_eq!(granter.expire(2000 + granter_wait_ms(4000)), [P]);
    assert!(granter.expire(u64::MAX).is_empty());
}

#[test]
fn a_late_grant_does_not_shorten_the_lease() {
    let mut holder = Holder::new();
    holder.record_grant(500, 1000);
    holder.record_grant(100, 1000);
    assert!(holder.is_valid(1499));
    assert!(!holder.is_valid(1500));
    holder.end();
    assert!(!holder.is_valid(0));
}

#[test]
fn the_start_of_a_lease_period_is_available_shortly_after_it_ends() {
    let mut holder = Holder::new();
    assert_eq!(holder.held_since_ms(0, 0), None);
    holder.record_grant(500, 1_000);
    holder.record_grant(1_400, 1_000);
    assert_eq!(holder.held_since_ms(2_899, 500), Some(500));
    assert_eq!(holder.held_since_ms(2_900, 500), None);
    holder.record_grant(2_400, 1_000);
    assert_eq!(holder.held_since_ms(2_500, 500), Some(2_400));
}
